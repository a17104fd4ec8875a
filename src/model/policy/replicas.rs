//! Computes how many replicas a blob needs, and in which regions.
//!
//! A blob can be shared by several repositories, and each use is called a link. Every link brings
//! its repository's requirement (a `Demand`): a replica count and the allowed regions. These come
//! from a policy on a prefix of the repository's name, or else from the registry-wide policy (`*`).
//!
//! The blob's record lists the distinct prefix requirements in `wanted`, each with its number of
//! links. The registry-wide requirement is not stored there, so changing it rewrites no blob.
//!
//! A requirement is met when enough of its regions have a live replica (one on a node that is in
//! service), or all of them if there are too few. `shared_stores.rs` has the rule for regions that
//! share a store. A blob may be stored only in regions that one of its requirements allows
//! (invariant A20).
//!
//! `copies=all` is a requirement of three replicas. Only `CopyRules::is_backfilled_in` knows about
//! the further ones, so a region that lacks them affects no decision about durability. A removal
//! may leave fewer, which `CopyRules::repair_candidates_with_all_as` evaluates.

use std::collections::BTreeSet;

use crate::model::policy::copies::{ALL_COPIES, required_copies};
use crate::model::policy::effective::Effective;
use crate::model::policy::prefix::ALL;
use crate::model::policy::regions::Regions;
use crate::model::policy::shared_stores::SharedStores;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;

/// The replica requirement of one repository that links a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Demand {
    /// The number of replicas, or 0 for the registry-wide number.
    pub copies: u32,
    /// The allowed regions, or `None` for the registry-wide setting.
    pub regions: Option<Regions>,
}

impl Demand {
    /// Returns whether no prefix policy overrides the registry-wide requirement.
    pub(crate) fn is_default(&self) -> bool {
        *self == Demand::default()
    }

    fn names(&self) -> Vec<String> {
        self.regions.iter().flat_map(Regions::to_names).collect()
    }
}

/// Parses stored region names, which were validated when they were written.
fn stored_regions(names: &[String]) -> Option<Regions> {
    Regions::from_names(names).ok().flatten()
}

impl From<&pb::RepositoryManifestRecord> for Demand {
    fn from(record: &pb::RepositoryManifestRecord) -> Demand {
        Demand {
            copies: record.copies,
            regions: stored_regions(&record.regions),
        }
    }
}

impl Effective {
    /// Returns the requirement that prefix policies, as opposed to `*`, place on linked blobs.
    pub fn demand(&self) -> Demand {
        let by_prefix = |from: &Option<String>| from.as_deref().is_some_and(|from| from != ALL);
        Demand {
            copies: if by_prefix(&self.copies.from) {
                self.copies.value
            } else {
                0
            },
            regions: by_prefix(&self.regions.from).then(|| self.regions.value.clone()),
        }
    }
}

/// The combined replica requirements of all repositories that link a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaRequirements {
    /// The highest numeric `copies` among prefix policies that set no regions, or 0 if there is none.
    by_prefix: u32,
    /// Whether one of those policies sets `copies=all`.
    all_by_prefix: bool,
    /// Whether every link has a prefix requirement, so the registry-wide one does not apply.
    only_by_prefix: bool,
    /// The replica count and regions of each requirement that restricts regions, sorted.
    regional: Vec<(u32, Regions)>,
}

/// The flag bit for `only_by_prefix` in the encoded byte. The low three bits hold the count.
const ONLY_BY_PREFIX: u8 = 8;
/// The flag bit for `all_by_prefix`.
const ALL_BY_PREFIX: u8 = 16;

impl ReplicaRequirements {
    pub fn of(blob: &pb::BlobRecord) -> ReplicaRequirements {
        let mut requirements = ReplicaRequirements {
            only_by_prefix: blob.only_by_prefix,
            ..ReplicaRequirements::default()
        };
        for entry in &blob.wanted {
            match stored_regions(&entry.regions) {
                None if entry.copies == ALL_COPIES => requirements.all_by_prefix = true,
                None => requirements.by_prefix = requirements.by_prefix.max(entry.copies),
                Some(regions) => requirements.regional.push((entry.copies, regions)),
            }
        }
        requirements
    }

