//! Request and response bodies of the routes for replication rules, which are imports and exports
//! that the cluster runs on a schedule.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::{Plain, duration_text, object_settings, size_text};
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

impl Plain for ReplicationDirection {}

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

object_settings! {
    /// A replication rule: an import or export that the cluster runs on a schedule.
    #[schemars(extend("required" = ["direction", "remote"]))]
    pub(crate) struct ReplicationSpec;

    /// Request body of `PUT /api/v1/replication-rules/{name}`. Omitted fields are unchanged, and an empty
    /// string, an empty list or 0 clears a field. A request that changes nothing writes nothing.
    pub(crate) struct ReplicationRuleRequest;

    direction: Option<ReplicationDirection> => {
        /// Required for a new rule.
        direction
    },
    /// The remote registry, as `[SCHEME://]HOST[:PORT][/PATH]`.
    remote: String => {
        /// The remote registry, as `[SCHEME://]HOST[:PORT][/PATH]`. The path is one repository or image for an
        /// import, and the target prefix for an export. Required for a new rule. Changing the scheme, host or
        /// port removes the stored credentials.
        remote
    },
    /// The prefix that an import adds to repository names.
    prefix: String,
    /// Copy only images that match one of these `REPOSITORY[:TAG]` patterns.
    only: Vec<String>,
    /// Exclude images that match one of these patterns.
    except: Vec<String>,
    /// Copy only images that have all of these labels or annotations, each as `KEY[=PATTERN]`.
    labels: Vec<String>,
    /// Copy only images that support one of these platforms, such as `linux/arm64`.
    platforms: Vec<String>,
    /// The source repositories, for a registry without a catalog.
    repositories: Vec<String>,
    /// The number of leading path components to strip from repository names.
    flatten: u32 => {
        /// The number of leading path components to strip from repository names. The last component is always
        /// kept.
        flatten
    },
    /// The bandwidth limit in bytes per second, such as `50MiB`.
    bandwidth: Option<String> => {
        /// The bandwidth limit, in bytes per second.
        bytes_per_second: u64 = size_text
    },
    /// Overwrite tags that were changed at the target since the last sync.
    overwrite: bool,
    /// Never update a tag that exists at the target.
    only_new: bool,
    /// The time between the end of a run and the start of the next, such as `1h`.
    every: Option<String> => {
        /// The time between the end of a run and the start of the next. Replaces a stored `cron`. A rule without
        /// a schedule runs only on request.
        every_seconds: u64 = interval_text
    },
    /// A cron schedule in UTC, as an alternative to `every`.
    cron: String => {
        /// A cron schedule in UTC. Replaces a stored `every_seconds`.
        cron
    },
    /// The preferred region for runs. If that region is down, another region runs the rule.
    region: String,
    /// Suspend the schedule. A rule that a restore paused, or a paused export with `overwrite`, resumes only if this is set to false.
    paused: Option<bool> => {
        /// Suspend the schedule.
        paused
    },
    user: String => {
        /// The username for the remote registry. Changing the username removes the stored password.
        user
    },
    password: Option<SecretRef>,
    /// A CA certificate to trust, in PEM format.
    ca: String => {
        /// CA certificates to trust in addition to the system trust store, in PEM format.
        ca
    },
}

/// Converts `every_seconds`, for which 0 means no schedule.
fn interval_text(seconds: u64) -> Option<String> {
    duration_text(seconds).filter(|_| seconds > 0)
}
