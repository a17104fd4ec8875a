//! What a node has found out about its own health, such as mistakes in its configuration.
//!
//! Components of every layer write here, and `health` adds the results of each evaluation of the
//! status. Peers and metrics read the findings, so that they never wait for an evaluation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::conditions::{Code, Condition};
use crate::model::expiry::Expiry;
use crate::model::rollout::NodeReport;
use crate::model::service::{Service, ServiceReport};
use crate::model::topology::{NodeId, RegionName};
use crate::util::locks::Locked;

/// The findings of one node about itself.
pub(crate) struct Findings {
    region: RegionName,
    node: NodeId,
    latest: Mutex<Latest>,
}

impl Findings {
    pub fn new(region: RegionName, node: NodeId) -> Findings {
        Findings {
            region,
            node,
            latest: Mutex::default(),
        }
    }

    /// Returns a condition that concerns this node.
    pub(crate) fn own_condition(&self, code: Code, message: String) -> Condition {
        code.of_region(&self.region, [self.node], message)
    }

    /// Sets or clears this node's condition with `code`, and logs a new message.
    pub(crate) fn set_notice(&self, code: Code, message: Option<String>) {
        let notices = &mut self.latest().notices;
        let Some(message) = message else {
            notices.remove(code.name);
            return;
        };
        if notices.get(code.name).map(|it| &it.message) != Some(&message) {
            tracing::warn!("{message}");
            notices.insert(code.name, self.own_condition(code, message));
        }
    }

    /// Returns the conditions that were set as notices or were last polled.
    pub fn conditions(&self) -> Vec<Condition> {
        let latest = self.latest();
        let conditions = latest.notices.values().chain(&latest.polled);
        conditions.cloned().collect()
    }

    pub fn latest(&self) -> MutexGuard<'_, Latest> {
        self.latest.locked()
    }
}

/// The latest value of each finding.
#[derive(Default)]
pub(crate) struct Latest {
    /// The conditions that components set when they notice them, by code.
    notices: BTreeMap<&'static str, Condition>,
    /// The conditions that the last evaluation of the status found by querying the components.
    pub polled: Vec<Condition>,
    pub report: ServiceReport,
    pub scan: Option<Arc<Scan>>,
    /// Identifies the conditions that this node exports and the addresses that fail for it, or is 0 if
    /// there are none. Every ping response has it, so that peers know when to request this node's
    /// status again.
    pub digest: u64,
    /// The requests that worked through this node at its last periodic evaluation.
    pub verdict: Option<Service>,
    /// Whether a condition that is not deliberate stops all pushes through this node.
    pub blocks_pushes: bool,
    /// When each missing route between two responding nodes was first seen.
    pub missing_routes: BTreeMap<(NodeId, NodeId), std::time::Instant>,
    pub commit_wait: Option<CommitWait>,
    pub waiting: WaitingNodes,
    /// The state of this node's last rollout, if its Helm release takes turns.
    pub rollout: Option<NodeReport>,
}

/// Since when this node has led with a quorum and with unapplied entries, without applying any.
pub(crate) struct CommitWait {
    pub term: u64,
    pub applied: u64,
    pub since: std::time::Instant,
}

/// How long a node counts as waiting. It asks again every second, unless other nodes are slow to answer.
const WAITING_TTL: Duration = Duration::from_secs(30);
const MAX_WAITING_NODES: usize = 64;

/// The nodes without data that this node has recently refused to admit, by region and address.
#[derive(Default)]
pub(crate) struct WaitingNodes(BTreeMap<(RegionName, String), (Instant, String)>);

impl WaitingNodes {
    /// Records why a node must wait, or that it was admitted.
    pub fn update(&mut self, region: &RegionName, address: &str, refusal: Option<String>) {
        let key = (region.clone(), address.to_owned());
        self.0
            .retain(|it, (at, _)| *it != key && at.elapsed() < WAITING_TTL);
        if let Some(reason) = refusal.filter(|_| self.0.len() < MAX_WAITING_NODES) {
            self.0.insert(key, (Instant::now(), reason));
        }
    }

    /// Returns the address of one waiting node in each region, and its reason.
    pub fn by_region(&self) -> BTreeMap<RegionName, (String, String)> {
        let recent = self.0.iter().filter(|(_, it)| it.0.elapsed() < WAITING_TTL);
        recent
            .map(|((region, address), it)| (region.clone(), (address.clone(), it.1.clone())))
            .collect()
    }
}

/// The results of the queries whose cost grows with the number of accounts or secrets.
pub(crate) struct Scan {
    pub at: Instant,
    /// The log index up to which the queries saw the state.
    pub applied: u64,
    /// The expiries that follow from the replicated state.
    pub shared_expiries: Vec<Expiry>,
    /// The expiries that only this node knows.
    pub local_expiries: Vec<Expiry>,
    pub lost_credentials: Vec<String>,
    /// The local writes that record when each new expiry date was first seen. `None` deletes a key.
    pub unsaved_lifetimes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}