    pub fn has_regions(&self) -> bool {
        !self.regional.is_empty()
    }

    /// Returns whether a prefix policy sets `copies` without restricting regions.
    fn has_count(&self) -> bool {
        self.by_prefix > 0 || self.all_by_prefix
    }

    fn header_byte(&self) -> u8 {
        let mut byte = u8::try_from(self.by_prefix).unwrap_or(7).min(7);
        if self.only_by_prefix {
            byte |= ONLY_BY_PREFIX;
        }
        if self.all_by_prefix {
            byte |= ALL_BY_PREFIX;
        }
        byte
    }

    /// Encodes requirements that restrict no regions. Returns 0 if no prefix sets a count.
    pub(crate) fn to_byte(&self) -> u8 {
        if self.has_count() {
            self.header_byte()
        } else {
            0
        }
    }

    pub fn from_byte(header_byte: u8) -> ReplicaRequirements {
        ReplicaRequirements {
            by_prefix: u32::from(header_byte & 7),
            all_by_prefix: header_byte & ALL_BY_PREFIX != 0,
            only_by_prefix: header_byte & ONLY_BY_PREFIX != 0,
            regional: Vec::new(),
        }
    }

    /// Encodes the count and flags as one byte, followed by the count, the names and a NUL for each
    /// requirement that restricts regions.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![self.header_byte()];
        for (copies, regions) in &self.regional {
            bytes.push(u8::try_from(*copies).unwrap_or(u8::MAX));
            bytes.extend_from_slice(regions.to_string().as_bytes());
            bytes.push(0);
        }
        bytes
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<ReplicaRequirements> {
        let (header_byte, mut rest) = bytes.split_first()?;
        let mut requirements = ReplicaRequirements::from_byte(*header_byte);
        while let Some((copies, after)) = rest.split_first() {
            let end = after.iter().position(|byte| *byte == 0)?;
            let regions = std::str::from_utf8(&after[..end]).ok()?.parse().ok()?;
            requirements.regional.push((u32::from(*copies), regions));
            rest = &after[end + 1..];
        }
        Some(requirements)
    }
}

/// Evaluates a blob's `ReplicaRequirements`: where it may be stored, and which replicas it lacks.
/// Holds the inputs that all blobs share, the registry-wide policy and the available regions.
#[derive(Clone, Debug, Default)]
pub struct CopyRules {
    /// The registry-wide replica count, or `ALL_COPIES`.
    pub copies: u32,
    /// The regions that the registry-wide policy allows.
    pub regions: Regions,
    /// The regions that store blobs and are not being removed from the cluster.
    pub data_regions: BTreeSet<RegionName>,
    pub stores: SharedStores,
}

