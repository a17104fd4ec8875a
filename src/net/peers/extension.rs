//! Extends the peer protocol with JSON.
//!
//! The data travels in the extension header of a gRPC message, or in the body of a [`JsonCall`].
//! An earlier release ignores unknown fields and omits new ones, so each new field needs a default
//! that means "unknown".

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::model::addresses::{AddressKey, Observation};
use crate::model::conditions::Condition;
use crate::model::pulls::{NodePulls, PullQuery};
use crate::model::rollout::Rollout;
use crate::model::service::ServiceReport;
use crate::model::space::{EarlyPlan, VolumeUse};
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::response_error;

/// Every message uses the name under which release 0.5.0 extends a node's status.
const EXTENSION_HEADER: &str = "roadstead-status-bin";

/// The additional fields of one gRPC request or response. All of its headers must fit in 16 KiB.
pub(crate) trait Extras: Default + Serialize + DeserializeOwned {
    fn add_to(&self, headers: &mut MetadataMap) {
        let json = serde_json::to_vec(self).unwrap_or_default();
        headers.insert_bin(EXTENSION_HEADER, MetadataValue::from_bytes(&json));
    }

    /// Returns the fields in `headers`, or their defaults if the peer sent no readable ones.
    fn of(headers: &MetadataMap) -> Self {
        let json = headers.get_bin(EXTENSION_HEADER);
        json.and_then(|json| serde_json::from_slice(&json.to_bytes().ok()?).ok())
            .unwrap_or_default()
    }
}

/// The additional fields of `NodeStatusRequest`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusQuery {
    /// A node of release 0.8.0 omits its conditions unless the caller sets this.
    pub reads_conditions: bool,
    /// Whether the node should test new connections to its peers, and respond with [`ConnectionTests`].
    /// A [`JsonCall`] could not ask for this, because it may itself need a new connection.
    pub tests_connections: bool,
    /// Whether that test includes the registry addresses that the node checks.
    pub tests_addresses: bool,
}

impl Extras for StatusQuery {}

/// The additional fields of `NodeStatusResponse`.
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

impl Extras for StatusExtras {}

/// The ID of each peer that a node has tested, with the error if it accepted no new connection.
pub(crate) type TestedPeers = Vec<(u64, Option<String>)>;

/// Replaces [`StatusExtras`] in the response to `tests_connections`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConnectionTests {
    pub tested: Option<TestedPeers>,
    /// The peers whose test failed because either side rejected a certificate.
    pub rejected: Vec<u64>,
    /// `None` unless the query has `tests_addresses`.
    pub addresses: Option<BTreeMap<AddressKey, Observation>>,
}

impl Extras for ConnectionTests {}

/// The additional fields of `HelloResponse`. They are sent only if they differ from their defaults.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PingExtras {
    /// Changes whenever the conditions that the node exports do.
    pub digest: u64,
}

impl Extras for PingExtras {}

/// The request of a call that has no gRPC method.
pub(crate) trait JsonCall: Serialize + DeserializeOwned + Send + Sync + 'static {
    const PATH: &'static str;
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

impl JsonCall for PullQuery {
    const PATH: &'static str = "/pulls";
    type Response = NodePulls;
}

/// Asks how a node's blob volume is used.
#[derive(Serialize, Deserialize)]
pub(crate) struct VolumeQuery {}

impl JsonCall for VolumeQuery {
    const PATH: &'static str = "/volume";
    type Response = VolumeUse;
}

/// Asks for the repositories with recent push activity on a node.
#[derive(Serialize, Deserialize)]
pub(crate) struct ActivityQuery {}

impl JsonCall for ActivityQuery {
    const PATH: &'static str = "/push-activity";
    type Response = Vec<String>;
}

/// Previews `gc run --now`.
#[derive(Serialize, Deserialize)]
pub(crate) struct PlanEarlyCollection {}

impl JsonCall for PlanEarlyCollection {
    const PATH: &'static str = "/early-collection/plan";
    type Response = EarlyPlan;
}

/// Starts the pass of `gc run --now`.
#[derive(Serialize, Deserialize)]
pub(crate) struct StartEarlyCollection {}

impl JsonCall for StartEarlyCollection {
    const PATH: &'static str = "/early-collection";
    type Response = ();
}

impl Peers {
    /// Sends `call` to `node`. A release that lacks the call refuses it.
    pub(crate) async fn call_json<C: JsonCall>(
        &self,
        node: NodeId,
        call: &C,
        timeout: Duration,
    ) -> Result<C::Response, PeerError> {
        let response = self.call_json_if_served(node, call, timeout).await?;
        response.ok_or_else(|| {
            let reason = "it sent no valid response; its release may be too old";
            PeerError::Refused(node, reason.to_owned())
        })
    }

    /// Like [`Self::call_json`], but returns `None` if the node does not serve the call, because it is
    /// a witness.
    pub(crate) async fn call_json_if_served<C: JsonCall>(
        &self,
        node: NodeId,
        call: &C,
        timeout: Duration,
    ) -> Result<Option<C::Response>, PeerError> {
        let request = self
            .http_request(node, Method::POST, C::PATH)?
            .header("content-type", "application/json");
        let body = serde_json::json!(call).to_string();
        read_response(node, request.body(body).timeout(timeout).send().await?).await
    }
}

/// Returns `None` only for an unknown path. Any other failure says nothing about the node.
async fn read_response<T: DeserializeOwned>(
    node: NodeId,
    response: reqwest::Response,
) -> Result<Option<T>, PeerError> {
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    if !response.status().is_success() {
        return Err(response_error(node, response).await);
    }
    let body = response.bytes().await;
    let body = body.map_err(|error| PeerError::Unclear(node, error.to_string()))?;
    // The gRPC router answers an unknown path with 200 and no body.
    if body.is_empty() {
        return Ok(None);
    }
    let invalid = |error| PeerError::Refused(node, format!("its response is invalid: {error}"));
    serde_json::from_slice(&body).map(Some).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_call_differs_from_an_unknown_one() {
        for (case, status, body, expected) in [
            ("a response", 200, "[1]", Some(Some(vec![1]))),
            ("an unknown gRPC path", 200, "", Some(None)),
            ("an unknown path", 404, "", Some(None)),
            ("a failed handler", 503, "busy", None),
            ("a refused caller", 403, "not a member", None),
            ("a truncated body", 200, "[1", None),
        ] {
            let response = http::Response::builder().status(status).body(body).unwrap();
            let read = read_response::<Vec<u8>>(NodeId(1), response.into()).await;
            assert_eq!(read.ok(), expected, "{case}");
        }
    }

    #[test]
    fn extras_are_compatible_with_earlier_and_later_releases() {
        let mut headers = MetadataMap::new();
        assert_eq!(StatusExtras::of(&headers).store, None);
        let json = MetadataValue::from_bytes(br#"{"store":"s3://a","later":1}"#);
        headers.insert_bin("roadstead-status-bin", json);
        let mut sent = MetadataMap::new();
        StatusExtras::of(&headers).add_to(&mut sent);
        let sent = sent
            .get_bin("roadstead-status-bin")
            .unwrap()
            .to_bytes()
            .unwrap();
        assert!(sent.starts_with(br#"{"store":"s3://a","rollout":null"#));
    }
}
