//! Tests for how `scrub run` waits for the regions, and for the formatting of its report.
//!
//! A scrub is an integrity check. Each run of it, called a pass, re-reads all of a region's blobs.
//! Passes are numbered. In a report, `waiting` counts the replicas that await repair, `lost` the
//! blobs with no intact replica, `mended` the rebuilt checksums, and `unread` the unreadable files.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::StartScrub;
use crate::api::types::{LostBlob, RegionScrub, ScrubPass, ScrubReport};
use crate::cli::passes::{Pass, PassTracker};
use crate::cli::scrub::command::{check_result, start_request};
use crate::cli::scrub::table::render;
use crate::model::endpoint::Endpoint;

const RESPONSE_TIMEOUT: Duration = RegionScrub::RESPONSE_TIMEOUT;

/// Builds the report of a region that awaits pass `awaited` and last completed pass `completed`.
fn region(name: &str, awaited: u64, completed: u64) -> RegionScrub {
    RegionScrub {
        name: name.to_owned(),
        node: name.to_owned(),
        awaited,
        last: Some(ScrubPass {
            number: completed,
            files: 7,
            bytes: 3 << 20,
            ended_ms: Some(1_764_000_000_000),
            ..ScrubPass::default()
        }),
        ..RegionScrub::default()
    }
}

fn report(regions: &[RegionScrub]) -> ScrubReport {
    ScrubReport {
        regions: regions.to_vec(),
    }
}

#[test]
fn waits_for_requested_pass_and_repairs() {
    let at = Instant::now();
    let mut passes = PassTracker::new(vec![region("r1", 4, 2), region("r2", 1, 0)], at);
    let mut damaged = region("r1", 4, 4);
    damaged.waiting = 3;
    let mut running = region("r2", 1, 0);
    running.running = Some(ScrubPass {
        number: 1,
        percent: 41,
        ..ScrubPass::default()
    });
    passes.update(vec![damaged.clone(), running], at);
    assert_eq!(passes.summary(), "r1 3 awaiting repair, r2 41%");
    passes.update(vec![damaged.clone(), region("r2", 1, 1)], at);
    assert!(!passes.all_done());
    passes.update(vec![damaged], at + Duration::from_secs(240));
    assert!(passes.all_done());
    let failure = check_result(&report(&passes.into_regions())).unwrap_err();
    assert!(
        failure
            .message()
            .starts_with("3 corrupt or missing replica(s)"),
        "{failure:?}"
    );
}

#[test]
fn waits_for_restart_but_reports_unresponsive_region() {
    let at = Instant::now();
    let mut passes = PassTracker::new(vec![region("r1", 1, 0)], at);
    let unresponsive = RegionScrub {
        error: Some("out of reach".to_owned()),
        ..region("r1", 0, 0)
    };
    passes.update(vec![unresponsive.clone()], at + RESPONSE_TIMEOUT / 2);
    assert!(!passes.all_done());
    passes.update(vec![region("r1", 1, 0)], at + RESPONSE_TIMEOUT);
    passes.update(
        vec![unresponsive.clone()],
        at + RESPONSE_TIMEOUT + RESPONSE_TIMEOUT / 2,
    );
    assert!(!passes.all_done(), "a response resets the timeout");
    passes.update(vec![unresponsive], at + 3 * RESPONSE_TIMEOUT);
    assert!(passes.all_done());
    let failure = check_result(&report(&passes.into_regions())).unwrap_err();
    assert!(failure.message().contains("r1"), "{failure:?}");
}

#[test]
fn query_includes_region_and_rate() {
    let region = "r1".parse().unwrap();
    assert_eq!(start_request(None, None).target(), StartScrub::PATH);
    let both = start_request(Some(&region), Some(0)).target();
    assert_eq!(
        both,
        format!("{}?mib_per_second=0&region=r1", StartScrub::PATH)
    );
}

#[test]
fn lost_blobs_are_listed_and_fail_the_command() {
    let mut lossy = region("r1", 1, 1);
    lossy.lost = 2;
    lossy.quarantine_files = 1;
    lossy.quarantine_bytes = 2048;
    lossy.lost_blobs = vec![LostBlob {
        digest: "sha256:ab".to_owned(),
        size: 2048,
        quarantined: true,
        images: vec!["team/app:v1".to_owned()],
        more_images: false,
    }];
    let with_losses = report(&[lossy, region("r2", 1, 1)]);
    let text = render(&with_losses);
    for line in [
        "REGION  STATUS  READ              CORRUPT  MISSING  REPAIRED  DROPPED  WAITING  LOST  LAST COMPLETED",
        "r1      idle    7 files, 3.0 MiB  0        0        0         0        0        2     2025-11-24 16:00:00",
        "r1: 1 corrupt replica(s) (2.0 KiB) in quarantine",
        "r1: lost: sha256:ab (2.0 KiB, corrupt replica in quarantine), needed by team/app:v1",
        "r1: lost: 1 more blob(s)",
        "to restore a lost blob: import its image",
    ] {
        assert!(text.contains(line), "{line} is not in:\n{text}");
    }
    let failure = check_result(&with_losses).unwrap_err();
    assert!(failure.message().contains("no region has an intact"));
    let good = report(&[region("r1", 1, 1)]);
    assert_eq!(check_result(&good), Ok(()));
    assert!(render(&good).ends_with("roadstead scrub run\n"));
}

#[test]
fn renders_progress_of_running_pass() {
    let mut running = region("r1", 2, 1);
    running.running = Some(ScrubPass {
        number: 2,
        percent: 25,
        files: 3,
        files_all: 9,
        bytes: 1 << 20,
        bytes_all: 4 << 20,
        bytes_per_second: 16 << 20,
        mended: 2,
        unread: 1,
        ..ScrubPass::default()
    });
    let text = render(&report(&[running]));
    for line in [
        "25 %    3 of 9 files, 1.0 MiB of 4.0 MiB",
        "r1: running since 1970-01-01 00:00:00, limited to 16.0 MiB/s",
        "checksums for 2 blob(s)",
        "1 unreadable file(s)",
    ] {
        assert!(text.contains(line), "{line} is not in:\n{text}");
    }
}
