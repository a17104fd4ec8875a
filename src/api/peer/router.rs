//! Assembles the gRPC services and HTTP routes of the peer listener.

use tonic::service::Routes;

use crate::api::peer::gate::Gate;
use crate::api::peer::{blobs, gate, previous_release, services, snapshots, tunnels, uploads};
use crate::audit::Audit;
use crate::cluster::repair::Repair;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1::blobs_server::BlobsServer;
use crate::model::proto::peer::v1::cluster_server::ClusterServer;
use crate::model::proto::peer::v1::drills_server::DrillsServer;
use crate::model::proto::peer::v1::members_server::MembersServer;
use crate::model::proto::peer::v1::metadata_server::MetadataServer;
use crate::model::proto::peer::v1::raft_server::RaftServer;
use crate::net::peers::Peers;
use crate::registry::Registry;

/// Maximum gRPC message size. Must match the limit of the client in `net::peers`.
const MAX_MESSAGE_SIZE: usize = 32 << 20;

/// Returns the peer listener's router. `registry` is `None` on a witness and in the simulation,
/// which store no blobs. Other members can read `audit`.
pub fn router(
    metadata: Metadata,
    peers: Peers,
    registry: Option<Registry>,
    audit: Option<Audit>,
    repair: Repair,
    raft_profile: String,
) -> axum::Router {
    let identity = metadata.identity().clone();
    let gate = Gate::new(metadata.clone(), peers.clone());
    let raft = RaftServer::new(services::RaftService {
        metadata: metadata.clone(),
    })
    .max_decoding_message_size(MAX_MESSAGE_SIZE)
    .max_encoding_message_size(MAX_MESSAGE_SIZE);
    let metadata_service = services::MetadataService {
        metadata: metadata.clone(),
        registry: registry.clone(),
        repair,
    };
    let metadata_service =
        MetadataServer::new(metadata_service).max_decoding_message_size(MAX_MESSAGE_SIZE);
    let drills = services::DrillsService {
        peers: peers.clone(),
        registry: registry.clone(),
    };
    let cluster = services::ClusterService {
        identity,
        metadata: metadata.clone(),
        peers: peers.clone(),
        raft_profile,
    };
    let members = services::MembersService {
        metadata: metadata.clone(),
        registry: registry.clone(),
        audit: audit.clone(),
    };
    let mut routes = Routes::new(raft)
        .add_service(MembersServer::new(members).max_decoding_message_size(MAX_MESSAGE_SIZE))
        .add_service(metadata_service)
        .add_service(DrillsServer::new(drills))
        .add_service(ClusterServer::new(cluster));
    if let Some(registry) = &registry {
        routes = routes.add_service(BlobsServer::new(services::BlobsService {
            registry: registry.clone(),
        }));
    }
    let mut router = routes
        .into_axum_router()
        .merge(tunnels::routes(peers))
        .merge(snapshots::routes(metadata.clone()))
        .merge(previous_release::routes(metadata, registry.clone(), audit));
    if let Some(registry) = registry {
        router = router
            .merge(blobs::routes(registry.clone()))
            .merge(uploads::routes(registry));
    }
    router.layer(axum::middleware::from_fn_with_state(
        gate,
        gate::check_caller,
    ))
}
