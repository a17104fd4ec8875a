//! The leader's repair planner: finds under-replicated blobs and assigns new replicas to nodes.
//!
//! Each round completes or expires earlier assignments, and then assigns queued candidates. The
//! candidates are recently changed blobs and, if those do not explain the backlog, the results of a
//! *walk*: a paginated scan of all blob records that continues across rounds.
//!
//! A *holder* is a node that is recorded as storing a blob; it is `counted` if that is a replica
//! and not a cached copy. A `Placement` totals the blobs with the same holders and replica
//! requirements (`wanted`). `CopyRules` is the global policy that those are evaluated against.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::repair::assignments::Assignments;
use crate::cluster::repair::candidates::Candidates;
use crate::cluster::repair::pending::PendingReplicas;
use crate::cluster::repair::plan;
use crate::cluster::repair::plan::{DataNode, Goal};
use crate::consensus::Metadata;
use crate::model::oci::Digest;
use crate::model::policy::CopyRules;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::RepairProgress;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::registry::Registry;
use crate::state::query::{Blob, NodeInfo, Placement};
use crate::util::backoff::Backoff;
use crate::util::disk_io::may_block;
use crate::util::tasks::blocking;

/// The maximum number of candidates that one round examines.
const MAX_CANDIDATES_PER_ROUND: usize = 1000;
const PAGE_SIZE: usize = 500;
const MAX_PAGES_PER_ROUND: usize = 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a backlog must remain unexplained before a walk starts. Recent changes arrive as events
/// and need no walk.
const WALK_DELAY: Duration = Duration::from_secs(1);
/// The delay before the next walk, after consecutive walks that found nothing to do.
const WALK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(600));
/// How long a node gets no new assignments after it refused some.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(2);

/// The position of the scan of all blob records.
#[derive(Default)]
enum Walk {
    #[default]
    Idle,
    /// The walk resumes after this digest, or starts from the beginning if it is `None`.
    After(Option<Digest>),
}

/// The repair state of one leadership term.
pub struct Planner<'a> {
    metadata: &'a Metadata,
    peers: &'a Peers,
    /// This node's registry, or `None` on a witness, which votes but stores no blobs.
    registry: Option<&'a Registry>,
    contact_timeout: Duration,
    leader_since: Instant,
    pending: PendingReplicas,
    candidates: Candidates,
    assignments: Assignments,
    /// Assigned blobs whose records have changed, so that their replicas may now exist.
    to_recheck: Vec<Digest>,
    walk: Walk,
    /// Whether the current walk has found a blob to repair.
    walk_found_work: bool,
    /// The time since which the known candidates and assignments have not explained the backlog.
    unexplained_since: Option<Instant>,
    /// The number of consecutive walks that found nothing to repair.
    idle_walks: u32,
    next_walk_at: Option<Instant>,
    /// The data nodes as of the last round. Any change resets the walk backoff.
    data_nodes: Vec<DataNode>,
    /// When each node last refused an assignment.
    refused_at: HashMap<NodeId, Instant>,
    /// The bytes that the nodes had yet to backfill in the last round.
    backfill_bytes: u64,
}

/// The outstanding repair work, computed from the totals that the state keeps per set of holders.
#[derive(Default)]
struct Backlog {
    /// The number of missing replicas that can be transferred now.
    replicas: u64,
    bytes: u64,
    /// The number of blobs without a reachable holder. Only a cached copy can repair them.
    blobs_without_source: u64,
    /// The lowest replica count of any under-replicated blob.
    min_replicas: usize,
    /// The further replicas of `copies=all`, which the nodes fetch without an assignment.
    backfill_replicas: u64,
    backfill_bytes: u64,
}

impl Backlog {
    fn from_placements(
        placements: &[Placement],
        rules: &CopyRules,
        data_nodes: &[DataNode],
    ) -> Backlog {
        let mut backlog = Backlog {
            min_replicas: usize::MAX,
            ..Backlog::default()
        };
        for placement in placements {
            let wanted = &placement.wanted;
            let shortage = plan::shortage(&placement.holders, Goal { wanted, rules }, data_nodes);
            let transferable = shortage.transferable as u64;
            backlog.replicas += transferable * placement.blobs;
            backlog.bytes = backlog.bytes.saturating_add(transferable * placement.bytes);
            let lacking = data_nodes.iter().filter(|node| {
                node.accepts_replicas
                    && !placement.holders.contains(&node.id)
                    && rules.is_backfilled_in(wanted, &node.region)
            });
            let is_source =
                |node: &DataNode| node.is_reachable && placement.holders.contains(&node.id);
            if data_nodes.iter().any(is_source) {
                let further = (lacking.count() as u64).saturating_sub(transferable);
                backlog.backfill_replicas += further * placement.blobs;
                backlog.backfill_bytes = backlog
                    .backfill_bytes
                    .saturating_add(further * placement.bytes);
            }
            if shortage.missing > shortage.transferable {
                backlog.blobs_without_source += placement.blobs;
            }
            if shortage.missing > 0 {
                backlog.min_replicas = backlog.min_replicas.min(shortage.live);
            }
        }
        backlog
    }

