//! Exposes private upload and delta code to the fuzz targets. Not part of normal builds.

use std::io;

use crate::blobs::Staging;
use crate::db::kv::Tree;
use crate::model::access::{Principal, Who};
use crate::model::oci::RepositoryName;
use crate::model::proto::peer::v1::UploadAnswer;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::uploads::{forward, table};

pub use crate::registry::delta::codec::fuzzing as delta;

/// Decodes a peer's response to a forwarded upload step.
pub fn answered(answer: UploadAnswer) -> Result<u64, Error> {
    forward::decode_answer(answer)
}

/// The table of upload sessions, used by an anonymous client.
pub struct Sessions(table::Sessions);

impl Sessions {
    pub fn load(node: NodeId, tree: Tree, staging: Staging) -> io::Result<Sessions> {
        table::Sessions::load(node, tree, staging).map(Sessions)
    }

    /// Returns the signature part of a session ID.
    pub fn sign(&self, repository: &RepositoryName, random: &str) -> String {
        self.0
            .sign(repository, &Principal::new(Who::Anonymous), random)
    }

    /// Returns the node that owns a session: `Some(None)` for this node, `None` for a malformed ID.
    pub fn owner(&self, id: &str) -> Option<Option<NodeId>> {
        self.0.owner(id).ok()
    }

    /// Returns whether `id` identifies a session in the repository.
    pub fn knows(&self, repository: &RepositoryName, id: &str) -> bool {
        self.0
            .get(repository, &Principal::new(Who::Anonymous), id)
            .is_ok()
    }
}
