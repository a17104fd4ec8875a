//! The parts of the peer protocol that release 0.8.0 sends as JSON, in headers or as text.
//!
//! A node always understands both forms. It sends the old one until it learns that the upgrade is
//! finalized. A rival or the receiver of an introduction can run 0.8.0 at any time, so those calls
//! keep the old form. A field that was a header is always set in the message too.
//!
//! Only the rolling upgrade from 0.8.0 needs this module and `api/peer/previous_release.rs`. Delete
//! both in the next version, with the statements that use them.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use http::HeaderMap;
use prost::Message;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status};

use crate::model::addresses::{AddressKey, Observation};
use crate::model::lineage::{Kinship, Standing};
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::metadata_client::MetadataClient;
use crate::model::proto::state::v1::Vote;
use crate::model::topology::NodeId;
use crate::model::wire::Wire;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::response_error;
use crate::net::peers::reports::{ConnectionTests, PeerTest, StatusExtras};
use crate::net::peers::route::Channel;

/// The additional fields of a status call or of a ping response, as JSON.
const EXTRAS_HEADER: &str = "roadstead-status-bin";
/// In a ping, the fingerprint of the health report that the caller already has.
const KNOWN_HEALTH_HEADER: &str = "roadstead-known-health";
/// In a `Hello`, the ID of a blob store's last writer. In the response, its [`Kinship`] as JSON.
const KINSHIP_HEADER: &str = "roadstead-kinship";
/// In a vote request, the encoded `transfer_from`.
const TRANSFER_FROM_HEADER: &str = "roadstead-transfer-from-bin";
/// Marks a claim. The value is whether the caller has a quorum.
const CLAIM_HEADER: &str = "roadstead-claim";
/// In a claim, the caller's [`Standing`] as JSON.
const STANDING_HEADER: &str = "roadstead-standing";

const MAX_INTRODUCTION_BYTES: u64 = 16 << 10;
const INTRODUCTION_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether a member may run release 0.8.0, as far as this node knows.
pub(crate) fn may_run(peers: &Peers) -> bool {
    !peers.inner.is_upgraded.load(Ordering::Relaxed)
}

/// Records that the cluster version excludes release 0.8.0. That cannot be undone.
pub(crate) fn retire(peers: &Peers) {
    peers.inner.is_upgraded.store(true, Ordering::Relaxed);
}

pub(crate) fn add_extras(headers: &mut MetadataMap, extras: &impl Serialize) {
    let json = serde_json::to_vec(extras).unwrap_or_default();
    headers.insert_bin(EXTRAS_HEADER, MetadataValue::from_bytes(&json));
}

/// Returns the additional fields in `headers`, if the peer sent readable ones.
pub(crate) fn extras<T: DeserializeOwned>(headers: &MetadataMap) -> Option<T> {
    let json = headers.get_bin(EXTRAS_HEADER)?.to_bytes().ok()?;
    serde_json::from_slice(&json).ok()
}

fn add_text(headers: &mut MetadataMap, name: &'static str, text: &str) {
    if let Ok(value) = text.parse() {
        headers.insert(name, value);
    }
}

fn text<'a>(headers: &'a MetadataMap, name: &'static str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The additional fields of `NodeStatusRequest`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusQuery {
    /// A node of release 0.8.0 omits its conditions unless the caller sets this.
    pub reads_conditions: bool,
    /// Selects [`JsonConnectionTests`] instead of [`StatusExtras`].
    pub tests_connections: bool,
    pub tests_addresses: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct JsonConnectionTests {
    /// The ID of each tested peer, with the error if it accepted no new connection.
    tested: Vec<(u64, Option<String>)>,
    /// The peers whose test failed because either side rejected a certificate.
    rejected: Vec<u64>,
    addresses: Option<BTreeMap<AddressKey, Observation>>,
}

impl From<ConnectionTests> for JsonConnectionTests {
    fn from(tests: ConnectionTests) -> Self {
        let rejected = tests
            .peers
            .iter()
            .filter(|(_, test)| test.is_certificate_rejected);
        JsonConnectionTests {
            rejected: rejected.map(|(node, _)| *node).collect(),
            tested: tests
                .peers
                .into_iter()
                .map(|(node, test)| (node, test.error))
                .collect(),
            addresses: Some(tests.addresses),
        }
    }
}

