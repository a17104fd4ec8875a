//! Tracks the period for which every serving node has reported its pulls.
//!
//! Before anything is deleted for being idle, `CollectPulls` opens a round that each serving
//! node must answer. Nodes send no heartbeats, so an idle cluster writes nothing.

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};

impl Apply<'_> {
    /// Starts the covered period, or opens a round that extends it.
    pub fn collect_pulls(&mut self, collect: &pb::CollectPulls) -> Decision {
        let mut record = pb::PullCoverageRecord {
            since_ms: collect.at_ms,
            until_ms: collect.at_ms,
            round: self.index,
            pending: Vec::new(),
        };
        if let Some(previous) = self.tx.get(keys::PULL_COVERAGE)? {
            let nodes = self.nodes()?.into_iter();
            let serving = nodes.filter(|node| node.role.serves_registry());
            record.pending = serving.map(|node| node.id.0).collect();
            record.since_ms = previous.since_ms;
        }
        self.tx.put(keys::PULL_COVERAGE, &record);
        Ok(DONE)
    }

    /// Records the proposer's answer, unless a later round has been opened.
    pub fn pulls_reported(&mut self, reported: &pb::PullsReported) -> Decision {
        let record = self.tx.get(keys::PULL_COVERAGE)?;
        if let Some(mut record) = record.filter(|record| record.round == reported.round) {
            record.pending.retain(|node| *node != self.proposer.0);
            self.tx.put(keys::PULL_COVERAGE, &record);
        }
        Ok(DONE)
    }

    /// Ends the covered period, because pulls may have been lost with a node or by a restore.
    pub fn reset_pull_coverage(&mut self) {
        self.tx.delete(keys::PULL_COVERAGE);
    }
}
