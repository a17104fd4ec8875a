//! Hands over the blobs that only this node's local links retain, before the node leaves.
//!
//! A local link lets a repository use a blob that none of its manifests references yet, and exists
//! only on the nodes that received the blob. Draining prepares a region for its removal. A standby,
//! a node that does not store its region's blobs, hands over its links in the same way.
//!
//! A draining region keeps serving pulls, but its replicas no longer count, and it rejects pushes
//! after a grace period (A4). Blobs that were uploaded but not yet referenced by a manifest must
//! move to another region, or the pushes that need them would fail.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::registry::local::node::LocalNode;
use crate::registry::local::replicas::HeldCursor;
use crate::registry::placement::confirm::confirmed_elsewhere;
use crate::registry::push::replicator::Replicator;
use crate::registry::push::transfer::{LinkedBlob, Transfer};
use crate::registry::uploads::service::Uploads;
use crate::util::loops::Loop;

const HANDOVER_INTERVAL: Duration = Duration::from_secs(2);
/// After a scan of its replicas, a remote learner pauses this many times as long.
const RELEASE_PAUSE_FACTOR: u32 = 5;
const STAT_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts the state on this node that clients rely on and that is not replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uncommitted {
    /// Local links to blobs that no manifest of their repository references yet.
    pub links: u64,
    /// Open upload sessions that can still complete.
    pub uploads: u64,
}

/// A blob that this node stores and that its repository links only locally.
type LocalLink = (RepositoryName, LinkedBlob);

/// Hands this node's uncommitted blobs over to other regions.
pub(crate) struct Drain {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) links: Arc<Links>,
    pub(in crate::registry) replicator: Arc<Replicator>,
    pub(in crate::registry) uploads: Arc<Uploads>,
}

impl Drain {
    /// Periodically hands over local links while this node is draining or is a standby.
    pub fn start(self: &Arc<Self>, drain: Loop) {
        let state = (self.clone(), Instant::now());
        drain.every(HANDOVER_INTERVAL, state, |(drain, release_at)| {
            drain.run_pass(release_at).boxed()
        });
    }

    /// `release_at` is the earliest time for the next scan of the replicas.
    async fn run_pass(&self, release_at: &mut Instant) -> anyhow::Result<()> {
        let handed_over = self.hand_over_links().await;
        let mut released = Ok(());
        let started_at = Instant::now();
        if started_at >= *release_at {
            released = self.release_replicas().await;
            *release_at = Instant::now() + started_at.elapsed() * RELEASE_PAUSE_FACTOR;
        }
        handed_over.context("failed to hand over unreferenced blobs to another region")?;
        released.context("failed to turn replicas into cached copies")
    }

    /// On a remote learner, turns the replicas that other regions have taken over into cached copies.
    async fn release_replicas(&self) -> Result<(), Error> {
        let node = &self.node;
        if node.view().remote_replicas(node.id())?.unwrap_or(0) == 0 {
            return Ok(());
        }
        let mut cursor = HeldCursor::default();
        while let Some(page) = node.next_held_page(&mut cursor)? {
            let (view, mut blobs) = (node.view(), Vec::new());
            for (digest, _) in page.iter().filter(|(_, is_replica)| *is_replica) {
                if let Some(blob) = view.blob(digest)?
                    && !view.is_under_replicated(&blob)?
                {
                    blobs.push((digest.to_string(), blob.replica_holders()));
                }
            }
            let digests = confirmed_elsewhere(node, &blobs).await?;
            if !digests.is_empty() {
                node.submit(Body::Release(pb::Release { digests })).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn hand_over_links(&self) -> Result<(), Error> {
        if self.node.drain_record()?.is_none() && self.node.is_active() {
            return Ok(());
        }
        let mut after = None;
        loop {
            let (links, next) = self.links.page(after.as_deref())?;
            for (repository, blob) in self.uncommitted_links(&links).await? {
                if self.hand_over(&repository, &blob).await? {
                    self.links.remove(&repository, &blob.digest).await?;
                }
            }
            match next {
                Some(key) => after = Some(key),
                None => return Ok(()),
            }
        }
    }

    /// Returns the live links that are not in the replicated state and whose file is here (A8).
    async fn uncommitted_links(
        &self,
        links: &[(RepositoryName, Digest)],
    ) -> io::Result<Vec<LocalLink>> {
        let mut uncommitted = Vec::new();
        for (repository, digest) in links {
            if !self.node.view().is_blob_linked(repository, digest)?
                && let Some(link) = self.links.live_link(repository, digest)?
                && let Some(size) = self.node.blobs.stat(digest).await?
            {
                let (digest, index) = (digest.clone(), link.index);
                let blob = LinkedBlob {
                    digest,
                    size,
                    index,
                };
                uncommitted.push((repository.clone(), blob));
            }
        }
        Ok(uncommitted)
    }

    /// Returns whether another region has the blob and its link, and sends the blob if needed.
    async fn hand_over(&self, repository: &RepositoryName, blob: &LinkedBlob) -> io::Result<bool> {
        let eligible = self.node.eligible_nodes(repository)?;
        for to in self.node.replication_targets(&BTreeSet::new(), &eligible) {
            let request = peer::StatRequest {
                repository: repository.to_string(),
                digest: blob.digest.to_string(),
                further: Vec::new(),
            };
            let stat = self.node.peers.stat(to, request, STAT_TIMEOUT).await;
            let is_linked_there = stat.is_ok_and(|stat| stat.linked && stat.has_file);
            let transfer = watch::Sender::new(Transfer::begin(None));
            let send = self
                .replicator
                .replicate_to(to, repository, blob.clone(), &transfer);
            if is_linked_there || send.await.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Counts the links and uploads that would be lost if this node were removed now.
    pub async fn uncommitted(&self) -> io::Result<Uncommitted> {
        // A new cache has no files yet, so every link would look as if it had no blob.
        let is_active = self
            .node
            .record()?
            .is_some_and(|record| record.keeps_blobs());
        if is_active
            && self.node.blobs.location().is_in_bucket()
            && !self.node.is_inventory_current()
        {
            return Err(io::Error::other("the blob inventory is not finished"));
        }
        let mut counts = Uncommitted {
            links: 0,
            // No upload can complete after the grace period.
            uploads: match self.node.check_accepts_pushes() {
                Ok(()) => self.uploads.sessions.count() as u64,
                Err(_) => 0,
            },
        };
        let mut after = None;
        loop {
            let (links, next) = self.links.page(after.as_deref())?;
            counts.links += self.uncommitted_links(&links).await?.len() as u64;
            match next {
                Some(key) => after = Some(key),
                None => return Ok(counts),
            }
        }
    }
}
