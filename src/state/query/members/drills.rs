//! Reads the history of drills, and computes when the scheduled drill of each region is overdue.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;

use crate::state::keys;
use crate::state::machine::members::drills::regions_to_drill;
use crate::state::query::view::View;

impl View {
    /// Returns the drill reports, newest first. A drill that is still running has none.
    pub fn drills(&self) -> io::Result<Vec<Bytes>> {
        let reports = self.drills_with_newer_regions()?.into_iter();
        Ok(reports.map(|(report, _)| report).collect())
    }

    /// Like [`View::drills`], but adds to each report the regions that have joined since. A report that
    /// names such a region describes a removed one.
    pub(crate) fn drills_with_newer_regions(&self) -> io::Result<Vec<(Bytes, BTreeSet<String>)>> {
        let running = self.maintenance()?.map(|(record, _)| record.id);
        let mut joins = Vec::new();
        for (key, value) in self.all(keys::DRILLS_SINCE)? {
            let region = String::from_utf8_lossy(&key[1..]).into_owned();
            joins.push((region, value.decode()?));
        }
        let mut reports = Vec::new();
        for (key, value) in self.all(keys::DRILLS)?.iter().rev() {
            let record = value.decode()?;
            let id = record.attempt.map(|attempt| attempt.id);
            if id.is_none() || id != running {
                let index = u64::from_be_bytes(*keys::valid(key.last_chunk())?);
                let newer = joins.iter().filter(|(_, joined)| *joined > index);
                let newer = newer.map(|(region, _)| region.clone());
                reports.push((record.report, newer.collect()));
            }
        }
        Ok(reports)
    }

    /// Returns the report of the drill `id`, if that drill has no result.
    pub(crate) fn drill_attempt(&self, id: &str) -> io::Result<Option<Bytes>> {
        for (_, value) in self.all(keys::DRILLS)? {
            let record = value.decode()?;
            if record.attempt.is_some_and(|attempt| attempt.id == id) {
                return Ok(Some(record.report));
            }
        }
        Ok(None)
    }

    /// Returns when a drill last passed, in milliseconds since the Unix epoch, or 0 if none has.
    pub(crate) fn drill_passed_at_ms(&self) -> io::Result<u64> {
        Ok(self.cluster_record()?.drill_passed_at_ms)
    }

    /// Returns the regions that a schedule drills in turn.
    pub(crate) fn regions_to_drill(&self) -> io::Result<BTreeSet<String>> {
        Ok(regions_to_drill(&self.nodes()?))
    }

    /// Returns the interval of the schedule in milliseconds, and the time after which each region's
    /// drill is overdue. Returns `None` without a schedule.
    pub(crate) fn drill_schedule(&self) -> io::Result<Option<(u64, BTreeMap<String, u64>)>> {
        let Some(schedule) = self.get(keys::DRILL_SCHEDULE)? else {
            return Ok(None);
        };
        let regions = self.regions_to_drill()?;
        // A round takes one run for each region. One run may be missed, and the next may be late.
        let half_intervals = 2 * regions.len() as u64 + 3;
        let limit_ms = schedule.interval_ms.saturating_mul(half_intervals) / 2;
        let deadlines = regions.into_iter().map(|region| {
            // A region that joined after the last run must not hide that the runs have stopped.
            let since_ms = schedule.waiting_since_ms.get(&region).copied();
            let since_ms = since_ms.unwrap_or(schedule.last_run_ms);
            (region, since_ms.saturating_add(limit_ms))
        });
        Ok(Some((schedule.interval_ms, deadlines.collect())))
    }

    /// Returns the regions whose scheduled drill is overdue at the wall-clock time `now_ms`.
    pub(crate) fn overdue_drills(&self, now_ms: u64) -> io::Result<BTreeSet<String>> {
        let (_, mut deadlines) = self.drill_schedule()?.unwrap_or_default();
        deadlines.retain(|_, deadline_ms| *deadline_ms < now_ms);
        Ok(deadlines.into_keys().collect())
    }
}