impl From<JsonConnectionTests> for ConnectionTests {
    fn from(json: JsonConnectionTests) -> Self {
        let peers = json.tested.into_iter().map(|(node, error)| {
            let is_certificate_rejected = json.rejected.contains(&node);
            (
                node,
                PeerTest {
                    error,
                    is_certificate_rejected,
                },
            )
        });
        ConnectionTests {
            peers: peers.collect(),
            addresses: json.addresses.unwrap_or_default(),
        }
    }
}

pub(super) async fn status_and_extras(
    peers: &Peers,
    to: NodeId,
    timeout: Duration,
) -> Result<(pb::NodeStatusResponse, StatusExtras), PeerError> {
    let query = StatusQuery {
        reads_conditions: true,
        ..StatusQuery::default()
    };
    let (status, headers) = query_status(peers, to, query, timeout).await?;
    Ok((status, extras(&headers).unwrap_or_default()))
}

pub(super) async fn test_connections(
    peers: &Peers,
    to: NodeId,
    tests_addresses: bool,
    timeout: Duration,
) -> Result<ConnectionTests, PeerError> {
    let query = StatusQuery {
        tests_connections: true,
        tests_addresses,
        ..StatusQuery::default()
    };
    let (_, headers) = query_status(peers, to, query, timeout).await?;
    let tests = extras::<JsonConnectionTests>(&headers);
    tests.map(Into::into).ok_or_else(|| no_valid_response(to))
}

/// Returns a node's status, and the headers of the response.
async fn query_status(
    peers: &Peers,
    to: NodeId,
    query: StatusQuery,
    timeout: Duration,
) -> Result<(pb::NodeStatusResponse, MetadataMap), PeerError> {
    let mut client = MetadataClient::new(peers.channel(to, Channel::Calls)?);
    let mut request = peers.request(Some(to), pb::NodeStatusRequest {});
    add_extras(request.metadata_mut(), &query);
    let call = async move {
        let (headers, status, _) = client.node_status(request).await?.into_parts();
        Ok(Response::new((status, headers)))
    };
    peers.await_response(to, timeout, call).boxed().await
}

/// The additional fields of `HelloResponse`.
#[derive(Serialize, Deserialize)]
struct PingExtras {
    digest: u64,
}

pub(super) fn add_to_hello_request(peers: &Peers, request: &mut Request<pb::HelloRequest>) {
    if !may_run(peers) {
        return;
    }
    let hello = request.get_ref().clone();
    if !hello.known_health.is_empty() {
        add_text(
            request.metadata_mut(),
            KNOWN_HEALTH_HEADER,
            &hello.known_health,
        );
    }
    if let Some(writer) = hello.blob_writer {
        request.metadata_mut().insert(KINSHIP_HEADER, writer.into());
    }
}

pub(crate) fn read_hello_request(request: &mut Request<pb::HelloRequest>) {
    if let Some(fingerprint) = text(request.metadata(), KNOWN_HEALTH_HEADER).map(str::to_owned) {
        request.get_mut().known_health = fingerprint;
    }
    if let Some(writer) = text(request.metadata(), KINSHIP_HEADER).and_then(|id| id.parse().ok()) {
        request.get_mut().blob_writer = Some(writer);
    }
}

pub(crate) fn add_to_hello_response(peers: &Peers, response: &mut Response<pb::HelloResponse>) {
    let digest = response.get_ref().conditions_digest;
    if digest != 0 && may_run(peers) {
        add_extras(response.metadata_mut(), &PingExtras { digest });
    }
    // Only a joining node asks for this, and its release is unknown.
    if let Some(kinship) = response.get_ref().kinship.map(Kinship::from_wire) {
        let json = serde_json::json!(kinship).to_string();
        add_text(response.metadata_mut(), KINSHIP_HEADER, &json);
    }
}

