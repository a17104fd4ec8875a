//! API types for the cluster status.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::health::types::arbiter::ArbiterReport;
use crate::model::conditions::{Code, Condition};
use crate::model::expiry::Expiry;
use crate::model::rollout::Rollout;
use crate::model::service::{Availability, Service};
use crate::model::topology::Role;

/// The cluster status. Response of `GET /api/v1/status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    pub cluster_id: String,
    // An ID that changes when the cluster is recovered, to tell its histories apart.
    pub lineage: String,
    /// True if `reasons` is empty. Replicas that are still being created, and an offline learner on which no guarantee
    /// depends, are only warnings.
    pub healthy: bool,
    /// Whether manifests can be pushed through the responding node, under the cluster-wide `ack` policy.
    pub writable: bool,
    /// Human-readable reasons why the cluster is not healthy.
    pub reasons: Vec<String>,
    /// Conditions that need attention but do not make the cluster unhealthy.
    pub warnings: Vec<String>,
    /// Names of the background jobs that are failing or stalled. They do not affect `healthy`.
    #[serde(default)]
    pub unhealthy_jobs: Vec<String>,
    /// Number of region failures that the cluster tolerates while keeping a quorum and a replica of every
    /// blob. A region with a stalled disk counts as failed, and the loss of a relay separates the ends of a broken link.
    pub failure_tolerance: usize,
    pub leader: Option<String>,
    pub term: u64,
    pub under_replicated_blobs: u64,
    /// Number of pushed manifests that were accepted with fewer regions than required and are still under-replicated.
    pub unmet_pushes: u64,
    /// Progress of replica repair; absent if no repair is running or the leader is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<Repair>,
    pub state_hash: StateHash,
    pub regions: Vec<Region>,
    /// Links whose traffic is relayed through other regions, with one entry for each direction.
    #[serde(default)]
    pub broken_links: Vec<BrokenLink>,
    /// The region that leads whenever it is able to; null if no preference is set.
    #[serde(default)]
    pub preferred_leader: Option<String>,
    /// Blob bytes transferred between regions since their nodes started, as reported by the reachable nodes.
    #[serde(default)]
    pub traffic: Vec<Traffic>,
    /// When the last successful backup with blobs was taken, in milliseconds since the Unix epoch; null if none is recorded.
    #[serde(default)]
    pub last_backup_ms: Option<u64>,
    /// When the last successful backup with or without blobs was taken; null if none is recorded.
    #[serde(default)]
    pub last_metadata_backup_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    /// Number of replicas still to be created.
    pub blobs_left: u64,
    pub bytes_left: u64,
    /// Average rate over the last ten seconds.
    pub bytes_per_second: u64,
    /// Estimated time remaining; null if the rate is too low for an estimate.
    pub eta_seconds: Option<u64>,
}

// A hash of the replicated state at a Raft log index, for comparing nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StateHash {
    pub index: u64,
    pub hash: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Region {
    pub name: String,
    pub role: Role,
    pub state: State,
    /// `maintenance`, or the drill scenario that has taken the region out of service.
    /// Absent if the region is in service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out_of_service: Option<String>,
    /// The region's location; null if it is not set and cannot be derived from the region name.
    #[serde(default)]
    pub place: Option<Place>,
    pub applied_index: u64,
    /// Number of log entries by which the region trails the most up-to-date reachable node.
    pub lag: u64,
    /// Catch-up progress; absent if the region is unreachable or not significantly behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catching_up: Option<CatchingUp>,
    /// Round-trip time from the responding node; null for that node's own region and for unreachable regions.
    pub round_trip_ms: Option<f64>,
    /// Round-trip times that this region measures to each region it can reach.
    #[serde(default)]
    pub round_trips_ms: BTreeMap<String, f64>,
    pub blobs_held: u64,
    /// Number of under-replicated blobs whose next replica this region could store.
    pub blobs_missing: u64,
    pub bytes_held: u64,
    /// Number of referenced blobs whose only replica is in this region.
    pub sole_copies: u64,
    /// How much of the registry the region stores. Absent if the region is a witness or has not finished its blob
    /// inventory, or if the responding node is stale or runs a release that does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<Share>,
    /// Progress of a new region's first fill; absent unless the region is waiting for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_fill: Option<FirstFill>,
    pub disk_total: Option<u64>,
    pub disk_free: Option<u64>,
    /// Size of the metadata volume in bytes; null if the region is unreachable or its release does not report it.
    #[serde(default)]
    pub metadata_disk_total: Option<u64>,
    #[serde(default)]
    pub metadata_disk_free: Option<u64>,
    /// Integrity check status; absent if the region stores no blobs, is unreachable, or runs a release that does not
    /// report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubState>,
    /// Whether the region stores its blobs in object storage, where each request may incur a charge.
    #[serde(default)]
    pub in_bucket: bool,
    /// Whether the active node's disk, rather than a bucket, has every blob. During a migration, this describes the
    /// source. Absent if the node is unreachable, stores no blobs, or runs a release that does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blobs_on_disk: Option<bool>,
    /// The health of the region's bucket; absent if the region has none, is unreachable, or runs a release that does not
    /// report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_storage: Option<ObjectStorage>,
    /// Progress of a storage migration; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<MovingBlobs>,
    pub version: String,
    /// The region's nodes, with the active node first.
    pub nodes: Vec<Node>,
}

