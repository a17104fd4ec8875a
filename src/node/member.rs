//! The cluster membership part of a node: its identity, peer connections and replicated metadata,
//! without blob storage or listeners.
//!
//! The clock, store and network are injected, so that simulations run the same code as real nodes.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use crate::api::peer;
use crate::audit::Audit;
use crate::cluster::membership;
use crate::cluster::membership::JoinError;
use crate::cluster::repair::Repair;
use crate::consensus;
use crate::consensus::Metadata;
use crate::consensus::membership::{identity, known_members};
use crate::consensus::repair::MissingSnapshot;
use crate::consensus::snapshot::fetch;
use crate::db::kv::Kv;
use crate::model::topology::{RegionName, Role};
use crate::net::certs::PeerTls;
use crate::net::peers::{Connector, Identity, Peers};
use crate::node::certificates::Certificates;
use crate::node::config::{JoinMode, Profile};
use crate::node::error::NodeError;
use crate::node::secrets_key::SecretsKey;
use crate::registry::Registry;
use crate::state::View;
use crate::util::clock::Clock;
use crate::util::conditional_store::ConditionalStore;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;

/// The dependencies of a [`Member`].
pub struct Parts {
    /// The key-value store that holds the node's metadata.
    pub kv: Kv,
    pub clock: Clock,
    pub connector: Connector,
    /// The source IP address for blob transfers. All other calls use `connector`.
    pub source: Option<IpAddr>,
    /// The directory for Raft snapshots.
    pub snapshots: PathBuf,
    pub metrics: Metrics,
    pub tasks: Tasks,
    /// The source of the node's peer certificate.
    pub certificates: Certificates,
    /// The store that has, or will have, the arbiter of two voters.
    pub arbiter: Option<Arc<dyn ConditionalStore>>,
}

/// The settings of a [`Member`]. A region and role stored in the data directory take precedence.
pub struct MemberConfig {
    pub region: Option<RegionName>,
    pub role: Role,
    /// The `host:port` at which peers reach this node.
    pub peer_address: String,
    /// Whether the node bootstraps a cluster, joins one, or is already a member (`Inside`).
    pub entrance: JoinMode,
    /// Additional peer addresses, used to find members whose addresses have changed.
    pub others: Vec<String>,
    pub profile: Profile,
    /// The limit for outgoing snapshots in bytes per second, or 0 for no limit.
    pub snapshot_rate: u64,
}

/// A running Raft node and its connections to peers.
pub struct Member {
    join_mode: JoinMode,
    peer_addresses: Vec<String>,
    profile: Profile,
    metadata: Metadata,
    peers: Peers,
    tls: Option<PeerTls>,
    repair: Repair,
    tasks: Tasks,
}

/// Returns whether the node is its cluster's only member, before the log after `snapshot` is replayed.
fn is_only_member(kv: &Kv, identity: &Identity, snapshot: &View) -> io::Result<bool> {
    let own = identity.node();
    let mut members = Vec::from_iter(known_members::load(kv)?.nodes.into_keys());
    // A node that was just restored or bootstrapped has not recorded the members yet.
    if members.is_empty() {
        members.extend(snapshot.nodes()?.iter().map(|node| node.id.0));
    }
    Ok(members == [own.0] || members.is_empty() && identity::is_founder(kv)?)
}

/// Returns whether the secrets are not encrypted, although no rollback to 0.8.0 is possible.
fn awaits_encryption(snapshot: &View) -> io::Result<bool> {
    Ok(snapshot.has_safe_defaults()? && snapshot.encryption()?.is_none())
}

impl Member {
    /// Starts a member of a simulated cluster, whose secrets are not encrypted.
    pub async fn start_simulated(config: MemberConfig, parts: Parts) -> Result<Member, NodeError> {
        let tuning = Tuning::load();
        tuning.log_overrides(false);
        Member::start(config, parts, Arc::new(tuning), SecretsKey::default()).await
    }

