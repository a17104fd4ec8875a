//! Stores the latest progress report of each import and export, in a table of limited size.

use std::cmp::Reverse;
use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, Key, Proto};
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_FAIR_TRANSFER_REPORTS;

/// The maximum number of stored reports.
const MAX_REPORTS: usize = 50;
const MAX_REPORT_BYTES: usize = 16 << 10;
pub(crate) const MAX_TRANSFER_NAME_BYTES: usize = 300;
/// How long a report is protected. During this time, another account can evict it only if its
/// author has more reports than that account.
const PROTECTION_MS: u64 = 7 * 24 * 3600 * 1000;

/// A report and its key.
type StoredReport = (Key<Proto<pb::TransferRecord>>, pb::TransferRecord);

/// Returns the eviction priority of `old` (lowest first), or `None` if `new` may not evict it.
/// Reports that are no longer protected come first, then the oldest report of the account with the
/// most reports.
fn eviction_rank(
    stored: &[StoredReport],
    old: &pb::TransferRecord,
    new: &pb::TransferRecord,
) -> Option<(bool, Reverse<usize>, u64)> {
    let count = |actor: &str| {
        let existing = stored.iter().filter(|(_, record)| record.actor == actor);
        existing.count() + usize::from(actor == new.actor)
    };
    let is_recent = new.at_ms.saturating_sub(old.at_ms) < PROTECTION_MS;
    let report_count = count(&old.actor);
    let may_evict = !is_recent || old.actor == new.actor || report_count > count(&new.actor);
    may_evict.then_some((is_recent, Reverse(report_count), old.at_ms))
}

impl Apply<'_> {
    /// Applies `NoteTransfer`: stores a progress report, and evicts another one if the table is
    /// full.
    pub fn record_transfer(&mut self, command: &pb::NoteTransfer) -> Decision {
        let record = command.record.clone().unwrap_or_default();
        let is_valid_name =
            !command.name.is_empty() && command.name.len() <= MAX_TRANSFER_NAME_BYTES;
        if !is_valid_name || record.report.len() > MAX_REPORT_BYTES {
            return Err(refusal::bad_transfer(MAX_TRANSFER_NAME_BYTES, MAX_REPORT_BYTES).into());
        }
        let others = self.other_transfers(&command.name)?;
        if others.len() >= MAX_REPORTS {
            let evicted = if self.supports(VERSION_WITH_FAIR_TRANSFER_REPORTS)? {
                let ranked = others
                    .iter()
                    .filter_map(|(key, old)| Some((eviction_rank(&others, old, &record)?, key)));
                ranked.min().map(|(_, key)| key)
            } else {
                others.first().map(|(key, _)| key)
            };
            let evicted = evicted.ok_or_else(refusal::transfers_full)?;
            self.tx.delete(evicted.clone());
        }
        self.tx.put(keys::transfer(&command.name), &record);
        Ok(DONE)
    }

    /// Returns all reports except `name`, oldest first.
    fn other_transfers(&self, name: &str) -> io::Result<Vec<StoredReport>> {
        let own_key = keys::transfer(name);
        let mut others: Vec<StoredReport> = Vec::new();
        for (key, value) in self.tx.scan(keys::TRANSFERS)? {
            if key != own_key {
                others.push((key, value.decode()?));
            }
        }
        // The sort is stable, so reports of the same age stay in key order.
        others.sort_by_key(|(_, record)| record.at_ms);
        Ok(others)
    }
}
