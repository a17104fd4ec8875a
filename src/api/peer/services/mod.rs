//! The gRPC services of the peer protocol. Each method validates its request and delegates.

mod blobs;
mod cluster;
mod drills;
mod members;
mod metadata;
mod raft;
mod request;

pub use blobs::BlobsService;
pub use cluster::ClusterService;
pub use drills::DrillsService;
pub use members::MembersService;
pub use metadata::MetadataService;
pub use raft::RaftService;
