//! Chooses the base of a delta.
//!
//! Invariant: a base belongs to the repository through which the blob is pushed or pulled, so the
//! duration of a transfer reveals nothing about the content of other repositories.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1::BlobRef;
use crate::model::topology::NodeId;
use crate::registry::delta::codec::{SKETCH_INPUT_BYTES, Sketch};
use crate::registry::delta::service::{Conditions, Deltas, MIN_BLOB_BYTES};
use crate::state::View;

pub const MAX_CANDIDATES: usize = 24;
/// The number of a repository's newest manifests whose blobs are considered. Those with only small
/// blobs, such as signatures, do not count.
const RECENT_MANIFESTS: usize = 32;
const MAX_EXAMINED_MANIFESTS: usize = 1024;
/// Limits the lookups for manifests with many blobs.
const MAX_EXAMINED_BLOBS: usize = 1024;
/// Two builds of a layer usually differ by less than its size divided by this.
const SIZE_TOLERANCE_DIVISOR: u64 = 16;
/// The number of bases among which one transfer can switch.
const MAX_BASES: usize = 8;
/// Limits each stage of the search if it must not slow a client, and otherwise.
const CLIENT_SEARCH_TIMEOUT: Duration = Duration::from_millis(400);
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

fn search_timeout(min_rate: Option<NonZero<u64>>) -> Duration {
    min_rate.map_or(SEARCH_TIMEOUT, |_| CLIENT_SEARCH_TIMEOUT)
}

/// A blob that this node stores.
#[derive(Clone)]
pub(crate) struct Base {
    pub digest: Digest,
    pub size: u64,
}

/// Returns the blobs of at least `min_size` in the `manifests`, which are ordered newest first.
///
/// If one of them lists `target`, its likely predecessors come first: the blobs at the same position,
/// in the images that share the most layers with it, and then those of about the same size. Images
/// of different platforms share no layers and differ in size.
fn rank<'a>(
    manifests: &'a [Vec<BlobRef>],
    target: Option<&str>,
    min_size: u64,
) -> Vec<&'a BlobRef> {
    let own = manifests.iter().find_map(|blobs| {
        let position = blobs
            .iter()
            .position(|blob| Some(blob.digest.as_str()) == target)?;
        let digests: HashSet<&String> = blobs.iter().map(|blob| &blob.digest).collect();
        Some((position, blobs[position].size, digests))
    });
    let mut ranked = Vec::new();
    for blobs in manifests {
        let is_shared = |blob: &&BlobRef| {
            own.as_ref()
                .is_some_and(|(.., digests)| digests.contains(&blob.digest))
        };
        let shared = blobs.iter().filter(is_shared).count();
        for (position, blob) in blobs.iter().enumerate() {
            let distance = own.as_ref().map(|(own_position, size, _)| {
                let has_other_size = blob.size.abs_diff(*size) > size / SIZE_TOLERANCE_DIVISOR;
                (position != *own_position, Reverse(shared), has_other_size)
            });
            if blob.size >= min_size && Some(blob.digest.as_str()) != target {
                ranked.push((distance, blob));
            }
        }
    }
    ranked.sort_by_key(|(distance, _)| *distance);
    ranked.into_iter().map(|(_, blob)| blob).collect()
}

/// Returns the repository's recent blobs of at least `min_size` that are usable, given their holders,
/// best first.
fn shared_blobs(
    view: &View,
    repository: &RepositoryName,
    latest: BTreeSet<Digest>,
    target: Option<&str>,
    is_usable: impl Fn(&Digest, &[NodeId]) -> bool,
    min_size: u64,
) -> io::Result<Vec<Digest>> {
    let (mut manifests, mut found) = (Vec::new(), Vec::new());
    for manifest in view.recent_manifests(repository, latest, MAX_EXAMINED_MANIFESTS)? {
        let mut blobs = view.manifest_record(&manifest)?.unwrap_or_default().blobs;
        blobs.truncate(MAX_EXAMINED_BLOBS);
        if blobs.iter().any(|blob| blob.size >= min_size) {
            manifests.push(blobs);
        }
        if manifests.len() == RECENT_MANIFESTS {
            break;
        }
    }
    for blob in rank(&manifests, target, min_size)
        .into_iter()
        .take(MAX_EXAMINED_BLOBS)
    {
        let digest: Digest = blob.digest.parse().map_err(io::Error::other)?;
        // A sparse manifest can list a blob that its repository may not read.
        if found.contains(&digest) || !view.is_blob_linked(repository, &digest)? {
            continue;
        }
        let holders = view.blob(&digest)?.map(|blob| blob.holders);
        let holders = holders.unwrap_or_default();
        if is_usable(
            &digest,
            &Vec::from_iter(holders.iter().map(|holder| holder.node)),
        ) {
            found.push(digest);
        }
        if found.len() == MAX_CANDIDATES {
            break;
        }
    }
    Ok(found)
}

/// Returns the positions of the candidates that resemble the blob, best first. Those that are about
/// as similar as the best one keep their order, because successive builds start with nearly equal bytes.
fn best(overlaps: &[usize]) -> Vec<usize> {
    let max = overlaps.iter().copied().max().unwrap_or(0);
    let mut similar =
        Vec::from_iter((0..overlaps.len()).filter(|position| overlaps[*position] > 0));
    similar.sort_by_key(|position| overlaps[*position] * 4 < max * 3);
    similar.truncate(MAX_BASES);
    similar
}

