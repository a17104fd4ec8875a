//! The life cycle of [`Metadata`]: builds the consensus components, starts their background loops,
//! and shuts them down.
//!
//! A leader that restarts must win a new election, because it has forgotten the read leases that it
//! granted. Those let other nodes serve reads locally, so writes must wait for them (invariant A9).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::{Config, SnapshotPolicy};
use tokio::sync::watch;

use crate::consensus::arbiter::access::Access;
use crate::consensus::arbiter::acknowledgments::Acknowledgments;
use crate::consensus::arbiter::enrollment::Enrollment;
use crate::consensus::arbiter::voter::Arbiter;
use crate::consensus::erase::{erase_plain_text, reload_keys};
use crate::consensus::error::{Error, StartError};
use crate::consensus::findings::Findings;
use crate::consensus::halt::watch_halts;
use crate::consensus::handle::{Components, Metadata};
use crate::consensus::leader::leadership::Leader;
use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::leader::propose::Proposer;
use crate::consensus::lease::downtime;
use crate::consensus::lease::votes::ReceivedVotes;
use crate::consensus::membership::boot::announce_start;
use crate::consensus::membership::change::Reconciler;
use crate::consensus::membership::divergence::compare_states;
use crate::consensus::membership::join::Admission;
use crate::consensus::membership::migration::Migration;
use crate::consensus::membership::{bootstrap, identity};
use crate::consensus::node::{LogState, Raft, RaftNode};
use crate::consensus::raft::append_limit::MAX_APPEND_ENTRIES;
use crate::consensus::raft::append_order::AppendOrder;
use crate::consensus::raft::arbiter_link::ArbiterLink;
use crate::consensus::raft::campaign::campaign_after_silence;
use crate::consensus::raft::compaction::Compactor;
use crate::consensus::raft::network::Network;
use crate::consensus::raft::server::RaftServer;
use crate::consensus::raft::timing::Timing;
use crate::consensus::raft::watch::watch_raft;
use crate::consensus::read::ReadPath;
use crate::consensus::repair;
use crate::consensus::repair::{Opened, Stores};
use crate::consensus::snapshot::file;
use crate::consensus::snapshot::scrub::scrub_snapshot;
use crate::consensus::snapshot::send::SnapshotSender;
use crate::consensus::snapshot::server::SnapshotServer;
use crate::consensus::stall::{keep_index_flushed, withdraw_while_stalled};
use crate::consensus::state_machine::machine::StateMachine;
use crate::consensus::write::WritePath;
use crate::db::kv::error::OpenError;
use crate::db::kv::store::Kv;
use crate::net::peers::{Identity, Peers};
use crate::state::keyring::Keyring;
use crate::state::machine::version::COMMAND_VERSION;
use crate::state::query::view::View;
use crate::util::clock::Clock;
use crate::util::clock::milliseconds;
use crate::util::conditional_store::ConditionalStore;
use crate::util::disk_io::may_block;
use crate::util::loops::Loop;
use crate::util::shared::share;
use crate::util::tasks::{Tasks, blocking};
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;
use crate::util::volume::Volume;

const RAFT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check for removal or store damage. Both are rare and not urgent.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The changes that stay in memory while the log is replayed, so that a start need not wait for sled.
const REPLAY_BUFFER_BYTES: usize = 160 << 20;

/// The dependencies and settings that [`Metadata::start`] needs.
pub(crate) struct Parts {
    pub kv: Kv,
    /// The snapshot directory, `DATA_DIR/meta/snapshots`.
    pub snapshots: PathBuf,
    /// The bandwidth limit for all outgoing snapshots, in bytes per second. 0 means no limit.
    pub snapshot_rate: u64,
    pub identity: Identity,
    pub peers: Peers,
    pub clock: Clock,
    pub timing: Timing,
    pub metrics: Metrics,
    pub tasks: Tasks,
    pub tuning: Arc<Tuning>,
    /// The keys of the cluster's secrets.
    pub keyring: Keyring,
    /// The store that has, or will have, the arbiter of two voters.
    pub arbiter: Option<Arc<dyn ConditionalStore>>,
}

