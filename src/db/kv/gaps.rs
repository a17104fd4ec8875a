//! Remembers key ranges that contain only tombstones.
//!
//! A caller that repeatedly reads and deletes the first keys of a range would otherwise step over
//! all of its earlier deletions each time, which takes quadratic time.

use std::ops::Range;

const MAX_GAPS: usize = 16;

/// Key ranges without a live key, oldest first.
#[derive(Default)]
pub struct Gaps {
    ranges: Vec<Range<Vec<u8>>>,
    /// Counts the writes, each of which can invalidate the gap that a running scan finds.
    pub fills: u64,
}

fn contains(gap: &Range<Vec<u8>>, key: &[u8]) -> bool {
    gap.start.as_slice() <= key && key < gap.end.as_slice()
}

impl Gaps {
    /// Returns the key at which a scan from `start` can begin.
    pub fn skip<'a>(&'a self, start: &'a [u8]) -> &'a [u8] {
        let gaps = self.ranges.iter().filter(|gap| contains(gap, start));
        gaps.map(|gap| gap.end.as_slice()).max().unwrap_or(start)
    }

    /// Records that `gap` has no live key.
    pub fn record(&mut self, gap: Range<Vec<u8>>) {
        self.ranges.retain(|known| !contains(&gap, &known.start));
        if self.ranges.len() == MAX_GAPS {
            self.ranges.remove(0);
        }
        self.ranges.push(gap);
    }

    /// Records that `key` has a value now.
    pub fn fill(&mut self, key: &[u8]) {
        self.fills += 1;
        for gap in self.ranges.iter_mut().filter(|gap| contains(gap, key)) {
            gap.end = key.to_vec();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_gap_up_to_first_written_key() {
        let mut gaps = Gaps::default();
        gaps.record(vec![2]..vec![8]);
        assert_eq!([1, 2, 7, 9].map(|key| gaps.skip(&[key])[0]), [1, 8, 8, 9]);
        gaps.fill(&[5]);
        assert_eq!([2, 5, 6].map(|key| gaps.skip(&[key])[0]), [5, 5, 6]);
    }
}
