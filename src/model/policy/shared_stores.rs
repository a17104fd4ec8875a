//! Counts replicas when several regions use one bucket or storage account.
//!
//! Regions that share a store count as one replica, because they lose their blobs together. If a
//! requirement asks for more replicas than there are stores, further regions on the same stores make
//! up the difference. Sharing therefore never makes a requirement impossible, and never lowers the
//! number of regions that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::fault::Fault;
use crate::model::topology::RegionName;

/// The failure domain of each region that has one, by region name. Any other region is a store of
/// its own.
#[derive(Clone, Debug, Default)]
pub struct SharedStores(Arc<BTreeMap<String, String>>);

impl SharedStores {
    pub(crate) fn new(domains: BTreeMap<String, String>) -> SharedStores {
        SharedStores(Arc::new(domains))
    }

    pub(crate) fn domain_of(&self, region: &RegionName) -> Option<&str> {
        self.0.get(region.as_str()).map(String::as_str)
    }

    /// Returns whether both regions depend on the same bucket or storage account.
    pub(crate) fn are_shared(&self, first: &RegionName, second: &RegionName) -> bool {
        let domain = self.domain_of(first);
        domain.is_some() && domain == self.domain_of(second)
    }

    /// Returns the number of stores that the distinct `regions` use, and the number of regions that
    /// add no further store.
    fn tally<'a>(&self, regions: impl IntoIterator<Item = &'a RegionName>) -> (usize, usize) {
        let (mut seen, mut stores, mut duplicates) = (BTreeSet::new(), 0, 0);
        for region in regions {
            let is_new = self.domain_of(region).is_none_or(|it| seen.insert(it));
            if is_new || Fault::CountsSharedStoresSeparately.is_injected() {
                stores += 1;
            } else {
                duplicates += 1;
            }
        }
        (stores, duplicates)
    }

    /// Returns the requirement of `needed` replicas among the `eligible` regions.
    pub(crate) fn target(&self, eligible: &BTreeSet<RegionName>, needed: usize) -> ReplicaTarget {
        ReplicaTarget {
            needed,
            max_duplicates: needed.saturating_sub(self.tally(eligible).0),
            stores: self.clone(),
        }
    }
}

/// A required number of replicas, and the rule for counting them.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaTarget {
    pub needed: usize,
    /// How many replicas count although another region has one in the same store.
    max_duplicates: usize,
    stores: SharedStores,
}

impl ReplicaTarget {
    /// Returns how many replicas the distinct `regions` provide.
    pub fn count<'a>(&self, regions: impl IntoIterator<Item = &'a RegionName>) -> usize {
        let (stores, duplicates) = self.stores.tally(regions);
        stores + duplicates.min(self.max_duplicates)
    }

    pub fn is_met_by<'a>(&self, regions: impl IntoIterator<Item = &'a RegionName>) -> bool {
        self.count(regions) >= self.needed
    }

    /// Returns whether a replica in `region` would count beside those in `regions`.
    pub fn is_advanced_by(&self, regions: &BTreeSet<&RegionName>, region: &RegionName) -> bool {
        let held = || regions.iter().copied();
        !regions.contains(region) && self.count(held().chain([region])) > self.count(held())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every assignment of four regions to disks and two buckets.
    #[test]
    fn every_target_is_reachable_and_spans_as_many_stores_as_possible() {
        let names = ["r0", "r1", "r2", "r3"];
        let all = BTreeSet::from_iter(names.map(|name| name.parse::<RegionName>().unwrap()));
        for layout in 0..81 {
            let domain = |i: usize| [None, Some("a"), Some("b")][layout / 3usize.pow(i as u32) % 3];
            let domains = (0..4).filter_map(|i| Some((names[i].into(), domain(i)?.into())));
            let stores = SharedStores::new(domains.collect());
            let stores_of = |subset: usize| {
                let members = (0..4).filter(|i| subset & (1 << i) != 0);
                BTreeSet::from_iter(members.map(|i| domain(i).unwrap_or(names[i]))).len()
            };
            for (needed, subset) in (1..=4).flat_map(|needed| (0..16).map(move |it| (needed, it))) {
                let target = stores.target(&all, needed);
                let held = all.iter().enumerate();
                let held = held.filter(|(i, _)| subset & (1 << i) != 0);
                let held = BTreeSet::from_iter(held.map(|(_, region)| region));
                let is_enough =
                    held.len() >= needed && stores_of(subset) >= needed.min(stores_of(15));
                assert_eq!(target.is_met_by(held.iter().copied()), is_enough);
                assert!(is_enough || all.iter().any(|it| target.is_advanced_by(&held, it)));
            }
        }
    }
}
