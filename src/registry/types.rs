//! The request and response types of repository operations.

use std::ops::Range;

use bytes::Bytes;

use crate::blobs::ByteStream;
use crate::model::oci::{Digest, Reference, Tag};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;

/// Where the content of a blob is read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Local,
    Peer(RegionName),
    /// An upstream registry, by its configured name.
    Upstream(String),
}

/// An open blob.
pub struct BlobBody {
    /// The size of the whole blob.
    pub size: u64,
    /// The bytes that `body` contains, which is the whole blob if no range was requested.
    pub range: Range<u64>,
    pub source: Source,
    pub body: ByteStream,
}

/// The conditions of a manifest write (RFC 9110, section 13.1). Each entry is a digest or `*`.
#[derive(Clone, Debug, Default)]
pub struct Precondition {
    pub if_match: Vec<String>,
    pub if_none_match: Vec<String>,
}

impl Precondition {
    pub(super) fn into_proto(self) -> Option<pb::Precondition> {
        let has_conditions = !self.if_match.is_empty() || !self.if_none_match.is_empty();
        has_conditions.then_some(pb::Precondition {
            if_match: self.if_match,
            if_none_match: self.if_none_match,
        })
    }
}

/// A request to push a manifest.
pub struct PutManifest {
    pub reference: Reference,
    /// Additional tags, which are set atomically with the push.
    pub tags: Vec<Tag>,
    pub content_type: Option<String>,
    pub bytes: Bytes,
    pub precondition: Precondition,
}

/// The result of a manifest push.
#[derive(Debug)]
pub struct ManifestPut {
    pub digest: Digest,
    pub subject: Option<Digest>,
    pub tags: Vec<Tag>,
    /// The Raft log index of the push.
    pub index: u64,
    pub warnings: Vec<String>,
}

/// The ID of an upload session, which the client sees in `Location`. It names the owning node, so
/// that any node can forward requests, and is signed, so that it cannot be forged.
pub type UploadId = String;