impl Deltas {
    /// Returns the possible bases for a transfer between this node and `peer`, best first. There
    /// are none if the search fails or takes too long.
    pub async fn candidates(
        &self,
        repository: &RepositoryName,
        target: Option<&Digest>,
        peer: NodeId,
        conditions: Conditions,
    ) -> Vec<Digest> {
        let node = self.node.clone();
        // A file that has just arrived is not registered yet.
        let is_shared = move |digest: &Digest, holders: &[NodeId]| {
            holders.contains(&peer)
                && (holders.contains(&node.id()) || node.blobs.has_file_blocking(digest))
        };
        self.find_bases(repository, target, conditions, is_shared)
            .await
    }

    /// Returns the likely predecessor of `target`, wherever it is stored.
    pub async fn predecessor(
        &self,
        repository: &RepositoryName,
        target: &Digest,
    ) -> Option<Digest> {
        self.find_bases(repository, Some(target), self.in_background()?, |_, _| true)
            .await
            .into_iter()
            .next()
    }

    async fn find_bases(
        &self,
        repository: &RepositoryName,
        target: Option<&Digest>,
        conditions: Conditions,
        is_usable: impl Fn(&Digest, &[NodeId]) -> bool + Send + 'static,
    ) -> Vec<Digest> {
        let (view, repository) = (self.node.view(), repository.clone());
        let latest = self
            .node
            .metadata
            .recent_manifests()
            .latest_in(repository.as_str(), 4 * RECENT_MANIFESTS);
        // A much smaller base cannot save enough.
        let min_size = (conditions.min_size / 2).max(MIN_BLOB_BYTES);
        let target = target.map(Digest::to_string);
        let find = self.run(move || {
            shared_blobs(
                &view,
                &repository,
                latest,
                target.as_deref(),
                is_usable,
                min_size,
            )
        });
        match timeout(search_timeout(conditions.min_rate), find).await {
            Ok(Ok(Ok(found))) => found,
            _ => Vec::new(),
        }
    }

    /// Returns the candidates that resemble a blob that starts with `head`, best first.
    /// Ignores the candidates that cannot be read in time.
    pub async fn choose(
        &self,
        head: Bytes,
        candidates: &[Digest],
        min_rate: Option<NonZero<u64>>,
        min_overlap: usize,
    ) -> Option<VecDeque<Base>> {
        let sketch = |digest| timeout(search_timeout(min_rate), self.sketch(digest));
        let sketches = join_all(candidates.iter().map(sketch).collect::<Vec<_>>()).await;
        let sketches: Vec<_> = sketches.into_iter().flatten().flatten().collect();
        if sketches.is_empty() {
            return None;
        }
        let own = self.run(move || Sketch::new(&head)).await.ok()?;
        let overlap = |(_, sketch): &(Base, Arc<Sketch>)| own.overlap(sketch);
        let overlaps: Vec<_> = sketches.iter().map(overlap).collect();
        Some(
            best(&overlaps)
                .into_iter()
                .filter(|position| overlaps[*position] >= min_overlap)
                .map(|position| sketches[position].0.clone())
                .collect(),
        )
    }

    /// Returns `None` if the blob cannot be read here.
    async fn sketch(&self, digest: &Digest) -> Option<(Base, Arc<Sketch>)> {
        let size = self.node.blobs.stat(digest).await.ok()??;
        let sketch = match self.sketches.get(digest) {
            Some(sketch) => sketch,
            None => {
                let head = self.read(digest, 0..size.min(SKETCH_INPUT_BYTES as u64));
                let head = head.await.ok()?;
                let sketch = Arc::new(self.run(move || Sketch::new(&head)).await.ok()?);
                self.sketches.insert(digest.clone(), sketch.clone());
                sketch
            }
        };
        let digest = digest.clone();
        Some((Base { digest, size }, sketch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_of_the_most_similar_candidates_is_chosen() {
        assert_eq!(best(&[2, 200, 240, 0]), [1, 2, 0]);
        assert_eq!(best(&[100, 240]), [1, 0]);
        assert!(best(&[0, 0]).is_empty() && best(&[]).is_empty());
    }

    #[test]
    fn previous_build_of_the_same_platform_comes_first() {
        let image = |blobs: &[(&str, u64)]| {
            Vec::from_iter(blobs.iter().map(|(digest, size)| BlobRef {
                digest: (*digest).to_owned(),
                size: *size,
            }))
        };
        let first =
            |manifests: &[Vec<BlobRef>], target| rank(manifests, target, 10)[0].digest.clone();
        let layered = [
            image(&[("arm-os", 500), ("arm-2", 900)]),
            image(&[("x86-os", 500), ("x86-2", 900)]),
            image(&[("x86-os", 500), ("x86-1", 700)]),
        ];
        assert_eq!(first(&layered, Some("x86-2")), "x86-1");
        assert_eq!(first(&layered, None), "arm-os");
        let single =
            [[("x86-2", 960)], [("arm-1", 790)], [("x86-1", 965)]].map(|blobs| image(&blobs));
        assert_eq!(first(&single, Some("x86-2")), "x86-1");
    }
}
