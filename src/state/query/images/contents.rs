//! Resolves an image to its manifests and blobs, through nested indexes, and reports which regions
//! store it. Each distinct part is visited once, and the caller bounds the traversal.
//!
//! A *holder* is a node that is recorded as storing a blob. Its copy is either a *replica*, which
//! is `counted` toward durability, or a cached copy, which is not.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::query::view::View;

/// The distinct manifests and blobs of an image that its repository has, with their sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub manifests: BTreeMap<Digest, u64>,
    pub blobs: BTreeMap<Digest, u64>,
    /// Set if a manifest names a part that was not found.
    pub(super) has_gaps: bool,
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
        // Each part, with its size if its manifest links it as a blob.
        let mut pending = vec![(digest.clone(), None)];
        while let Some((digest, linked_size)) = pending.pop() {
            if image.manifests.contains_key(&digest) || image.blobs.contains_key(&digest) {
                continue;
            }
            if *budget == 0 {
                return Ok(None);
            }
            *budget -= 1;
            let Some(held) = self.held_manifest(repository, &digest)? else {
                if let Some(size) = linked_size {
                    image.blobs.insert(digest, size);
                } else if let Some(size) = self.blob_size(&digest)?
                    && self.is_blob_linked(repository, &digest)?
                {
                    // Another manifest links it, or an index lists a blob among its manifests.
                    image.blobs.insert(digest, size);
                } else {
                    image.has_gaps = true;
                }
                continue;
            };
            let record = self.manifest_record(&digest)?.unwrap_or_default();
            image.manifests.insert(digest, record.size);
            // A manifest links every blob that is not absent (I2), so those need no further read.
            let absent = BTreeSet::from_iter(&held.absent);
            for blob in &record.blobs {
                let linked_size = (!absent.contains(&blob.digest)).then_some(blob.size);
                match blob.digest.parse::<Digest>() {
                    Ok(part) => pending.push((part, linked_size)),
                    Err(_) => image.has_gaps = true,
                }
            }
            for child in &record.children {
                match child.parse::<Digest>() {
                    Ok(part) => pending.push((part, None)),
                    Err(_) => image.has_gaps = true,
                }
            }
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

    /// Returns for each image the regions that store all of its blobs, ordered by name.
    pub(crate) fn regions_storing(&self, images: &[&Image]) -> io::Result<Vec<Vec<RegionName>>> {
        let mut stores: BTreeMap<RegionName, Vec<NodeId>> = BTreeMap::new();
        for node in self.nodes()?.into_iter().filter(NodeInfo::keeps_blobs) {
            stores.entry(node.region).or_default().push(node.store);
        }
        // Reading in key order loads each block of the state once, and a shared layer is read once.
        let blobs: BTreeSet<&Digest> = images.iter().flat_map(|image| image.blobs.keys()).collect();
        let mut found = vec![Vec::new(); images.len()];
        for (region, stores) in stores {
            let mut lacking = blobs.clone();
            for store in stores {
                for &blob in &blobs {
                    if self.has(keys::held(store, blob))? {
                        lacking.remove(blob);
                    }
                }
            }
            for (image, regions) in images.iter().zip(&mut found) {
                if !image.blobs.keys().any(|blob| lacking.contains(blob)) {
                    regions.push(region.clone());
                }
            }
        }
        Ok(found)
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