    /// Starts the member, which may not be part of its cluster yet. A joining node waits here until
    /// a node of that cluster responds.
    pub(super) async fn start(
        config: MemberConfig,
        parts: Parts,
        tuning: Arc<Tuning>,
        secrets_key: SecretsKey,
    ) -> Result<Member, NodeError> {
        let Parts {
            kv,
            clock,
            connector,
            source,
            snapshots,
            metrics,
            tasks,
            certificates,
            arbiter,
        } = parts;
        // First, so that a start that is refused writes nothing.
        let opened = Metadata::open_stores(&kv, &snapshots, &tasks).await?;
        let opened = match opened {
            Err(missing)
                if known_members::load(&kv)
                    .map_err(NodeError::State)?
                    .nodes
                    .len()
                    < 2 =>
            {
                return Err(missing.into_error().into());
            }
            opened => opened,
        };
        let identity =
            identity::load_or_create(&kv, config.region, config.role, config.peer_address).await?;
        let (mut is_alone, mut needs_key) = (false, config.entrance == JoinMode::Bootstrap);
        if identity.cluster().is_some() {
            needs_key = false;
            if let Ok(stores) = &opened {
                let snapshot = View::new(stores.state.tree().clone());
                is_alone = is_only_member(&kv, &identity, &snapshot).map_err(NodeError::State)?;
                needs_key = is_alone && awaits_encryption(&snapshot).map_err(NodeError::State)?;
            }
        }
        // Before the node records itself as the founder, so that a crash cannot skip the key.
        let keyring = secrets_key.into_keyring(needs_key)?;
        let entrance = (&config.entrance, is_alone);
        let prepared = certificates.prepare(&identity, &kv, entrance, &tasks, &tuning);
        let mut prepared = prepared.await?;
        let tls = prepared.tls.clone();
        let peers = Peers::new(identity.clone(), connector, source, tls.clone(), &tasks)?;
        if let (JoinMode::Join(addresses), None) = (&config.entrance, identity.cluster()) {
            // Exchange the join token, if there is one, for the node's first certificate.
            prepared.enroll(&peers, addresses, &tasks).await?;
            let profile = config.profile.as_str();
            membership::discover_cluster(&kv, &identity, &peers, addresses, profile, &tasks)
                .await?;
        }
        let stores = match opened {
            Ok(stores) => stores,
            // Only the CA in the lost state could renew the certificate.
            Err(missing) if prepared.needs_renewal() => return Err(missing.into_error().into()),
            Err(missing) => {
                Box::pin(fetch::fetch(missing, &kv, &snapshots, &peers)).await?;
                let opened = Metadata::open_stores(&kv, &snapshots, &tasks).await?;
                opened.map_err(MissingSnapshot::into_error)?
            }
        };
        let parts = consensus::Parts {
            kv,
            snapshots,
            snapshot_rate: config.snapshot_rate,
            identity,
            peers: peers.clone(),
            clock,
            timing: config.profile.timing(),
            metrics,
            tasks: tasks.clone(),
            tuning,
            keyring,
            arbiter,
        };
        let metadata = Metadata::start(parts, stores).await?;
        prepared.start_renewal(&metadata, &tasks)?;
        Ok(Member {
            join_mode: config.entrance,
            peer_addresses: config.others,
            profile: config.profile,
            metadata,
            peers,
            tls,
            repair: Repair::default(),
            tasks,
        })
    }

    pub fn identity(&self) -> &Identity {
        self.metadata.identity()
    }

    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Returns the state of replica repair, which runs while this node is the leader.
    pub fn repair(&self) -> &Repair {
        &self.repair
    }

    /// Returns the TLS configuration for the peer listener, or `None` if it is unencrypted.
    pub fn tls(&self) -> Option<&PeerTls> {
        self.tls.as_ref()
    }

    /// Returns the routes of the peer listener. Blob routes are included only with a `registry`.
    /// Other members can read `audit`.
    pub fn router(&self, registry: Option<Registry>, audit: Option<Audit>) -> axum::Router {
        let (metadata, peers) = (self.metadata.clone(), self.peers.clone());
        let profile = self.profile.as_str().to_owned();
        peer::router(
            metadata,
            peers,
            registry,
            audit,
            self.repair.clone(),
            profile,
        )
    }

    /// Bootstraps or joins the cluster, and may wait for peers indefinitely. The peer listener must
    /// already be serving, because the leader connects back to it.
    pub async fn enter(&self) -> Result<(), NodeError> {
        let identity = self.identity();
        // A node that is already registered needs no peer to start, so it serves immediately even
        // if every other node is down.
        let record = self.metadata.view().node(identity.node());
        let is_registered = record.map_err(NodeError::State)?.is_some();
        if !self.peer_addresses.is_empty() {
            let state = (
                self.metadata.clone(),
                self.peers.clone(),
                self.peer_addresses.clone(),
            );
            Loop::restarting(&self.tasks, "member-discovery").run(
                state,
                |(metadata, peers, addresses)| {
                    membership::rediscover_members(metadata, peers, addresses)
                },
            );
        }
        match &self.join_mode {
            JoinMode::Bootstrap if !is_registered => {
                let bootstrapped = self.metadata.bootstrap().await;
                bootstrapped.map_err(NodeError::Bootstrap)?;
            }
            JoinMode::Join(addresses) if !is_registered => {
                let profile = self.profile.as_str();
                membership::join(&self.metadata, &self.peers, addresses, profile, &self.tasks)
                    .await?;
            }
            JoinMode::Join(addresses) if !self.has_finished_joining() => {
                self.resume_join(addresses)
            }
            JoinMode::Inside if identity.cluster().is_none() => return Err(NodeError::Outside),
            _ => {}
        }
        Ok(())
    }

    /// Resumes a join in the background, since a crash may have come between becoming a learner and
    /// becoming a voter. Completed steps are not repeated.
    fn resume_join(&self, addresses: &[String]) {
        let (metadata, peers, tasks) = (
            self.metadata.clone(),
            self.peers.clone(),
            self.tasks.clone(),
        );
        let (addresses, profile) = (addresses.to_vec(), self.profile.as_str());
        let join = Loop::restarting(&self.tasks, "join").finishing_on(&tasks.stop_token());
        let state = (metadata, peers, addresses, tasks);
        join.run(
            state,
            move |(metadata, peers, addresses, tasks)| async move {
                match membership::join(&metadata, &peers, &addresses, profile, &tasks).await {
                    Ok(()) | Err(JoinError::Stopped) => {}
                    Err(error) => tracing::warn!(%error, "failed to finish joining the cluster"),
                }
            },
        );
    }

    /// Returns whether this node is in the Raft membership, and is a voter if its role requires it.
    fn has_finished_joining(&self) -> bool {
        let node_id = self.identity().node();
        let status = self.metadata.status();
        let is_member = status.members.iter().any(|(id, _)| *id == node_id);
        // The replicated state reflects role changes made after the node joined.
        let record = self.metadata.view().node(node_id).ok().flatten();
        let role = record.map_or(self.identity().role(), |record| record.target_role());
        is_member && (!role.votes() || status.voters.contains(&node_id))
    }
}
