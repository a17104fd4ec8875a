//! Tracks how long each region has lacked its oldest pending replica. Performs no I/O.
//!
//! The result is a watermark: the time before which the region has every replica that became due.
//! A watermark stays true once it has been observed. Every node therefore tracks all regions and
//! adopts the later watermarks of its peers, so that the age survives a failover or a restart.
//!
//! The placement records count a region's pending replicas, but under steady pushes that count is
//! never zero. The tracker tells the blobs apart by their change events. It remembers a bounded
//! number of them, and gives all others one common time. A watermark is thus never too late.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::Digest;
use crate::model::topology::RegionName;

/// The maximum number of pending blobs that are tracked individually for each region.
pub(super) const MAX_TRACKED_BLOBS: usize = 1000;

/// The pending replicas of all data regions. A time of `None` is before the first observation.
#[derive(Default)]
pub(super) struct Backlogs {
    observed_at_ms: Option<u64>,
    regions: BTreeMap<RegionName, Backlog>,
}

#[derive(Default)]
struct Backlog {
    /// For each known pending blob, a time at which it was not due yet.
    tracked: BTreeMap<Digest, Option<u64>>,
    /// The same time for all other pending blobs, if there are any.
    untracked: Option<Untracked>,
    complete_as_of_ms: Option<u64>,
}

#[derive(Clone, Copy)]
struct Untracked {
    not_due_at_ms: Option<u64>,
}

impl Backlogs {
    /// Records an observation of current metadata that began at `now_ms`.
    ///
    /// `pending` has the number of pending replicas of each region, and `changed` the blobs whose
    /// records changed before those were counted. `receivers` returns the regions that await a blob.
    pub fn observe(
        &mut self,
        now_ms: u64,
        pending: &BTreeMap<RegionName, u64>,
        changed: impl IntoIterator<Item = Digest>,
        mut receivers: impl FnMut(&Digest) -> io::Result<BTreeSet<RegionName>>,
    ) -> io::Result<()> {
        let mut awaited = BTreeMap::new();
        if pending.values().any(|count| *count > 0) {
            let backlogs = self.regions.values();
            let tracked = backlogs.flat_map(|backlog| backlog.tracked.keys().cloned());
            for digest in BTreeSet::from_iter(tracked.chain(changed)) {
                let regions = receivers(&digest)?;
                awaited.insert(digest, regions);
            }
        }
        self.regions
            .retain(|region, _| pending.contains_key(region));
        for (region, count) in pending {
            let blobs = awaited
                .iter()
                .filter(|(_, regions)| *count > 0 && regions.contains(region));
            let blobs = BTreeSet::from_iter(blobs.map(|(digest, _)| digest));
            let backlog = self.regions.entry(region.clone()).or_default();
            backlog.update(*count, &blobs, self.observed_at_ms);
            backlog.advance(now_ms);
        }
        self.observed_at_ms = Some(now_ms);
        Ok(())
    }

    /// Adopts the watermarks of another node where they are later.
    pub fn adopt(&mut self, watermarks: &BTreeMap<String, u64>) {
        for (region, backlog) in &mut self.regions {
            let reported = watermarks.get(region.as_str()).copied();
            backlog.complete_as_of_ms = backlog.complete_as_of_ms.max(reported);
        }
    }

    /// Returns the watermark of each region that has one.
    pub fn watermarks(&self) -> BTreeMap<String, u64> {
        let regions = self.regions.iter();
        regions
            .filter_map(|(region, backlog)| Some((region.to_string(), backlog.complete_as_of_ms?)))
            .collect()
    }
}

impl Backlog {
    /// Records that `count` replicas are pending, among them the `known` ones.
    fn update(&mut self, count: u64, known: &BTreeSet<&Digest>, previous_ms: Option<u64>) {
        // A blob that has just changed may have been one of the untracked ones.
        let not_due_at_ms = self
            .untracked
            .map_or(previous_ms, |untracked| untracked.not_due_at_ms);
        self.tracked.retain(|digest, _| known.contains(digest));
        for digest in known {
            if self.tracked.len() < MAX_TRACKED_BLOBS {
                let entry = self.tracked.entry((*digest).clone());
                entry.or_insert(not_due_at_ms);
            }
        }
        let has_untracked = count > self.tracked.len() as u64;
        self.untracked = has_untracked.then_some(Untracked { not_due_at_ms });
    }

