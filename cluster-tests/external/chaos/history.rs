//! The history of reads and writes of one tag, and its check against P3.

use std::time::Duration;

/// A manifest PUT or GET of the tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub region: usize,
    pub kind: Kind,
    /// Identifies the manifest. Each write has its own value, and 0 stands for a missing tag.
    pub value: usize,
    pub start: Duration,
    /// `None` for a write that was not acknowledged, which may take effect at any later time.
    pub end: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Write,
    Read,
    /// A read whose response was marked as stale.
    StaleRead,
}

/// Returns the reads that violate P3. A read must return a write that had started. Unless it is
/// marked as stale, that write must not precede another that was acknowledged before the read.
pub fn p3_violations(history: &[Operation]) -> Vec<&Operation> {
    let (writes, mut reads): (Vec<_>, Vec<_>) =
        history.iter().partition(|op| op.kind == Kind::Write);
    let precedes = |a: &Operation, b: &Operation| a.end.is_some_and(|end| end < b.start);
    reads.retain(|read| {
        let source = writes.iter().find(|write| write.value == read.value);
        let was_written = source.map_or(read.value == 0, |source| !precedes(read, source));
        let is_outdated = writes.iter().any(|newer| {
            precedes(newer, read) && source.is_none_or(|source| precedes(source, newer))
        });
        !was_written || is_outdated && read.kind != Kind::StaleRead
    });
    reads
}

/// Returns an operation for a test of a checker. Times are in seconds.
pub fn example(kind: Kind, value: usize, start: u64, end: Option<u64>) -> Operation {
    Operation {
        region: 0,
        kind,
        value,
        start: Duration::from_secs(start),
        end: end.map(Duration::from_secs),
    }
}

#[test]
fn p3_rejects_outdated_reads_that_are_not_marked() {
    use Kind::*;
    let writes = [
        example(Write, 1, 0, Some(10)),
        example(Write, 2, 12, None),
        example(Write, 3, 20, Some(30)),
    ];
    for (kind, value, start, is_valid) in [
        (Read, 0, 5, true),
        (Read, 0, 15, false),
        (Read, 1, 25, true),
        (Read, 1, 35, false),
        (StaleRead, 1, 35, true),
        (Read, 2, 35, true),
        (Read, 3, 35, true),
        (StaleRead, 3, 15, false),
        (StaleRead, 4, 35, false),
    ] {
        let read = example(kind, value, start, Some(start + 1));
        let history = [&writes[..], std::slice::from_ref(&read)].concat();
        assert_eq!(p3_violations(&history).is_empty(), is_valid, "{read:?}");
    }
}