impl Metadata {
    /// Opens and repairs the log and the state. That can be slow, so on disk it runs on a blocking
    /// thread and does not stall `/livez`.
    pub(crate) async fn open_stores(
        kv: &Kv,
        snapshots: &Path,
        tasks: &Tasks,
    ) -> Result<Opened, StartError> {
        if kv.directory().is_none() {
            return repair::open(kv, snapshots);
        }
        let (kv, snapshots) = (kv.clone(), snapshots.to_owned());
        let open = move || {
            // The reads that matter report and repair a fault themselves.
            if let Err(error) = file::read_ahead(&snapshots) {
                tracing::debug!(%error, "failed to read the metadata snapshot ahead");
            }
            repair::open(&kv, &snapshots)
        };
        let opened = tasks.spawn_blocking(open).await;
        opened.map_err(io::Error::other)?
    }

    /// Opens the stores and starts a node that has no peer to fetch a missing snapshot from.
    #[cfg(test)]
    pub(crate) async fn open_and_start(parts: Parts) -> Result<Metadata, StartError> {
        let opened = Metadata::open_stores(&parts.kv, &parts.snapshots, &parts.tasks).await?;
        let stores = opened.map_err(repair::MissingSnapshot::into_error)?;
        Metadata::start(parts, stores).await
    }