    fn advance(&mut self, now_ms: u64) {
        let untracked = self.untracked.map(|untracked| untracked.not_due_at_ms);
        let times = self.tracked.values().copied().chain(untracked);
        let oldest = times.min().unwrap_or(Some(now_ms));
        // The cap keeps a clock that was once ahead from hiding later delays.
        self.complete_as_of_ms = self.complete_as_of_ms.max(oldest).min(Some(now_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    fn digest(number: &usize) -> Digest {
        Digest::of(Algorithm::Sha256, &number.to_be_bytes())
    }

    /// Observes that r4 lacks the blobs `lacking`, and returns its watermark.
    fn observe(
        backlogs: &mut Backlogs,
        now_ms: u64,
        lacking: &[usize],
        changed: &[usize],
    ) -> Option<u64> {
        let region: RegionName = "r4".parse().unwrap();
        let pending = BTreeMap::from([(region.clone(), lacking.len() as u64)]);
        let lacking = BTreeSet::from_iter(lacking.iter().map(digest));
        let receivers = |blob: &Digest| {
            let receiver = lacking.contains(blob).then(|| region.clone());
            Ok(BTreeSet::from_iter(receiver))
        };
        let changed = changed.iter().map(digest);
        backlogs
            .observe(now_ms, &pending, changed, receivers)
            .unwrap();
        backlogs.watermarks().get("r4").copied()
    }

    #[test]
    fn steady_pushes_do_not_age_a_region_that_keeps_up() {
        let mut backlogs = Backlogs::default();
        assert_eq!(observe(&mut backlogs, 0, &[], &[]), Some(0));
        for round in 1..100 {
            let now_ms = round as u64 * 10;
            let watermark = observe(&mut backlogs, now_ms, &[round], &[round - 1, round]);
            assert_eq!(watermark, Some(now_ms - 10));
        }
    }

    #[test]
    fn newer_replicas_and_further_changes_do_not_hide_a_stuck_blob() {
        let mut backlogs = Backlogs::default();
        observe(&mut backlogs, 10, &[], &[]);
        assert_eq!(observe(&mut backlogs, 20, &[1], &[1]), Some(10));
        assert_eq!(observe(&mut backlogs, 30, &[1, 2], &[1, 2]), Some(10));
        assert_eq!(observe(&mut backlogs, 40, &[1, 3], &[2, 3]), Some(10));
        assert_eq!(observe(&mut backlogs, 50, &[3], &[1]), Some(30));
        assert_eq!(observe(&mut backlogs, 60, &[], &[3]), Some(60));
    }

    #[test]
    fn the_backlog_of_a_new_region_dates_from_its_join() {
        let mut backlogs = Backlogs::default();
        let nobody = |_: &Digest| Ok(BTreeSet::new());
        backlogs.observe(10, &BTreeMap::new(), [], nobody).unwrap();
        assert_eq!(observe(&mut backlogs, 20, &[1, 2], &[]), Some(10));
        // Another region receives the last blob, which does not make the blob new.
        assert_eq!(observe(&mut backlogs, 30, &[2], &[1, 2]), Some(10));
        assert_eq!(observe(&mut backlogs, 40, &[2], &[]), Some(10));
        backlogs.observe(50, &BTreeMap::new(), [], nobody).unwrap();
        assert!(backlogs.watermarks().is_empty(), "the region was removed");
    }

    #[test]
    fn after_a_restart_the_age_is_unknown_until_a_peer_reports_it() {
        let mut backlogs = Backlogs::default();
        assert_eq!(observe(&mut backlogs, 100, &[1], &[1]), None);
        assert_eq!(observe(&mut backlogs, 110, &[1], &[]), None);
        for reported in [30, 20] {
            backlogs.adopt(&BTreeMap::from([("r4".to_owned(), reported)]));
        }
        assert_eq!(observe(&mut backlogs, 120, &[1], &[]), Some(30));
        assert_eq!(observe(&mut backlogs, 130, &[], &[1]), Some(130));
    }

    #[test]
    fn blobs_beyond_the_limit_keep_their_age() {
        let mut backlogs = Backlogs::default();
        observe(&mut backlogs, 10, &[], &[]);
        let all = Vec::from_iter(0..MAX_TRACKED_BLOBS + 5);
        assert_eq!(observe(&mut backlogs, 20, &all, &all), Some(10));
        let tracked = &backlogs.regions.values().next().unwrap().tracked;
        assert_eq!(tracked.len(), MAX_TRACKED_BLOBS);
        let mut rest = all.clone();
        rest.retain(|number| !tracked.contains_key(&digest(number)));
        assert_eq!(observe(&mut backlogs, 30, &rest, &all), Some(10));
    }
}
