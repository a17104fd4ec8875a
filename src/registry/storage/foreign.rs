//! Keeps the adopted blobs of another cluster until an administrator releases them.
//!
//! The mark moves from the blob directory to the replicated state, where it survives a failover and
//! the loss of a cache volume.

use crate::blobs::foreign;
use crate::model::conditions::codes;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::storage::backend::StorageBackend;
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;

impl StorageBackend {
    /// Replicates a local mark, and updates the warning in the status.
    pub(super) async fn report_foreign_blobs(&self) -> Result<(), Error> {
        let node = &self.node;
        node.metadata
            .findings()
            .set_notice(codes::ADOPTED_BLOBS, node.foreign_blobs_warning()?);
        if may_block(|| foreign::is_marked(node.blobs.root()))? {
            self.record_foreign_blobs(true).await?;
        }
        Ok(())
    }

    pub(super) async fn record_foreign_blobs(&self, is_foreign: bool) -> Result<(), Error> {
        let node = &self.node;
        let Some(own) = node.record()? else {
            return Ok(());
        };
        let store = own.store.0;
        let command = Body::MarkForeign(pb::MarkForeign { store, is_foreign });
        node.commit(command, Budget::default()).await?;
        // The local state may lag behind the commit. The next round then removes the file.
        if !is_foreign || node.view().has_foreign_blobs(own.store)? {
            may_block(|| foreign::set_marked(node.blobs.root(), false))?;
        }
        node.metadata
            .findings()
            .set_notice(codes::ADOPTED_BLOBS, node.foreign_blobs_warning()?);
        Ok(())
    }
}