    /// Starts Raft and its background loops. Does not wait for a leader. A new node stays idle
    /// until it bootstraps or joins a cluster.
    pub(crate) async fn start(
        parts: Parts,
        Stores { log, state }: Stores,
    ) -> Result<Metadata, StartError> {
        let Parts {
            kv,
            snapshots,
            snapshot_rate,
            identity,
            peers,
            clock,
            timing,
            metrics,
            tasks,
            tuning,
            keyring,
            arbiter: arbiter_store,
        } = parts;
        let timing = (tuning.election_timeout).map_or(timing, Timing::for_election_timeout);
        let raft_config =
            raft_config(timing).map_err(|error| StartError::Raft(error.to_string()))?;
        let mut machine = StateMachine::new(&kv, state, metrics.clone())?;
        machine.log = Some(log.clone());
        machine.tuning = tuning.clone();
        let state = machine.handle();
        check_version(&View::new(state.current()))?;
        let snapshot_sender = Arc::new(SnapshotSender::new(snapshot_rate, metrics.clone()));
        let arbiter_link = ArbiterLink {
            acknowledgments: Arc::new(Acknowledgments::new(clock, log.watch_synced())),
            arbiter: Arc::default(),
        };
        let votes = Arc::new(ReceivedVotes::new(clock));
        let network = Network::new(
            peers.clone(),
            snapshot_sender.clone(),
            log.clone(),
            state.clone(),
            arbiter_link.clone(),
            votes.clone(),
        );
        let offers = network.offers();
        let id = identity.node().0;
        let tree = state.current();
        tree.hold_writes(REPLAY_BUFFER_BYTES)?;
        let raft = Raft::new(id, Arc::new(raft_config), network, log.clone(), machine)
            .await
            .map_err(|error| match kv.corruption() {
                // Replaying the log can be the first read of a corrupt part of the snapshot.
                Some(damaged) => StartError::Kv(damaged),
                None => StartError::Raft(error.to_string()),
            })?;
        may_block(|| tree.hold_writes(0))?;
        // Only now does the state include the entries since the last snapshot.
        if let Err(error) = check_secrets_key(&View::new(tree), &keyring) {
            let _ = tokio::time::timeout(RAFT_SHUTDOWN_TIMEOUT, raft.shutdown()).await;
            may_block(|| state.store().seal())?;
            return Err(error);
        }

        let local = kv.tree(identity::TREE)?;
        let age = downtime::load_age(&local)?;
        let monitor = |dir: &Path| Volume::monitor(dir, &tasks);
        let volume = kv.directory().map_or_else(Volume::default, monitor);
        let node = Arc::new(RaftNode {
            log_state: watch::Sender::new(if state.is_halted() {
                LogState::Undecided
            } else {
                LogState::Running
            }),
            raft: share(raft),
            kv,
            volume,
            state,
            log,
            snapshot_dir: snapshots,
            identity,
            peers,
            clock,
            tuning,
            keyring,
            erased_up_to: Default::default(),
            arbiter_refusal: Default::default(),
            heartbeats_were_late: Default::default(),
            metrics,
            stop: tasks.stop_token().child_token(),
            tasks,
            leader: watch::Sender::default(),
        });
        let leader = Arc::new(Leader::new(node.clone(), offers, votes));
        let (reads, read_requests) = ReadPath::new(node.clone(), leader.clone(), age);
        let placement = LeaderPlacement::new(node.clone(), leader.clone(), timing.heartbeat);
        let placement = Arc::new(placement);
        let proposer = Proposer::new(node.clone(), leader.clone(), placement.clone());
        let proposer = Arc::new(proposer);
        let writes = Arc::new(WritePath::new(
            node.clone(),
            proposer.clone(),
            reads.clone(),
        ));
        let migration = Migration::new(node.clone(), writes.clone(), placement.clone());
        let migration = Arc::new(migration);
        let compactor = Arc::new(Compactor::new(node.clone(), snapshot_sender.clone()));
        let change_lock = Arc::new(tokio::sync::Mutex::new(()));
        let access = Arc::new(Access::new(
            node.clone(),
            arbiter_store,
            writes.boot_applied(),
        ));
        let acknowledgments = arbiter_link.acknowledgments;
        let arbiter = Arbiter::new(
            node.clone(),
            leader.clone(),
            access.clone(),
            acknowledgments,
        );
        let arbiter = Arc::new(arbiter);
        arbiter_link
            .arbiter
            .get_or_init(|| Arc::downgrade(&arbiter));
        let enrollment = Enrollment {
            arbiter: arbiter.clone(),
            change_lock: change_lock.clone(),
        };
        let reconciler = Reconciler {
            node: node.clone(),
            leader: leader.clone(),
            placement: placement.clone(),
            writes: writes.clone(),
            change_lock: change_lock.clone(),
        };

        // These loops end with Raft, which stops before the node's other tasks.
        let restarting = |name| Loop::restarting(&node.tasks, name).finishing_on(&node.stop);
        let stopping = |name| Loop::stopping(&node.tasks, name).finishing_on(&node.stop);
        let (tick_interval, node_and_reads) =
            (node.tuning.tick_interval, (node.clone(), reads.clone()));
        restarting("raft-watch").run(node_and_reads.clone(), |(node, reads)| {
            watch_raft(node, reads)
        });
        restarting("campaign").run((node.clone(), leader.clone()), |(node, leader)| {
            campaign_after_silence(node, leader)
        });
        restarting("follower-tracking").run(leader.clone(), Leader::track_followers);
        restarting("log-time").every(tick_interval, proposer.clone(), |proposer| {
            proposer.advance_log_time().map(Ok).boxed()
        });
        restarting("state-comparison").run(node.clone(), move |node| {
            compare_states(node, 3 * tick_interval)
        });
        restarting("read-index").consume(
            reads.clone(),
            read_requests,
            ReadPath::send_read_index_requests,
        );
        restarting("read-lease").run(reads.clone(), ReadPath::renew_lease);
        restarting("boot").run(
            (node.clone(), writes.clone(), migration.clone()),
            |(node, writes, migration)| announce_start(node, writes, migration),
        );
        restarting("migration").run(migration.clone(), Migration::run);
        stopping("log-compaction").run(compactor.clone(), Compactor::compact_log);
        restarting("membership").run(reconciler, Reconciler::apply_member_changes);
        restarting("arbiter-enrollment").run(enrollment, Enrollment::run);
        if access.is_configured() {
            restarting("arbiter-read").run(access.clone(), Access::read_regularly);
            restarting("arbiter-probe").run(access, Access::probe_regularly);
            restarting("arbiter").run(arbiter.clone(), Arbiter::supervise);
        }
        restarting("leader-placement").run(
            (placement.clone(), change_lock.clone()),
            |(placement, lock)| placement.place_leadership(lock),
        );
        // A restart would not know whether the panic left elections and heartbeats turned off.
        Loop::stopping(&node.tasks, "stall-withdrawal")
            .run((node.clone(), placement.clone()), |(node, placement)| {
                withdraw_while_stalled(node, placement)
            });
        if node.keyring.has_file() {
            Loop::restarting(&node.tasks, "key-reload").run(node.clone(), reload_keys);
            Loop::stopping(&node.tasks, "secret-erasure").run(node.clone(), erase_plain_text);
        }
        if node.kv.directory().is_some() {
            restarting("index-flush").run(node.clone(), keep_index_flushed);
            Loop::restarting(&node.tasks, "halt-watch")
                .run(node_and_reads, |(node, reads)| watch_halts(node, reads));
            restarting("state-age").run((reads.clone(), local.clone()), |(reads, local)| {
                reads.save_age(local)
            });
            restarting("snapshot-scrub")
                .run((node.clone(), snapshot_sender.clone()), |(node, sender)| {
                    scrub_snapshot(node, sender)
                });
        }

        let inner = share(Components {
            lost_blobs: Default::default(),
            pull_rounds: Default::default(),
            findings: Findings::new(node.identity.region().clone(), node.identity.node()),
            admission: Arc::new(Admission {
                node: node.clone(),
                leader: leader.clone(),
                writes: writes.clone(),
                change_lock,
            }),
            raft_server: RaftServer {
                node: node.clone(),
                leader: leader.clone(),
                append_order: AppendOrder::default(),
            },
            snapshot_server: Arc::new(SnapshotServer::new(node.clone())),
            snapshot_sender,
            node,
            local,
            leader_role: leader,
            reads,
            placement,
            proposer,
            writes,
            migration,
            arbiter,
            compactor,
        });
        Ok(Metadata { inner })
    }

