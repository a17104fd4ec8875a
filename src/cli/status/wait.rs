//! `status --wait-healthy`: polls the status until the cluster is healthy and its blobs are replicated.
//!
//! Under steady pushes, the newest blobs always lack a replica. The wait therefore fixes a log index,
//! and ignores the blobs that were added after it. Log indexes mean the same on every node, so any
//! node may answer each request. If a node cannot tell the blobs apart, all of them count.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::GetStatus;
use crate::api::types::{ArbiterState, Region, State, Status, StatusReport};
use crate::cli::connection::Connection;
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::status::render::render_report;
use crate::client::{Client, Failure, Progress};
use crate::model::conditions::codes;
use crate::net::server::admin_socket::socket_path;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for a healthy cluster in which at least `min_regions` are up, and prints its last status.
pub(super) async fn wait_healthy(
    connection: Connection,
    min_regions: Option<usize>,
    timeout: Duration,
    format: Format,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    // A node that is starting has no socket yet.
    let is_missing = |dir: &PathBuf| matches!(socket_path(dir).try_exists(), Ok(false));
    while connection.data_dir.as_ref().is_some_and(is_missing) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let client = connection.open()?.with_timeout(REQUEST_TIMEOUT);
    let mut wait = Wait::new(min_regions);
    let mut progress = Progress::new("waiting");
    let (mut previous, mut may_warn) = (None, format == Format::Table);
    let report = loop {
        let result = fetch_status(&client, deadline).await;
        if let Ok(report) = &result {
            wait.update(report);
        }
        match result {
            Ok(report) if wait.is_over(&report) => break Ok(report),
            _ if Instant::now() + POLL_INTERVAL < deadline => {
                if let Err(failure) = &result
                    && failure.is_refused()
                    && std::mem::take(&mut may_warn)
                {
                    output::eprint(&format!(
                        "warning: still waiting, but the request was refused: {}\n",
                        failure.message()
                    ));
                }
                previous = result.ok();
                match previous
                    .as_ref()
                    .and_then(|report| wait.fills.describe(report))
                {
                    Some(text) if format == Format::Table => progress.update(&text),
                    _ => progress.finish(),
                }
                tokio::time::sleep(POLL_INTERVAL).await
            }
            // The last request has little time.
            result => break result.or_else(|failure| previous.ok_or(failure)),
        }
    };
    progress.finish();
    let report = report?;
    format.show(&report, render_report)?;
    let status = &report.status;
    if wait.is_over(&report) {
        return Ok(());
    }
    let fills = wait.fills.describe(&report).filter(|_| status.healthy);
    Err(if let Some(fills) = fills {
        Failure::other(
            format!("timed out after {timeout:?} during the {fills}"),
            "the fill continues in the background; wait again with a longer `--timeout`, or let the region take clients now with `roadstead region end-wait REGION`",
        )
    } else if status.healthy && !wait.is_replicated(&report) {
        Failure::other(
            format!(
                "timed out after {timeout:?} with at least {} blob(s) still under-replicated",
                status.under_replicated_blobs
            ),
            "replication is in progress; wait again with a longer `--timeout`",
        )
    } else if status.healthy && awaits_arbiter(&report) {
        Failure::other(
            format!("timed out after {timeout:?}, because the arbiter is not ready"),
            "check the logs of both regions, and wait again with a longer `--timeout`",
        )
    } else if status.healthy {
        Failure::other(
            format!(
                "timed out after {timeout:?} with only {} region(s) in the cluster that are up",
                regions_up(status)
            ),
            "check the logs of the other regions",
        )
    } else {
        unhealthy(
            &format!("the cluster is still not healthy after {timeout:?}"),
            status,
        )
    })
}

/// What a wait has learned from the reports so far.
struct Wait {
    min_regions: Option<usize>,
    fills: FirstFills,
    /// Set by the first report of a settled cluster.
    cutoff: Option<Cutoff>,
}

/// The position in the log after which a new blob does not hold up the wait.
struct Cutoff {
    lineage: String,
    index: u64,
}

impl Wait {
    fn new(min_regions: Option<usize>) -> Wait {
        Wait {
            min_regions,
            fills: FirstFills::default(),
            cutoff: None,
        }
    }

