//! Exports the status of replication rules and repeating commands as metrics.
//!
//! Every node does this from its own state, so a transfer becomes overdue even without a leader.
//! Any account can report a command, so only the commands of registry administrators are exported.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::consensus::Metadata;
use crate::jobs::replication::status::{command_statuses, rule_status};
use crate::transfer::TransferStatus;
use crate::util::loops::Loop;
use crate::util::tasks::{Tasks, join_error};
use crate::util::telemetry::{JobName, Metrics};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the task that refreshes the metrics until the node stops.
pub fn start(metadata: &Metadata, metrics: &Metrics, tasks: &Tasks) {
    let gauges = Loop::restarting(tasks, "transfer-gauges").starting_now();
    let state = (
        metadata.clone(),
        metrics.clone(),
        tasks.clone(),
        BTreeSet::new(),
    );
    gauges.every(
        REFRESH_INTERVAL,
        state,
        |(metadata, metrics, tasks, exported)| {
            let metadata = metadata.clone();
            let read = tasks.spawn_blocking(move || labeled_statuses(&metadata));
            Box::pin(async {
                *exported = export(metrics, read.await.map_err(join_error)??, exported);
                Ok(())
            })
        },
    );
}

fn labeled_statuses(metadata: &Metadata) -> io::Result<Vec<(String, TransferStatus)>> {
    let (view, now_ms) = (metadata.view(), metadata.wall_ms());
    let mut statuses = Vec::new();
    for (name, rule) in view.replication_rules()? {
        let status = rule_status(&name, &rule, now_ms);
        statuses.push((status.name.clone(), status));
    }
    for status in command_statuses(&view, now_ms)? {
        let report = &status.report;
        let repeats = report.every_seconds.is_some() || report.next_run_seconds.is_some();
        // The time of the report applies, so that a command whose token expires becomes overdue.
        if repeats && view.is_registry_admin(&status.by, status.at_ms)? {
            // The client chooses the name, and a label value must not need escaping.
            let is_unsafe = |c: char| c.is_control() || c == '"' || c == '\\';
            let label = format!("{} (by {})", status.name, status.by).replace(is_unsafe, "_");
            statuses.push((label, status));
        }
    }
    Ok(statuses)
}

/// Updates the series and returns their names. Removes the other series in `previous`.
fn export(
    metrics: &Metrics,
    statuses: Vec<(String, TransferStatus)>,
    previous: &BTreeSet<String>,
) -> BTreeSet<String> {
    let families = [
        &metrics.transfer_overdue,
        &metrics.transfer_failed,
        &metrics.transfer_last_success_timestamp_seconds,
    ];
    let mut names = BTreeSet::new();
    for (name, status) in statuses {
        let values = [
            i64::from(status.is_overdue),
            i64::from(status.has_failed),
            i64::try_from(status.last_success_ms.unwrap_or(0) / 1000).unwrap_or(i64::MAX),
        ];
        let label = JobName { name };
        for (family, value) in families.iter().zip(values) {
            family.get_or_create(&label).set(value);
        }
        names.insert(label.name);
    }
    for name in previous.difference(&names) {
        for family in families {
            family.remove(&JobName { name: name.clone() });
        }
    }
    names
}
