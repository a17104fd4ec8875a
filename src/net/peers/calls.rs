//! Typed gRPC calls to other nodes.
//!
//! Votes, appends, snapshots and all other calls use separate connections, so a small call never
//! waits behind a large one.
//!
//! Methods are named after their RPCs. Every request carries this node's identity headers (the
//! "envelope"). A drill is a simulated outage that isolates this node and fails its calls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{FutureExt, Stream};
use http::{HeaderName, HeaderValue};
use tonic::metadata::{KeyAndValueRef, MetadataMap};

use crate::model::lineage::{Kinship, Standing};
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::blobs_client::BlobsClient;
use crate::model::proto::peer::v1::cluster_client::ClusterClient;
use crate::model::proto::peer::v1::drills_client::DrillsClient;
use crate::model::proto::peer::v1::metadata_client::MetadataClient;
use crate::model::proto::peer::v1::raft_client::RaftClient;
use crate::model::topology::NodeId;
use crate::model::wire::Wire;
use crate::net::certs::{JoinToken, rejection_reason};
use crate::net::peers::client::Peers;
use crate::net::peers::dial::Path;
use crate::net::peers::envelope;
use crate::net::peers::error::PeerError;
use crate::net::peers::health::fingerprint;
use crate::net::peers::previous_release;
use crate::net::peers::reports::StatusExtras;
use crate::net::peers::route::{Channel, Route};
use crate::util::tls_failure::Rejection;

/// Maximum gRPC message size. An append carries at most 2 MiB or a single entry, and the largest
/// entry is a manifest with the fields of its command.
pub const MAX_MESSAGE_SIZE: usize = 32 << 20;
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);

/// Defines a method for each unary call, given as `name: client, channel, request -> response`.
macro_rules! calls {
    ($($name:ident: $client:ident, $channel:ident, $request:ident -> $response:ident;)*) => {$(
        pub async fn $name(
            &self,
            to: NodeId,
            request: pb::$request,
            timeout: Duration,
        ) -> Result<pb::$response, PeerError> {
            let channel = self.channel(to, Channel::$channel)?;
            let mut client = $client::new(channel)
                .max_decoding_message_size(MAX_MESSAGE_SIZE)
                .max_encoding_message_size(MAX_MESSAGE_SIZE);
            let request = self.request(Some(to), request);
            // Boxed, so that tonic's future is not part of every caller's.
            self.await_response(to, timeout, client.$name(request)).boxed().await
        }
    )*};
}

impl Peers {
    calls! {
        pre_vote: RaftClient, Votes, VoteRequest -> VoteResponse;
        transfer_leader: RaftClient, Votes, TransferLeaderRequest -> TransferLeaderResponse;
        propose: MetadataClient, Calls, ProposeRequest -> ProposeResponse;
        // Asks the leader which index a node must apply to see every acknowledged write.
        commit_index: MetadataClient, Calls, CommitIndexRequest -> CommitIndexResponse;
        // Waits until the node has applied entries past a given index.
        applied: MetadataClient, Calls, AppliedRequest -> AppliedResponse;
        node_status: MetadataClient, Calls, NodeStatusRequest -> NodeStatusResponse;
        full_status: MetadataClient, Calls, FullStatusRequest -> FullStatusResponse;
        verify_arbiter: MetadataClient, Calls, VerifyArbiterRequest -> VerifyArbiterResponse;
        // Uses a connection that the pings keep open, because a new one may fail.
        test_connections: MetadataClient, Calls, TestConnectionsRequest -> TestConnectionsResponse;
        // Returns the node's receipts: promises that it has synced blobs and will keep them.
        receipts: BlobsClient, Calls, ReceiptsRequest -> ReceiptsResponse;
        // Returns whether the node has blobs, and whether a repository may read them.
        stat: BlobsClient, Calls, StatRequest -> StatResponse;
        mount: BlobsClient, Calls, MountRequest -> MountResponse;
        // Asks the node to fetch blobs and store them as replicas.
        bring: BlobsClient, Calls, BringRequest -> BringResponse;
        // Compares the node's files with its replica records.
        compare: BlobsClient, Calls, CompareRequest -> CompareResponse;
        // Garbage collection: a dry run, and starting or polling a pass.
        plan_collection: BlobsClient, Calls, PlanCollectionRequest -> PlanCollectionResponse;
        collection: BlobsClient, Calls, CollectionRequest -> CollectionResponse;
        // Starts or polls an integrity check.
        scrub: BlobsClient, Calls, ScrubRequest -> ScrubResponse;
        // Resolves a conflict over a bucket prefix in favor of the node.
        reclaim_bucket: BlobsClient, Calls, ReclaimBucketRequest -> ReclaimBucketResponse;
        // Migrates the node's blobs between its disk and a bucket.
        move_blobs: BlobsClient, Calls, MoveBlobsRequest -> MoveBlobsResponse;
        // Asks the leader which node should fetch an item from an upstream registry.
        claim: BlobsClient, Calls, ClaimRequest -> ClaimResponse;
        // Asks the node to fetch an upstream image on behalf of a rate-limited caller.
        ask_for: BlobsClient, Calls, AskForRequest -> AskForResponse;
        // Sent by the leader to assign replicas for the node to fetch.
        take_copies: BlobsClient, Calls, TakeCopiesRequest -> TakeCopiesResponse;
        // Isolates the node for a drill.
        cut_off: DrillsClient, Calls, CutOffRequest -> CutOffResponse;
        // Simulates a link or disk fault on the node for a drill.
        simulate_fault: DrillsClient, Calls, SimulateFaultRequest -> SimulateFaultResponse;
        // Counts the unfinished pushes that depend on the node, before it is removed.
        vouched: BlobsClient, Calls, VouchedRequest -> VouchedResponse;
    }