    fn update(&mut self, report: &StatusReport) {
        self.fills.update(report);
        let status = &report.status;
        self.cutoff
            .take_if(|cutoff| cutoff.lineage != status.lineage);
        if self.cutoff.is_none() && self.is_settled(report) {
            // The responding node may lack a push that another region has acknowledged.
            let applied = status.regions.iter().map(|region| region.applied_index);
            self.cutoff = Some(Cutoff {
                lineage: status.lineage.clone(),
                index: applied.fold(status.state_hash.index, u64::max),
            });
        }
    }

    /// Returns whether the cluster is healthy, has the awaited regions and has applied its policies.
    fn is_settled(&self, report: &StatusReport) -> bool {
        report.status.healthy
            && Some(regions_up(&report.status)) >= self.min_regions
            && !report.has(codes::POLICY_APPLYING)
    }

    /// Returns whether every blob from before the cutoff is known to have its replicas.
    fn is_replicated(&self, report: &StatusReport) -> bool {
        let has_only_later_blobs = report
            .under_replicated_since_index
            .zip(self.cutoff.as_ref())
            .is_some_and(|(since, cutoff)| since > cutoff.index);
        (report.status.under_replicated_blobs == 0 || has_only_later_blobs)
            && !report.has(codes::POLICY_APPLYING)
    }

    fn is_over(&self, report: &StatusReport) -> bool {
        self.is_settled(report)
            && self.is_replicated(report)
            && self.fills.describe(report).is_none()
            && !awaits_arbiter(report)
    }
}

/// Returns whether the arbiter is expected to become ready by itself. An unusable one is only a warning.
fn awaits_arbiter(report: &StatusReport) -> bool {
    let state = report.arbiter.as_ref().map(|arbiter| arbiter.state);
    matches!(state, Some(ArbiterState::Pending | ArbiterState::Held))
}

/// The new regions that a wait has seen in their first fill, and that have not reported its end.
#[derive(Default)]
struct FirstFills(BTreeSet<String>);

impl FirstFills {
    fn update(&mut self, report: &StatusReport) {
        // Only the region itself reports its fill, and a busy link can make it miss a request.
        let is_filling = |region: &&Region| {
            let is_silent = region.active_node_state() == State::Unreachable;
            region.first_fill.is_some() || is_silent && self.0.contains(&region.name)
        };
        let filling = report.status.regions.iter().filter(is_filling);
        self.0 = filling.map(|region| region.name.clone()).collect();
    }

    /// Describes the progress of the fills, if there are any.
    fn describe(&self, report: &StatusReport) -> Option<String> {
        let regions = report.status.regions.iter();
        let filling = regions.filter(|region| self.0.contains(&region.name));
        let fills = Vec::from_iter(filling.map(|region| match &region.first_fill {
            Some(fill) if fill.total_images == 0 => {
                format!("{} (choosing the images)", region.name)
            }
            Some(fill) => format!(
                "{} ({} of {} images)",
                region.name, fill.done_images, fill.total_images
            ),
            None => format!("{} (unreachable)", region.name),
        }));
        if fills.is_empty() {
            // A node of release 0.8.0 passes on the condition, but not the progress.
            return report
                .has(codes::FIRST_FILL)
                .then(|| "first fill of a new region".to_owned());
        }
        Some(format!("first fill of {}", fills.join(", ")))
    }
}

pub(super) fn regions_up(status: &Status) -> usize {
    status
        .regions
        .iter()
        .filter(|region| region.state == State::Up)
        .count()
}

pub(super) fn unhealthy(message: &str, status: &Status) -> Failure {
    Failure::other(
        format!("{message}: {}", status.reasons.join("; ")),
        "`roadstead status -o json` has the next step of each condition; see also docs/operate/troubleshooting.md",
    )
}

