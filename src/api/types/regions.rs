//! API types for managing regions: joining, draining, removal, roles, locations and leadership.
//!
//! Draining prepares a region's removal by recreating its replicas in other regions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::health::types::{PendingJoin, Place, Region};
use crate::model::topology::Role;

/// A region's status and pending membership changes. Response of `GET /api/v1/regions/{name}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RegionMember {
    #[serde(flatten)]
    pub region: Region,
    // Whether the region is the Raft leader.
    pub leads: bool,
    /// The role that the region will have after the pending change.
    pub becomes: Option<Role>,
    pub drain: Option<Drain>,
    /// Whether the region's removal has started. A started removal cannot be canceled.
    pub removing: bool,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drain {
    /// Time left in the grace period, during which the region still accepts pushes.
    pub grace_left_seconds: u64,
    /// Number of referenced blobs that would be under-replicated without this region.
    pub blobs_left: u64,
    pub bytes_left: u64,
    /// Number of blobs pushed to this region that no manifest references yet; null if the region is unreachable.
    pub links_left: Option<u64>,
    pub uploads_left: Option<u64>,
}

/// A preview of removing the region now. Response of `GET /api/v1/regions/{name}/removal`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Removal {
    #[serde(flatten)]
    pub member: RegionMember,
    #[serde(flatten)]
    pub tolerance: Tolerance,
    /// The reason that the removal is refused: too few reachable voters or no data region would remain or, unless the
    /// removal is forced, a policy needs the region or it is the only relay of a broken link.
    pub refused: Option<String>,
    /// Conditions that block the removal. Wait for them to clear, or force the removal.
    pub waits_for: Vec<String>,
    /// Number of referenced blobs that no other region stores, ignoring regions that are down or being
    /// removed. A forced removal loses them.
    pub lost_blobs: u64,
    pub lost_bytes: u64,
}

/// Request body of `POST /api/v1/regions/{name}/drain`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    #[serde(default)]
    pub grace_seconds: Option<u64>,
    /// Previews the effect on the cluster without draining the region.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// Request body of `PUT /api/v1/regions/{name}/role`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleRequest {
    pub role: Role,
    /// Previews the effect on the cluster without changing the role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// Response body of `POST /api/v1/regions/{name}/end-wait`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WaitEnded {
    pub region: String,
    /// Whether the region was waiting for its first fill.
    pub was_waiting: bool,
}

/// Response body of `POST /api/v1/regions/{name}/reclaim`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PrefixReclaimed {
    /// The region that now owns its bucket prefix.
    pub region: String,
}

/// Request body of `PUT /api/v1/regions/{name}/store`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoreRequest {
    /// The new storage location: `s3://BUCKET/PREFIX`, a `gs://` or `az://` URL, or `disk`.
    pub to: String,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoreQuery {
    /// If `true`, finish a move to disk even if blobs are missing from the bucket or corrupt
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReclaimQuery {
    /// `true` to release blobs that the region has adopted
    #[serde(default)]
    pub delete_adopted: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovalPreviewQuery {
    /// If `true`, preview a forced removal
    #[serde(default)]
    pub force: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovalQuery {
    /// If `true`, remove the region even if data stored only there is lost, it is the only relay of
    /// a broken link, or a Kubernetes cluster reaches no other region
    #[serde(default)]
    pub force: bool,
}

/// The changed region and the effect of the change on the cluster's failure tolerance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RegionChanged {
    pub region: String,
    #[serde(flatten)]
    pub tolerance: Tolerance,
}

/// The effect of a membership change on quorum and failure tolerance, with any warnings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tolerance {
    pub voters: FromTo,
    /// Number of voters required for a quorum.
    pub quorum: FromTo,
    /// Number of voter failures that the cluster tolerates.
    pub failure_tolerance: FromTo,
    /// Number of regions that store blobs.
    pub data_regions: FromTo,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FromTo {
    pub before: u64,
    pub after: u64,
}

/// Optional request body of `POST /api/v1/regions/NAME/join-token`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The role of the new region. Default: `voter`.
    pub role: Option<Role>,
    /// How long the token is valid, in hours. Default: 24.
    pub hours: Option<u64>,
    /// Previews the effect on the cluster without creating a token.
    #[serde(default)]
    pub dry_run: bool,
}

/// The token and settings that a new region needs to join, and the effect on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinInvitation {
    pub region: String,
    pub role: Role,
    /// The join token; null for a dry run, and if the request unblocked a name for the operator's own CA.
    pub token: Option<String>,
    /// Expiration time of the token, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// Addresses of the peer listeners to join through.
    pub join: Vec<String>,
    pub raft_profile: String,
    /// Whether the responding region serves clients over TLS. If so, the new region also needs a server certificate.
    #[serde(default)]
    pub registry_tls: bool,
    #[serde(flatten)]
    pub tolerance: Tolerance,
    /// Whether the nodes have a region list, and so join without the token.
    #[serde(default)]
    pub is_listed: bool,
    /// Whether a node that joins without the token gets its configured role instead of `role`.
    #[serde(default)]
    pub is_role_open: bool,
    /// Whether the cluster issues no join tokens, so that the new node needs a certificate from the operator's CA.
    #[serde(default)]
    pub needs_own_certificate: bool,
    /// How much of the registry the region will receive. Null for a witness or a standby.
    #[serde(default)]
    pub expected_fill: Option<ExpectedFill>,
}

