//! Stores the operator's decisions about this node's lineage, and describes the node to its rivals.

use std::io;

use crate::consensus::handle::Metadata;
use crate::consensus::membership::identity;
use crate::model::lineage::{Decisions, RESTORE_ACTOR, Standing};

impl Metadata {
    pub(crate) async fn save_decisions(&self, decisions: &Decisions) -> io::Result<()> {
        identity::store_decisions(&self.store(), decisions).await
    }

    pub(crate) fn standing(&self) -> io::Result<Standing> {
        let (identity, view) = (self.identity(), self.view());
        let decisions = identity.decisions().clone();
        let (cluster_id, lineage) = identity
            .cluster()
            .map(|own| (own.cluster_id, own.lineage))
            .unwrap_or_default();
        let restored_at_ms = view.restore_record()?.map_or(0, |it| it.at_ms);
        Ok(Standing {
            restored_at_ms,
            node: identity.node().0,
            address: identity.peer_address().to_owned(),
            cluster_id,
            lineage,
            reinstated: decisions.reinstated,
            has_quorum: self.has_recent_quorum() && decisions.yielded_to.is_none(),
            is_new_restore: restored_at_ms > 0
                || view
                    .collection_pause()?
                    .is_some_and(|pause| pause.actor == RESTORE_ACTOR),
            members: view.nodes()?.len(),
        })
    }
}