/// Fetches the status with a timeout that ends near `deadline`, but is at least one second.
async fn fetch_status(client: &Client, deadline: Instant) -> Result<StatusReport, Failure> {
    let remaining = deadline
        .saturating_duration_since(Instant::now())
        .max(Duration::from_secs(1));
    let client = client.clone().with_timeout(REQUEST_TIMEOUT.min(remaining));
    client.send(GetStatus {}).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::FirstFill;
    use crate::cli::status::fixtures::{arbiter, region, report, status};
    use crate::cli::status::render::state;

    /// Returns the report of a healthy cluster at log `index`, with blobs that are under-replicated.
    fn report_at(index: u64, since_index: Option<u64>) -> StatusReport {
        let mut report = report(&status(true));
        report.status.state_hash.index = index;
        for region in &mut report.status.regions {
            region.applied_index = index;
        }
        report.status.under_replicated_blobs = 2;
        report.under_replicated_since_index = since_index;
        report
    }

    fn ends(wait: &mut Wait, report: &StatusReport) -> bool {
        wait.update(report);
        wait.is_over(report)
    }

    #[test]
    fn only_blobs_from_before_the_wait_hold_it_up() {
        let mut wait = Wait::new(None);
        assert!(!ends(&mut wait, &report_at(10, Some(10))));
        assert!(!ends(&mut wait, &report_at(20, Some(10))));
        assert!(ends(&mut wait, &report_at(30, Some(11))));
    }

    #[test]
    fn blobs_of_unknown_age_hold_up_the_wait() {
        let mut wait = Wait::new(None);
        let mut report = report_at(20, None);
        assert!(!ends(&mut wait, &report_at(10, None)));
        assert!(!ends(&mut wait, &report));
        report.status.under_replicated_blobs = 0;
        assert!(ends(&mut wait, &report));
    }

    #[test]
    fn blobs_count_until_the_cluster_has_settled() {
        let changes: [fn(&mut StatusReport); 5] = [
            |report| report.status.healthy = false,
            |report| report.status.regions[1].state = State::Joining,
            |report| report.conditions = Some(vec![codes::POLICY_APPLYING.of_cluster("applying")]),
            |report| report.status.regions[1].applied_index = 20,
            |report| report.status.lineage = "before a restore".to_owned(),
        ];
        for (case, change) in changes.into_iter().enumerate() {
            let mut wait = Wait::new(Some(2));
            let mut first = report_at(10, Some(5));
            change(&mut first);
            assert!(!ends(&mut wait, &first), "{case}");
            assert!(!ends(&mut wait, &report_at(20, Some(15))), "{case}");
            assert!(ends(&mut wait, &report_at(30, Some(25))), "{case}");
        }
    }

    #[test]
    fn awaits_an_arbiter_that_can_become_ready() {
        for (arbiter_state, is_over) in [
            (ArbiterState::Pending, false),
            (ArbiterState::Held, false),
            (ArbiterState::Ready, true),
            (ArbiterState::Unusable, true),
            (ArbiterState::Unused, true),
        ] {
            let mut report = report_at(10, Some(11));
            report.arbiter = Some(arbiter(arbiter_state));
            assert_eq!(ends(&mut Wait::new(None), &report), is_over);
        }
    }

    #[test]
    fn shows_and_awaits_the_first_fill() {
        let mut report = report(&status(true));
        let mut fills = FirstFills::default();
        let mut first_fills = |report: &StatusReport| {
            fills.update(report);
            fills.describe(report)
        };
        assert_eq!(first_fills(&report), None);
        report.conditions = Some(vec![codes::FIRST_FILL.of_cluster("filling")]);
        assert_eq!(first_fills(&report).unwrap(), "first fill of a new region");
        report.status.regions[1].first_fill = Some(FirstFill {
            done_images: 0,
            total_images: 0,
        });
        assert_eq!(
            first_fills(&report).unwrap(),
            "first fill of r2 (choosing the images)"
        );
        assert_eq!(
            state(&report.status.regions[1]),
            "up, choosing images to fill"
        );
        report.status.regions[1].first_fill = Some(FirstFill {
            done_images: 12,
            total_images: 100,
        });
        assert_eq!(
            first_fills(&report).unwrap(),
            "first fill of r2 (12 of 100 images)"
        );
        assert_eq!(state(&report.status.regions[1]), "up, filling 12/100");

        report.conditions = None;
        report.status.regions[1] = region("r2", State::Unreachable);
        assert_eq!(
            first_fills(&report).unwrap(),
            "first fill of r2 (unreachable)"
        );
        report.status.regions[1] = region("r2", State::Up);
        assert_eq!(first_fills(&report), None);
    }
}
