//! The persistent progress and schedule of scrub passes, which lets a pass resume after a restart.
//!
//! A pass rereads and verifies every blob on this node. Due times are in log time, the cluster
//! clock that advances through the Raft log, so that a wrong system clock cannot shift them.
//! Wall-clock times are only for display.
//!
//! In the stored records, `begun` counts the passes that have started, `asked` marks a pass that an
//! operator requested, `after` is the last digest checked, and `files_all` and `bytes_all` are the
//! totals at the start of the pass.

use std::io;
use std::time::Duration;

use prost::Message;

use crate::db::kv::{Batch, Tree};
use crate::model::proto::state::v1::{ScrubPass, ScrubRecord};

const KEY: &[u8] = b"scrub/record";

/// An operator's request for a pass that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassRequest {
    /// `None` selects the node's configured rate.
    pub bytes_per_second: Option<u64>,
}

/// The stored progress, and a pending request, which is not stored.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub record: ScrubRecord,
    pub request: Option<PassRequest>,
}

/// The parameters of a new pass.
pub struct PassStart {
    pub wall_ms: u64,
    pub files: u64,
    pub bytes: u64,
    /// The rate to use unless the request specifies one.
    pub bytes_per_second: u64,
    pub next_due_ms: u64,
}

/// Returns the log time that lies `factor` times `interval` after `from_ms`. The result is never 0,
/// which means unscheduled. Callers randomize `factor` so that regions do not scrub at once.
pub fn due_time_ms(from_ms: u64, interval: Duration, factor: f64) -> u64 {
    let after = u64::try_from(interval.mul_f64(factor).as_millis()).unwrap_or(u64::MAX);
    from_ms.saturating_add(after).max(1)
}

impl Progress {
    pub fn load(tree: &Tree) -> io::Result<Progress> {
        let record = match tree.get(KEY)? {
            None => ScrubRecord::default(),
            Some(bytes) => ScrubRecord::decode(bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to read integrity check progress; starting over");
                ScrubRecord::default()
            }),
        };
        Ok(Progress {
            record,
            request: None,
        })
    }

    pub fn save(&self, tree: &Tree) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(KEY, self.record.encode_to_vec());
        tree.apply(batch)
    }

    /// Returns the number that the requested pass will get, or else that of the latest pass.
    pub fn awaited(&self) -> u64 {
        self.record.begun + u64::from(self.request.is_some())
    }

    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        let due_ms = self.record.due_ms;
        self.record.pass.is_none() && due_ms > 0 && due_ms <= now_ms
    }

    /// Starts a pass at the first blob, replacing any running pass.
    pub fn begin(&mut self, begin: PassStart) {
        let request = self.request.take();
        let record = &mut self.record;
        record.begun += 1;
        record.due_ms = begin.next_due_ms;
        let requested_rate = request
            .as_ref()
            .and_then(|request| request.bytes_per_second);
        record.pass = Some(ScrubPass {
            number: record.begun,
            asked: request.is_some(),
            bytes_per_second: requested_rate.unwrap_or(begin.bytes_per_second),
            began_ms: begin.wall_ms,
            files_all: begin.files,
            bytes_all: begin.bytes,
            ..ScrubPass::default()
        });
    }

    pub fn end(&mut self, wall_ms: u64) {
        if let Some(mut pass) = self.record.pass.take() {
            pass.ended_ms = wall_ms;
            self.record.last = Some(pass);
        }
    }

    /// Returns the pass with that number, if it is running or was the last to finish.
    pub(crate) fn pass_mut(&mut self, number: u64) -> Option<&mut ScrubPass> {
        let ScrubRecord { pass, last, .. } = &mut self.record;
        let mut passes = pass.iter_mut().chain(last.iter_mut());
        passes.find(|pass| pass.number == number)
    }
}

