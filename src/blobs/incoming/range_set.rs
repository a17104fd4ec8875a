//! A set of byte offsets, which records the parts of a blob that have arrived or been requested.

use std::ops::Range;

/// A set of offsets, stored as sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeSet {
    ranges: Vec<Range<u64>>,
}

impl RangeSet {
    pub fn insert(&mut self, mut new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let from = self.ranges.partition_point(|range| range.end < new.start);
        let to = self.ranges.partition_point(|range| range.start <= new.end);
        for range in self.ranges.drain(from..to) {
            new = new.start.min(range.start)..new.end.max(range.end);
        }
        self.ranges.insert(from, new);
    }

    /// Returns the first offset from `offset` on that is not in the set.
    pub fn next_missing(&self, offset: u64) -> u64 {
        let index = self.ranges.partition_point(|range| range.end <= offset);
        let range = self.ranges.get(index).filter(|range| range.start <= offset);
        range.map_or(offset, |range| range.end)
    }

    /// Returns the first run of offsets in `within` that are not in the set.
    pub fn first_gap(&self, within: Range<u64>) -> Option<Range<u64>> {
        let start = self.next_missing(within.start);
        let next = self.ranges.partition_point(|range| range.start <= start);
        let end = self.ranges.get(next).map_or(u64::MAX, |range| range.start);
        (start < within.end).then_some(start..end.min(within.end))
    }

    /// Returns the number of offsets in the set.
    pub fn bytes(&self) -> u64 {
        let lengths = self.ranges.iter().map(|range| range.end - range.start);
        lengths.sum()
    }

    /// Returns the number of separate ranges.
    pub fn fragments(&self) -> usize {
        self.ranges.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_a_bitmap() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut set, mut bitmap) = (RangeSet::default(), [false; 101]);
            for _ in 0..30 {
                let start = random.usize(0..90);
                let end = start + random.usize(0..10);
                set.insert(start as u64..end as u64);
                bitmap[start..end].fill(true);

                let bytes = bitmap.iter().filter(|bit| **bit).count();
                let ends = bitmap.windows(2).filter(|pair| pair[0] && !pair[1]);
                assert_eq!(set.bytes(), bytes as u64, "seed {seed}");
                assert_eq!(set.fragments(), ends.count(), "seed {seed}");
                let (from, to) = (random.usize(0..100), random.usize(0..100));
                let gap = (from..to).find(|at| !bitmap[*at]).map(|start| {
                    let end = (start..to).find(|at| bitmap[*at]).unwrap_or(to);
                    start as u64..end as u64
                });
                assert_eq!(set.first_gap(from as u64..to as u64), gap, "seed {seed}");
            }
        }
    }
}
