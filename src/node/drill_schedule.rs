//! Registers the drill schedule that `drills.interval` declares.
//!
//! Each scheduled run registers the schedule too. Only this module makes the drills of a job that never
//! runs overdue.
//!
//! Invariant: a restart postpones no region's deadline, because the state retains since when it waits.

use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::Metadata;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::util::budget::Budget;
use crate::util::clock::milliseconds;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Registration {
    metadata: Metadata,
    interval: Duration,
    is_done: bool,
}

impl Registration {
    async fn attempt(&mut self) -> anyhow::Result<()> {
        let metadata = &self.metadata;
        // The cluster can store a schedule only after the upgrade is finalized.
        if self.is_done || !metadata.is_current() || !metadata.view().has_safe_defaults()? {
            return Ok(());
        }
        let command = Body::ScheduleDrills(pb::ScheduleDrills {
            interval_ms: milliseconds(self.interval),
            at_ms: metadata.wall_ms(),
        });
        metadata.commit(command, Budget::default()).await?;
        self.is_done = true;
        Ok(())
    }
}

/// Registers the schedule once, as soon as the cluster accepts it. Repeating that would undo
/// `drill unschedule`, and nodes with different intervals would keep overwriting each other's.
pub(super) fn start_registering(interval: Duration, metadata: &Metadata, tasks: &Tasks) {
    let registration = Registration {
        metadata: metadata.clone(),
        interval,
        is_done: false,
    };
    Loop::restarting(tasks, "drill-schedule").every(RETRY_INTERVAL, registration, |registration| {
        registration.attempt().boxed()
    });
}