pub(super) fn read_hello_response(
    mut response: Response<pb::HelloResponse>,
) -> Response<pb::HelloResponse> {
    if let Some(PingExtras { digest }) = extras(response.metadata()) {
        response.get_mut().conditions_digest = digest;
    }
    let json = text(response.metadata(), KINSHIP_HEADER);
    if let Some(kinship) = json.and_then(|json| serde_json::from_str::<Kinship>(json).ok()) {
        response.get_mut().kinship = Some(kinship.to_wire());
    }
    response
}

pub(super) fn add_to_vote_request(peers: &Peers, request: &mut Request<pb::VoteRequest>) {
    if let Some(from) = request.get_ref().transfer_from.filter(|_| may_run(peers)) {
        let value = MetadataValue::from_bytes(&from.encode_to_vec());
        request
            .metadata_mut()
            .insert_bin(TRANSFER_FROM_HEADER, value);
    }
}

pub(crate) fn read_vote_request(request: &mut Request<pb::VoteRequest>) -> Result<(), Status> {
    if let Some(value) = request.metadata().get_bin(TRANSFER_FROM_HEADER) {
        let vote = value
            .to_bytes()
            .ok()
            .and_then(|bytes| Vote::decode(bytes).ok());
        let invalid = || Status::invalid_argument(format!("invalid {TRANSFER_FROM_HEADER} header"));
        request.get_mut().transfer_from = Some(vote.ok_or_else(invalid)?);
    }
    Ok(())
}

pub(super) fn add_claim(headers: &mut MetadataMap, own: &Standing) {
    headers.insert(CLAIM_HEADER, u16::from(own.has_quorum).into());
    add_text(
        headers,
        STANDING_HEADER,
        &serde_json::json!(own).to_string(),
    );
}

/// Returns the caller's standing if the call is a claim.
pub(crate) fn claim(headers: &HeaderMap) -> Option<Standing> {
    let has_quorum = headers.get(CLAIM_HEADER)? == "1";
    let json = headers.get(STANDING_HEADER);
    let standing = json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok());
    Some(Standing {
        has_quorum,
        ..standing.unwrap_or_default()
    })
}

/// Returns whether the rejection of a removed node says that a recovery excluded it.
pub(super) fn is_exclusion(status: &Status) -> bool {
    status.message().starts_with("lineage mismatch")
}

/// Sets `lacks_secrets_key` from the text of the refusal.
pub(super) fn read_join_response(mut response: pb::JoinResponse) -> pb::JoinResponse {
    if let Some(pb::join_response::Result::Refused(reason)) = &response.result {
        response.lacks_secrets_key |=
            reason.contains("set secrets.key_file to a copy of the other nodes' key file");
    }
    response
}

/// Returns whether an introduction failed as it does with release 0.8.0, which closes the connection
/// if the first line is not JSON.
pub(super) fn needs_json_introduction(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(
        error.kind(),
        UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe
    )
}

