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

mod adopt_store;
mod assembly;
mod backend;
mod blob;
mod bucket;
#[cfg(test)]
mod bucket_tests;
mod cache;
mod checksums;
mod claim;
mod connect;
#[cfg(test)]
mod connect_tests;
mod credentials;
mod error;
mod evict;
mod failure;
#[cfg(test)]
mod failure_tests;
mod fence;
mod files;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod health;
#[cfg(test)]
mod health_tests;
pub(crate) mod location;
mod locks;
mod lookup;
mod marker;
mod migrate;
#[cfg(test)]
mod migrate_tests;
mod open_file;
mod ownership;
#[cfg(test)]
mod ownership_tests;
mod pins;
mod probe;
mod quarantine;
mod range_set;
mod reconcile;
mod recover;
mod repair;
mod space;
mod staging;
#[cfg(test)]
mod stall_tests;
mod store;
mod store_error;
mod suspects;
#[cfg(test)]
mod tests;
mod to_disk;
mod upload;
mod upload_reader;
mod verify;

pub use adopt_store::{Adopted, adopt_store};
pub(crate) use assembly::{Assembly, CopyError};
pub use backend::{Access, Address, Backend};
pub use bucket::Bucket;
pub use checksums::has_digest;
pub use claim::{Claim, recorded_bucket};
pub(crate) use claim::{RegionState, Startup, clear_unused_bucket};
pub use connect::{Connected, connect};
pub(crate) use credentials::aws_credentials;
pub use error::{OpenError, ReadError};
pub(crate) use failure::Failure;
pub use files::{SHARD_COUNT, StoredBlob, list_shard, relative_path};
pub(crate) use files::{has_blobs, has_damaged_owner, owner, set_owner};
pub use location::MigrationDirection;
pub(crate) use locks::DigestLocks;
pub(crate) use marker::Decision;
pub(crate) use ownership::Ownership;
pub use pins::Pins;
pub use quarantine::Quarantined;
pub(crate) use range_set::RangeSet;
pub use staging::Staging;
pub use store::{BadCopy, BlobStore, ByteStream};
pub(crate) use store_error::{StoreError, classify};
pub use upload::{FinishError, Staged, Upload};
pub use upload_reader::{Progress, UploadReader};
pub use verify::{Verification, VerificationResult};

#[doc(hidden)]
pub use crate::compat::aliases::blobs::*;
