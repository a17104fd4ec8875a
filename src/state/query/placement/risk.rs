//! Risk analysis: finds the blobs and tags that would be lost with a set of nodes.
//!
//! If the placement records show that every blob has a replica elsewhere, nothing more is read.
//! Otherwise the referenced blobs are scanned, and each lost blob is traced to its tags.
//!
//! A replica or a cached copy on another node keeps a tag pullable, if that node is serving.
//!
//! A blob's *holders* are the nodes that store it, and a `counted` holder has a replica. A
//! *placement record* totals all blobs with the same replicas. A node is `gone` once the leader has
//! declared it unreachable.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::kv::paging::paged;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements::Placement;
use crate::state::query::view::View;

/// The maximum number of keys that one search for tags reads.
const MAX_KEYS_PER_SEARCH: usize = 500_000;

/// The impact of losing a set of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Risk {
    /// The tags that could no longer be pulled, as `repository:tag`.
    pub tags: BTreeSet<String>,
    /// Whether the search hit a limit, so that more tags may be affected.
    pub truncated: bool,
    /// The number of referenced blobs whose only replicas are on the lost nodes.
    pub blobs: u64,
    pub bytes: u64,
}

/// The nodes whose replicas can be pulled now. The status, the risk report and the plan of a removal
/// all derive the cost of losing a region from it.
#[derive(Clone)]
pub(crate) struct Serving(BTreeSet<NodeId>);

impl Serving {
    /// Selects the data nodes whose region `is_up`, unless they are gone or being removed.
    pub fn new(nodes: &[NodeInfo], is_up: impl Fn(&RegionName) -> bool) -> Serving {
        let present = nodes
            .iter()
            .filter(|node| node.keeps_blobs() && !node.gone && node.removing == 0);
        Serving(
            present
                .filter(|node| is_up(&node.region))
                .map(|node| node.id)
                .collect(),
        )
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    /// Returns the names of the serving regions, in order.
    pub fn regions<'a>(&self, nodes: &'a [NodeInfo]) -> Vec<&'a str> {
        let serving = nodes.iter().filter(|node| self.has(node.id));
        Vec::from_iter(BTreeSet::from_iter(
            serving.map(|node| node.region.as_str()),
        ))
    }

    pub fn without(&self, lost: &BTreeSet<NodeId>) -> Serving {
        Serving(self.0.difference(lost).copied().collect())
    }

    /// Returns how many replicas of the placement's blobs can be pulled.
    pub fn replicas(&self, placement: &Placement) -> usize {
        placement
            .holders
            .iter()
            .filter(|node| self.0.contains(node))
            .count()
    }

    /// Returns the number and size of the blobs on `lost` that no other serving node stores.
    pub fn cost(&self, placements: &[Placement], lost: &BTreeSet<NodeId>) -> (u64, u64) {
        let survivors = self.without(lost);
        let is_lost = |placement: &&Placement| {
            survivors.replicas(placement) == 0
                && placement.holders.iter().any(|node| lost.contains(node))
        };
        placements
            .iter()
            .filter(is_lost)
            .fold((0, 0), |(blobs, bytes), placement| {
                (blobs + placement.blobs, bytes + placement.bytes)
            })
    }

    /// Returns the number of blobs without a replica that can be pulled. Some may have a cached copy.
    pub fn unserved_blobs(&self, placements: &[Placement]) -> u64 {
        let unserved = placements
            .iter()
            .filter(|placement| self.replicas(placement) == 0);
        unserved.map(|placement| placement.blobs).sum()
    }

    /// Returns how many regions can be lost, whichever they are, while every blob keeps a replica.
    pub fn spare_regions(&self, placements: &[Placement]) -> usize {
        let stored = placements.iter().filter(|placement| placement.blobs > 0);
        let spare = stored.map(|placement| self.replicas(placement).saturating_sub(1));
        spare.min().unwrap_or(usize::MAX)
    }
}

impl View {
    /// Returns the impact of losing the nodes in `lost` while only the `serving` nodes are up, with
    /// at most `max_tags` tags. A blob that no node stores is always included. One that only other
    /// unavailable nodes store is included if `lost` is empty.
    pub(crate) fn risk(
        &self,
        serving: &Serving,
        lost: &BTreeSet<NodeId>,
        max_tags: usize,
    ) -> io::Result<Risk> {
        let (placements, survivors) = (self.placements()?, serving.without(lost));
        let mut risk = Risk::default();
        (risk.blobs, risk.bytes) = serving.cost(&placements, lost);
        let mut remaining_blobs = survivors.unserved_blobs(&placements);
        let mut search = Search {
            view: self,
            seen: BTreeSet::new(),
            key_budget: MAX_KEYS_PER_SEARCH,
            max_tags,
            risk,
        };
        let mut blobs = paged(|last: Option<&(Digest, _)>, limit| {
            self.blobs(last.map(|(digest, _)| digest), limit)
        });
        while remaining_blobs > 0
            && !search.risk.truncated
            && let Some((digest, blob)) = blobs.next().transpose()?
        {
            let mut elsewhere = blob
                .holders
                .iter()
                .filter(|holder| survivors.has(holder.node));
            if blob.refs == 0 || elsewhere.clone().any(|holder| holder.counted) {
                continue;
            }
            remaining_blobs -= 1;
            let is_affected = lost.is_empty()
                || blob.holders.is_empty()
                || blob
                    .holders
                    .iter()
                    .any(|holder| lost.contains(&holder.node));
            if is_affected && elsewhere.next().is_none() {
                search.collect_blob_tags(&digest)?;
            }
        }
        Ok(search.risk)
    }