    /// Returns whether the planner has nothing to assign.
    fn is_empty(&self) -> bool {
        self.replicas == 0 && self.blobs_without_source == 0
    }
}

impl<'a> Planner<'a> {
    pub fn new(metadata: &'a Metadata, peers: &'a Peers, registry: Option<&'a Registry>) -> Self {
        Planner {
            metadata,
            peers,
            registry,
            contact_timeout: metadata.tuning().contact_timeout,
            leader_since: Instant::now(),
            pending: PendingReplicas::default(),
            candidates: Candidates::default(),
            assignments: Assignments::default(),
            to_recheck: Vec::new(),
            walk: Walk::Idle,
            walk_found_work: false,
            unexplained_since: None,
            idle_walks: 0,
            next_walk_at: None,
            data_nodes: Vec::new(),
            refused_at: HashMap::new(),
            backfill_bytes: 0,
        }
    }

    /// Queues blobs whose records have changed.
    pub fn record_changes(&mut self, blobs: Vec<Digest>) {
        for digest in blobs {
            if self.assignments.contains_blob(&digest) {
                self.to_recheck.push(digest.clone());
            }
            // If the queue overflows, a later walk finds the dropped blob.
            self.candidates.push_changed(digest);
        }
    }

    /// Rechecks every assigned blob in the next round. Call this when change events were missed.
    pub fn recheck_assignments(&mut self) {
        self.to_recheck = self.assignments.digests();
    }

    /// Returns the current health of every node that stores blobs.
    fn data_nodes(&self, placements: &[Placement]) -> io::Result<Vec<DataNode>> {
        let this_node = self.metadata.identity().node();
        let led_for = self.leader_since.elapsed();
        let nodes = self.metadata.view().nodes()?;
        let bytes_on = |node: &NodeInfo| {
            let held = placements
                .iter()
                .filter(|placement| placement.holders.contains(&node.id));
            (node.id, held.map(|placement| placement.bytes).sum())
        };
        let overloaded = plan::overloaded(
            &nodes
                .iter()
                .filter(|node| node.is_live())
                .map(bytes_on)
                .collect(),
        );
        let storing = nodes.into_iter().filter(|node| node.keeps_blobs());
        let data_node = |node: NodeInfo| {
            let is_reachable = node.id == this_node || self.peers.is_reachable(node.id);
            let silent_for = self.peers.silent_for(node.id).min(led_for);
            DataNode {
                id: node.id,
                // Gone: declared unreachable. Draining: being emptied for removal.
                is_counted: !node.gone && !node.draining,
                accepts_replicas: node.is_live() && is_reachable && self.peers.can_store(node.id),
                is_reachable,
                is_in_contact: node.id == this_node || silent_for < self.contact_timeout,
                is_overloaded: overloaded.contains(&node.id),
                region: node.region,
            }
        };
        Ok(storing.map(data_node).collect())
    }

    /// Returns the nodes that could accept new replicas as of the last round.
    fn accepting_nodes(&self) -> impl Iterator<Item = NodeId> {
        let accepting = self.data_nodes.iter().filter(|node| node.accepts_replicas);
        accepting.map(|node| node.id)
    }

