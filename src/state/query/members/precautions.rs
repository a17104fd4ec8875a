//! Reads the *precautions* of a restore or recovery: the regions that pushes wait for, and the
//! replication rules and webhooks that are paused.

use std::io;

use serde::Serialize;

use crate::state::keys;
use crate::state::machine::members::lineage::is_webhook_paused;
use crate::state::query::view::View;

/// What a restored or recovered cluster waits for.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Precautions {
    /// The regions that count toward `ack`, and have yet to join.
    pub awaited_regions: Vec<String>,
    pub paused_rules: Vec<String>,
    pub paused_webhooks: Vec<String>,
}

impl View {
    pub(crate) fn precautions(&self) -> io::Result<Precautions> {
        let mut awaited = self.awaited_nodes()?;
        // The placeholder of a remote region has never started.
        awaited.retain(|node| node.keeps_blobs() && node.boot > 0);
        Ok(Precautions {
            awaited_regions: awaited.iter().map(|it| it.region.to_string()).collect(),
            paused_rules: self.rules_paused_by_restore()?,
            paused_webhooks: self.paused_webhooks()?,
        })
    }

    /// Returns the replication rules that a restore or recovery has paused, and nobody has resumed.
    pub(crate) fn rules_paused_by_restore(&self) -> io::Result<Vec<String>> {
        let Some(paused) = self.get(keys::RULES_PAUSED_BY_RESTORE)? else {
            return Ok(Vec::new());
        };
        let mut rules = self.records(keys::REPLICATION_RULES)?;
        rules.retain(|(name, record)| paused.covers(name, record));
        Ok(rules.into_iter().map(|(name, _)| name).collect())
    }

    pub(crate) fn paused_webhooks(&self) -> io::Result<Vec<String>> {
        let mut webhooks = self.records(keys::WEBHOOKS)?;
        webhooks.retain(|(_, record)| is_webhook_paused(record));
        Ok(webhooks.into_iter().map(|(name, _)| name).collect())
    }
}