    /// Requests a node's status, with the facts that the evaluation of health needs.
    pub(crate) async fn status_and_extras(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<(pb::NodeStatusResponse, StatusExtras), PeerError> {
        if previous_release::may_run(self) {
            return previous_release::status_and_extras(self, to, timeout).await;
        }
        let response = self
            .full_status(to, pb::FullStatusRequest {}, timeout)
            .await?;
        Ok((
            response.status.unwrap_or_default(),
            Wire::from_wire(response.extras),
        ))
    }

    pub(crate) async fn vote(
        &self,
        to: NodeId,
        request: pb::VoteRequest,
        timeout: Duration,
    ) -> Result<pb::VoteResponse, PeerError> {
        let mut client = RaftClient::new(self.channel(to, Channel::Votes)?);
        let mut request = self.request(Some(to), request);
        previous_release::add_to_vote_request(self, &mut request);
        self.await_response(to, timeout, client.vote(request)).await
    }

    /// Sends an append. Callers use the append channel for entries and the vote channel for
    /// heartbeats.
    pub async fn append(
        &self,
        to: NodeId,
        channel: Channel,
        request: pb::AppendRequest,
        timeout: Duration,
    ) -> Result<pb::AppendResponse, PeerError> {
        let mut client = RaftClient::new(self.channel(to, channel)?)
            .max_decoding_message_size(MAX_MESSAGE_SIZE)
            .max_encoding_message_size(MAX_MESSAGE_SIZE);
        let request = self.request(Some(to), request);
        self.await_response(to, timeout, client.append(request))
            .await
    }

    /// Asks how much of a snapshot the peer already has. Returns `None` if the peer's release does
    /// not implement this call.
    pub(crate) async fn snapshot_held(
        &self,
        to: NodeId,
        request: pb::SnapshotHeldRequest,
        timeout: Duration,
    ) -> Result<Option<pb::SnapshotHeldResponse>, PeerError> {
        let mut client = RaftClient::new(self.channel(to, Channel::Snapshot)?);
        let request = self.request(Some(to), request);
        let call = async {
            match client.snapshot_held(request).await {
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    Ok(tonic::Response::new(None))
                }
                result => result.map(|response| response.map(Some)),
            }
        };
        self.await_response(to, timeout, call).await
    }