impl Region {
    /// Returns the number of blobs that this region lacks and should store, at risk or not.
    pub(crate) fn blobs_to_receive(&self) -> u64 {
        let pending = self.share.as_ref().map_or(0, |share| share.pending_blobs);
        pending.max(self.blobs_missing)
    }

    /// Returns the state of the node that votes and stores blobs. `state` differs in that it is
    /// `Up` even if only a standby, one of the region's spare nodes, responds.
    pub(crate) fn active_node_state(&self) -> State {
        self.nodes
            .first()
            .map_or(State::Unreachable, |node| node.state.max(self.state))
    }

    /// Returns whether the region is a learner that is down, which harms only itself.
    pub(crate) fn is_absent_learner(&self) -> bool {
        self.role == Role::Learner && self.state == State::Unreachable
    }

    /// Returns whether all nodes respond and have caught up.
    pub(crate) fn is_complete(&self) -> bool {
        self.catching_up.is_none()
            && self
                .nodes
                .iter()
                .all(|node| node.state != State::Unreachable)
    }

    /// Returns whether the region has a bucket that is not known to work.
    pub(crate) fn has_unproven_bucket(&self) -> bool {
        let mut bucket = self.object_storage.iter();
        bucket.any(|it| [it.read.state, it.write.state] != [StoreState::Ok; 2])
    }

    /// Returns whether a volume of the active node is stalled, so that the region counts as failed.
    pub(crate) fn has_stalled_disk(&self) -> bool {
        let active = self.nodes.first();
        active.is_some_and(|node| !node.stalled_volumes.is_empty())
    }
}

/// How much of the registry a region stores as replicas, whatever the policies, and how far behind it is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Share {
    /// The stored part of the registry's blob bytes, from 0 to 1. It is 1 only if the region has every blob.
    pub ratio: f64,
    pub stored_blobs: u64,
    pub total_blobs: u64,
    /// Number of blobs that the region lacks, and will receive under the policies.
    pub pending_blobs: u64,
    pub pending_bytes: u64,
    /// How long the oldest pending replica has been due, or 0 if there is none. Null if no node knows that time, or if
    /// nothing is pending but the region is unreachable or stale.
    pub behind_seconds: Option<u64>,
}

impl Share {
    /// Returns the ratio in percent, rounded down.
    pub(crate) fn percent(&self) -> u64 {
        (self.ratio * 100.0) as u64
    }
}

/// The images that a new region fetches before it passes the health checks of load balancers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirstFill {
    pub done_images: u64,
    pub total_images: u64,
}

/// The health of a region's bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectStorage {
    pub read: StoreOperation,
    pub write: StoreOperation,
    /// Failing deletes leave garbage in the bucket, but do not affect pushes or pulls.
    pub delete: StoreOperation,
    /// Why deletion is suspended, if another node or cluster uses the same prefix.
    pub ownership_conflict: Option<String>,
}

