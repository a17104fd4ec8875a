//! Finds out whether a repository links a blob, from the replicated state, this node's local links
//! and then its peers (A19). Also obtains the promise that a blob is retained for a push (A8).
//!
//! A link is a repository's permission to read a blob. It is local to the nodes that received the
//! blob, and expires, until a manifest adds it to the replicated state. A node promises a blob by
//! renewing its local link, so that a client that skips the upload can still reference the blob.
//!
//! Invariants: a peer's response is ignored if the peer has not applied a delete that this node
//! knows. A peer that does not respond has not denied having the link.
//!
//! A partial lease does not cover untagged pushes, so this node may lack their links. If a miss
//! fails the request, it catches up with the leader while it asks the peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::model::access::Principal;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::state::query::Holder;
use crate::util::budget::Budget;
use crate::util::volume::Stalled;

/// Added to the timeout for each blob in a lookup.
const TIMEOUT_PER_BLOB: Duration = Duration::from_millis(1);
/// The delay before an inconclusive lookup is repeated.
pub(crate) const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// The result of looking up several blobs.
pub(crate) struct LinkLookup {
    /// The size of each blob, in request order, or `None` if no responding node links it.
    pub sizes: Vec<Option<u64>>,
    /// The peers that did not respond about every blob in time. Complete only if a size is missing.
    pub unresponsive: Vec<NodeId>,
}

/// The peers that a lookup asks.
#[derive(Clone, Copy)]
pub(crate) enum Asked {
    /// All of them, because a miss fails the request.
    All,
    /// Those that can promise the blob now, because a miss only makes the client upload it.
    Promising,
}

impl Links {
    /// Returns the reachable peers that may store the repository's blobs, and those of `holders`.
    fn promising_peers(
        &self,
        repository: &RepositoryName,
        holders: &[Holder],
    ) -> io::Result<Vec<NodeId>> {
        let (peers, eligible) = (&self.node.peers, self.node.eligible_nodes(repository)?);
        let mut nodes = peers.by_distance();
        nodes.retain(|node| {
            let has_replica = holders
                .iter()
                .any(|holder| holder.node == *node && holder.counted);
            (eligible.contains_key(node) || has_replica)
                && (peers.may_be_reachable(*node) || peers.is_returning(*node))
        });
        Ok(nodes)
    }

    /// Has the peers that store a blob link it to `repository`, and returns whether any did. With
    /// `from`, the caller must have checked that `principal` may pull from it.
    pub async fn mount_on_peers(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
        principal: &Principal,
    ) -> io::Result<bool> {
        let nodes = self.promising_peers(repository, &[])?;
        let timeout = self.lookup_timeout(&nodes);
        let requests = nodes.into_iter().map(|node| {
            let request = peer::MountRequest {
                repository: repository.to_string(),
                digest: digest.to_string(),
                from: from.map(ToString::to_string).unwrap_or_default(),
                principal: principal.as_str().to_owned(),
            };
            self.node.peers.mount(node, request, timeout)
        });
        let responses = futures_util::future::join_all(requests).await;
        Ok(responses
            .into_iter()
            .flatten()
            .any(|response| response.mounted))
    }

    /// Returns the size of a blob if the repository links it in the replicated state, on this node
    /// or on a peer. If a stalled volume hides the local link and no peer has one, this fails,
    /// unless the repository has an upstream that the caller can ask.
    pub async fn linked_size(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
        asked: Asked,
    ) -> Result<Option<u64>, Error> {
        let (digests, mut stall) = (std::slice::from_ref(digest), None);
        let mut linked = self.look_up(repository, digests, asked, &mut stall).await?;
        match (linked.sizes.pop().flatten(), stall) {
            (None, Some(error)) if self.node.view().upstream_of(repository)?.is_none() => {
                Err(error.into())
            }
            (size, _) => Ok(size),
        }
    }

    /// Like [`Self::linked_size`] for several blobs, with one request per peer. A stall that hides
    /// a link always fails the lookup.
    pub async fn linked_sizes(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digests: &[Digest],
    ) -> Result<LinkLookup, Error> {
        let mut stall = None;
        let linked = Box::pin(self.look_up(repository, digests, Asked::All, &mut stall)).await?;
        match stall {
            Some(error) if linked.sizes.contains(&None) => Err(error.into()),
            _ => Ok(linked),
        }
    }

