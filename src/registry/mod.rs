//! The registry logic: manifests, blobs and uploads, independent of HTTP and gRPC.
//!
//! [`Registry`] builds the components and hands out a [`Repository`] for each authorized request.
//! A component owns its state and holds only the components that it calls. From the bottom up:
//!
//! | Module | Components | Responsibility |
//! |---|---|---|
//! | `local` | `LocalNode`, `LocalBlobs` | This node's role, files and receipts |
//! | `links` | `Links` | Which repository may read which blob |
//! | `engine` | `Pacers` | Pacing and scheduling of range transfers between regions |
//! | `delta` | `Deltas` | Transfers of a blob as its difference from a similar blob |
//! | `pull` | `BlobFetcher`, `Prefetcher`, `PullTracker`, `PullRecords` | Blob reads from any region; last-pull times; who pulled |
//! | `push` | `Replicator`, `ManifestWriter` | Replication of pushed blobs; manifest commits |
//! | `uploads` | `Uploads` | Upload sessions |
//! | `upstream` | `UpstreamCache`, `Claims` | The pull-through cache |
//! | `gc` | `GarbageCollector` | Deletion of unreferenced blobs |
//! | `placement` | `Inventory`, `Repairer`, `FirstFill`, `Evictor`, `Drain` | Which blobs this node stores |
//! | `scrub` | `Scrubber` | Integrity checks |
//! | `storage` | `StorageBackend` | Bucket health, ownership and migration |
//! | `repository`, `admission` | [`Repository`] | OCI operations and pull policies |
//!
//! A link is a repository's permission to read a blob. A receipt is a node's promise that it has
//! synced a blob and will keep it for a while.
//!
//! A few leaf modules also serve lower components: `upstream::origin`, `upstream::claims`,
//! `placement::queue`, `scrub::state`, `gc::passes`, `admission::cache` and
//! `admission::inspection`.
//!
//! Invariants: every access to a repository is authorized. A blob is served only through a
//! repository that links it. A push is acknowledged only with receipts from enough regions (D3).
//! Peers are served from local data only (F5). Work that must not be left half done continues if
//! its client disconnects.

mod admission;
mod background;
mod delta;
mod engine;
mod error;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod gc;
mod handle;
mod links;
mod local;
mod placement;
mod pull;
mod push;
mod range;
mod readiness;
mod repository;
pub(crate) mod scrub;
mod server_errors;
mod space;
mod start;
mod storage;
mod types;
mod uploads;
mod upstream;

pub(crate) use admission::check::ManifestRequest;
pub(crate) use admission::sigstore::normalize_roots;
pub(crate) use delta::bases::MAX_CANDIDATES;
pub(crate) use delta::records::FramesRequest;
pub use error::Error;
pub(crate) use handle::Registry;
pub(crate) use placement::first_fill::record::begin_first_fill;
pub use range::{RangeSpec, resolve_all};
pub(crate) use readiness::DRAINING;
pub(crate) use repository::client::ClientRequest;
pub(crate) use repository::copy::CopyRequest;
pub(crate) use repository::handle::Repository;
pub(crate) use repository::reports::Report;
pub(crate) use server_errors::{FailedRequest, RequestStep};
pub(crate) use start::Parts;
pub(crate) use storage::ownership::region_state;
pub(crate) use types::{BlobBody, ManifestPut, Precondition, PutManifest, Source};
pub use uploads::forward::answer;
pub(crate) use uploads::service::{Chunk, Step};

pub(crate) use crate::blobs::ByteStream;
pub(crate) use crate::model::access::Action;
pub(crate) use upstream::readings::{Reading, Requested};