    /// Runs one round. Returns the remaining work, or `None` if there is nothing to transfer.
    pub async fn run_round(&mut self) -> io::Result<Option<RepairProgress>> {
        let now = Instant::now();
        let view = self.metadata.view();
        let placements = view.placements()?;
        let data_nodes = self.data_nodes(&placements)?;
        if data_nodes != self.data_nodes {
            self.data_nodes = data_nodes;
            self.idle_walks = 0;
            self.next_walk_at = None;
            // The backlog of a node that became unreachable was not transferred.
            self.backfill_bytes = 0;
        }
        let backlog = Backlog::from_placements(&placements, &view.copy_rules()?, &self.data_nodes);
        // A lost blob would make every later repair look stalled.
        let stored = Vec::from_iter(
            placements
                .iter()
                .filter(|it| !it.holders.is_empty())
                .cloned(),
        );
        let is_pending = Backlog::from_placements(&stored, &view.copy_rules()?, &self.data_nodes)
            .min_replicas
            < usize::MAX;
        if is_pending {
            let applied = *self.metadata.applied().borrow();
            let oldest =
                || may_block(|| view.under_replicated_since(&self.metadata.new_blobs(), 0));
            self.pending.record(now, applied, oldest)?;
        } else {
            self.pending.clear();
        }
        self.complete_assignments(now).await?;
        if backlog.is_empty() {
            self.candidates.clear();
            self.walk = Walk::Idle;
            self.unexplained_since = None;
            if self.assignments.len() > 0 {
                self.recheck_assignments();
            }
            return Ok(self.progress(&backlog, now));
        }
        let accepting: Vec<NodeId> = self.accepting_nodes().collect();
        for digest in self
            .assignments
            .expire(|node| accepting.contains(&node), now)
        {
            self.candidates.push_changed(digest);
        }
        let overdue = self.assignments.overdue(now).into_iter();
        join_all(overdue.map(|(node, blobs)| self.request_replicas(node, blobs))).await;
        self.refused_at
            .retain(|_, since| now.duration_since(*since) < REFUSAL_BACKOFF);
        self.advance_walk(&backlog, now).await?;
        self.assign(&backlog, now).await?;
        Ok(self.progress(&backlog, now))
    }

    /// Returns the remaining work of repair and backfill together, or `None` if there is none.
    fn progress(&mut self, backlog: &Backlog, now: Instant) -> Option<RepairProgress> {
        let before = std::mem::replace(&mut self.backfill_bytes, backlog.backfill_bytes);
        if before > backlog.backfill_bytes {
            self.assignments
                .record_backfill(before - backlog.backfill_bytes, now);
        }
        let progress = RepairProgress {
            blobs_left: backlog.replicas + backlog.backfill_replicas,
            bytes_left: backlog.bytes.saturating_add(backlog.backfill_bytes),
            bytes_per_second: self.assignments.bytes_per_second(now),
        };
        (progress.blobs_left > 0).then_some(progress)
    }

    /// Returns whether replicas have been missing for no longer than is usual after a push.
    pub(super) fn is_routine(&self) -> bool {
        self.pending
            .since()
            .is_none_or(|since| since.elapsed() < self.contact_timeout)
    }

    /// Returns whether replicas are missing, and their creation has stopped progressing.
    pub fn is_stalled(&self) -> bool {
        let is_stalled = |since| {
            self.assignments
                .is_stalled(since, self.contact_timeout, Instant::now())
        };
        self.pending.since().is_some_and(is_stalled)
    }

    /// Removes the assignments whose replica now exists or is no longer needed.
    async fn complete_assignments(&mut self, now: Instant) -> io::Result<()> {
        if self.to_recheck.is_empty() {
            return Ok(());
        }
        let rules = &self.metadata.view().copy_rules()?;
        let to_recheck = std::mem::take(&mut self.to_recheck);
        for (digest, blob) in self.load_blobs(to_recheck).await? {
            match blob.filter(|blob| blob.refs > 0) {
                None => self.assignments.cancel(&digest),
                Some(blob) => {
                    let is_counted =
                        |node| blob.holders.iter().any(|h| h.node == node && h.counted);
                    self.assignments.complete(&digest, is_counted, now);
                    // The backfill of other regions can overtake a slow or full node.
                    let goal = Goal {
                        wanted: &blob.wanted,
                        rules,
                    };
                    if plan::shortage(&blob.replica_holders(), goal, &self.data_nodes).missing == 0
                    {
                        self.assignments.supersede(&digest, now);
                    }
                }
            }
        }
        Ok(())
    }

    async fn load_blobs(&self, digests: Vec<Digest>) -> io::Result<Vec<(Digest, Option<Blob>)>> {
        if digests.is_empty() {
            return Ok(Vec::new());
        }
        let view = self.metadata.view();
        let load = move |digest: Digest| view.blob(&digest).map(|blob| (digest, blob));
        blocking(move || digests.into_iter().map(load).collect()).await
    }