impl CopyRules {
    /// Returns the replica count and regions of each requirement, with the defaults filled in.
    fn resolved_requirements<'a>(
        &'a self,
        requirements: &'a ReplicaRequirements,
    ) -> impl Iterator<Item = (u32, &'a Regions)> {
        let is_default = !requirements.only_by_prefix
            || !requirements.has_count() && requirements.regional.is_empty();
        let by_default = is_default.then_some((self.copies, &self.regions));
        let by_prefix =
            (requirements.by_prefix > 0).then_some((requirements.by_prefix, &self.regions));
        let regional = requirements.regional.iter().map(|entry| match entry {
            (0, regions) => (self.copies, regions),
            (copies, regions) => (*copies, regions),
        });
        let all_by_prefix = requirements
            .all_by_prefix
            .then_some((ALL_COPIES, &self.regions));
        let unrestricted = [by_default, by_prefix, all_by_prefix].into_iter().flatten();
        unrestricted.chain(regional)
    }

    fn data_regions_in(&self, regions: &Regions) -> BTreeSet<RegionName> {
        let mut eligible = self.data_regions.clone();
        eligible.retain(|region| regions.has(region));
        eligible
    }

    /// Returns whether the blob may be stored in `region`.
    pub(crate) fn allows(&self, requirements: &ReplicaRequirements, region: &RegionName) -> bool {
        self.resolved_requirements(requirements)
            .any(|(_, regions)| regions.has(region))
    }

    /// Returns whether `copies=all` puts the blob in `region`, if that is a data region.
    pub(crate) fn is_backfilled_in(
        &self,
        requirements: &ReplicaRequirements,
        region: &RegionName,
    ) -> bool {
        self.resolved_requirements(requirements)
            .any(|(copies, regions)| copies == ALL_COPIES && regions.has(region))
    }

    /// Returns the candidate regions for the next replica, or `None` if the replicas in `live` meet
    /// every requirement.
    ///
    /// To count the missing replicas, add one candidate to `live` and repeat until it is `None`.
    pub(crate) fn repair_candidates(
        &self,
        requirements: &ReplicaRequirements,
        live: &BTreeSet<RegionName>,
    ) -> Option<BTreeSet<RegionName>> {
        self.repair_candidates_capped(requirements, live, u32::MAX)
    }

    /// Like [`CopyRules::repair_candidates`], but caps each requirement at `max_copies` replicas.
    pub(crate) fn repair_candidates_capped(
        &self,
        requirements: &ReplicaRequirements,
        live: &BTreeSet<RegionName>,
        max_copies: u32,
    ) -> Option<BTreeSet<RegionName>> {
        let required = |copies: u32| required_copies(copies).min(max_copies);
        self.candidates(requirements, live, required)
    }

    /// Like [`CopyRules::repair_candidates`], but `copies=all` requires `replicas` instead of three.
    pub(crate) fn repair_candidates_with_all_as(
        &self,
        requirements: &ReplicaRequirements,
        live: &BTreeSet<RegionName>,
        replicas: u32,
    ) -> Option<BTreeSet<RegionName>> {
        let required = |copies: u32| match copies {
            ALL_COPIES => replicas,
            number => number,
        };
        self.candidates(requirements, live, required)
    }

    /// `required` maps a `copies` value to the number of replicas that it requires.
    fn candidates(
        &self,
        requirements: &ReplicaRequirements,
        live: &BTreeSet<RegionName>,
        required: impl Fn(u32) -> u32,
    ) -> Option<BTreeSet<RegionName>> {
        let mut candidates = BTreeSet::new();
        for (copies, regions) in self.resolved_requirements(requirements) {
            let eligible = self.data_regions_in(regions);
            let needed = eligible.len().min(required(copies) as usize);
            let target = self.stores.target(&eligible, needed);
            let held = || live.iter().filter(|region| regions.has(region));
            if !target.is_met_by(held()) {
                let (held, eligible) = (held().collect(), eligible.into_iter());
                candidates.extend(eligible.filter(|region| target.is_advanced_by(&held, region)));
            }
        }
        (!candidates.is_empty()).then_some(candidates)
    }

    /// Returns the number of replicas below which the blob is under-replicated.
    pub(crate) fn target_replica_count(&self, requirements: &ReplicaRequirements) -> usize {
        let mut chosen = BTreeSet::new();
        while let Some(next) = self
            .repair_candidates(requirements, &chosen)
            .and_then(|c| c.into_iter().next())
        {
            chosen.insert(next);
        }
        chosen.len().max(1)
    }
}

/// Increments or decrements the blob's count of links with the requirement `demand`.
fn adjust_link_count(blob: &mut pb::BlobRecord, demand: &Demand, is_added: bool) {
    let names = demand.names();
    let position = blob
        .wanted
        .binary_search_by(|w| (w.copies, &w.regions).cmp(&(demand.copies, &names)));
    match position {
        Ok(position) if is_added => blob.wanted[position].links += 1,
        Ok(position) if blob.wanted[position].links > 1 => blob.wanted[position].links -= 1,
        Ok(position) => drop(blob.wanted.remove(position)),
        Err(position) if is_added => {
            let entry = pb::WantedCopies {
                copies: demand.copies,
                links: 1,
                regions: names,
            };
            blob.wanted.insert(position, entry);
        }
        Err(_) => {}
    }
}