    /// Creates a cluster with this node as its only voter, or completes an interrupted bootstrap.
    /// Fails if the data directory has joined another cluster.
    pub async fn bootstrap(&self) -> Result<(), Error> {
        bootstrap::bootstrap(&self.inner.node).await
    }

    /// Waits until this node learns of its removal, from its own state or from a peer. Then records
    /// the removal on disk, so that the node cannot start again.
    pub(crate) async fn until_removed(&self) -> io::Result<()> {
        let mut removed = self.inner.node.peers.removed();
        while !(*removed.borrow_and_update() || self.view().is_removed(self.inner.node.id())?) {
            tokio::select! {
                _ = removed.changed() => {}
                () = tokio::time::sleep(FAILURE_POLL_INTERVAL) => {}
            }
        }
        identity::record_removed(&self.inner.node.kv).await
    }

    /// Waits until a quorum continues past an entry that this node cannot apply.
    pub(crate) async fn until_left_behind(&self) -> StartError {
        let mut state = self.inner.node.log_state.subscribe();
        loop {
            if let LogState::LeftBehind(halt) = &*state.borrow_and_update() {
                return StartError::LeftBehind(halt.to_string());
            }
            let _ = state.changed().await;
        }
    }

    /// Waits until the store is found to be damaged while in use.
    pub(crate) async fn until_damaged(&self) -> OpenError {
        loop {
            if let Some(damaged) = self.inner.node.kv.corruption() {
                return damaged;
            }
            tokio::time::sleep(FAILURE_POLL_INTERVAL).await;
        }
    }

    /// Writes a snapshot if that shortens the next start. Gives up after `timeout`.
    pub(crate) async fn prepare_restart(&self, timeout: Duration) {
        let node = &self.inner.node;
        if node.kv.directory().is_some() && node.kv.corruption().is_none() {
            let snapshot = self.inner.compactor.snapshot_before_stop(timeout);
            // The shutdown reports a stalled volume.
            let _ = node.volume.guard(snapshot).await;
        }
    }

    /// Transfers leadership if this node is the leader, stops Raft and its loops, and syncs the
    /// store. Does not wait for a stalled volume.
    pub async fn shutdown(&self) {
        let (node, reads) = (&self.inner.node, &self.inner.reads);
        // Release the lease first, or this node would request one from the new leader.
        reads.lease().release();
        self.inner.placement.resign("this node is stopping").await;
        node.stop.cancel();
        reads.release_lease().await;
        if node.volume.guard(self.stop_raft()).await.is_err() {
            tracing::warn!("failed to sync the metadata store because its volume is stalled");
        }
    }

    async fn stop_raft(&self) {
        let node = &self.inner.node;
        // Raft may be blocked waiting for free space on a full disk.
        match tokio::time::timeout(RAFT_SHUTDOWN_TIMEOUT, node.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "Raft failed to shut down cleanly"),
            Err(_) => tracing::warn!("timed out waiting for Raft to shut down"),
        }
        let (log, state) = (node.log.clone(), node.state.store().clone());
        let flushed = match node.kv {
            Kv::Disk(_) => {
                blocking(move || {
                    // The sealed state lacks the entries that are not known to be committed.
                    let is_complete = log.restore_deleted_files().is_none();
                    let has_log_from = |index| is_complete && log.is_intact_from(index);
                    log.flush_committed()
                        .and(may_block(|| state.close(has_log_from)))
                })
                .await
            }
            Kv::Memory(_) => state.seal(),
        };
        if let Err(error) = flushed.and(node.kv.sync().await) {
            tracing::warn!(%error, "failed to sync the metadata store");
        }
    }
}

/// Refuses to start if the cluster may write commands that this release cannot apply.
fn check_version(view: &View) -> Result<(), StartError> {
    match view.cluster_version()? {
        Some(cluster_version) if cluster_version > COMMAND_VERSION => Err(StartError::TooOld {
            reads: COMMAND_VERSION,
            raised: cluster_version,
        }),
        _ => Ok(()),
    }
}

