//! Content-addressed blob storage for one node, on local disk or in an object storage bucket.
//!
//! [`BlobStore`] is the entry point. New data enters through [`Staging`], and is stored under a
//! digest only after this node has computed that digest from the data (F2).
//!
//! The blob directory contains:
//!
//! - `ALGORITHM/ab/HEX`: a blob, with its block checksums in `HEX.crc`
//! - `staging/`: uploads in progress
//! - `quarantine/`: corrupt blobs
//! - `node`: the ID of the node that owns the directory
//!
//! If the blobs are stored in a bucket, the file `bucket` names it, and the blob files are a cache:
//! each is a sparse file with the length of its object.
//!
//! The volume can stall, so no async thread writes to it. Writes that a client waits for fail when
//! it stalls, and reads skip their writes.

mod corruption;
mod disk;
mod disk_cache;
mod error;
pub(crate) mod file_tree;
pub(crate) mod foreign;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod incoming;
pub(crate) mod migration;
mod object_storage;
mod peek;
mod prefix_owner;
#[cfg(test)]
mod stall_tests;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use disk::adopt_store::adopt_store;
pub use disk::files::relative_path;
pub(crate) use disk::files::{SHARD_COUNT, StoredBlob, list_shard};
pub(crate) use disk::files::{has_blobs, has_damaged_owner, owner, set_owner};
pub(crate) use disk::locks::DigestLocks;
pub(crate) use disk::quarantine::Quarantined;
pub(crate) use disk::space::{HEADROOM_BYTES, SpaceNeed, SpaceRequest};
pub(crate) use disk::verify::{Verification, VerificationResult};
pub(crate) use disk_cache::failure::Failure;
pub(crate) use error::{OpenError, ReadError};
pub(crate) use incoming::assembly::{Assembly, CopyError};
pub(crate) use incoming::range_set::RangeSet;
pub(crate) use incoming::staging::Staging;
pub(crate) use incoming::upload::{FinishError, Staged, Upload};
pub(crate) use incoming::upload_reader::{Progress, UploadReader};
pub(crate) use migration::location::MigrationDirection;
pub(crate) use object_storage::backend::{Access, Address, Backend};
pub(crate) use object_storage::bucket::Bucket;
pub(crate) use object_storage::conditional::ConditionalBucket;
pub(crate) use object_storage::connect::{Connected, connect};
pub(crate) use object_storage::credentials::aws_credentials;
pub(crate) use object_storage::store_error::StoreError;
pub(crate) use prefix_owner::claim::{Claim, recorded_bucket};
pub(crate) use prefix_owner::claim::{RegionState, Startup, clear_unused_bucket};
pub(crate) use prefix_owner::marker::Decision;
pub(crate) use prefix_owner::ownership::Ownership;
pub(crate) use store::{BadCopy, BlobStore, ByteStream};
