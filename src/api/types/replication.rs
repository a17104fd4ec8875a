//! Request and response bodies of the routes for replication rules, which are imports and exports
//! that the cluster runs on a schedule.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::transfers::Transfer;

/// Response of `GET /api/v1/replication-rules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationRules {
    pub rules: Vec<ReplicationRule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationDirection {
    /// Copies images from the remote registry to this cluster.
    Import,
    /// Copies images from this cluster to the remote registry.
    Export,
}

/// Response of `GET /api/v1/replication-rules/{name}`. The password is never returned. For the meaning of
/// each setting, see the request body of `PUT` on the same path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationRule {
    pub name: String,
    pub direction: ReplicationDirection,
    /// The remote registry, as `https://HOST[:PORT][/PATH]`.
    pub remote: String,
    pub prefix: String,
    pub only: Vec<String>,
    pub except: Vec<String>,
    pub labels: Vec<String>,
    pub platforms: Vec<String>,
    pub repositories: Vec<String>,
    pub flatten: u32,
    pub bytes_per_second: Option<u64>,
    pub overwrite: bool,
    pub only_new: bool,
    pub every_seconds: Option<u64>,
    pub cron: Option<String>,
    pub region: Option<String>,
    pub paused: bool,
    pub user: Option<String>,
    pub ca: Option<String>,
    /// The rule's entry in `GET /api/v1/transfers`.
    pub status: Transfer,
}

/// Request body of `PUT /api/v1/replication-rules/{name}`. Omitted fields are unchanged, and an empty
/// string, an empty list or 0 clears a field. A request that changes nothing writes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicationRuleRequest {
    /// Required for a new rule.
    pub direction: Option<ReplicationDirection>,
    /// The remote registry, as `[SCHEME://]HOST[:PORT][/PATH]`. The path is one repository or image for an
    /// import, and the target prefix for an export. Required for a new rule. Changing the scheme, host or
    /// port removes the stored credentials.
    pub remote: Option<String>,
    /// The prefix that an import adds to repository names.
    pub prefix: Option<String>,
    /// Copy only images that match one of these `REPOSITORY[:TAG]` patterns.
    pub only: Option<Vec<String>>,
    /// Exclude images that match one of these patterns.
    pub except: Option<Vec<String>>,
    /// Copy only images that have all of these labels or annotations, each as `KEY[=PATTERN]`.
    pub labels: Option<Vec<String>>,
    /// Copy only images that support one of these platforms, such as `linux/arm64`.
    pub platforms: Option<Vec<String>>,
    /// The source repositories, for a registry without a catalog.
    pub repositories: Option<Vec<String>>,
    /// The number of leading path components to strip from repository names. The last component is always
    /// kept.
    pub flatten: Option<u32>,
    /// The bandwidth limit, in bytes per second.
    pub bytes_per_second: Option<u64>,
    /// Overwrite tags that were changed at the target since the last sync.
    pub overwrite: Option<bool>,
    /// Never update a tag that exists at the target.
    pub only_new: Option<bool>,
    /// The time between the end of a run and the start of the next. Replaces a stored `cron`. A rule without
    /// a schedule runs only on request.
    pub every_seconds: Option<u64>,
    /// A cron schedule in UTC. Replaces a stored `every_seconds`.
    pub cron: Option<String>,
    /// The preferred region for runs. If that region is down, another region runs the rule.
    pub region: Option<String>,
    /// Suspend the schedule.
    pub paused: Option<bool>,
    /// The username for the remote registry. Changing the username removes the stored password.
    pub user: Option<String>,
    pub password: Option<String>,
    /// CA certificates to trust in addition to the system trust store, in PEM format.
    pub ca: Option<String>,
}
