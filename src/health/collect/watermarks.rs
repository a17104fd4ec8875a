//! Keeps this node's watermarks current: the time up to which each region has its replicas.
//!
//! An observation reads the placement records and a bounded number of blobs, however large the
//! registry is. `health/backlogs.rs` has the rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use crate::consensus::Metadata;
use crate::consensus::state_machine::handle::AppliedEvent;
use crate::health::backlogs::{Backlogs, MAX_TRACKED_BLOBS};
use crate::health::inputs::StatusInputs;
use crate::model::oci::Digest;
use crate::state::query::ReplicaOutlook;
use crate::util::disk_io::may_block;

pub(super) struct Watermarks {
    metadata: Metadata,
    events: Receiver<AppliedEvent>,
    backlogs: Backlogs,
}

impl Watermarks {
    pub fn new(metadata: Metadata) -> Watermarks {
        Watermarks {
            events: metadata.events(),
            metadata,
            backlogs: Backlogs::default(),
        }
    }

    /// Observes the pending replicas, and publishes the result in this node's report.
    pub fn observe(&mut self) -> io::Result<()> {
        // Old metadata does not list the blobs that a region has missed since.
        if !self.metadata.is_current() {
            return Ok(());
        }
        let now_ms = self.metadata.wall_ms();
        // A blob that changes after it was counted must not be mistaken for one of those counted.
        let changed = self.changed_blobs();
        let view = self.metadata.view();
        let shares = view.region_shares()?.into_iter();
        let pending =
            BTreeMap::from_iter(shares.map(|(region, share)| (region, share.wanted_blobs)));
        let rules = view.copy_rules()?;
        let nodes = view.nodes()?;
        let receivers = |digest: &Digest| -> io::Result<BTreeSet<_>> {
            let Some(blob) = view.blob(digest)?.filter(|blob| blob.refs > 0) else {
                return Ok(BTreeSet::new());
            };
            let replicas = blob.replica_holders();
            let receivers = pending.keys().filter(|region| {
                ReplicaOutlook::of(region, &replicas, &blob.wanted, &rules, &nodes)
                    == ReplicaOutlook::Expected
            });
            Ok(receivers.cloned().collect())
        };
        may_block(|| self.backlogs.observe(now_ms, &pending, changed, receivers))?;
        let mut latest = self.metadata.findings().latest();
        latest.report.complete_as_of_ms = self.backlogs.watermarks();
        latest.report.tracks_replicas_since_ms.get_or_insert(now_ms);
        Ok(())
    }

    /// Adopts what the other nodes have observed, for example while this node was down.
    pub fn adopt(&mut self, inputs: &StatusInputs) {
        for report in inputs.reports.values() {
            self.backlogs.adopt(&report.complete_as_of_ms);
        }
    }

    /// Returns the blobs that have changed most recently since the last call.
    fn changed_blobs(&mut self) -> VecDeque<Digest> {
        let mut changed = VecDeque::new();
        // The bound lets the loop end while new entries keep arriving.
        for _ in 0..=self.events.len() {
            match self.events.try_recv() {
                Ok(event) => changed.extend(event.blobs),
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
            changed.drain(..changed.len().saturating_sub(MAX_TRACKED_BLOBS));
        }
        changed
    }
}
