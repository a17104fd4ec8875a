//! The `Raft` gRPC service, which passes Raft messages to the local consensus module.

use tonic::{Request, Response, Streaming};

use crate::api::peer::services::request::Reply;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::raft_server::Raft;
use crate::net::peers::previous_release;

pub struct RaftService {
    pub metadata: Metadata,
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn append(&self, request: Request<pb::AppendRequest>) -> Reply<pb::AppendResponse> {
        let server = self.metadata.raft_server();
        let response = server.serve_append(request.into_inner()).await;
        response.map(Response::new)
    }

    async fn vote(&self, mut request: Request<pb::VoteRequest>) -> Reply<pb::VoteResponse> {
        let server = self.metadata.raft_server();
        previous_release::read_vote_request(&mut request)?;
        let response = server.serve_vote(request.into_inner(), false).await;
        response.map(Response::new)
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Reply<pb::VoteResponse> {
        let server = self.metadata.raft_server();
        let response = server.serve_vote(request.into_inner(), true).await;
        response.map(Response::new)
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPiece>>,
    ) -> Reply<pb::SnapshotResponse> {
        let server = self.metadata.snapshot_server();
        let response = server.serve_snapshot(request.into_inner()).await;
        response.map(Response::new)
    }

    /// Reports how much of an interrupted snapshot this node has, so that the sender can resume.
    async fn snapshot_held(
        &self,
        request: Request<pb::SnapshotHeldRequest>,
    ) -> Reply<pb::SnapshotHeldResponse> {
        let server = self.metadata.snapshot_server();
        let response = server.serve_snapshot_held(request.into_inner()).await;
        response.map(Response::new)
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Reply<pb::TransferLeaderResponse> {
        let server = self.metadata.raft_server();
        let response = server.serve_transfer_leader(request.into_inner()).await;
        response.map(Response::new)
    }
}
