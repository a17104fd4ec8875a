//! Chooses the base of a delta.
//!
//! Invariant: a base belongs to the repository through which the blob is pushed or pulled, so the
//! duration of a transfer reveals nothing about the content of other repositories.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::topology::NodeId;
use crate::registry::delta::codec::{SKETCH_INPUT_BYTES, Sketch};
use crate::registry::delta::service::{Conditions, Deltas, MIN_BLOB_BYTES};
use crate::state::View;

pub const MAX_CANDIDATES: usize = 24;
/// The number of a repository's newest manifests whose blobs are considered.
const RECENT_MANIFESTS: usize = 32;
/// Limits the lookups for manifests with many blobs.
const MAX_EXAMINED_BLOBS: usize = 1024;
/// A sketch has at most 1.3 KiB.
const MAX_CACHED_SKETCHES: usize = 2048;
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

/// Returns the repository's recent blobs of at least `min_size` that all `nodes` hold, newest first.
fn shared_blobs(
    view: &View,
    repository: &RepositoryName,
    nodes: [NodeId; 2],
    min_size: u64,
) -> io::Result<Vec<Digest>> {
    let (mut found, mut examined) = (Vec::new(), 0);
    for manifest in view.recent_manifests(repository, RECENT_MANIFESTS)? {
        let record = view.manifest_record(&manifest)?.unwrap_or_default();
        for blob in record.blobs.iter().filter(|blob| blob.size >= min_size) {
            if found.len() == MAX_CANDIDATES || examined == MAX_EXAMINED_BLOBS {
                return Ok(found);
            }
            examined += 1;
            let digest: Digest = blob.digest.parse().map_err(io::Error::other)?;
            // A sparse manifest can list a blob that its repository may not read.
            if found.contains(&digest) || !view.is_blob_linked(repository, &digest)? {
                continue;
            }
            let holders = view.blob(&digest)?.map(|blob| blob.holders);
            let holders = holders.unwrap_or_default();
            let is_holder = |node: &NodeId| holders.iter().any(|holder| holder.node == *node);
            if nodes.iter().all(is_holder) {
                found.push(digest);
            }
        }
    }
    Ok(found)
}

/// Returns the position of the newest candidate that is about as similar as the best one. The first
/// bytes of successive builds are nearly equal, and the rest of the newest one is the most similar.
fn best(overlaps: &[usize]) -> Option<usize> {
    let max = overlaps.iter().max().filter(|max| **max > 0)?;
    overlaps.iter().position(|overlap| overlap * 4 >= max * 3)
}

impl Deltas {
    /// Returns the possible bases for a transfer between this node and `peer`, newest first. There
    /// are none if the search fails or takes too long.
    pub async fn candidates(
        &self,
        repository: &RepositoryName,
        peer: NodeId,
        conditions: Conditions,
    ) -> Vec<Digest> {
        let (view, repository) = (self.node.view(), repository.clone());
        // A much smaller base cannot save enough.
        let min_size = (conditions.min_size / 2).max(MIN_BLOB_BYTES);
        let nodes = [self.node.id(), peer];
        let find = self.run(move || shared_blobs(&view, &repository, nodes, min_size));
        match timeout(search_timeout(conditions.min_rate), find).await {
            Ok(Ok(Ok(found))) => found,
            _ => Vec::new(),
        }
    }

    /// Returns the best base for a blob that starts with `head`, if any candidate resembles it.
    /// Ignores the candidates that cannot be read in time.
    pub(super) async fn choose(
        &self,
        head: Bytes,
        candidates: &[Digest],
        min_rate: Option<NonZero<u64>>,
    ) -> Option<Base> {
        let sketch = |digest| timeout(search_timeout(min_rate), self.sketch(digest));
        let sketches = join_all(candidates.iter().map(sketch).collect::<Vec<_>>()).await;
        let mut sketches: Vec<_> = sketches.into_iter().flatten().flatten().collect();
        if sketches.is_empty() {
            return None;
        }
        let own = self.run(move || Sketch::new(&head)).await.ok()?;
        let overlap = |(_, sketch): &(Base, Arc<Sketch>)| own.overlap(sketch);
        let overlaps: Vec<_> = sketches.iter().map(overlap).collect();
        Some(sketches.swap_remove(best(&overlaps)?).0)
    }

    /// Returns `None` if the blob cannot be read here.
    async fn sketch(&self, digest: &Digest) -> Option<(Base, Arc<Sketch>)> {
        let size = self.node.blobs.stat(digest).await.ok()??;
        let cache = || self.sketches.lock().expect("no panic while held");
        let cached = cache().get(digest).cloned();
        let sketch = match cached {
            Some(sketch) => sketch,
            None => {
                let head = self.read(digest, 0..size.min(SKETCH_INPUT_BYTES as u64));
                let head = head.await.ok()?;
                let sketch = Arc::new(self.run(move || Sketch::new(&head)).await.ok()?);
                let mut cache = cache();
                if cache.len() >= MAX_CACHED_SKETCHES {
                    cache.clear();
                }
                cache.insert(digest.clone(), sketch.clone());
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
        assert_eq!(best(&[2, 200, 240, 0]), Some(1));
        assert_eq!(best(&[100, 240]), Some(1));
        assert_eq!(best(&[0, 0]), None);
        assert_eq!(best(&[]), None);
    }
}