/// Returns the progress of a running pass, from 0 to 99 percent.
pub fn percent(pass: &ScrubPass) -> u32 {
    let (done, total) = match pass.bytes_all {
        0 => (pass.files, pass.files_all),
        total => (pass.bytes, total),
    };
    let percent = u128::from(done) * 100 / u128::from(total.max(1));
    // Blobs may arrive during the pass, so only a finished pass is complete.
    u32::try_from(percent.min(99)).unwrap_or(99)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::Kv;

    fn begin(bytes_per_second: u64) -> PassStart {
        PassStart {
            wall_ms: 5,
            files: 10,
            bytes: 1000,
            bytes_per_second,
            next_due_ms: 900,
        }
    }

    #[test]
    fn progress_survives_restart() {
        let tree = Kv::memory().tree("local").unwrap();
        let mut progress = Progress::load(&tree).unwrap();
        assert!(!progress.is_due(u64::MAX), "not scheduled yet");
        progress.record.due_ms = 100;
        assert!(progress.is_due(100) && !progress.is_due(99));
        progress.begin(begin(7));
        progress.pass_mut(1).unwrap().after = "sha256:ab".to_owned();
        assert!(!progress.is_due(u64::MAX), "a pass is running");
        progress.save(&tree).unwrap();
        let reloaded = Progress::load(&tree).unwrap().record;
        assert_eq!((reloaded.begun, reloaded.due_ms), (1, 900));
        let pass = reloaded.pass.unwrap();
        assert_eq!(
            (pass.after.as_str(), pass.bytes_per_second),
            ("sha256:ab", 7)
        );
        let mut batch = Batch::default();
        batch.put(KEY, vec![0xff; 9]);
        tree.apply(batch).unwrap();
        assert_eq!(Progress::load(&tree).unwrap().record.begun, 0);
    }

    #[test]
    fn requested_pass_restarts_with_requested_rate() {
        let mut progress = Progress::default();
        progress.begin(begin(7));
        progress.pass_mut(1).unwrap().after = "sha256:ab".to_owned();
        let request = |bytes_per_second| Some(PassRequest { bytes_per_second });
        progress.request = request(Some(0));
        assert_eq!(progress.awaited(), 2);
        progress.begin(begin(7));
        assert_eq!(progress.awaited(), 2);
        let pass = progress.record.pass.clone().unwrap();
        assert_eq!(
            (pass.number, pass.asked, pass.bytes_per_second),
            (2, true, 0)
        );
        assert_eq!(pass.after, "");
        progress.end(77);
        assert_eq!(progress.record.last.as_ref().unwrap().ended_ms, 77);
        assert_eq!(progress.pass_mut(2).unwrap().number, 2);
        assert!(progress.pass_mut(1).is_none(), "it was replaced");
        progress.request = request(None);
        progress.begin(begin(7));
        assert_eq!(progress.record.pass.unwrap().bytes_per_second, 7);
    }

    #[test]
    fn due_time_scales_with_factor() {
        let day = Duration::from_secs(24 * 3600);
        let in_days = |ms: u64| ms as f64 / day.as_millis() as f64;
        assert!((in_days(due_time_ms(0, 14 * day, 0.7)) - 9.8).abs() < 0.01);
        assert!((in_days(due_time_ms(0, 14 * day, 1.3)) - 18.2).abs() < 0.01);
        assert_eq!(due_time_ms(0, day, 0.0), 1, "0 means unscheduled");
    }

    #[test]
    fn running_pass_never_reports_100_percent() {
        let pass = |bytes_all, bytes, files_all, files| ScrubPass {
            bytes_all,
            bytes,
            files_all,
            files,
            ..ScrubPass::default()
        };
        assert_eq!(percent(&pass(1000, 415, 9, 1)), 41);
        assert_eq!(percent(&pass(1000, 5000, 9, 1)), 99, "more blobs arrived");
        assert_eq!(percent(&pass(0, 0, 4, 1)), 25, "only empty blobs");
        assert_eq!(percent(&pass(0, 0, 0, 0)), 0);
    }
}
