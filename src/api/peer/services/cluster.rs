//! The `Cluster` gRPC service: pings, joining, and certificate enrollment.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use crate::api::peer::services::request::{Reply, caller};
use crate::cluster::enrollment;
use crate::cluster::enrollment::SignError;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::cluster_server::Cluster;
use crate::model::topology::{NodeId, Role};
use crate::model::wire::Wire as _;
use crate::net::certs::{PeerCertificate, Wire};
use crate::net::peers::envelope::Invitation;
use crate::net::peers::{Identity, Peers, fingerprint, previous_release};
use crate::util::budget::Budget;
use crate::util::clock::wall_ms;

/// Time limit for a join request that is forwarded to the leader.
const FORWARDED_JOIN_TIMEOUT: Duration = Duration::from_secs(55);

/// Returns the caller's TLS certificate, if it presented one.
fn certificate<T>(request: &Request<T>) -> Option<Arc<PeerCertificate>> {
    match request.extensions().get::<Wire>() {
        Some(Wire::Tls(certificate)) => certificate.clone(),
        _ => None,
    }
}

fn join_refused(reason: String) -> Response<pb::JoinResponse> {
    Response::new(pb::JoinResponse {
        result: Some(pb::join_response::Result::Refused(reason)),
        ..pb::JoinResponse::default()
    })
}

pub struct ClusterService {
    pub identity: Identity,
    pub metadata: Metadata,
    pub peers: Peers,
    pub raft_profile: String,
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    /// Responds to a ping with this node's identity, wall clock, health and known address changes
    /// (`moved`). `lineage` changes when the cluster is recovered, and `boot` counts this node's
    /// starts.
    async fn hello(&self, mut request: Request<pb::HelloRequest>) -> Reply<pb::HelloResponse> {
        previous_release::read_hello_request(&mut request);
        let request = request.into_inner();
        let mut hello = pb::HelloResponse {
            node: self.identity.node().0,
            boot: self.identity.boot(),
            moved: self.peers.moves(),
            wall_ms: wall_ms(),
            ..pb::HelloResponse::default()
        };
        let health = self.peers.own_health();
        if request.known_health != fingerprint(&health) {
            let cluster = self.identity.cluster();
            (hello.cluster_id, hello.lineage) =
                cluster.map_or_else(Default::default, |c| (c.cluster_id, c.lineage));
            (hello.raft_profile, hello.health) = (self.raft_profile.clone(), Some(health));
        }
        hello.conditions_digest = self.metadata.findings().latest().digest;
        if let Some(writer) = request.blob_writer {
            let read = self
                .metadata
                .confirmed_read(Budget::default(), move |view| view.kinship(NodeId(writer)));
            let kinship = Box::pin(read)
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?
                .value;
            hello.kinship = Some(kinship.to_wire());
        }
        let mut response = Response::new(hello);
        previous_release::add_to_hello_response(&self.peers, &mut response);
        Ok(response)
    }

    /// Validates a join request and admits the node. A follower forwards it to the leader, once.
    async fn join(&self, request: Request<pb::JoinRequest>) -> Reply<pb::JoinResponse> {
        use pb::join_response::Result as Answer;
        let from = caller(&request)?;
        // An older leader would admit the node, although it cannot serve in that cluster.
        self.metadata
            .check_migrated()
            .map_err(Status::unavailable)?;
        let certificate = certificate(&request);
        let join = request.into_inner();
        if let Some(certificate) = certificate.filter(|_| from.0 == join.node) {
            let region = join.info.as_ref().map_or("", |info| info.region.as_str());
            if certificate.region.as_str() != region {
                let reason = format!(
                    "the joining node's certificate is for region {}, but the node is joining \
                     region {region:?}; use a certificate issued for that region",
                    certificate.region
                );
                return Ok(join_refused(reason));
            }
        }
        if join.raft_profile != self.raft_profile {
            let reason = format!(
                "the cluster uses Raft profile {:?}, but the joining node uses {:?}; set \
                 `[raft] profile` to match the cluster",
                self.raft_profile, join.raft_profile
            );
            return Ok(join_refused(reason));
        }
        let token_record = self.metadata.view().joined_by(NodeId(join.node));
        let token_record = token_record.map_err(|error| Status::internal(error.to_string()))?;
        if let (Some(token_record), Some(info)) = (token_record, &join.info)
            && token_record.role() != info.role()
        {
            let reason = format!(
                "the join token is for a {}, but the node is joining as a {}",
                Role::from(token_record.role()),
                Role::from(info.role())
            );
            return Ok(join_refused(reason));
        }
        let response = self.metadata.admission().serve_join(join.clone()).await;
        let leader = match &response.result {
            Some(Answer::NotLeader(not_leader)) if from.0 == join.node => NodeId(not_leader.leader),
            _ => return Ok(Response::new(response)),
        };
        let Some((_, address)) = self.peers.address(leader) else {
            return Ok(Response::new(response));
        };
        let forwarded = self.peers.join(&address, join, FORWARDED_JOIN_TIMEOUT);
        match forwarded.await {
            Ok(response) => Ok(Response::new(response)),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Issues a certificate to a joining node. Any member can serve this call. The authentication
    /// middleware has already verified the join token.
    async fn enroll(&self, request: Request<pb::EnrollRequest>) -> Reply<pb::EnrollResponse> {
        // The `Invitation` holds the join token that the caller presented.
        let Some(join_token) = request.extensions().get::<Invitation>().cloned() else {
            return Err(Status::failed_precondition(
                "a join token is required to request a certificate; an enrolled node renews its own certificate",
            ));
        };
        let issued =
            enrollment::handle_enroll_request(&self.metadata, &join_token, request.into_inner())
                .await;
        issued.map(Response::new).map_err(|error| match error {
            SignError::Refused(reason) => Status::failed_precondition(reason),
            SignError::Unavailable(reason) => Status::unavailable(reason),
            SignError::Io(error) => {
                tracing::error!(%error, "failed to read the cluster CA");
                Status::internal("this node cannot read its metadata store")
            }
        })
    }
}
