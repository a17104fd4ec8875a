//! Errors from opening the blob store and from reading a blob.
//!
//! Adopting a directory or bucket prefix takes it over from its previous owner.

use std::io;
use std::path::PathBuf;

/// An error that prevents the blob store from opening.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("failed to open the blob store at {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A request to the bucket failed. `why` includes all underlying causes.
    #[error("failed to use bucket {name}: {why}")]
    Bucket { name: String, why: String },
    #[error("a standby must use its region's bucket, but no node has used {0} yet")]
    Unused(String),
    #[error("{name} belongs to {owner}, so this node has left it unchanged")]
    PrefixInUse { name: String, owner: String },
    /// The node would create a cluster on a used blob store.
    #[error("{0} belongs to another cluster, so this node has left it unchanged")]
    OtherCluster(String),
    #[error(
        "cannot adopt {name} because its owner, {owner}, {reason}; give this cluster its own \
         prefix for each region"
    )]
    OwnerIsLive {
        name: String,
        owner: String,
        reason: &'static str,
    },
    #[error("a standby must use its region's bucket, but {name} belongs to {owner}")]
    StandbyPrefix { name: String, owner: String },
    #[error("a standby must use its region's bucket, but none is configured; set `blobs.store`")]
    NoBucket,
    #[error("this node's blobs are stored in {found}, but its configuration specifies {expected}")]
    OtherPlace { found: String, expected: String },
    #[error(
        "the blob store at {path} belongs to node {found}, but the metadata belongs to node \
         {expected}; mount the matching volumes, or start with both empty; if this node replaces \
         the removed node {found}, start once with `adopt_blobs = true` under [node] (`--adopt-blobs`) to adopt its intact blobs"
    )]
    OtherNode {
        path: PathBuf,
        found: String,
        expected: String,
    },
}

/// An error from opening a blob for reading.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("blob is not stored on this node")]
    Unknown,
    #[error("failed to read a blob")]
    Io(#[source] io::Error),
}