    /// Continues the walk by a few pages. Starts one if the backlog exceeds the known candidates.
    async fn advance_walk(&mut self, backlog: &Backlog, now: Instant) -> io::Result<()> {
        if matches!(self.walk, Walk::Idle) {
            let is_unexplained = backlog.replicas > self.assignments.len() as u64
                || backlog.blobs_without_source > 0;
            if !is_unexplained || self.candidates.has_walk_results() {
                self.unexplained_since = None;
                return Ok(());
            }
            let since = *self.unexplained_since.get_or_insert(now);
            let is_backing_off = self.next_walk_at.is_some_and(|until| now < until);
            if is_backing_off || now.duration_since(since) < WALK_DELAY {
                return Ok(());
            }
            self.walk = Walk::After(None);
            self.walk_found_work = false;
        }
        let rules = self.metadata.view().copy_rules()?;
        for _ in 0..MAX_PAGES_PER_ROUND {
            let Walk::After(after) = &mut self.walk else {
                break;
            };
            if self.candidates.is_full() {
                break;
            }
            let after = after.take();
            let view = self.metadata.view();
            let page = blocking(move || view.blobs(after.as_ref(), PAGE_SIZE)).await?;
            for (digest, blob) in &page {
                // The repository affects only which nodes are chosen.
                let targets = || self.targets(digest, "", blob, &rules, now);
                if blob.refs > 0 && !targets().is_empty() {
                    let counted = blob.holders.iter().filter(|holder| holder.counted).count();
                    self.candidates.add(counted, digest.clone());
                    self.walk_found_work = true;
                }
            }
            match page.into_iter().next_back() {
                Some((last, _)) => self.walk = Walk::After(Some(last)),
                None => self.end_walk(now),
            }
        }
        Ok(())
    }

    fn end_walk(&mut self, now: Instant) {
        self.walk = Walk::Idle;
        self.unexplained_since = None;
        if self.walk_found_work {
            self.idle_walks = 0;
        } else {
            self.idle_walks += 1;
            self.next_walk_at = Some(now + WALK_BACKOFF.delay(self.idle_walks));
        }
    }

    /// Returns the nodes that should create a replica of the blob and are not assigned to it yet.
    fn targets(
        &self,
        digest: &Digest,
        repository: &str,
        blob: &Blob,
        rules: &CopyRules,
        now: Instant,
    ) -> Vec<NodeId> {
        let wanted = &blob.wanted;
        let goal = Goal { wanted, rules };
        let mut targets = plan::targets(repository, &blob.holders, goal, &self.data_nodes);
        let avoided = self.assignments.avoided(digest, now);
        if !avoided.is_empty() {
            let mut data_nodes = self.data_nodes.clone();
            for data_node in &mut data_nodes {
                data_node.accepts_replicas &= !avoided.contains(&data_node.id);
            }
            let alternatives = plan::targets(repository, &blob.holders, goal, &data_nodes);
            // A node that missed its deadline is retried only if no other node can replace it.
            if alternatives.len() == targets.len() {
                targets = alternatives;
            }
        }
        targets.retain(|node| !self.assignments.is_assigned(*node, digest));
        targets
    }

    fn has_capacity(&self, node: NodeId) -> bool {
        self.assignments.has_capacity(node) && !self.refused_at.contains_key(&node)
    }

    /// Assigns the highest-priority candidates to nodes, and requeues those that do not fit.
    async fn assign(&mut self, backlog: &Backlog, now: Instant) -> io::Result<()> {
        if self.candidates.is_empty() || !self.accepting_nodes().any(|id| self.has_capacity(id)) {
            return Ok(());
        }
        // During a walk, assign only the most urgent blobs: later pages may outrank the others.
        let is_order_final = matches!(self.walk, Walk::Idle) || self.candidates.is_full();
        let max_replicas = if is_order_final {
            usize::MAX
        } else {
            backlog.min_replicas
        };
        let digests = self.candidates.take(MAX_CANDIDATES_PER_ROUND, max_replicas);
        let rules = self.metadata.view().copy_rules()?;
        let mut requests: HashMap<NodeId, Vec<(Digest, u64)>> = HashMap::new();
        let (blobs, view) = (self.load_blobs(digests).await?, self.metadata.view());
        let with_repository = move |(digest, blob)| {
            let repository = view
                .repositories_with(&digest, 1)?
                .pop()
                .unwrap_or_default();
            Ok((digest, blob, repository))
        };
        let blobs: Vec<_> =
            blocking(move || blobs.into_iter().map(with_repository).collect()).await?;
        for (digest, blob, repository) in blobs {
            let Some(blob) = blob.filter(|blob| blob.refs > 0) else {
                continue;
            };
            let mut needs_requeue = false;
            for node in self.targets(&digest, &repository, &blob, &rules, now) {
                if !self.has_capacity(node) {
                    needs_requeue = true;
                    continue;
                }
                self.assignments.add(node, &digest, blob.size, now);
                requests
                    .entry(node)
                    .or_default()
                    .push((digest.clone(), blob.size));
            }
            if needs_requeue {
                let counted = blob.holders.iter().filter(|holder| holder.counted).count();
                self.candidates.add(counted, digest);
            }
        }
        let requests = requests.into_iter();
        let requests = requests.map(|(node, blobs)| self.request_replicas(node, blobs));
        let responses = join_all(requests).await;
        for (node, refused) in responses {
            if !refused.is_empty() {
                self.refused_at.insert(node, now);
            }
            for (digest, _) in refused {
                self.assignments.remove(node, &digest);
                self.candidates.push_changed(digest);
            }
        }
        Ok(())
    }

