//! Reports the status of an import or export to the cluster, and implements `roadstead transfers`,
//! which lists those reports. The web console shows them too.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio_util::sync::CancellationToken;

use crate::api::endpoints::{DismissTransfer, ListTransfers, ReportTransfer};
use crate::api::types::{NewTransfer, Transfer, TransferQuery, TransferReport, Transfers};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::transfer::schedule::Schedule;
use crate::client::{Client, Failure};
use crate::transfer::{Counts, FIRST_REPORT_DELAY, REPORT_INTERVAL};
use crate::util::terminal::escape_line;

/// A running transfer that has not reported for this long is shown as stopped.
const STALE_AFTER_MS: u64 = 90_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_NAME_CHARS: usize = 75;

/// Sends the status of one transfer run to the cluster.
pub(super) struct StatusReporter<'a> {
    client: Client,
    name: String,
    schedule: &'a Schedule,
    started_at: Instant,
}

impl<'a> StatusReporter<'a> {
    /// Creates a reporter. `name` is the command with its source or target.
    pub fn new(client: &Client, name: &str, schedule: &'a Schedule) -> StatusReporter<'a> {
        StatusReporter {
            client: client.clone().with_timeout(REQUEST_TIMEOUT).quiet(),
            name: name.chars().take(MAX_NAME_CHARS).collect(),
            schedule,
            started_at: Instant::now(),
        }
    }

    async fn send_report(&self, counts: &Counts, is_running: bool, error: Option<&Failure>) {
        let error = error.map(|error| error.body().error.message);
        let elapsed = self.started_at.elapsed();
        let report = TransferReport {
            every_seconds: self.schedule.every.map(|interval| interval.as_secs()),
            next_run_seconds: self.schedule.seconds_to_next_occurrence(),
            ..TransferReport::new(counts, elapsed, is_running, error.as_deref())
        };
        let name = self.name.clone();
        let body = NewTransfer { name, report };
        // Reporting is best effort and must not fail the transfer. Older clusters do not support
        // it.
        let _ = self.client.send(ReportTransfer { body }).await;
    }

    /// Awaits `work`, reporting its progress periodically and its result at the end.
    pub async fn report_during(
        &self,
        counts: &Counts,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let finished = CancellationToken::new();
        let work = async {
            let result = work.await;
            finished.cancel();
            result
        };
        let reporting = async {
            let mut delay = FIRST_REPORT_DELAY;
            while finished
                .run_until_cancelled(tokio::time::sleep(delay))
                .await
                .is_some()
            {
                self.send_report(counts, true, None).await;
                delay = REPORT_INTERVAL;
            }
        };
        let (result, ()) = tokio::join!(work, reporting);
        self.send_report(counts, false, result.as_ref().err()).await;
        result
    }
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Remove a stopped `import` or `export` command from the list, so that it is no longer reported as
    /// overdue. Use the name shown in the list, for example 'import old.example.com'
    #[arg(long, value_name = "TRANSFER")]
    dismiss: Option<String>,
}

async fn dismiss(name: &str, client: &Client, format: Format) -> Result<(), Failure> {
    let query = TransferQuery {
        name: name.to_owned(),
    };
    let dismissed = client.send(DismissTransfer { query }).await?;
    if dismissed.transfers.is_empty() {
        return Err(Failure::refused(
            format!("no command has reported a transfer named {name:?}"),
            "list the names with `roadstead transfers`; to stop a rule, use `roadstead replication remove`",
        ));
    }
    format.show(&dismissed, |_| format!("dismissed {}\n", escape_line(name)))
}

/// Runs `roadstead transfers`.
pub async fn list(args: ListArgs, client: Client, format: Format) -> Result<(), Failure> {
    if let Some(name) = &args.dismiss {
        return dismiss(name, &client, format).await;
    }
    let transfers = client.send(ListTransfers {}).await?;
    format.show(&transfers, |transfers| render(transfers, now_ms()))
}

pub(super) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

fn overdue(transfer: &Transfer) -> String {
    let since_ms = transfer.next_run_ms.unwrap_or(transfer.at_ms);
    format!("overdue since {}", output::time(since_ms))
}

/// Describes the state of a replication rule.
pub(super) fn rule_state(rule: &Transfer, now_ms: u64) -> String {
    match (&rule.region, &rule.report.error, rule.next_run_ms) {
        _ if rule.is_overdue => overdue(rule),
        (Some(region), ..) if rule.has_failed => format!("running in {region}; last run failed"),
        (Some(region), ..) => format!("running in {region}"),
        (None, _, Some(due_ms)) if due_ms <= now_ms => "waiting to start".to_owned(),
        (None, Some(error), _) => format!("failed: {error}"),
        _ if rule.has_failed => "last run failed".to_owned(),
        (None, None, Some(at_ms)) => format!("next run at {}", output::time(at_ms)),
        (None, None, None) => "not scheduled".to_owned(),
    }
}

fn state(transfer: &Transfer, now_ms: u64) -> String {
    if transfer.rule.is_some() {
        return rule_state(transfer, now_ms);
    }
    if transfer.is_overdue {
        return overdue(transfer);
    }
    let report = &transfer.report;
    if let Some(error) = &report.error {
        return error.clone();
    }
    match (report.is_running, report.every_seconds) {
        (true, _) if now_ms.saturating_sub(transfer.at_ms) > STALE_AFTER_MS => "stopped".to_owned(),
        (true, _) => "running".to_owned(),
        (false, None) => match transfer.next_run_ms {
            Some(at_ms) => format!("next run at {}", output::time(at_ms)),
            None => "finished".to_owned(),
        },
        (false, Some(interval)) => {
            format!("repeats every {}", output::approximate_duration(interval))
        }
    }
}

fn render(transfers: &Transfers, now_ms: u64) -> String {
    if transfers.transfers.is_empty() {
        return "no import or export has run yet\n".to_owned();
    }
    let mut text = output::Columns::of(&transfers.transfers)
        .column("TRANSFER", |transfer| &transfer.name)
        .column("BY", |transfer| &transfer.by)
        .column("UPDATED", |transfer| output::time(transfer.at_ms))
        .column("IMAGES", |transfer| transfer.report.images)
        .column("COPIED", |transfer| transfer.report.copied)
        .column("SIZE", |transfer| output::bytes(transfer.report.bytes))
        .column("DIFFERENT", |transfer| transfer.report.different)
        .column("STATE", |transfer| state(transfer, now_ms))
        .render();
    for transfer in &transfers.transfers {
        for difference in &transfer.report.differences {
            let line = format!("{}: {}", difference.image, difference.why);
            text += &format!("\n{}", escape_line(&line));
        }
    }
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_rule_is_shown_as_waiting() {
        let rule = Transfer {
            next_run_ms: Some(1000),
            has_failed: true,
            ..Transfer::default()
        };
        assert_eq!(rule_state(&rule, 999), "last run failed");
        assert_eq!(rule_state(&rule, 1000), "waiting to start");
    }
}
