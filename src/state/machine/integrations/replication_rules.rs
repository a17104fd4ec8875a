//! Applies the commands for replication rules: their settings, and the assignment and progress of
//! their runs.
//!
//! Invariants:
//! - A rule has at most one run. Its `revision` changes with its settings and whenever a run is
//!   assigned or ends, and a command for another revision is refused. A node that has lost a run
//!   therefore cannot report on it.
//! - Only the end of a run advances the schedule, so an interrupted run is never skipped.
//!
//! The API validates filters and schedules, because their parsers can differ between releases.

use std::io;

use prost::Message;

use crate::model::proto::state::v1 as pb;
use crate::model::sync::check_rule_name;
use crate::state::json_records::PausedRules;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, invalid};

const MAX_RULES: usize = 100;
const MAX_SETTINGS_BYTES: usize = 64 << 10;
const MAX_REPORT_BYTES: usize = 128 << 10;

impl Apply<'_> {
    /// Stores a rule's settings. A change cancels the current run, and requests a new one unless
    /// the rule is now paused.
    pub fn put_replication_rule(&mut self, put: &pb::PutReplicationRule) -> Decision {
        check_rule_name(&put.name).map_err(invalid)?;
        let settings = put.settings.clone().unwrap_or_default();
        if settings.encoded_len() > MAX_SETTINGS_BYTES {
            return Err(refusal::rule_too_large(MAX_SETTINGS_BYTES).into());
        }
        let key = keys::replication_rule(&put.name);
        let stored = self.tx.get(&key)?;
        let created = stored.is_none();
        if created && self.tx.scan(keys::REPLICATION_RULES)?.len() >= MAX_RULES {
            return Err(refusal::too_many_rules(MAX_RULES).into());
        }
        let mut record = stored.unwrap_or_default();
        if record.settings.as_ref() == Some(&settings) {
            return Ok(DONE);
        }
        if record.settings.as_ref().map(|old| &old.cron) != Some(&settings.cron) {
            record.cron_from_ms = put.at_ms;
        }
        let was_running = record.run.take().is_some();
        if settings.paused {
            record.requested_at_ms = 0;
        } else if was_running {
            record.requested_at_ms = put.at_ms;
        }
        record.settings = Some(settings);
        record.changed_at_ms = put.at_ms;
        record.revision = self.index;
        self.tx.put(key, &record);
        Ok(pb::outcome::Result::Done(pb::Done { created }))
    }

    pub fn remove_replication_rule(&mut self, remove: &pb::RemoveReplicationRule) -> Decision {
        let key = keys::replication_rule(&remove.name);
        if !self.tx.has(&key)? {
            return Err(refusal::unknown_rule().into());
        }
        self.tx.delete(key);
        Ok(DONE)
    }

    /// Makes a rule due. Requests that arrive before the next run starts share that run.
    pub fn request_replication_run(&mut self, request: &pb::RequestReplicationRun) -> Decision {
        self.update_replication_rule(&request.name, None, |record| {
            if record.requested_at_ms == 0 {
                record.requested_at_ms = request.at_ms;
            }
        })
    }

    /// Starts a run on a node, in place of the current run if there is one.
    pub fn assign_replication_run(&mut self, assign: &pb::AssignReplicationRun) -> Decision {
        let (index, run) = (self.index, assign.run.clone().unwrap_or_default());
        self.update_replication_rule(&assign.name, Some(assign.revision), |record| {
            record.revision = index;
            record.requested_at_ms = 0;
            record.report.clear();
            record.reported_at_ms = run.started_at_ms;
            record.run = Some(run);
        })
    }

    /// Stores the progress or the result of the current run.
    pub fn report_replication_run(&mut self, report: &pb::ReportReplicationRun) -> Decision {
        if report.report.len() > MAX_REPORT_BYTES {
            return Err(refusal::run_report_too_large(MAX_REPORT_BYTES).into());
        }
        let index = self.index;
        self.update_replication_rule(&report.name, Some(report.revision), |record| {
            let Some(run) = &record.run else { return };
            // The node's clock may be behind the leader's, which would make the run due again.
            let at_ms = report.at_ms.max(run.started_at_ms);
            record.report = report.report.clone();
            record.reported_at_ms = at_ms;
            if report.is_finished {
                record.revision = index;
                record.run = None;
                record.finished_at_ms = at_ms;
                record.has_failed = report.has_failed;
                if !report.has_failed {
                    record.succeeded_at_ms = at_ms;
                }
            }
        })
    }

    /// Pauses every rule, and cancels its runs. After a restore or recovery, a rule would copy images
    /// that have since been replaced or deleted.
    pub(crate) fn pause_replication_rules(&mut self) -> io::Result<()> {
        let earlier = self
            .tx
            .get(keys::RULES_PAUSED_BY_RESTORE)?
            .unwrap_or_default();
        let mut paused = PausedRules::default();
        for (key, value) in self.tx.scan(keys::REPLICATION_RULES)? {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            let mut record = value.decode()?;
            if earlier.covers(&name, &record) || !record.settings.get_or_insert_default().paused {
                paused.0.insert(name, record.finished_at_ms);
            }
            record.settings.get_or_insert_default().paused = true;
            record.run = None;
            record.requested_at_ms = 0;
            record.revision = self.index;
            self.tx.put(key, &record);
        }
        self.tx.put(keys::RULES_PAUSED_BY_RESTORE, &paused);
        Ok(())
    }

    /// Updates a rule if it exists and, if `revision` is given, still has that revision.
    fn update_replication_rule(
        &mut self,
        name: &str,
        revision: Option<u64>,
        update: impl FnOnce(&mut pb::ReplicationRuleRecord),
    ) -> Decision {
        let key = keys::replication_rule(name);
        let Some(mut record) = self.tx.get(&key)? else {
            return Err(refusal::unknown_rule().into());
        };
        if revision.is_some_and(|revision| revision != record.revision) {
            return Err(refusal::rule_changed().into());
        }
        update(&mut record);
        self.tx.put(key, &record);
        Ok(DONE)
    }
}