/// Fails unless `keyring` can decrypt the secrets in `view`.
fn check_secrets_key(view: &View, keyring: &Keyring) -> Result<(), StartError> {
    if let Some(encryption) = view.encryption()? {
        keyring.require(&encryption.key_id)?;
    }
    Ok(())
}

/// Builds the openraft configuration.
fn raft_config(timing: Timing) -> Result<Config, openraft::ConfigError> {
    Config {
        cluster_name: "roadstead".to_owned(),
        heartbeat_interval: milliseconds(timing.heartbeat),
        election_timeout_min: milliseconds(timing.election_min),
        election_timeout_max: milliseconds(timing.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader would not know which entries it had offered for early commit (A28).
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        // A deposed leader that reaches only one voter must not block elections forever.
        quorum_loss_probe_interval: Some(milliseconds(timing.election_max) * 5 / 2),
        max_payload_entries: MAX_APPEND_ENTRIES as u64,
        // `raft/compaction.rs` decides when to take snapshots and purge the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 256,
        replication_lag_threshold: 1000,
        backoff: Some("200ms 400ms ...5s".to_owned()),
        ..Config::default()
    }
    .validate()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::model::topology::Role;
    use crate::net::peers::Connector;

    async fn identity(kv: &Kv) -> Identity {
        let region = Some("r1".parse().unwrap());
        let loaded = identity::load_or_create(kv, region, Role::Voter, "127.0.0.1:1".to_owned());
        loaded.await.unwrap()
    }

    /// Starts a single node with short timeouts on `kv`.
    pub async fn start(kv: Kv, snapshots: &Path, tasks: &Tasks) -> Metadata {
        start_with_election_timeout(kv, snapshots, tasks, Duration::from_millis(300)).await
    }

    pub async fn start_with_election_timeout(
        kv: Kv,
        snapshots: &Path,
        tasks: &Tasks,
        timeout: Duration,
    ) -> Metadata {
        let identity = identity(&kv).await;
        let parts = Parts {
            snapshots: snapshots.to_owned(),
            snapshot_rate: 0,
            peers: Peers::new(identity.clone(), Connector::tcp(None), None, None, tasks).unwrap(),
            kv,
            identity,
            clock: Clock::System,
            timing: Timing {
                heartbeat: Duration::from_millis(100),
                election_min: timeout,
                election_max: timeout * 2,
            },
            metrics: Metrics::new(),
            tasks: tasks.clone(),
            tuning: Default::default(),
            keyring: Default::default(),
            arbiter: None,
        };
        Metadata::open_and_start(parts).await.unwrap()
    }

    pub async fn stop(metadata: Metadata, tasks: &Tasks) {
        metadata.shutdown().await;
        tasks.stop_and_wait().await;
    }

    #[tokio::test]
    async fn completes_interrupted_bootstrap() {
        let (dir, tasks, kv) = (tempfile::tempdir().unwrap(), Tasks::new(), Kv::memory());
        let first = identity(&kv).await;
        identity::record_founded_cluster(&kv, &first, "c", "l")
            .await
            .unwrap();
        let after_crash = kv.after_power_cut().unwrap();
        let metadata = start(after_crash, dir.path(), &tasks).await;
        metadata.bootstrap().await.unwrap();
        let cluster = metadata.view().cluster().unwrap().unwrap();
        assert_eq!(cluster.cluster_id, "c");
        stop(metadata, &tasks).await;
    }

    #[tokio::test]
    async fn rejects_bootstrap_after_joining_cluster() {
        let (dir, tasks, kv) = (tempfile::tempdir().unwrap(), Tasks::new(), Kv::memory());
        let first = identity(&kv).await;
        identity::record_joined_cluster(&kv, &first, "c", "l")
            .await
            .unwrap();
        let metadata = start(kv, dir.path(), &tasks).await;
        assert!(metadata.bootstrap().await.is_err());
        stop(metadata, &tasks).await;
    }

    #[test]
    fn accepts_timing_of_every_profile() {
        for (heartbeat, min, max) in [(200, 1000, 2000), (200, 1000, 1500), (400, 2000, 2300)] {
            let ms = Duration::from_millis;
            let timing = Timing {
                heartbeat: ms(heartbeat),
                election_min: ms(min),
                election_max: ms(max),
            };
            raft_config(timing).unwrap();
        }
    }
}