impl ObjectStorage {
    pub(crate) fn operations(&self) -> [(&'static str, &StoreOperation); 3] {
        [
            ("reads", &self.read),
            ("writes", &self.write),
            ("deletes", &self.delete),
        ]
    }

    pub(crate) fn blocks_pushes(&self) -> bool {
        self.read.state == StoreState::Failing || self.write.state == StoreState::Failing
    }
}

/// The health of one kind of request to a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreOperation {
    pub state: StoreState,
    /// The store's error code and message for the last failed request since the node started, even if later requests
    /// succeeded. Callers without `*:admin` get only the code.
    pub last_error: Option<String>,
    /// Unix time of the last error, in milliseconds.
    pub last_error_ms: Option<u64>,
}

/// `unknown` means that the node has started and has no conclusive result yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StoreState {
    Ok,
    Failing,
    Unknown,
}

/// The progress of migrating a region's blobs between its disk and a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MovingBlobs {
    /// True if blobs are moving to disk, false if they are moving to a bucket.
    pub to_disk: bool,
    pub blobs_left: u64,
    pub bytes_left: u64,
    /// The error that is blocking the migration, if any. The migration is retried automatically.
    pub obstacle: Option<String>,
}

/// A summary of a region's integrity checks. See `GET /api/v1/scrub` for details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScrubState {
    /// Progress of the running pass; null if there is none.
    pub percent: Option<u32>,
    /// Time the last pass completed, in milliseconds since the Unix epoch; null if none has completed.
    pub last_complete_ms: Option<u64>,
    /// Number of corrupt or missing replicas awaiting repair.
    pub waiting: u64,
    /// Number of corrupt or missing blobs that have no intact replica in any region.
    pub lost: u64,
}

/// The progress of a region that is catching up on metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatchingUp {
    pub what: CatchingUpBy,
    /// Snapshot bytes received; null when catching up from the log.
    pub done_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    /// Number of log entries by which the region is behind. A snapshot reduces this number only after it is installed.
    pub entries_behind: u64,
    /// Estimated time remaining at the recent rate; null if unknown. For a snapshot, this covers only the download.
    pub eta_seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CatchingUpBy {
    /// The region is receiving a full snapshot because the log no longer contains the entries it needs.
    Snapshot,
    Log,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    pub id: String,
    pub role: Role,
    pub state: State,
    pub applied_index: u64,
    pub peer: String,
    /// The node's volumes on which writes hang.
    #[serde(default)]
    pub stalled_volumes: Vec<StalledVolume>,
}

/// A volume on which writes hang.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StalledVolume {
    pub kind: VolumeKind,
    /// The directory in which writes hang; null for callers without `*:admin`.
    pub directory: Option<String>,
}

/// The data that a volume stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum VolumeKind {
    Blobs,
    Metadata,
}

/// A region that cannot connect to another one directly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct BrokenLink {
    pub from: String,
    pub to: String,
    /// The regions that relay the connections, in order.
    pub relays: Vec<String>,
}

/// The state of a node or region. Values are ordered from best to worst.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Up,
    /// Accepts no new replicas and is about to leave the cluster.
    Draining,
    /// Is a cluster member but has not assumed its role yet.
    Joining,
    /// Cannot be reached from the responding node, or is shutting down.
    Unreachable,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Up => "up",
            State::Draining => "draining",
            State::Joining => "joining",
            State::Unreachable => "unreachable",
        })
    }
}

/// Geographic coordinates in degrees. North and east are positive.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Place {
    pub latitude: f64,
    pub longitude: f64,
}

/// Blob bytes transferred from one region to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    pub from: String,
    pub to: String,
    /// Bytes sent since each node started. A delta counts with its own size, not that of the blob.
    pub bytes: u64,
    /// True if `bytes` may be too low, because a node of either region is unreachable or a region was removed.
    #[serde(default)]
    pub incomplete: bool,
    /// Bytes that deltas have saved since each node started. Null if a node of either region is unreachable or
    /// runs an earlier release, or if the caller lacks `*:admin`.
    #[serde(default)]
    pub saved_bytes: Option<u64>,
}

