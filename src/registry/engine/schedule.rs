//! Decides which range of a blob a fetch requests next. Pure logic, without I/O or clocks.
//!
//! A range is *claimed* while a request for it is running, and *wanted* while a client reads it. The
//! start of a wanted range is *urgent*, and does not wait for space in the link's window. Everything
//! else is *bulk*: wanted ranges first, and then the rest of the blob from its start.
//!
//! Invariant: no byte is requested twice, except for a wanted range of up to `MAX_DUPLICATE_BYTES`
//! that a bulk request has claimed but not delivered yet.

use std::ops::Range;

use crate::blobs::RangeSet;

/// The length of the urgent part of a wanted range.
const MAX_URGENT_BYTES: u64 = 1 << 20;
/// The largest urgent request, and the largest blob that is urgent when it is read in full.
const MAX_URGENT_REQUEST_BYTES: u64 = 256 << 10;
const MAX_DUPLICATE_BYTES: u64 = 64 << 10;
/// With more fragments than this, wanted ranges get no priority until the gaps have been filled.
const MAX_FRAGMENTS: usize = 1024;

/// A snapshot of a fetch, from which its next requests are chosen.
pub(crate) struct Schedule {
    size: u64,
    /// The ranges that have arrived or are claimed.
    covered: RangeSet,
    /// The ranges that have arrived or are claimed by urgent requests.
    imminent: RangeSet,
    /// Shortest first.
    wanted: Vec<Range<u64>>,
}

impl Schedule {
    pub fn new(size: u64, arrived: RangeSet, mut wanted: Vec<Range<u64>>) -> Schedule {
        if arrived.fragments() > MAX_FRAGMENTS {
            wanted.clear();
        }
        wanted.sort_by_key(|range| range.end - range.start);
        Schedule {
            size,
            covered: arrived.clone(),
            imminent: arrived,
            wanted,
        }
    }

    /// Records a running request.
    pub fn claim(&mut self, range: Range<u64>, is_urgent: bool) {
        if is_urgent {
            self.imminent.insert(range.clone());
        }
        self.covered.insert(range);
    }

    /// Returns the number of bytes that have neither arrived nor been claimed.
    pub fn unclaimed(&self) -> u64 {
        self.size - self.covered.bytes()
    }

    /// Returns the range for the next urgent request.
    pub fn next_urgent(&self) -> Option<Range<u64>> {
        let gap = self.wanted.iter().find_map(|range| {
            let len = range.end - range.start;
            let head = range.start..range.start + len.min(MAX_URGENT_BYTES);
            if len == self.size && len > MAX_URGENT_REQUEST_BYTES {
                None
            } else if len < self.size && len <= MAX_DUPLICATE_BYTES {
                self.imminent.first_gap(head)
            } else {
                self.covered.first_gap(head)
            }
        })?;
        Some(gap.start..gap.end.min(gap.start + MAX_URGENT_REQUEST_BYTES))
    }

    /// Returns the gap at whose start the next bulk request begins.
    pub fn next_bulk(&self) -> Option<Range<u64>> {
        let mut wanted = self.wanted.iter();
        let gap = wanted.find_map(|range| self.covered.first_gap(range.clone()));
        gap.or_else(|| self.covered.first_gap(0..self.size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 60_000_000;

    #[test]
    fn small_wanted_range_comes_first_even_if_a_bulk_request_has_claimed_it() {
        let footer = SIZE - 51..SIZE;
        let wanted = vec![0..SIZE, 5_000_000..9_000_000, footer.clone()];
        let mut schedule = Schedule::new(SIZE, RangeSet::default(), wanted);
        schedule.claim(SIZE - 1000..SIZE, false);
        schedule.claim(5_000_000..7_000_000, false);
        assert_eq!(schedule.next_urgent(), Some(footer.clone()));
        schedule.claim(footer, true);
        assert_eq!(schedule.next_urgent(), None);
        assert_eq!(schedule.next_bulk(), Some(7_000_000..9_000_000));
    }

    #[test]
    fn fragmented_blob_is_filled_from_its_start() {
        let mut arrived = RangeSet::default();
        for n in 0..=MAX_FRAGMENTS as u64 {
            arrived.insert(n * 10 + 5..n * 10 + 6);
        }
        let schedule = Schedule::new(SIZE, arrived, vec![0..SIZE, SIZE - 1..SIZE]);
        assert_eq!(schedule.next_urgent(), None);
        assert_eq!(schedule.next_bulk(), Some(0..5));
    }

    #[test]
    fn every_byte_is_requested_once() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let size = random.u64(1..SIZE >> (seed % 12));
            let mut wanted = Vec::new();
            for _ in 0..random.usize(0..10) {
                let start = random.u64(0..size);
                wanted.push(start..size.min(start + (1 << random.u32(0..26))));
            }
            let mut schedule = Schedule::new(size, RangeSet::default(), wanted);
            let mut requested = 0;
            while let Some(range) = schedule.next_urgent() {
                requested += range.end - range.start;
                schedule.claim(range, true);
            }
            while let Some(gap) = schedule.next_bulk() {
                let end = gap.end.min(gap.start + random.u64(1..2 << 20));
                requested += end - gap.start;
                schedule.claim(gap.start..end, false);
            }
            assert_eq!((requested, schedule.unclaimed()), (size, 0), "seed {seed}");
        }
    }
}