/// Sends an introduction as a line of JSON, and reads the answer.
pub(super) async fn introduce<A: DeserializeOwned>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    question: &impl Serialize,
) -> io::Result<A> {
    write_line(&mut stream, serde_json::to_vec(question)?).await?;
    let mut line = Vec::new();
    let mut reader = BufReader::new(stream.take(MAX_INTRODUCTION_BYTES));
    reader.read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

/// Answers an introduction whose first line, `question`, is JSON.
pub(super) async fn answer_introduction<Q: DeserializeOwned, F: Future<Output: Serialize>>(
    stream: &mut (impl AsyncWrite + Unpin),
    question: &[u8],
    answer: impl FnOnce(Q) -> F,
) -> io::Result<()> {
    let answer = answer(serde_json::from_slice(question)?);
    let json = serde_json::to_vec(&answer.await)?;
    tokio::time::timeout(INTRODUCTION_WRITE_TIMEOUT, write_line(stream, json)).await?
}

async fn write_line(stream: &mut (impl AsyncWrite + Unpin), mut json: Vec<u8>) -> io::Result<()> {
    json.push(b'\n');
    stream.write_all(&json).await?;
    stream.flush().await
}

/// A method of the `Members` service, as a POST request with JSON bodies.
#[derive(Clone, Copy)]
pub(crate) struct JsonCall {
    pub path: &'static str,
}

pub(crate) const AUDIT: JsonCall = JsonCall { path: "/audit" };
pub(crate) const PULLS: JsonCall = JsonCall { path: "/pulls" };
pub(crate) const PUSH_ACTIVITY: JsonCall = JsonCall {
    path: "/push-activity",
};
pub(crate) const VOLUME: JsonCall = JsonCall { path: "/volume" };
pub(crate) const PLAN_EARLY_COLLECTION: JsonCall = JsonCall {
    path: "/early-collection/plan",
};
pub(crate) const START_EARLY_COLLECTION: JsonCall = JsonCall {
    path: "/early-collection",
};

/// The body of a [`JsonCall`] without arguments.
#[derive(Serialize, Deserialize)]
pub(crate) struct NoFields {}

impl JsonCall {
    pub async fn send<R: DeserializeOwned>(
        self,
        peers: &Peers,
        to: NodeId,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<R, PeerError> {
        let response = self.send_if_served(peers, to, body, timeout).await?;
        response.ok_or_else(|| no_valid_response(to))
    }

    /// Returns `None` if the node does not serve the call, because it is a witness.
    async fn send_if_served<R: DeserializeOwned>(
        self,
        peers: &Peers,
        to: NodeId,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<Option<R>, PeerError> {
        let request = peers
            .http_request(to, Method::POST, self.path)?
            .header("content-type", "application/json")
            .body(serde_json::json!(body).to_string());
        read_response(to, request.timeout(timeout).send().await?).await
    }
}

pub(super) async fn push_activity(
    peers: &Peers,
    to: NodeId,
    timeout: Duration,
) -> Result<Vec<String>, PeerError> {
    let response = PUSH_ACTIVITY
        .send_if_served(peers, to, &NoFields {}, timeout)
        .await?;
    Ok(response.unwrap_or_default())
}

fn no_valid_response(node: NodeId) -> PeerError {
    let reason = "it sent no valid response; its release may be too old";
    PeerError::Refused(node, reason.to_owned())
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
    use serde_json::{Value, json};

    use super::*;
    use crate::model::topology::Role;
    use crate::net::peers::{Connector, Identity};
    use crate::util::tasks::Tasks;

    fn peers() -> Peers {
        let region = "r1".parse().unwrap();
        let identity = Identity::new(NodeId(1), region, Role::Voter, 1, String::new(), None);
        Peers::new(identity, Connector::tcp(None), None, None, &Tasks::new()).unwrap()
    }

    fn with_extras(json: &str) -> MetadataMap {
        let mut headers = MetadataMap::new();
        headers.insert_bin(
            "roadstead-status-bin",
            MetadataValue::from_bytes(json.as_bytes()),
        );
        headers
    }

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
        assert!(extras::<StatusExtras>(&MetadataMap::new()).is_none());
        let received: StatusExtras =
            extras(&with_extras(r#"{"store":"s3://a","later":1}"#)).unwrap();
        let mut sent = MetadataMap::new();
        add_extras(&mut sent, &received);
        let sent = sent
            .get_bin("roadstead-status-bin")
            .unwrap()
            .to_bytes()
            .unwrap();
        assert!(sent.starts_with(br#"{"store":"s3://a","rollout":null"#));
    }

    #[test]
    fn connection_tests_survive_both_encodings() {
        let json = r#"{"tested":[[1,null],[2,"expired"],[3,"refused"]],"rejected":[2],"addresses":{"7":{"region":"r2","has_worked":true,"failures":1,"problem":"reset"}}}"#;
        let received: JsonConnectionTests = extras(&with_extras(json)).unwrap();
        let message: pb::TestConnectionsResponse = ConnectionTests::from(received).to_wire();
        assert!(message.peers[&2].is_certificate_rejected);
        let sent = JsonConnectionTests::from(ConnectionTests::from_wire(message));
        assert_eq!(serde_json::to_string(&sent).unwrap(), json);
        let peers_only = with_extras(r#"{"tested":[],"rejected":[],"addresses":null}"#);
        assert!(extras::<JsonConnectionTests>(&peers_only).is_some());
        assert_eq!(
            json!(StatusQuery::default()),
            json!({"reads_conditions": false, "tests_connections": false, "tests_addresses": false})
        );
    }

    #[tokio::test]
    async fn hello_has_its_headers_until_the_upgrade_is_finalized() {
        let peers = peers();
        let hello = pb::HelloRequest {
            known_health: "ab12".to_owned(),
            blob_writer: Some(17),
        };
        let mut request = Request::new(hello.clone());
        add_to_hello_request(&peers, &mut request);
        assert_eq!(
            text(request.metadata(), "roadstead-known-health"),
            Some("ab12")
        );
        assert_eq!(text(request.metadata(), "roadstead-kinship"), Some("17"));
        *request.get_mut() = pb::HelloRequest::default();
        read_hello_request(&mut request);
        assert_eq!(*request.get_ref(), hello);

        let reply = pb::HelloResponse {
            conditions_digest: 5,
            kinship: Some(pb::Kinship::Removed.into()),
            ..pb::HelloResponse::default()
        };
        let mut response = Response::new(reply.clone());
        add_to_hello_response(&peers, &mut response);
        assert_eq!(
            extras::<Value>(response.metadata()),
            Some(json!({"digest": 5}))
        );
        assert_eq!(
            text(response.metadata(), "roadstead-kinship"),
            Some(r#""Removed""#)
        );
        *response.get_mut() = pb::HelloResponse::default();
        assert_eq!(read_hello_response(response).into_inner(), reply);

        retire(&peers);
        let mut request = Request::new(hello);
        add_to_hello_request(&peers, &mut request);
        let mut response = Response::new(pb::HelloResponse {
            kinship: None,
            ..reply
        });
        add_to_hello_response(&peers, &mut response);
        assert!(request.metadata().is_empty() && response.metadata().is_empty());
    }

    #[tokio::test]
    async fn authorizing_vote_survives_its_header() {
        let mut request = Request::new(pb::VoteRequest::default());
        read_vote_request(&mut request).unwrap();
        assert_eq!(request.get_ref().transfer_from, None);
        let vote = Vote {
            term: 7,
            node: u64::MAX,
            committed: true,
        };
        request.get_mut().transfer_from = Some(vote);
        add_to_vote_request(&peers(), &mut request);
        request.get_mut().transfer_from = None;
        read_vote_request(&mut request).unwrap();
        assert_eq!(request.get_ref().transfer_from, Some(vote));
        let invalid = MetadataValue::from_bytes(&[0xff]);
        request
            .metadata_mut()
            .insert_bin("roadstead-transfer-from-bin", invalid);
        assert!(read_vote_request(&mut request).is_err());
    }

    #[test]
    fn claim_survives_its_headers() {
        assert_eq!(claim(&HeaderMap::new()), None);
        let own = Standing {
            has_quorum: true,
            members: 3,
            ..Standing::default()
        };
        let mut headers = MetadataMap::new();
        add_claim(&mut headers, &own);
        let headers = headers.into_headers();
        assert_eq!(headers["roadstead-claim"], "1");
        let standing: Value =
            serde_json::from_slice(headers["roadstead-standing"].as_bytes()).unwrap();
        assert_eq!(standing["members"], 3);
        assert_eq!(claim(&headers), Some(own));
    }

    #[test]
    fn missing_key_is_recognized_by_the_released_text() {
        let lacks_key = |reason: &str| {
            let response = pb::JoinResponse {
                result: Some(pb::join_response::Result::Refused(reason.to_owned())),
                ..pb::JoinResponse::default()
            };
            read_join_response(response).lacks_secrets_key
        };
        assert!(lacks_key(
            "the cluster's secrets are encrypted with key 1, which the joining node lacks; set \
             secrets.key_file to a copy of the other nodes' key file, and start the node again"
        ));
        assert!(!lacks_key("the cluster has 7 voters"));
    }
}
