//! `roadstead gc run`: starts a garbage collection pass in every region and waits for the results.
//!
//! A pass is one sweep over a node's blob files. A node numbers its passes from the start of each
//! `boot`. In its report, `awaited` is the pass that this command waits for, `ended` is the last
//! finished one, and `obstacle` is the reason why a pass was skipped or stopped early.

use std::time::Duration;

use crate::api::endpoints::{GetGcProgress, StartGc, StartGcNow};
use crate::api::types::{GarbageRun, GarbageRuns};
use crate::cli::output::Format;
use crate::cli::passes::{Pass, Stage, ensure_all_responded};
use crate::cli::{output, passes};
use crate::client::{Client, Failure};

pub async fn run(
    client: &Client,
    skips_grace_period: bool,
    timeout: Duration,
    format: Format,
) -> Result<(), Failure> {
    let initial = if skips_grace_period {
        client.send(StartGcNow {}).await?
    } else {
        client.send(StartGc {}).await?
    };
    let poll = async |deadline| Ok(client.poll(GetGcProgress {}, deadline).await?.regions);
    let regions = passes::wait(initial.regions, timeout, poll).await?;
    let runs = GarbageRuns { regions };
    format.show(&runs, render)?;
    check_outcome(&runs)
}

impl Pass for GarbageRun {
    const COMMAND: &str = "gc run";
    const TIMEOUT_HINT: &str = "garbage collection continues in the background; run `roadstead gc plan` to see what remains";
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

    passes::node_fields!();

    fn stage(&mut self, initial: &GarbageRun) -> Stage {
        if self.boot != initial.boot {
            self.error = Some("the node restarted during garbage collection".to_owned());
            return Stage::Done;
        }
        if self.ended >= initial.awaited {
            // Pass number `awaited` covers every file that existed at the time of the request.
            Stage::Done
        } else {
            Stage::Reading(self.percent)
        }
    }
}

fn render(runs: &GarbageRuns) -> String {
    let row = |run: &GarbageRun| match &run.error {
        Some(_) => vec![run.name.clone(), "no response".to_owned()],
        None => vec![
            run.name.clone(),
            run.looked_at.to_string(),
            run.blobs.to_string(),
            output::bytes(run.bytes),
        ],
    };
    let header = ["REGION", "CHECKED", "DELETED", "BYTES"];
    let mut text = output::table(&header, runs.regions.iter().map(row).collect());
    for run in &runs.regions {
        for reason in run.error.iter().chain(&run.obstacle) {
            text += &format!("\n{}: {reason}", run.name);
        }
    }
    text + "\nto see why other blobs were kept: roadstead gc plan\n"
}

/// Fails if a region did not respond, or if its garbage collection was blocked.
fn check_outcome(runs: &GarbageRuns) -> Result<(), Failure> {
    let unresponsive = runs.regions.iter().filter(|run| run.error.is_some());
    let unresponsive: Vec<&str> = unresponsive.map(|run| run.name.as_str()).collect();
    ensure_all_responded(&unresponsive)?;
    let blocked = runs
        .regions
        .iter()
        .filter_map(|run| Some(format!("{}: {}", run.name, run.obstacle.as_ref()?)));
    let blocked = Vec::from_iter(blocked);
    if blocked.is_empty() {
        return Ok(());
    }
    Err(Failure::other(
        format!(
            "garbage collection did not complete in {}",
            blocked.join("; in ")
        ),
        "run `roadstead gc plan` to see what blocks each region; if garbage collection is paused, run `roadstead gc resume`",
    ))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::cli::passes::PassTracker;

    fn run(name: &str, boot: u64, awaited: u64, ended: u64) -> GarbageRun {
        GarbageRun {
            name: name.to_owned(),
            node: name.to_owned(),
            error: None,
            boot,
            awaited,
            ended,
            percent: 50,
            looked_at: 7,
            blobs: 1,
            bytes: 2048,
            obstacle: None,
        }
    }

    fn runs(regions: &[GarbageRun]) -> GarbageRuns {
        GarbageRuns {
            regions: regions.to_vec(),
        }
    }

    #[test]
    fn waits_for_pass_started_after_request() {
        let now = Instant::now();
        let mut passes = PassTracker::new(vec![run("r1", 1, 4, 2), run("r2", 1, 1, 0)], now);
        passes.update(vec![run("r1", 1, 4, 3), run("r2", 1, 1, 1)], now);
        assert!(!passes.all_done());
        assert_eq!(passes.summary(), "r1 50%, r2 done");
        passes.update(vec![run("r1", 1, 4, 4)], now);
        assert!(passes.all_done());
        assert_eq!(check_outcome(&runs(&passes.into_regions())), Ok(()));
    }

    #[test]
    fn reports_unresponsive_or_restarted_region() {
        let unresponsive = GarbageRun {
            error: Some("out of reach".to_owned()),
            ..run("r2", 0, 0, 0)
        };
        let now = Instant::now();
        let mut passes = PassTracker::new(vec![run("r1", 1, 1, 0), run("r2", 1, 1, 0)], now);
        passes.update(vec![run("r1", 2, 0, 0), unresponsive.clone()], now);
        assert!(!passes.all_done(), "the region may respond again");
        passes.update(vec![unresponsive], now + 2 * GarbageRun::RESPONSE_TIMEOUT);
        assert!(passes.all_done());
        let failure = check_outcome(&runs(&passes.into_regions())).unwrap_err();
        assert!(failure.message().contains("r1, r2"), "{failure:?}");
    }

    #[test]
    fn fails_when_node_disappears() {
        let now = Instant::now();
        let mut passes = PassTracker::new(vec![run("r1", 1, 1, 0)], now);
        passes.update(Vec::new(), now);
        assert!(!passes.all_done());
        passes.update(Vec::new(), now + 2 * GarbageRun::RESPONSE_TIMEOUT);
        assert!(passes.all_done());
        assert!(check_outcome(&runs(&passes.into_regions())).is_err());
    }

    #[test]
    fn fails_when_gc_is_paused() {
        let mut paused = run("r1", 1, 1, 1);
        paused.obstacle = Some("it is paused, by ann".to_owned());
        let failure = check_outcome(&runs(&[paused.clone()])).unwrap_err();
        assert!(failure.message().contains("paused, by ann"), "{failure:?}");
        let text = render(&runs(&[paused]));
        assert!(text.contains("r1      7        1        2.0 KiB"), "{text}");
        assert!(text.contains("r1: it is paused"), "{text}");
    }
}