    /// Looks up `digests`. If a stalled volume hides a local link, sets `stall` and asks the peers.
    async fn look_up(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digests: &[Digest],
        asked: Asked,
        stall: &mut Option<io::Error>,
    ) -> Result<LinkLookup, Error> {
        let (mut sizes, mut unresponsive, mut is_refreshed) = (Vec::new(), Vec::new(), false);
        let mut has_partial_lease = false;
        for digest in digests {
            let view = self.node.view();
            if view.is_blob_linked(repository, digest)? {
                sizes.push(view.blob_size(digest)?);
                continue;
            }
            // A recent delete may have ended a local link. This is free while the state is fresh.
            if !std::mem::replace(&mut is_refreshed, true) {
                has_partial_lease = self.node.metadata.has_partial_lease();
                if !has_partial_lease {
                    self.node.metadata.full_refresh().await;
                }
            }
            match self.renew(repository, digest).await {
                Err(error) if Stalled::is(&error) => {
                    *stall = Some(error);
                    sizes.push(None);
                }
                renewed => sizes.push(renewed?),
            }
        }
        let mut unresolved = Vec::new();
        for (position, digest) in digests.iter().enumerate() {
            if sizes[position].is_none() {
                unresolved.push((position, digest.to_string()));
            }
        }
        if unresolved.is_empty() {
            return Ok(LinkLookup {
                sizes,
                unresponsive,
            });
        }
        let catch_up = (has_partial_lease && matches!(asked, Asked::All)).then(|| {
            let metadata = self.node.metadata.clone();
            let refresh = async move { metadata.full_refresh().await };
            self.node.tasks.spawn(refresh)
        });
        let digest_strings: Vec<String> = unresolved.iter().map(|(_, name)| name.clone()).collect();
        let peers = match asked {
            Asked::All => self
                .node
                .peers
                .by_distance()
                .into_iter()
                .filter(|node| !self.node.view().is_witness(*node))
                .collect(),
            Asked::Promising => self.promising_peers(repository, &[])?,
        };
        let deadline = Instant::now()
            + self.lookup_timeout(&peers)
            + TIMEOUT_PER_BLOB * u32::try_from(digest_strings.len()).unwrap_or(u32::MAX);
        let query = |node| {
            let (links, repository) = (self.clone(), repository.clone());
            links.query(node, repository, digest_strings.clone(), deadline)
        };
        let mut responses: FuturesUnordered<_> = peers.into_iter().map(query).collect();
        while sizes.contains(&None)
            && let Some((node, stats)) = responses.next().await
        {
            if stats.len() < digest_strings.len() {
                unresponsive.push(node);
            }
            for ((position, _), stat) in unresolved.iter().zip(stats) {
                if self.is_confirmed_by(repository, &digests[*position], &stat)? {
                    sizes[*position].get_or_insert(stat.size);
                }
            }
        }
        if let Some(catch_up) = catch_up.filter(|_| sizes.contains(&None)) {
            catch_up.await.map_err(Error::internal)?;
        }
        // The entries that were applied in the meantime may have linked a blob.
        let view = self.node.view();
        for (size, digest) in sizes.iter_mut().zip(digests) {
            if size.is_none() && view.is_blob_linked(repository, digest)? {
                *size = view.blob_size(digest)?;
            }
        }
        Ok(LinkLookup {
            sizes,
            unresponsive,
        })
    }