    /// Streams a snapshot. There is no deadline, so the caller must monitor progress.
    pub async fn snapshot(
        &self,
        to: NodeId,
        chunks: impl Stream<Item = pb::SnapshotPiece> + Send + 'static,
    ) -> Result<pb::SnapshotResponse, PeerError> {
        let mut client = RaftClient::new(self.channel(to, Channel::Snapshot)?);
        let request = self.request(Some(to), chunks);
        let response = client.snapshot(request).await;
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| classify(to, &status))
    }

    /// Sends `Hello` to a known node over `channel`.
    pub async fn ping(
        &self,
        to: NodeId,
        channel: Channel,
        timeout: Duration,
    ) -> Result<pb::HelloResponse, PeerError> {
        let connection = self.channel(to, channel)?;
        self.send_hello(to, connection, timeout, &mut None).await
    }

    /// Like [`Self::ping`], but the response has only the node, its boot, its time and its health.
    /// The health does not cross the link if it equals the last one.
    pub(super) async fn light_ping(
        &self,
        to: NodeId,
        channel: Channel,
        timeout: Duration,
    ) -> Result<pb::HelloResponse, PeerError> {
        let mut client = ClusterClient::new(self.channel(to, channel)?);
        let known = self.link(to, |link| link.health.clone()).flatten();
        let ping = pb::HelloRequest {
            known_health: known.as_ref().map(fingerprint).unwrap_or_default(),
            blob_writer: None,
        };
        let mut request = self.request(Some(to), ping);
        previous_release::add_to_hello_request(self, &mut request);
        let mut rejection = None;
        let call = async {
            let response = client.hello(request).await;
            let response = response.map(previous_release::read_hello_response);
            response.inspect_err(|status| rejection = Rejection::of(status))
        };
        let response = self.await_response(to, timeout, call).await;
        if channel == Channel::Calls {
            let has_date_error = rejection == Some(Rejection::Dates);
            self.update_link(to, |link| link.has_date_error = has_date_error);
        }
        let mut hello = response?;
        self.update_link(to, |link| link.digest = hello.conditions_digest);
        // Every release names its profile in a full response.
        if hello.raft_profile.is_empty() {
            hello.health = hello.health.or(known);
        }
        Ok(hello)
    }

    /// Sets `rejection` if the call fails because either side rejects a certificate.
    pub(super) async fn send_hello(
        &self,
        to: NodeId,
        connection: tonic::transport::Channel,
        timeout: Duration,
        rejection: &mut Option<Rejection>,
    ) -> Result<pb::HelloResponse, PeerError> {
        let mut client = ClusterClient::new(connection);
        let request = self.request(Some(to), pb::HelloRequest::default());
        let call = async {
            let response = client.hello(request).await;
            response.inspect_err(|status| *rejection = Rejection::of(status))
        };
        self.await_response(to, timeout, call).await
    }

    /// Sends `Hello` to an address whose node ID is not known yet.
    pub(crate) async fn hello(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<pb::HelloResponse, PeerError> {
        let mut client = ClusterClient::new(self.open(address)?);
        let request = self.request(None, pb::HelloRequest::default());
        self.await_response(NodeId(0), timeout, client.hello(request))
            .await
    }

    /// Requests the status of the node `to`, which is not a member yet.
    pub(crate) async fn status_at(
        &self,
        to: NodeId,
        address: &str,
        timeout: Duration,
    ) -> Result<pb::NodeStatusResponse, PeerError> {
        let mut client = MetadataClient::new(self.open(address)?);
        let request = self.request(Some(to), pb::NodeStatusRequest {});
        self.await_response(to, timeout, client.node_status(request))
            .await
    }

    /// Tells the node at `address` that this cluster lists the address as a member's. The response
    /// is a rejection, so it is ignored.
    pub(super) async fn send_claim(&self, address: &str, own: &Standing) {
        let Ok(connection) = self.open(address) else {
            return;
        };
        let mut client = ClusterClient::new(connection);
        let mut request = self.request(None, pb::HelloRequest::default());
        envelope::add_claim(request.metadata_mut(), own);
        previous_release::add_claim(request.metadata_mut(), own);
        let _ = tokio::time::timeout(CLAIM_TIMEOUT, client.hello(request)).await;
    }

    /// Asks the member at `address` how `writer` is related to its cluster.
    pub(crate) async fn kinship(
        &self,
        address: &str,
        writer: NodeId,
        timeout: Duration,
    ) -> Result<Option<Kinship>, PeerError> {
        let mut client = ClusterClient::new(self.open(address)?);
        let hello = pb::HelloRequest {
            known_health: String::new(),
            blob_writer: Some(writer.0),
        };
        let mut request = self.request(None, hello);
        previous_release::add_to_hello_request(self, &mut request);
        let call = async move {
            let response = client.hello(request).await;
            response.map(previous_release::read_hello_response)
        };
        let response = self.await_response(NodeId(0), timeout, call).await?;
        Ok(response.kinship.map(Kinship::from_wire))
    }

    /// Asks the member at `address` to add this node to the cluster.
    pub async fn join(
        &self,
        address: &str,
        join: pb::JoinRequest,
        timeout: Duration,
    ) -> Result<pb::JoinResponse, PeerError> {
        // A member that forwards the request may have no direct link to the leader.
        let is_relayed = |node: &NodeId| {
            self.link(*node, |link| {
                link.address() == address && !link.route.is_direct()
            }) == Some(true)
        };
        let relayed = self.by_distance().into_iter().find(is_relayed);
        let mut client = ClusterClient::new(match relayed {
            Some(node) => self.channel(node, Channel::Calls)?,
            None => self.open(address)?,
        });
        let request = self.request(None, join);
        self.await_response(NodeId(0), timeout, client.join(request))
            .await
            .map(previous_release::read_join_response)
    }

    /// Requests a certificate from the member at `address`. The call authenticates with the join
    /// token and is the only one that needs no client certificate.
    pub(crate) async fn enroll(
        &self,
        address: &str,
        token: &JoinToken,
        enroll: pb::EnrollRequest,
        timeout: Duration,
    ) -> Result<pb::EnrollResponse, PeerError> {
        let mut client = ClusterClient::new(self.open(address)?);
        let mut request = self.request(None, enroll);
        add_headers(&mut request, envelope::invitation_headers(token));
        self.await_response(NodeId(0), timeout, client.enroll(request))
            .await
    }

    /// Awaits `call` until it times out or a drill isolates this node, and classifies any error.
    pub(super) async fn await_response<T>(
        &self,
        to: NodeId,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, PeerError> {
        let isolated = self.inner.isolation.wait_until_isolated();
        let result = tokio::select! {
            result = tokio::time::timeout(timeout, call) => result,
            () = isolated => {
                let reason = "this node is isolated by a drill".to_owned();
                return Err(PeerError::Unclear(to, reason));
            }
        };
        match result {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                if let Some(removal) = status.metadata().get(envelope::REMOVED_HEADER) {
                    let is_excluded =
                        *removal == envelope::EXCLUDED || previous_release::is_exclusion(&status);
                    self.inner
                        .claims
                        .is_excluded
                        .store(is_excluded, Ordering::SeqCst);
                    self.inner.removed.send_replace(true);
                }
                Err(classify(to, &status))
            }
            Err(_) => Err(PeerError::Unclear(
                to,
                format!("timed out after {timeout:?}"),
            )),
        }
    }

    /// Wraps `message` in a request that carries this node's identity headers.
    pub(super) fn request<T>(&self, to: Option<NodeId>, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        add_headers(&mut request, envelope::headers(self.identity(), to));
        request
    }

    /// Returns a connection to a node on its current route.
    pub(super) fn channel(
        &self,
        to: NodeId,
        channel: Channel,
    ) -> Result<tonic::transport::Channel, PeerError> {
        let route = self.route(to)?;
        self.channel_on(to, &route, channel)
    }

    pub(super) fn channel_on(
        &self,
        to: NodeId,
        route: &Route,
        channel: Channel,
    ) -> Result<tonic::transport::Channel, PeerError> {
        let connection = route.channel(channel, &self.inner.dialer, self.path(to, route)?);
        connection.map_err(|reason| PeerError::Unreachable(to, reason))
    }

    /// Returns a new direct connection to whichever node of the cluster listens at `address`.
    fn open(&self, address: &str) -> Result<tonic::transport::Channel, PeerError> {
        let path = Path {
            address: address.to_owned(),
            hops: Vec::new(),
        };
        let connection = Route::default().channel(Channel::Calls, &self.inner.dialer, path);
        connection.map_err(|reason| PeerError::Unreachable(NodeId(0), reason))
    }
}

fn add_headers<T>(request: &mut tonic::Request<T>, headers: Vec<(HeaderName, HeaderValue)>) {
    let headers = MetadataMap::from_headers(headers.into_iter().collect());
    for pair in headers.iter() {
        if let KeyAndValueRef::Ascii(key, value) = pair {
            request.metadata_mut().insert(key, value.clone());
        }
    }
}

/// Converts a gRPC status to a [`PeerError`] that shows whether the call may have taken effect.
fn classify(to: NodeId, status: &tonic::Status) -> PeerError {
    if let Some(reason) = rejection_reason(status) {
        return PeerError::Refused(to, reason);
    }
    if let Some(error) = anyhow::Chain::new(status).find(|e| e.is::<tonic::ConnectError>()) {
        return PeerError::Unreachable(to, error.to_string());
    }
    match status.code() {
        tonic::Code::FailedPrecondition
        | tonic::Code::InvalidArgument
        | tonic::Code::PermissionDenied => PeerError::Refused(to, status.message().to_owned()),
        code => PeerError::Unclear(to, format!("{code:?}: {}", status.message())),
    }
}
