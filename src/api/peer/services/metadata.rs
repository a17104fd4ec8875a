//! The `Metadata` gRPC service: forwarded proposals, commit and applied indexes, and node status.

use tonic::{Request, Response, Status};

use crate::api::peer::previous_release;
use crate::api::peer::services::request::{Reply, caller};
use crate::cluster::node_status::{node_status, status_extras};
use crate::cluster::repair::Repair;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::metadata_server::Metadata as MetadataRpc;
use crate::model::wire::Wire;
use crate::registry::Registry;

pub struct MetadataService {
    pub metadata: Metadata,
    pub registry: Option<Registry>,
    pub repair: Repair,
}

impl MetadataService {
    fn status(&self) -> Result<pb::NodeStatusResponse, Status> {
        let status = node_status(&self.metadata, self.registry.as_ref(), &self.repair);
        status.map_err(|error| Status::internal(error.to_string()))
    }
}

#[tonic::async_trait]
impl MetadataRpc for MetadataService {
    /// Proposes a write that another node forwarded to this node as the leader.
    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Reply<pb::ProposeResponse> {
        let from = caller(&request)?;
        let handler = self.metadata.proposer();
        let response = handler.serve_propose(from, request.into_inner());
        Ok(Response::new(response.await))
    }

    /// Reports the leader's commit index, which tells the caller whether its state is current.
    async fn commit_index(
        &self,
        request: Request<pb::CommitIndexRequest>,
    ) -> Reply<pb::CommitIndexResponse> {
        let from = caller(&request)?;
        let handler = self.metadata.leader_role();
        let response = handler.serve_commit_index(from, request.into_inner());
        Ok(Response::new(response.await))
    }

    async fn applied(&self, request: Request<pb::AppliedRequest>) -> Reply<pb::AppliedResponse> {
        let handler = self.metadata.raft_server();
        let response = handler.serve_applied(request.into_inner());
        Ok(Response::new(response.await))
    }

    async fn node_status(
        &self,
        request: Request<pb::NodeStatusRequest>,
    ) -> Reply<pb::NodeStatusResponse> {
        let mut response = Response::new(self.status()?);
        previous_release::add_to_status_response(
            &self.metadata,
            self.registry.as_ref(),
            &self.repair,
            request.metadata(),
            response.metadata_mut(),
        )
        .await;
        Ok(response)
    }

    async fn full_status(
        &self,
        _request: Request<pb::FullStatusRequest>,
    ) -> Reply<pb::FullStatusResponse> {
        Ok(Response::new(pb::FullStatusResponse {
            status: Some(self.status()?),
            extras: status_extras(&self.metadata, self.registry.as_ref(), &self.repair).to_wire(),
        }))
    }

    async fn verify_arbiter(
        &self,
        request: Request<pb::VerifyArbiterRequest>,
    ) -> Reply<pb::VerifyArbiterResponse> {
        let response = self.metadata.arbiter().serve_verify(request.into_inner());
        Ok(Response::new(response.await))
    }

    async fn test_connections(
        &self,
        request: Request<pb::TestConnectionsRequest>,
    ) -> Reply<pb::TestConnectionsResponse> {
        let tests_addresses = request.into_inner().tests_addresses;
        let tests = self.metadata.peers().test_connections_now(tests_addresses);
        Ok(Response::new(tests.await.to_wire()))
    }
}
