//! Stores the history and the schedule of drills.
//!
//! An *attempt* is a drill without a result: it was refused or aborted, or is still running.
//!
//! Invariants:
//! - An attempt evicts no result, and no attempt of another member region.
//! - Only a result counts as a region's drill for the schedule.
//! - A region inherits no drill from a removed region of the same name.
//! - Attempts and the schedule exist from cluster version 19. Without them, storing a result writes
//!   the same bytes as in earlier versions.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_SAFE_DEFAULTS;

/// The number of results to retain.
pub(crate) const MAX_DRILL_REPORTS: usize = 100;
/// The number of attempts to retain for each region, besides a running drill.
pub(crate) const MAX_ATTEMPTS_PER_REGION: usize = 10;
pub(super) const MAX_REPORT_BYTES: usize = 64 << 10;

/// Returns the regions that a schedule drills in turn, which are all but the witnesses.
pub(crate) fn regions_to_drill(nodes: &[NodeInfo]) -> BTreeSet<String> {
    let serving = nodes
        .iter()
        .filter(|node| node.target_role().serves_registry());
    serving.map(|node| node.region.to_string()).collect()
}

impl Apply<'_> {
    /// Stores the report of a drill that has passed or failed, in place of its attempt.
    pub(super) fn store_drill_result(&mut self, id: &str, report: Bytes) -> io::Result<()> {
        let mut results = Vec::new();
        for (key, value) in self.tx.scan(keys::DRILLS)? {
            match value.decode()?.attempt {
                None => results.push(key),
                Some(attempt) if attempt.id == id => {
                    self.tx.delete(key);
                    self.count_for_schedule(attempt)?;
                }
                Some(_) => {}
            }
        }
        let excess = (results.len() + 1).saturating_sub(MAX_DRILL_REPORTS);
        for key in results.into_iter().take(excess) {
            self.tx.delete(key);
        }
        let record = pb::DrillRecord {
            report,
            attempt: None,
        };
        self.tx.put(keys::drill(self.index), &record);
        Ok(())
    }

    /// Detaches the stored drills from `region`, to which a node is being added, unless the region has
    /// other nodes or awaits this one as a replacement.
    pub(super) fn restart_drill_history(&mut self, region: &str) -> io::Result<()> {
        if !self.supports(VERSION_WITH_SAFE_DEFAULTS)?
            || !self.tx.has_any(keys::DRILLS)?
            || self.awaited_settings()?.contains_key(region)
            || self
                .nodes()?
                .iter()
                .any(|node| node.region.as_str() == region)
        {
            return Ok(());
        }
        self.tx.put(keys::drills_since(region), &self.index);
        if let Some(mut schedule) = self.tx.get(keys::DRILL_SCHEDULE)? {
            schedule.waiting_since_ms.remove(region);
            self.tx.put(keys::DRILL_SCHEDULE, &schedule);
        }
        Ok(())
    }

    fn count_for_schedule(&mut self, completed: pb::DrillAttempt) -> io::Result<()> {
        if let Some(mut schedule) = self.tx.get(keys::DRILL_SCHEDULE)? {
            let waiting = &mut schedule.waiting_since_ms;
            waiting.insert(completed.region, completed.began_ms);
            self.tx.put(keys::DRILL_SCHEDULE, &schedule);
        }
        Ok(())
    }

    /// Replaces the report of an attempt, or adds the attempt. Adding one evicts the oldest attempts
    /// of its region, and those of regions that are no members.
    pub(crate) fn record_drill_attempt(&mut self, command: &pb::RecordDrillAttempt) -> Decision {
        if command.report.len() > MAX_REPORT_BYTES {
            return Err(refusal::drill_report_too_large(MAX_REPORT_BYTES).into());
        }
        let new = command.attempt.clone().unwrap_or_default();
        let nodes = self.nodes()?;
        let cluster = self.tx.get(keys::CLUSTER)?;
        let running = cluster.and_then(|cluster| cluster.maintenance);
        let mut of_same_region = Vec::new();
        let mut evicted = Vec::new();
        for (key, value) in self.tx.scan(keys::DRILLS)? {
            let Some(stored) = value.decode()?.attempt else {
                continue;
            };
            if stored.id == new.id {
                let record = pb::DrillRecord {
                    report: command.report.clone(),
                    attempt: Some(stored),
                };
                self.tx.put(key, &record);
                return Ok(DONE);
            }
            if running.as_ref().is_some_and(|drill| drill.id == stored.id) {
                continue;
            }
            let mut members = nodes.iter();
            if !members.any(|node| node.region.as_str() == stored.region) {
                evicted.push(key);
            } else if stored.region == new.region {
                of_same_region.push(key);
            }
        }
        if command.only_replace {
            return Ok(DONE);
        }
        let excess = (of_same_region.len() + 1).saturating_sub(MAX_ATTEMPTS_PER_REGION);
        evicted.extend(of_same_region.into_iter().take(excess));
        for key in evicted {
            self.tx.delete(key);
        }
        let record = pb::DrillRecord {
            report: command.report.clone(),
            attempt: Some(new),
        };
        self.tx.put(keys::drill(self.index), &record);
        Ok(DONE)
    }

    /// Records a run of the schedule, from which on any new region waits for its drill.
    pub(crate) fn schedule_drills(&mut self, command: &pb::ScheduleDrills) -> Decision {
        if command.interval_ms == 0 {
            self.tx.delete(keys::DRILL_SCHEDULE);
            return Ok(DONE);
        }
        let previous = self.tx.get(keys::DRILL_SCHEDULE)?.unwrap_or_default();
        let waiting = regions_to_drill(&self.nodes()?).into_iter().map(|region| {
            let since_ms = previous.waiting_since_ms.get(&region).copied();
            (region, since_ms.unwrap_or(command.at_ms))
        });
        let schedule = pb::DrillScheduleRecord {
            interval_ms: command.interval_ms,
            last_run_ms: command.at_ms,
            waiting_since_ms: waiting.collect(),
        };
        self.tx.put(keys::DRILL_SCHEDULE, &schedule);
        Ok(DONE)
    }
}