/// The replicas that a new region will receive under the current policies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExpectedFill {
    pub bytes: u64,
    /// The size of all referenced blobs of the registry.
    pub total_bytes: u64,
    /// The policies whose `copies` will be below the number of their regions.
    pub limits: Vec<CopiesLimit>,
    /// Whether the cluster version allows `copies=all`.
    pub supports_all: bool,
}

/// A policy that leaves some of its regions without a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopiesLimit {
    pub prefix: String,
    pub copies: u32,
    /// The number of data regions that the policy allows, including the new one.
    pub regions: u32,
}

/// The number of revoked join tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cancelled {
    pub region: String,
    pub tokens: usize,
    /// Whether certificates from the operator's CA can no longer join under the name.
    #[serde(default)]
    pub is_blocked: bool,
}

/// A region's location: a city, a region of a major cloud provider, or `LATITUDE,LONGITUDE`.
/// Request body of `PUT /api/v1/regions/NAME/place`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlaceRequest {
    pub place: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Placed {
    pub region: String,
    /// The region's location; null if unknown.
    pub place: Option<Place>,
}

/// Request body of `PUT /api/v1/preferred-leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreferLeader {
    pub region: String,
}

/// The region that leads whenever it is able to. `region` is null if no preference is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreferredLeader {
    pub region: Option<String>,
    pub warnings: Vec<String>,
}

/// Response of `GET /api/v1/regions`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Regions {
    pub regions: Vec<RegionMember>,
    #[serde(default)]
    pub pending_joins: Vec<PendingJoin>,
    /// The regions that await their replacement, or have yet to rejoin after a recovery.
    #[serde(default)]
    pub awaited: Vec<String>,
    /// Those of `awaited` that survived a recovery.
    #[serde(default)]
    pub survivors: std::collections::BTreeSet<String>,
    /// The URLs under which each region that responds serves clients. Empty unless the caller has `*:admin`.
    #[serde(default)]
    pub registry_urls: std::collections::BTreeMap<String, Vec<String>>,
    /// The URLs in the configuration of each witness, which does not serve them. Empty unless the caller has `*:admin`.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub witness_urls: std::collections::BTreeMap<String, Vec<String>>,
    /// The remote learners, each with the number of replicas that it has yet to hand over.
    #[serde(default)]
    pub remote_regions: std::collections::BTreeMap<String, u64>,
}

/// Response of `/api/v1/regions/NAME/replacement`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Replacement {
    pub role: Role,
    /// False once the failed node has been removed.
    pub is_member: bool,
    /// Whether the remote setting and the map location are kept. Always true.
    pub keeps_settings: bool,
    /// Whether the region counts as down until its new node joins. Always true.
    #[serde(default)]
    pub is_awaited: bool,
    /// Whether the new node can join only after a request for a join token.
    pub needs_approval: bool,
    /// False if the nodes join with the join secret, or with certificates from the operator's CA.
    pub needs_token: bool,
}

/// Response of `GET /api/v1/addresses`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RegistryAddresses {
    /// The shared and regional URLs at which the responding regions serve clients.
    pub urls: std::collections::BTreeSet<String>,
    /// The regions that did not respond, and whose URLs may be missing.
    pub unreachable: Vec<String>,
    /// The URLs of each responding region.
    #[serde(default)]
    pub regions: std::collections::BTreeMap<String, std::collections::BTreeSet<String>>,
    #[serde(default)]
    pub cluster_id: String,
    /// False if the responding node may have missed a change of the membership.
    #[serde(default)]
    pub is_current: bool,
}
