//! Checks the history of a tag with Porcupine, through the Go program in `porcupine/`.

use std::process::Command;
use std::time::Duration;

use serde_json::json;

use super::history::{Kind, Operation, example};
use crate::harness::images::run_checked;

const CHECKER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/cluster-tests/external/chaos/porcupine"
);

/// Limits the search, because each violation takes a dozen runs of the checker to locate.
const MAX_VIOLATIONS: usize = 5;

/// Returns whether the history, as it was known at `time`, is linearizable.
fn is_linearizable_at(history: &[Operation], time: Duration) -> bool {
    let known = history.iter().filter_map(|op| {
        let (is_write, end) = (op.kind == Kind::Write, op.end.filter(|end| *end <= time));
        let (start, end) = (op.start.as_nanos(), end.map(|end| end.as_nanos()));
        (op.start <= time && (is_write || end.is_some()))
            .then(|| json!({"is_write": is_write, "value": op.value, "start": start, "end": end}))
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!(known.collect::<Vec<_>>()).to_string()).unwrap();
    let result = run_checked(
        Command::new("go")
            .args(["-C", CHECKER, "run", "."])
            .arg(file.path()),
    );
    assert!(
        result == "Ok" || result == "Illegal",
        "Porcupine reached no result: {result}"
    );
    result == "Ok"
}

/// Returns the first reads that make the history non-linearizable, or none if Porcupine accepts it.
pub fn linearizability_violations(history: &[Operation]) -> Vec<Operation> {
    let (mut history, mut violations) = (history.to_vec(), Vec::new());
    history.sort_by_key(|op| op.end.unwrap_or(Duration::MAX));
    while violations.len() < MAX_VIOLATIONS && !is_linearizable_at(&history, Duration::MAX) {
        let first = history
            .partition_point(|op| op.end.is_some_and(|end| is_linearizable_at(&history, end)));
        violations.push(history.remove(first));
    }
    violations
}

#[test]
fn porcupine_rejects_a_read_that_goes_back_in_time() {
    use Kind::*;
    let mut history = vec![
        example(Write, 1, 0, Some(1)),
        example(Write, 2, 2, None),
        example(Write, 3, 3, None),
        example(Read, 1, 4, Some(5)),
        example(Read, 2, 6, Some(7)),
        example(Read, 2, 10, Some(11)),
    ];
    assert_eq!(linearizability_violations(&history), []);
    // P3 allows this read, because the second write was never acknowledged.
    let outdated = example(Read, 1, 8, Some(9));
    history.push(outdated.clone());
    assert_eq!(linearizability_violations(&history), [outdated]);
}