/// Updates the blob's record when one link's requirement changes. `None` means that there was, or
/// now is, no link.
///
/// Links with the default requirement are counted only if the record has `links_counted`, which
/// older records lack. Otherwise the first such link makes the registry-wide requirement apply
/// until the blob has no links left.
pub fn count(blob: &mut pb::BlobRecord, before: Option<&Demand>, after: Option<&Demand>) {
    for (demand, is_added) in [(before, false), (after, true)] {
        let Some(demand) = demand else {
            continue;
        };
        if !demand.is_default() {
            adjust_link_count(blob, demand, is_added);
        } else if blob.links_counted && is_added {
            blob.links_by_default += 1;
        } else if blob.links_counted {
            blob.links_by_default = blob.links_by_default.saturating_sub(1);
        } else if is_added {
            blob.only_by_prefix = false;
        }
    }
    if blob.links_counted {
        blob.only_by_prefix = blob.links_by_default == 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(copies: u32, regions: &str) -> Demand {
        let regions = (!regions.is_empty()).then(|| regions.parse().unwrap());
        Demand { copies, regions }
    }

    fn set(names: &str) -> BTreeSet<RegionName> {
        let names = names.split(',').filter(|name| !name.is_empty());
        names.map(|name| name.parse().unwrap()).collect()
    }

    fn rules(copies: u32, regions: &str) -> CopyRules {
        CopyRules {
            copies,
            regions: regions.parse().unwrap(),
            data_regions: set("r1,r2,r3,r4,r5"),
            stores: SharedStores::default(),
        }
    }

    fn new_blob() -> pb::BlobRecord {
        pb::BlobRecord {
            only_by_prefix: true,
            ..Default::default()
        }
    }

    fn copies(blob: &pb::BlobRecord, by_default: u32) -> usize {
        rules(by_default, "*").target_replica_count(&ReplicaRequirements::of(blob))
    }

    #[test]
    fn highest_requirement_wins() {
        let mut blob = new_blob();
        let of = |n| demand(n, "");
        count(&mut blob, None, Some(&of(1)));
        assert_eq!(copies(&blob, 3), 1, "the prefix overrides the default");
        count(&mut blob, None, Some(&of(5)));
        count(&mut blob, None, Some(&of(5)));
        assert_eq!(copies(&blob, 3), 5);
        count(&mut blob, Some(&of(5)), None);
        assert_eq!(copies(&blob, 3), 5);
        count(&mut blob, Some(&of(5)), Some(&of(2)));
        assert_eq!(copies(&blob, 3), 2);
        count(&mut blob, None, Some(&of(0)));
        assert_eq!(copies(&blob, 3), 3, "the default applies too");
        count(&mut blob, Some(&of(1)), None);
        count(&mut blob, Some(&of(2)), None);
        assert!(blob.wanted.is_empty());
        assert_eq!(copies(&blob, 4), 4);
    }

    #[test]
    fn all_requires_three_replicas_and_keeps_a_higher_number() {
        let mut blob = new_blob();
        let r5 = "r5".parse().unwrap();
        let is_backfilled = |blob: &pb::BlobRecord, by_default: u32| {
            let stored = ReplicaRequirements::from_byte(ReplicaRequirements::of(blob).to_byte());
            rules(by_default, "*").is_backfilled_in(&stored, &r5)
        };
        count(&mut blob, None, Some(&demand(2, "")));
        assert!(
            !is_backfilled(&blob, ALL_COPIES),
            "the prefix overrides the default"
        );
        count(&mut blob, None, Some(&demand(ALL_COPIES, "")));
        assert!(is_backfilled(&blob, 1));
        assert_eq!(copies(&blob, 1), 3);
        count(&mut blob, None, Some(&demand(4, "")));
        assert!(is_backfilled(&blob, 1));
        assert_eq!(copies(&blob, 1), 4);
    }

    #[test]
    fn placement_key_tells_all_from_three() {
        let is_met_by_two = |demands: &[u32]| {
            let mut blob = new_blob();
            for copies in demands {
                count(&mut blob, None, Some(&demand(*copies, "")));
            }
            let stored = ReplicaRequirements::from_byte(ReplicaRequirements::of(&blob).to_byte());
            let lacking = rules(5, "*").repair_candidates_with_all_as(&stored, &set("r1,r2"), 2);
            lacking.is_none()
        };
        assert!(is_met_by_two(&[ALL_COPIES]));
        assert!(!is_met_by_two(&[ALL_COPIES, 3]));
    }

    #[test]
    fn removing_last_default_link_drops_default_requirement() {
        let mut blob = pb::BlobRecord {
            links_counted: true,
            ..new_blob()
        };
        let (by_default, eu) = (Demand::default(), demand(0, "r1,r2"));
        count(&mut blob, None, Some(&by_default));
        count(&mut blob, None, Some(&by_default));
        count(&mut blob, None, Some(&eu));
        let rules = rules(3, "*");
        let r5 = "r5".parse().unwrap();
        assert!(rules.allows(&ReplicaRequirements::of(&blob), &r5));
        count(&mut blob, Some(&by_default), Some(&eu));
        assert!(rules.allows(&ReplicaRequirements::of(&blob), &r5));
        count(&mut blob, Some(&by_default), None);
        assert!(!rules.allows(&ReplicaRequirements::of(&blob), &r5));
        assert_eq!(copies(&blob, 3), 2);
    }

    #[test]
    fn each_requirement_is_met_within_its_regions() {
        let mut blob = new_blob();
        count(&mut blob, None, Some(&demand(0, "r1,r2")));
        count(&mut blob, None, Some(&demand(1, "r3,r4")));
        let (rules, requirements) = (rules(3, "*"), ReplicaRequirements::of(&blob));
        let candidates = |live| rules.repair_candidates(&requirements, &set(live));
        assert_eq!(candidates(""), Some(set("r1,r2,r3,r4")));
        assert_eq!(candidates("r3,r5"), Some(set("r1,r2")));
        assert_eq!(candidates("r1,r2,r5"), Some(set("r3,r4")));
        assert_eq!(candidates("r1,r2,r4"), None);
        assert_eq!(rules.target_replica_count(&requirements), 3);
        for (region, is_allowed) in [("r1", true), ("r4", true), ("r5", false)] {
            let region = region.parse().unwrap();
            assert_eq!(rules.allows(&requirements, &region), is_allowed, "{region}");
        }
        count(&mut blob, None, Some(&demand(0, "*")));
        assert!(rules.allows(&ReplicaRequirements::of(&blob), &"r5".parse().unwrap()));
    }

    #[test]
    fn requirement_without_regions_uses_default_regions() {
        let mut blob = new_blob();
        count(&mut blob, None, Some(&demand(5, "")));
        let requirements = ReplicaRequirements::of(&blob);
        let rules = rules(3, "r1,r2");
        let candidates = |live| rules.repair_candidates(&requirements, &set(live));
        assert_eq!(candidates("r3,r4,r5"), Some(set("r1,r2")));
        assert_eq!(candidates("r1,r2"), None);
        assert!(!rules.allows(&requirements, &"r3".parse().unwrap()));
        let by_default = ReplicaRequirements::default();
        assert_eq!(rules.target_replica_count(&by_default), 2);
    }

    #[test]
    fn encoding_round_trips() {
        let regional = vec![
            (0, "*".parse().unwrap()),
            (2, "r1".parse().unwrap()),
            (2, "r1,r2".parse().unwrap()),
        ];
        for by_prefix in 0..=7 {
            for only_by_prefix in [false, true] {
                let mut requirements = ReplicaRequirements {
                    by_prefix,
                    all_by_prefix: by_prefix == 4,
                    only_by_prefix,
                    regional: Vec::new(),
                };
                let decoded = ReplicaRequirements::from_byte(requirements.to_byte());
                let target = |requirements: &ReplicaRequirements| {
                    rules(3, "*").target_replica_count(requirements)
                };
                assert_eq!(target(&decoded), target(&requirements));
                assert_eq!(decoded.to_byte(), requirements.to_byte());
                requirements.regional = regional.clone();
                let decoded = ReplicaRequirements::from_bytes(&requirements.to_bytes());
                assert_eq!(decoded, Some(requirements));
            }
        }
        assert_eq!(ReplicaRequirements::default().to_byte(), 0);
    }
}
