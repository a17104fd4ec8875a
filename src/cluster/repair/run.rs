//! Runs the replica repair loop while this node is the leader, and publishes its progress.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::broadcast::error::RecvError;
use tokio::time::MissedTickBehavior;

use crate::cluster::repair::planner::Planner;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1::RepairProgress;
use crate::net::peers::Peers;
use crate::registry::Registry;
use crate::util::locks::Locked;

const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// A handle to the repair loop and its progress. Cheap to clone.
#[derive(Clone, Default)]
pub struct Repair {
    /// The result of the last round. `None` if it failed or this node is not the leader.
    report: Arc<Mutex<Option<Report>>>,
}

#[derive(Clone, Copy)]
struct Report {
    progress: Option<RepairProgress>,
    is_stalled: bool,
    is_routine: bool,
}

impl Repair {
    /// Returns the remaining work, or `None` if there is none or this node is not the leader.
    pub fn progress(&self) -> Option<RepairProgress> {
        self.report()?.progress
    }

    /// Returns whether repair has stopped progressing, or `None` if this node does not run it.
    pub(crate) fn is_stalled(&self) -> Option<bool> {
        Some(self.report()?.is_stalled)
    }

    /// Returns whether this node runs repair, and no replica has been missing for long.
    pub(crate) fn is_routine(&self) -> bool {
        self.report().is_some_and(|report| report.is_routine)
    }

    fn report(&self) -> Option<Report> {
        *self.report.locked()
    }

    fn set_report(&self, report: Option<Report>) {
        *self.report.locked() = report;
    }

    /// Repairs blobs whenever this node leads. `registry` is `None` on a witness, which can lead
    /// but stores no replicas.
    pub async fn run(self, metadata: Metadata, peers: Peers, registry: Option<Registry>) {
        // A panic leaves the report of the previous run behind.
        self.set_report(None);
        let mut tick = tokio::time::interval(ROUND_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            if !metadata.is_leader() {
                continue;
            }
            let term = metadata.status().term;
            let mut planner = Planner::new(&metadata, &peers, registry.as_ref());
            let mut events = metadata.events();
            while metadata.is_leader() && metadata.status().term == term {
                tokio::select! {
                    event = events.recv() => match event {
                        Ok(event) => planner.record_changes(event.blobs),
                        Err(RecvError::Lagged(_)) => planner.recheck_assignments(),
                        Err(RecvError::Closed) => return,
                    },
                    _ = tick.tick() => match planner.run_round().await {
                        Ok(progress) => {
                            let (is_stalled, is_routine) = (planner.is_stalled(), planner.is_routine());
                            self.set_report(Some(Report { progress, is_stalled, is_routine }));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "failed to scan for under-replicated blobs");
                            self.set_report(None);
                        }
                    },
                }
            }
            self.set_report(None);
        }
    }
}