    /// Returns the number and size of the referenced blobs whose only available copy is cached on `node`.
    pub(crate) fn last_cached_copies(
        &self,
        serving: &Serving,
        node: NodeId,
    ) -> io::Result<(u64, u64)> {
        let mut found = (0, 0);
        let mut elsewhere = self.placements()?;
        elsewhere.retain(|placement| !placement.holders.contains(&node));
        if serving.unserved_blobs(&elsewhere) == 0 {
            return Ok(found);
        }
        for entry in paged(|last: Option<&(Digest, _)>, limit| {
            self.blobs(last.map(|(digest, _)| digest), limit)
        }) {
            let (_, blob) = entry?;
            let available = blob
                .holders
                .iter()
                .filter(|holder| holder.node == node || serving.has(holder.node));
            if blob.refs > 0
                && available
                    .map(|holder| (holder.node, holder.counted))
                    .eq([(node, false)])
            {
                found = (found.0 + 1, found.1 + blob.size);
            }
        }
        Ok(found)
    }

    /// Returns the tags that need the blob, as `repository:tag`, and whether the list is truncated.
    /// Reads at most `key_budget` keys.
    pub(crate) fn tags_with(
        &self,
        blob: &Digest,
        max_tags: usize,
        key_budget: usize,
    ) -> io::Result<(BTreeSet<String>, bool)> {
        let mut search = Search {
            view: self,
            seen: BTreeSet::new(),
            key_budget,
            max_tags,
            risk: Risk::default(),
        };
        search.collect_blob_tags(blob)?;
        Ok((search.risk.tags, search.risk.truncated))
    }

    /// Returns about `limit` of the images that need one of `blobs`, as `repository@digest`, with their tags.
    pub(crate) fn images_with(
        &self,
        blobs: &[Digest],
        limit: usize,
    ) -> io::Result<BTreeMap<String, Vec<String>>> {
        let mut search = Search {
            view: self,
            seen: BTreeSet::new(),
            key_budget: MAX_KEYS_PER_SEARCH,
            max_tags: MAX_KEYS_PER_SEARCH,
            risk: Risk::default(),
        };
        for blob in blobs {
            if search.seen.len() < limit {
                search.collect_blob_tags(blob)?;
            }
        }
        let mut images = BTreeMap::new();
        for (name, digest) in search.seen {
            let tags = self.names(keys::tags_of(&name, &digest), None, limit)?;
            images.insert(format!("{name}@{digest}"), tags);
        }
        Ok(images)
    }
}

/// A bounded search from blobs to the tags that need them.
struct Search<'a> {
    view: &'a View,
    /// The repository and digest of each manifest that has been visited.
    seen: BTreeSet<(String, Digest)>,
    key_budget: usize,
    max_tags: usize,
    risk: Risk,
}

impl Search<'_> {
    /// Collects the tags that need the blob, in every repository that links it.
    fn collect_blob_tags(&mut self, blob: &Digest) -> io::Result<()> {
        let view = self.view;
        let manifests = view.digest_page(&keys::manifests_with(blob), None, self.key_budget)?;
        let is_partial = manifests.len() >= self.key_budget;
        for repository in view.all_names(keys::links(blob)) {
            let repository = repository?;
            for manifest in self.candidates(&repository, &manifests)?.iter() {
                self.collect_manifest_tags(&repository, manifest)?;
                if self.risk.truncated {
                    return Ok(());
                }
            }
        }
        self.risk.truncated |= is_partial;
        Ok(())
    }

    /// Returns those of a blob's `manifests`, which are in key order, that the repository may have.
    ///
    /// Each of many repositories can have a few manifests with one base layer. Reading the shorter of
    /// the two lists keeps the search linear.
    fn candidates<'a>(
        &self,
        repository: &str,
        manifests: &'a [Digest],
    ) -> io::Result<Cow<'a, [Digest]>> {
        let prefix = keys::manifests_of(repository);
        let mut own = self.view.digest_page(&prefix, None, manifests.len())?;
        if own.len() == manifests.len() {
            return Ok(Cow::Borrowed(manifests));
        }
        own.retain(|manifest| {
            let key = keys::manifest(manifest);
            manifests
                .binary_search_by(|it| keys::manifest(it).cmp(&key))
                .is_ok()
        });
        Ok(Cow::Owned(own))
    }

    /// Collects the tags of a manifest and of all indexes that contain it.
    fn collect_manifest_tags(&mut self, repository: &str, manifest: &Digest) -> io::Result<()> {
        let Ok(name) = repository.parse::<RepositoryName>() else {
            return Ok(());
        };
        let mut pending = vec![manifest.clone()];
        while let Some(manifest) = pending.pop() {
            if !self.spend_budget(1) {
                return Ok(());
            }
            if !self.view.has_manifest(&name, &manifest)?
                || !self.seen.insert((repository.to_owned(), manifest.clone()))
            {
                continue;
            }
            let tags = keys::tags_of(repository, &manifest);
            // Read one tag past the limit to detect truncation.
            let limit = self.max_tags + 1 - self.risk.tags.len();
            for tag in self.view.names(&tags, None, limit)? {
                self.risk.tags.insert(format!("{repository}:{tag}"));
            }
            if self.risk.tags.len() > self.max_tags {
                self.risk.tags.pop_last();
                self.risk.truncated = true;
                return Ok(());
            }
            let indexes = keys::indexes(repository, &manifest);
            let found = self.view.digest_page(&indexes, None, self.key_budget)?;
            if !self.spend_budget(found.len()) {
                return Ok(());
            }
            pending.extend(found);
        }
        Ok(())
    }

    /// Charges `keys` to the budget. Returns false and marks the result truncated if it is used up.
    fn spend_budget(&mut self, keys: usize) -> bool {
        self.key_budget = self.key_budget.saturating_sub(keys);
        self.risk.truncated |= self.key_budget == 0;
        self.key_budget > 0
    }
}
