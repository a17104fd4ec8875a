//! Resolves an image to its manifests and blobs, through nested indexes, and reports which regions
//! store it. Each distinct part is visited once, and the caller bounds the traversal.
//!
//! A *holder* is a node that is recorded as storing a blob. Its copy is either a *replica*, which
//! is `counted` toward durability, or a cached copy, which is not.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::{NodeId, RegionName};
use crate::state::query::view::View;

/// The distinct manifests and blobs of an image that its repository has, with their sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub manifests: BTreeMap<Digest, u64>,
    pub blobs: BTreeMap<Digest, u64>,
}

impl Image {
    pub fn bytes(&self) -> u64 {
        self.manifests.values().chain(self.blobs.values()).sum()
    }
}

/// How much of an image one region stores, according to the holder records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// The number of blobs that the region has as a replica or a cached copy.
    pub held: u64,
    pub held_bytes: u64,
    /// The number of blobs that the region has as a replica.
    pub counted: u64,
}

impl View {
    /// Returns the parts of an image that the repository has; `absent_parts` returns the others.
    /// Subtracts the visited parts from `budget`, and returns `None` if it runs out.
    pub fn image(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        budget: &mut usize,
    ) -> io::Result<Option<Image>> {
        let mut image = Image::default();
        let mut pending = vec![digest.clone()];
        while let Some(digest) = pending.pop() {
            if image.manifests.contains_key(&digest) || image.blobs.contains_key(&digest) {
                continue;
            }
            if *budget == 0 {
                return Ok(None);
            }
            *budget -= 1;
            if !self.has_manifest(repository, &digest)? {
                // An index may list a blob among its manifests.
                if let Some(size) = self.blob_size(&digest)?
                    && self.is_blob_linked(repository, &digest)?
                {
                    image.blobs.insert(digest, size);
                }
                continue;
            }
            let record = self.manifest_record(&digest)?.unwrap_or_default();
            image.manifests.insert(digest, record.size);
            let blobs = record.blobs.iter().map(|blob| &blob.digest);
            let parts = blobs.chain(&record.children).map(|text| text.parse());
            pending.extend(parts.filter_map(Result::ok));
        }
        Ok(Some(image))
    }

    /// Returns how much of the image each data region stores.
    pub(crate) fn copies_of(&self, image: &Image) -> io::Result<BTreeMap<RegionName, Copies>> {
        let nodes = self.nodes()?;
        let data_nodes = || nodes.iter().filter(|node| node.keeps_blobs());
        let region_of: BTreeMap<NodeId, &RegionName> =
            data_nodes().map(|node| (node.id, &node.region)).collect();
        let mut copies: BTreeMap<RegionName, Copies> = data_nodes()
            .map(|node| (node.region.clone(), Copies::default()))
            .collect();
        for (digest, size) in &image.blobs {
            let holders = self.blob(digest)?.map(|blob| blob.holders);
            let (mut held, mut counted) = (BTreeSet::new(), BTreeSet::new());
            for holder in holders.unwrap_or_default() {
                if let Some(region) = region_of.get(&holder.node) {
                    held.insert(*region);
                    if holder.counted {
                        counted.insert(*region);
                    }
                }
            }
            for region in held {
                let totals = copies.entry(region.clone()).or_default();
                totals.held += 1;
                totals.held_bytes += size;
                totals.counted += u64::from(counted.contains(region));
            }
        }
        Ok(copies)
    }

    /// Returns the blobs of an image that have no replica in the region, with their sizes.
    pub(crate) fn blobs_without_replica_in(
        &self,
        image: &Image,
        region: &RegionName,
    ) -> io::Result<Vec<(Digest, u64)>> {
        let nodes = self.nodes()?;
        let is_in_region = |id: NodeId| {
            nodes
                .iter()
                .any(|node| node.id == id && node.region == *region)
        };
        let mut missing = Vec::new();
        for (digest, size) in &image.blobs {
            let holders = self.blob(digest)?.map(|blob| blob.holders);
            let mut holders = holders.unwrap_or_default().into_iter();
            if !holders.any(|holder| holder.counted && is_in_region(holder.node)) {
                missing.push((digest.clone(), *size));
            }
        }
        Ok(missing)
    }
}