/// The response of `GET /api/v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Status")]
pub(crate) struct StatusReport {
    #[serde(flatten)]
    pub status: Status,
    /// The region of the responding node.
    #[serde(default)]
    pub region: Option<String>,
    /// Whether pulls work in the regions that respond.
    #[serde(default)]
    pub pulls: Option<Availability>,
    /// Whether pushes work through the responding node. Unlike `writable`, this also reflects a drain and a freeze of `*`.
    #[serde(default)]
    pub pushes: Option<Availability>,
    /// Everything that is wrong, most urgent first. `reasons` and `warnings` have the same messages.
    #[serde(default)]
    pub conditions: Option<Vec<Condition>>,
    /// The requests that work in each region that responds.
    #[serde(default)]
    pub serving: BTreeMap<String, Service>,
    /// Everything in use that expires soon, earliest first. Without `*:admin`, only the nodes' certificates.
    #[serde(default)]
    pub expiries: Vec<Expiry>,
    /// The limits of `failure_tolerance`, such as the prefixes whose pushes can stop.
    #[serde(default)]
    pub tolerance_caveats: Vec<String>,
    /// Absent if the cluster has no arbiter, and no responding node has the setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arbiter: Option<ArbiterReport>,
    /// The Raft log index at which the oldest under-replicated blob was added to the registry. Absent if no blob is
    /// under-replicated, or if the responding node does not know that index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub under_replicated_since_index: Option<u64>,
    /// The Raft log of each node that reports it.
    #[serde(default)]
    pub metadata_logs: Vec<MetadataLog>,
    /// The remote learners, each with the number of replicas that it has yet to hand over.
    #[serde(default)]
    pub remote_regions: std::collections::BTreeMap<String, u64>,
    /// The last drill of each region, or null if it has never had one.
    #[serde(default)]
    pub last_drills: BTreeMap<String, Option<LastDrill>>,
    /// The regions whose latest drill was refused, with that attempt. It is newer than the region's entry in `last_drills`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused_drills: BTreeMap<String, LastDrill>,
    /// The last rollout on each node whose Helm release takes turns. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollouts: Vec<Rollout>,
}

impl StatusReport {
    /// Returns whether the report has a condition with `code`.
    pub(crate) fn has(&self, code: Code) -> bool {
        let mut conditions = self.conditions.iter().flatten();
        conditions.any(|condition| code.matches(condition))
    }
}

/// The result of a region's last drill.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct LastDrill {
    pub id: String,
    pub scenario: String,
    /// Start time in milliseconds since the Unix epoch.
    pub began_ms: u64,
    pub passed: bool,
    /// Whether the drill started, but ended without a result.
    #[serde(default)]
    pub aborted: bool,
    pub checks_not_tested: usize,
}

/// The results of a test of new connections. Response of `POST /api/v1/connection-check`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ConnectionCheck {
    /// One entry for each direction between two nodes.
    pub connections: Vec<TestedConnection>,
    /// One entry for each regional registry address and each region that checks it.
    #[serde(default)]
    pub addresses: Vec<TestedAddress>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TestedAddress {
    /// The region that sends the request.
    pub from: String,
    /// The region that publishes the address.
    pub to: String,
    pub url: String,
    /// Only an address that has worked from that region can fail.
    pub result: ConnectionResult,
    /// Why the request failed or the address was not tested.
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TestedConnection {
    /// The region that opens the connection.
    pub from: String,
    pub to: String,
    pub result: ConnectionResult,
    /// Why the connection failed or was not tested.
    pub reason: Option<String>,
    /// Whether the connection failed because either side rejected a certificate.
    #[serde(skip)]
    pub is_certificate_rejected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ConnectionResult {
    Passed,
    Failed,
    NotTested,
}

/// The size of a node's Raft log, and the age of its metadata snapshot.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MetadataLog {
    pub region: String,
    pub node: String,
    pub bytes: u64,
    /// The part of the log that no snapshot covers, which a restart after a crash replays.
    pub bytes_since_snapshot: u64,
    /// Absent until the node has written its first snapshot.
    pub snapshot_age_seconds: Option<u64>,
}

/// A region that can join with a token, but is not a member yet.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PendingJoin {
    pub region: String,
    pub role: Role,
    /// Whether a node has exchanged the token for a certificate.
    pub has_certificate: bool,
}

impl PendingJoin {
    pub fn progress(&self) -> &'static str {
        if self.has_certificate {
            "its node has a certificate, but has not completed the join"
        } else {
            "its join token is unused"
        }
    }
}
