//! Recognizes an upload of a *known* layer, which other regions already store for another
//! repository, so that it is not sent to them again.
//!
//! Many clients name the digest only after the data. They check for the blob first, so an upload
//! is compared with the start of the blobs that recent checks did not find in its repository.
//!
//! Invariant: a layer is known only through a repository that the caller's account may pull from,
//! so the duration of a push reveals nothing about other repositories.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::model::access::{Principal, Rights};
use crate::model::oci::{Digest, RepositoryName};
use crate::registry::links::table::Links;
use crate::registry::local::node::LocalNode;
use crate::util::locks::Locked;

/// Sending a smaller blob takes no longer than recognizing it.
const MIN_BYTES: u64 = 256 << 10;
const COMPARED_BYTES: u64 = 16 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_MISSES: usize = 1024;
const MISS_TTL: Duration = Duration::from_secs(300);
/// The number of blobs that one upload is compared with.
const MAX_CANDIDATES: usize = 32;
const MAX_SOURCES: usize = 100;

/// Finds known layers, and links them in other regions.
pub(crate) struct KnownLayers {
    node: Arc<LocalNode>,
    links: Arc<Links>,
    /// The recent checks for a blob that only other repositories have, oldest first.
    misses: Mutex<VecDeque<(RepositoryName, Digest, Instant)>>,
}

/// A known layer that an upload may turn out to be.
pub(crate) struct KnownLayer {
    pub(super) digest: Digest,
    /// A repository that links the layer, and that the uploader may pull from.
    pub(super) source: RepositoryName,
    pub(super) uploader: Principal,
    size: u64,
    /// The first bytes. Empty if the client has named the digest.
    start: Bytes,
}

impl KnownLayer {
    /// Returns whether the layer can have `bytes` at `offset`.
    pub(super) fn matches(&self, offset: u64, bytes: &[u8]) -> bool {
        let expected = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.start.get(offset..));
        let mut pairs = expected.unwrap_or_default().iter().zip(bytes);
        offset + bytes.len() as u64 <= self.size && pairs.all(|(a, b)| a == b)
    }
}

impl KnownLayers {
    pub fn new(node: &Arc<LocalNode>, links: &Arc<Links>) -> KnownLayers {
        KnownLayers {
            node: node.clone(),
            links: links.clone(),
            misses: Mutex::default(),
        }
    }

    fn recent_misses(&self, repository: &RepositoryName) -> Vec<Digest> {
        let misses = self.misses.locked();
        let recent = misses
            .iter()
            .rev()
            .take_while(|(_, _, at)| at.elapsed() < MISS_TTL);
        let own = recent.filter(|(name, ..)| name == repository);
        own.take(MAX_CANDIDATES)
            .map(|(_, digest, _)| digest.clone())
            .collect()
    }

    /// Records that a client has not found a blob in `repository`, and will probably upload it.
    pub fn expect_upload(&self, repository: &RepositoryName, digest: &Digest) -> io::Result<()> {
        if self.node.view().blob_size(digest)? >= Some(MIN_BYTES) {
            let mut misses = self.misses.locked();
            if misses.len() == MAX_MISSES {
                misses.pop_front();
            }
            misses.push_back((repository.clone(), digest.clone(), Instant::now()));
        }
        Ok(())
    }

    /// Returns the known layers that a new upload may be. `named` is its digest, if the client has
    /// sent it.
    pub(super) async fn candidates(
        &self,
        repository: &RepositoryName,
        uploader: &Principal,
        named: Option<&Digest>,
    ) -> io::Result<Vec<KnownLayer>> {
        if let Some(digest) = named {
            return Ok(Vec::from_iter(
                self.known_layer(repository, uploader, digest)?,
            ));
        }
        let mut layers = Vec::new();
        for digest in self.recent_misses(repository) {
            if !self.node.view().is_blob_linked(repository, &digest)? {
                layers.extend(self.known_layer(repository, uploader, &digest)?);
            }
        }
        let with_start = |layer: KnownLayer| async move {
            let start = timeout(READ_TIMEOUT, self.read_start(&layer.digest))
                .await
                .ok()??;
            Some(KnownLayer { start, ..layer })
        };
        Ok(join_all(layers.into_iter().map(with_start))
            .await
            .into_iter()
            .flatten()
            .collect())
    }

    /// Reads the start of a blob from this node, or else from its nearest holder.
    async fn read_start(&self, digest: &Digest) -> Option<Bytes> {
        let (node, range) = (&self.node, 0..COMPARED_BYTES);
        let chunks = match node.blobs.open_blob(digest, range.clone()).await {
            Ok(chunks) => chunks,
            Err(_) => {
                let (holders, mut nearest) = (
                    node.holders(digest).ok()?,
                    node.peers.by_distance().into_iter(),
                );
                let holder = nearest.find(|id| holders.iter().any(|holder| holder.node == *id))?;
                node.peers.read_range(holder, digest, range).await.ok()?.1
            }
        };
        Some(
            chunks
                .try_collect::<Vec<Bytes>>()
                .await
                .ok()?
                .concat()
                .into(),
        )
    }

    /// Returns the layer if enough reachable regions have it for a push to `repository`.
    fn known_layer(
        &self,
        repository: &RepositoryName,
        uploader: &Principal,
        digest: &Digest,
    ) -> io::Result<Option<KnownLayer>> {
        let (node, view) = (&self.node, self.node.view());
        let Some(blob) = view.blob(digest)?.filter(|blob| blob.size >= MIN_BYTES) else {
            return Ok(None);
        };
        let mut regions = node.eligible_nodes(repository)?;
        regions.retain(|id, _| {
            let has_blob = blob.holders.iter().any(|holder| holder.node == *id);
            *id == node.id()
                || has_blob && node.peers.is_responsive(*id) && node.peers.can_store(*id)
        });
        if !view
            .ack_target(&repository.into())?
            .is_met_by(regions.values())
        {
            return Ok(None);
        }
        // Clients limit their tokens to the repository that they push to.
        let (uploader, now_ms) = (
            Principal::new(uploader.who.clone()),
            node.metadata.wall_ms(),
        );
        for source in view
            .repositories_with(digest, MAX_SOURCES)?
            .iter()
            .flat_map(|name| name.parse())
        {
            if view.rights(&uploader, &source, now_ms)?.has(Rights::PULL) {
                let (digest, size, start) = (digest.clone(), blob.size, Bytes::new());
                return Ok(Some(KnownLayer {
                    digest,
                    source,
                    uploader,
                    size,
                    start,
                }));
            }
        }
        Ok(None)
    }

    /// Has the regions that store a known layer link it to `repository`, as they would after a
    /// transfer. The upload must be verified first, because its token may not allow a mount.
    pub(super) async fn link_on_peers(
        &self,
        repository: &RepositoryName,
        layer: &KnownLayer,
    ) -> bool {
        let KnownLayer {
            digest,
            source,
            uploader,
            ..
        } = layer;
        let mounted = self
            .links
            .mount_on_peers(repository, digest, Some(source), uploader);
        mounted.await.unwrap_or(false)
    }
}
