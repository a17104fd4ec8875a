//! What a node reports to a peer that evaluates the cluster's health.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::addresses::{AddressKey, Observation};
use crate::model::conditions::Condition;
use crate::model::proto::peer::v1 as pb;
use crate::model::rollout::Rollout;
use crate::model::service::ServiceReport;
use crate::model::wire::same_fields;

/// The part of a node's status that only the evaluation of health needs.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusExtras {
    /// The node's bucket or storage account.
    pub store: Option<String>,
    pub rollout: Option<Rollout>,
    pub service: ServiceReport,
    /// The conditions that only the node itself can detect.
    pub conditions: Vec<Condition>,
}

same_fields!(StatusExtras, pb::StatusExtras: store, rollout, service, conditions);

/// The results of one node's tests of new connections.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConnectionTests {
    /// The tested peers, by ID. An unreachable peer is not tested.
    pub peers: BTreeMap<u64, PeerTest>,
    /// Empty unless the caller requested a test of the registry addresses.
    pub addresses: BTreeMap<AddressKey, Observation>,
}

same_fields!(ConnectionTests, pb::TestConnectionsResponse: peers, addresses);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PeerTest {
    /// Set if the peer accepted no new connection.
    pub error: Option<String>,
    /// Whether the test failed because either side rejected a certificate.
    pub is_certificate_rejected: bool,
}

same_fields!(PeerTest, pb::PeerTest: error, is_certificate_rejected);