    /// Asks `node` to replicate `blobs`, given as digest and size. Returns those that it refused.
    async fn request_replicas(
        &self,
        node: NodeId,
        blobs: Vec<(Digest, u64)>,
    ) -> (NodeId, Vec<(Digest, u64)>) {
        let accepted = if node == self.metadata.identity().node() {
            self.registry
                .map_or(0, |registry| registry.repairer().enqueue(&blobs))
        } else {
            let wanted = |(digest, size): &(Digest, u64)| pb::WantedCopy {
                digest: digest.to_string(),
                size: *size,
            };
            let request = pb::TakeCopiesRequest {
                blobs: blobs.iter().map(wanted).collect(),
            };
            match self.peers.take_copies(node, request, REQUEST_TIMEOUT).await {
                Ok(response) => usize::try_from(response.taken).unwrap_or(usize::MAX),
                Err(error) => {
                    tracing::info!(%error, "failed to send a replication request to a region");
                    0
                }
            }
        };
        let refused = blobs.into_iter().skip(accepted).collect();
        (node, refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::policy::{ALL_COPIES, ReplicaRequirements};

    #[test]
    fn computes_backlog_from_placements() {
        let data_node = |id: u64| DataNode {
            id: NodeId(id),
            region: format!("r{id}").parse().unwrap(),
            is_counted: id != 3,
            accepts_replicas: id != 3,
            is_reachable: id != 3,
            is_in_contact: id != 3,
            is_overloaded: false,
        };
        let data_nodes: Vec<DataNode> = (1..=4).map(data_node).collect();
        let row = |ids: &[u64], blobs| Placement {
            holders: ids.iter().map(|id| NodeId(*id)).collect(),
            wanted: ReplicaRequirements::default(),
            blobs,
            bytes: blobs * 10,
        };
        let rules = CopyRules {
            copies: 3,
            data_regions: data_nodes.iter().map(|node| node.region.clone()).collect(),
            ..CopyRules::default()
        };
        let rows = [
            row(&[1, 2, 4], 100),
            row(&[1, 2, 3], 7),
            row(&[2, 3], 2),
            row(&[3], 5),
        ];
        let backlog = Backlog::from_placements(&rows, &rules, &data_nodes);
        assert_eq!((backlog.replicas, backlog.bytes), (7 + 2 * 2, 70 + 40));
        assert_eq!((backlog.blobs_without_source, backlog.min_replicas), (5, 0));
        assert!(!backlog.is_empty());
        assert!(Backlog::from_placements(&rows[..1], &rules, &data_nodes).is_empty());

        // With `copies=all`, a fifth region that lacks every blob gets no further assignments.
        let data_nodes: Vec<DataNode> = (1..=5).map(data_node).collect();
        let rules = CopyRules {
            copies: ALL_COPIES,
            data_regions: data_nodes.iter().map(|node| node.region.clone()).collect(),
            ..CopyRules::default()
        };
        let behind = Backlog::from_placements(&rows[..1], &rules, &data_nodes);
        assert!(behind.is_empty() && behind.min_replicas == usize::MAX);
        assert_eq!(
            (behind.backfill_replicas, behind.backfill_bytes),
            (100, 1000)
        );
        let backlog = Backlog::from_placements(&rows[1..], &rules, &data_nodes);
        assert_eq!(
            (backlog.replicas, backlog.backfill_replicas),
            (7 + 2 * 2, 7 + 2)
        );
    }
}
