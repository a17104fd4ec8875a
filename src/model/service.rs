//! Whether a node serves pulls and pushes, and why not.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::addresses::ReachedAddresses;
use crate::model::expiry::Expiry;
use crate::model::halt::Halt;
use crate::model::topology::Role;

/// Whether all, some or none of the requests of one kind work.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Availability {
    #[default]
    Yes,
    Degraded,
    No,
}

impl Availability {
    pub fn as_str(self) -> &'static str {
        match self {
            Availability::Yes => "yes",
            Availability::Degraded => "degraded",
            Availability::No => "no",
        }
    }
}

/// The requests that work through one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Service {
    pub pulls: Availability,
    pub pushes: Availability,
    /// The conditions that stop requests, or that may do so.
    pub causes: Vec<String>,
    /// Those of `causes` that stop pulls.
    #[serde(default)]
    pub pull_causes: BTreeSet<String>,
}

impl Service {
    pub fn add(&mut self, cause: &str, (pulls, pushes): (Availability, Availability)) {
        self.pulls = self.pulls.max(pulls);
        self.pushes = self.pushes.max(pushes);
        if pulls != Availability::Yes {
            self.pull_causes.insert(cause.to_owned());
        }
        if !self.causes.iter().any(|known| known == cause) {
            self.causes.push(cause.to_owned());
        }
    }
}

/// The facts that only the node itself knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceReport {
    pub expiries: Vec<Expiry>,
    /// Whether `registry.auth_max_stale` is set.
    pub logins_need_quorum: bool,
    pub halt: Option<Halt>,
    pub has_lease: bool,
    pub serves_pulls: bool,
    /// Whether this node knows that a halted log stops its writes.
    pub is_stuck: bool,
    /// The IDs of the peers that this node reaches only over connections that are already open.
    pub unconnectable: Vec<u64>,
    /// Whether this node leads, and has found no missing replica that is older than a routine one.
    pub is_repair_routine: bool,
    /// The requests that worked through this node at its last periodic evaluation.
    pub verdict: Option<Service>,
    pub declared: Declared,
    /// Set while the probes of the blob volume keep failing.
    pub blob_volume_fault: Option<VolumeFault>,
    pub metadata_volume_fault: Option<VolumeFault>,
    /// The registry addresses of other regions that this node checks.
    pub reached_addresses: ReachedAddresses,
    /// Whether `registry.check_addresses` is off.
    pub is_exempt_from_address_checks: bool,
    pub unexplained_errors: Vec<UnexplainedErrors>,
    /// The registry URLs in the configuration of a witness, which does not serve them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub witness_urls: Vec<String>,
    /// For each region, the time before which it has every replica that became due. Release 0.8.0
    /// reads this report as JSON, and has no use for this field or the next.
    #[serde(skip)]
    pub complete_as_of_ms: BTreeMap<String, u64>,
    /// When this node first counted the pending replicas after it started.
    #[serde(skip)]
    pub tracks_replicas_since_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Requests {
    Pulls,
    Pushes,
}

/// The server errors of one kind of request that a node keeps sending.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnexplainedErrors {
    pub requests: Requests,
    /// Whether most such requests fail, for several clients.
    pub affects_most: bool,
    /// Can name repositories and directories, so only a registry administrator may read it.
    pub last_cause: String,
}

/// Where the failure of a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureOrigin {
    ThisNode,
    /// The request waited in vain for another node.
    Peer,
}

/// The server errors of a node that its conditions explain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Explained {
    pub failures: Vec<(Requests, FailureOrigin)>,
    /// The subjects of the outages in the cluster. A change means that a failover may be running.
    pub outages: BTreeSet<String>,
}

impl Explained {
    /// Returns whether these failures are explained.
    pub fn covers(&self, requests: Requests, origin: FailureOrigin) -> bool {
        self.failures.contains(&(requests, origin))
    }
}

/// A directory whose probes keep failing, and their last error.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VolumeFault {
    pub directory: String,
    pub error: String,
}

/// What a node's configuration says about the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Declared {
    pub role: Option<Role>,
    /// The regions in `cluster.regions`.
    pub regions: BTreeSet<String>,
}