    /// Makes one attempt at [`Self::promise`]. Returns `None` if no peer confirms the blob and this
    /// node's own state is too old to decide.
    async fn try_promise(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<bool>, Error> {
        let can_promise = self.presence.can_promise();
        let mut stall = None;
        if can_promise {
            match self.renew(repository, digest).await {
                Ok(Some(_)) => return Ok(Some(true)),
                Ok(None) => {}
                // A peer may still be able to make the promise.
                Err(error) if Stalled::is(&error) => stall = Some(error),
                Err(error) => return Err(error.into()),
            }
        }
        let peers = self.promising_peers(repository, &self.node.holders(digest)?)?;
        let deadline = Instant::now() + self.lookup_timeout(&peers);
        let query = |node| {
            let digests = vec![digest.to_string()];
            self.clone()
                .query(node, repository.clone(), digests, deadline)
        };
        let mut responses: FuturesUnordered<_> = peers.into_iter().map(query).collect();
        let mut without_file = Vec::new();
        while let Some((node, stats)) = responses.next().await {
            if stats.iter().any(|stat| !stat.has_file) {
                without_file.push(node);
            }
            let mut is_confirmed = false;
            for stat in &stats {
                is_confirmed |= self.is_confirmed_by(repository, digest, stat)?;
            }
            if is_confirmed {
                // The push will arrive here, so a local link removes its dependence on the peer.
                if can_promise {
                    self.link_if_stored(repository, digest).await?;
                }
                return Ok(Some(true));
            }
        }
        if let Some(error) = stall {
            return Err(error.into());
        }
        if !can_promise {
            return Ok(None);
        }
        // A holder record outlives its file until the holder has reported the loss.
        let holders = self.node.holders(digest)?;
        let is_denied = !holders.is_empty()
            && holders
                .iter()
                .all(|holder| without_file.contains(&holder.node));
        if is_denied || self.node.is_lost(digest)? {
            return Ok(Some(false));
        }
        // A recent state shows whether a manifest references the blob, which retains it too.
        Ok(Some(self.node.view().is_blob_linked(repository, digest)?))
    }

    /// Has a node with the file promise to retain a blob for an upcoming push. Returns `false` if
    /// the client must upload the blob.
    ///
    /// Retries within the budget while no node can decide, and then fails with `WaitedForPeer`.
    pub async fn promise(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
        budget: Budget,
    ) -> Result<bool, Error> {
        let mut waiting = None;
        loop {
            if let Some(promised) = self.try_promise(repository, digest).await? {
                return Ok(promised);
            }
            if budget.is_spent() {
                return Err(Error::WaitedForPeer(format!(
                    "region {} has been without a leader for too long to guarantee that blob \
                     {digest} is retained for a push; try again when `roadstead status` shows a \
                     leader",
                    self.node.region()
                )));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(LOOKUP_RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }

    /// Returns whether a peer's response proves a link. It does not if the peer has yet to apply a
    /// delete that this node knows.
    fn is_confirmed_by(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        stat: &peer::StatResponse,
    ) -> io::Result<bool> {
        let unlinked_at = self.node.view().blob_unlinked_at(repository, digest)?;
        let is_current = stat.applied_index == 0 || stat.applied_index >= unlinked_at;
        Ok(stat.linked && stat.has_file && is_current)
    }

    /// Starts a request that runs to completion, so that all holders renew their links: the first
    /// one to respond may fail before the push arrives.
    fn query(
        self: Arc<Self>,
        node: NodeId,
        repository: RepositoryName,
        digests: Vec<String>,
        deadline: Instant,
    ) -> impl Future<Output = (NodeId, Vec<peer::StatResponse>)> {
        let tasks = self.node.tasks.clone();
        let request = tasks
            .spawn(async move { self.peer_stats(node, &repository, &digests, deadline).await });
        async move { (node, request.await.unwrap_or_default()) }
    }

    /// Returns a peer's responses for `digests`, in order. The list is shorter if the peer fails or
    /// times out.
    async fn peer_stats(
        &self,
        node: NodeId,
        repository: &RepositoryName,
        digests: &[String],
        deadline: Instant,
    ) -> Vec<peer::StatResponse> {
        let mut stats: Vec<peer::StatResponse> = Vec::new();
        while let Some((digest, remaining)) = digests[stats.len()..].split_first() {
            let request = peer::StatRequest {
                repository: repository.to_string(),
                digest: digest.clone(),
                further: remaining.to_vec(),
            };
            let timeout = deadline.saturating_duration_since(Instant::now());
            let Ok(mut stat) = self.node.peers.stat(node, request, timeout).await else {
                break;
            };
            let mut more = std::mem::take(&mut stat.further);
            more.truncate(remaining.len());
            stats.push(stat);
            stats.append(&mut more);
        }
        stats
    }

    /// Returns the timeout for asking `nodes` about a blob.
    fn lookup_timeout(&self, nodes: &[NodeId]) -> Duration {
        let slowest = nodes
            .iter()
            .filter_map(|node| self.node.peers.round_trip(*node))
            .max();
        let min_timeout = self.node.metadata.tuning().min_lookup_timeout;
        min_timeout.max(slowest.unwrap_or_default() * 2)
    }

    /// Answers a peer's lookup from this node's own files and links. Returns `None` if this node
    /// cannot give a reliable answer, so that the peer does not mistake that for a missing blob.
    pub async fn local_stat(
        &self,
        repository: Option<&RepositoryName>,
        digest: &Digest,
    ) -> Option<peer::StatResponse> {
        if repository.is_some() && !self.presence.can_promise() {
            return None;
        }
        // Read first, so that the index is never newer than the link check.
        let applied_index = self.node.view().applied_index().unwrap_or(0);
        let size = self.node.blobs.stat(digest).await.ok()?;
        if size.is_none() {
            self.node.blobs.check_mounted().await.ok()?;
            self.node.suspect_missing(digest);
        }
        let linked_size = match repository {
            Some(repository)
                if size.is_some() && self.awaits_handover(repository, digest).ok()? =>
            {
                return None;
            }
            Some(repository) => self.renew(repository, digest).await.ok()?,
            None => None,
        };
        Some(peer::StatResponse {
            has_file: size.is_some(),
            size: size.unwrap_or(0),
            linked: linked_size.is_some(),
            further: Vec::new(),
            applied_index,
        })
    }
}
