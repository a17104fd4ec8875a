//! Formats the cluster status as text.
//!
//! The status includes two background activities: repair, which creates missing replicas, and
//! scrubs, which check the integrity of stored blobs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::types::{
    LastDrill, ObjectStorage, Region, Repair, State, Status, StatusReport, Traffic,
};
use crate::cli::output;
use crate::model::conditions::codes;
use crate::model::service::Availability;

/// Describes the role of a region. `remote` has the replicas that each remote learner still holds.
pub fn role(region: &Region, remote: &BTreeMap<String, u64>) -> String {
    match remote.get(&region.name) {
        None => region.role.to_string(),
        Some(0) => format!("{} (remote)", region.role),
        Some(_) => format!("{} (becoming remote)", region.role),
    }
}

pub(super) fn render_report(report: &StatusReport) -> String {
    let StatusReport {
        status,
        remote_regions,
        serving,
        ..
    } = report;
    let is_reachable = |region: &Region| region.state != State::Unreachable;
    let round_trip = |region: &Region| region.round_trip_ms.map(|ms| format!("{ms:.1} ms"));
    let table = output::Columns::of(&status.regions)
        .column("REGION", |region| &region.name)
        .column("ROLE", |region| role(region, remote_regions))
        .column("STATE", state)
        .optional("LAG", |region| is_reachable(region).then_some(region.lag))
        .optional("ROUND TRIP", round_trip)
        .optional("DISK FREE", |region| region.disk_free.map(output::bytes))
        .column("BLOBS MISSING", Region::blobs_to_receive)
        .optional("STORED", |region| {
            Some(format!("{}%", region.share.as_ref()?.percent()))
        })
        .optional("BEHIND", |region| {
            let seconds = region.share.as_ref()?.behind_seconds;
            seconds.map(output::approximate_duration)
        })
        .render();
    let mut text = format!("{}\n\n{table}", summary_line(report));
    let reasons = status.reasons.iter().map(|reason| ("not healthy", reason));
    let warnings = status.warnings.iter().map(|warning| ("warning", warning));
    for (label, line) in reasons.chain(warnings) {
        text.push_str(&format!("\n{label}: {line}"));
    }
    // The load balancers have removed a region in maintenance, which may stop at any time.
    let is_in_service = |name: &str| {
        let mut regions = status.regions.iter();
        !regions.any(|it| it.name == name && it.out_of_service.is_some())
    };
    let accepting = serving
        .iter()
        .filter(|(name, it)| it.pushes == Availability::Yes && is_in_service(name));
    let accepting = Vec::from_iter(accepting.map(|(region, _)| region.as_str()));
    // A stale node cannot vouch for the others.
    let is_stale = serving
        .values()
        .any(|it| it.causes.iter().any(|cause| cause == "stale"));
    let refuses_pushes = !status.writable || report.pushes == Some(Availability::No);
    if refuses_pushes && !is_stale && !accepting.is_empty() {
        text.push_str(&format!(
            "\nregions that accept pushes: {}",
            accepting.join(", ")
        ));
    }
    if let Some(repair) = &status.repair {
        text.push_str(&format!("\n{}", render_repair(repair)));
    }
    let scrubs = scrubs(&status.regions);
    if let Some(scrubs) = &scrubs {
        text.push_str(&format!("\n{scrubs}"));
    }
    let has_no_issues = status.reasons.is_empty() && status.warnings.is_empty();
    if !(has_no_issues && status.repair.is_none() && scrubs.is_none()) {
        text.push('\n');
    }
    text.extend(render_sole_replicas(status));
    if let Some(arbiter) = &report.arbiter {
        text.push_str(&format!("arbiter: {arbiter}\n"));
    }
    text.push_str(&render_last_backups(status));
    text.push_str(&render_last_drills(
        &report.last_drills,
        &report.refused_drills,
    ));
    text
}

/// Explains why a healthy cluster tolerates no failure, if blobs with one replica are a reason.
fn render_sole_replicas(status: &Status) -> Option<String> {
    let regions = status.regions.iter();
    let blobs: u64 = regions.clone().map(|region| region.sole_copies).sum();
    let data_regions = regions.filter(|region| region.role.stores_blobs()).count();
    (status.healthy && status.failure_tolerance == 0 && data_regions > 1 && blobs > 0).then(|| {
        format!("failure tolerance: {blobs} blob(s) have only one replica; see `roadstead risk`\n")
    })
}

/// Formats the traffic between regions, busiest first. Returns `None` if there was none.
pub(super) fn render_traffic(traffic: &[Traffic]) -> Option<String> {
    let is_used = |pair: &&Traffic| pair.bytes > 0 || pair.saved_bytes > Some(0);
    let mut pairs: Vec<&Traffic> = traffic.iter().filter(is_used).collect();
    if pairs.is_empty() {
        return None;
    }
    pairs.sort_by_key(|pair| Reverse(pair.bytes));
    let table = output::Columns::of(&pairs)
        .column("FROM", |pair| &pair.from)
        .column("TO", |pair| &pair.to)
        .column("SENT", |pair| {
            let bound = if pair.incomplete { "at least " } else { "" };
            format!("{bound}{}", output::bytes(pair.bytes))
        })
        .optional("SAVED BY DELTAS", |pair| {
            pair.saved_bytes.map(output::bytes)
        })
        .render();
    Some(format!("blob traffic since each node started:\n{table}"))
}

/// Formats the time of the last backup, and of the last metadata-only backup if that is newer.
fn render_last_backups(status: &Status) -> String {
    let full = status.last_backup_ms;
    let metadata = status.last_metadata_backup_ms.filter(|at| Some(*at) > full);
    let line = |kind: &str, at_ms: Option<u64>| {
        at_ms.map(|at_ms| format!("last {kind}: {} UTC\n", output::time(at_ms)))
    };
    let lines = [line("backup", full), line("metadata-only backup", metadata)];
    lines.into_iter().flatten().collect()
}

/// Formats the last drill of each region, and then names the regions that have never had one.
fn render_last_drills(
    drills: &BTreeMap<String, Option<LastDrill>>,
    refusals: &BTreeMap<String, LastDrill>,
) -> String {
    let (mut text, mut never) = (String::new(), Vec::new());
    for (region, drill) in drills {
        let refusal = refusals.get(region).map(|refused| {
            let time = output::time(refused.began_ms);
            format!("{time} UTC, {} REFUSED; before that: ", refused.scenario)
        });
        let Some(drill) = drill else {
            match refusal {
                Some(refusal) => text += &format!("last drill of {region}: {refusal}none\n"),
                None => never.push(region.as_str()),
            }
            continue;
        };
        let refusal = refusal.unwrap_or_default();
        let result = match (drill.passed, drill.checks_not_tested) {
            (false, _) if drill.aborted => "ABORTED".to_owned(),
            (false, _) => "FAILED".to_owned(),
            (true, 0) => "passed".to_owned(),
            (true, count) => format!("passed with {count} check(s) not tested"),
        };
        let (scenario, time) = (&drill.scenario, output::time(drill.began_ms));
        text += &format!("last drill of {region}: {refusal}{time} UTC, {scenario} {result}\n");
    }
    if !never.is_empty() {
        text += &format!("last drill of {}: never\n", never.join(", "));
    }
    text
}

/// Formats the progress of running scrubs. Returns `None` if no region is scrubbing.
fn scrubs(regions: &[Region]) -> Option<String> {
    let runs = regions.iter().filter_map(|region| {
        let percent = region.scrub.as_ref()?.percent?;
        Some(format!("{} {percent}%", region.name))
    });
    let runs: Vec<String> = runs.collect();
    (!runs.is_empty()).then(|| format!("scrub: {}", runs.join(", ")))
}

fn render_repair(repair: &Repair) -> String {
    let replicas = match repair.blobs_left {
        1 => "1 replica".to_owned(),
        n => format!("{n} replicas"),
    };
    let eta = repair.eta_seconds.map_or(String::new(), |seconds| {
        format!(", about {:?} left", Duration::from_secs(seconds.max(1)))
    });
    let rate = match repair.bytes_per_second {
        0 => ", none completed in the last ten seconds".to_owned(),
        rate => format!(" at {}/s", output::bytes(rate)),
    };
    let bytes = output::bytes(repair.bytes_left);
    format!("repair: {replicas} to create, {bytes}{rate}{eta}")
}

/// Formats the summary line: health, availability, failure tolerance and leader, in a fixed order.
fn summary_line(report: &StatusReport) -> String {
    let (status, caveats) = (&report.status, &report.tolerance_caveats);
    let mut tolerance = match status.failure_tolerance {
        1 => "1 region".to_owned(),
        n => format!("{n} regions"),
    };
    if !caveats.is_empty() {
        tolerance += &format!(" (but {})", caveats.join(", and "));
    }
    let preferred = status.preferred_leader.as_ref();
    let preferred = preferred.filter(|region| Some(*region) != status.leader.as_ref());
    let preferred = preferred.map_or(String::new(), |region| format!("  preferred {region}"));
    let is_leader_unknown = report.has(codes::LEADER_UNKNOWN);
    let no_leader = if is_leader_unknown { "unknown" } else { "none" };
    format!(
        "{}  pushes {}  pulls {}  survives the loss of {tolerance}  leader {}{preferred}",
        if status.healthy {
            "HEALTHY"
        } else {
            "NOT HEALTHY"
        },
        report.pushes.unwrap_or_default().as_str(),
        report.pulls.unwrap_or_default().as_str(),
        status.leader.as_deref().unwrap_or(no_leader),
    )
}

/// Formats a region's state, with its progress if it is catching up on metadata:
/// `joining 43% (2 min)`.
pub fn state(region: &Region) -> String {
    let mut text = region.state.to_string();
    // Set while the region is in maintenance or is the target of a failure drill.
    if let Some(reason) = &region.out_of_service {
        text.push_str(&format!(", {reason}"));
    }
    if region.has_stalled_disk() {
        text.push_str(", disk stalled");
    }
    let storage = region.object_storage.as_ref();
    if storage.is_some_and(ObjectStorage::blocks_pushes) {
        text.push_str(", bucket failing");
    }
    if let (Some(fill), None) = (&region.first_fill, &region.catching_up) {
        match fill.total_images {
            0 => text.push_str(", choosing images to fill"),
            total => text += &format!(", filling {}/{total}", fill.done_images),
        }
    }
    let Some(catching_up) = &region.catching_up else {
        return text;
    };
    match (catching_up.done_bytes, catching_up.total_bytes) {
        (Some(done), Some(total @ 1..)) => {
            text.push_str(&format!(" {}%", u128::from(done) * 100 / u128::from(total)));
        }
        _ => text.push_str(", catching up"),
    }
    if let Some(seconds) = catching_up.eta_seconds {
        text.push_str(&format!(" ({})", output::approximate_duration(seconds)));
    }
    text
}

/// Formats the round-trip times as a matrix, with a row per source and a column per destination.
pub(super) fn render_round_trips(status: &Status) -> String {
    let names: Vec<&str> = status.regions.iter().map(|r| r.name.as_str()).collect();
    let header: Vec<&str> = std::iter::once("FROM")
        .chain(names.iter().copied())
        .collect();
    let rows = status.regions.iter().map(|from| {
        let cell = |to: &&str| {
            let measured = from.round_trips_ms.get(*to);
            output::or_dash(measured.map(|ms| format!("{ms:.1} ms")))
        };
        std::iter::once(from.name.clone())
            .chain(names.iter().map(cell))
            .collect()
    });
    let mut text = output::table(&header, rows.collect());
    for warning in &status.warnings {
        text.push_str(&format!("\nwarning: {warning}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::{
        CatchingUp, CatchingUpBy, ScrubState, Share, StalledVolume, VolumeKind,
    };
    use crate::cli::status::fixtures::{region, report, status};

    fn render(status: &Status) -> String {
        render_report(&report(status))
    }

    #[test]
    fn names_the_regions_that_still_accept_pushes() {
        for (case, cause, is_named) in [
            ("only r1 is full", "full_disk", true),
            ("a stale node cannot know the state of r2", "stale", false),
        ] {
            let mut report = report(&status(false));
            report
                .serving
                .entry("r1".into())
                .or_default()
                .add(cause, (Availability::Yes, Availability::No));
            report.serving.entry("r2".into()).or_default();
            assert_eq!(
                render_report(&report).contains("accept pushes: r2"),
                is_named,
                "{case}"
            );
        }
    }

    #[test]
    fn region_in_maintenance_is_not_offered_for_pushes() {
        let mut report = report(&status(false));
        report.serving.entry("r2".into()).or_default();
        assert!(render_report(&report).contains("accept pushes: r2"));
        report.status.regions[1].out_of_service = Some("maintenance".to_owned());
        assert!(!render_report(&report).contains("accept pushes"));
    }

    #[test]
    fn drained_region_names_the_regions_that_accept_pushes() {
        let mut drained = report(&status(true));
        drained.serving.entry("r2".into()).or_default();
        assert!(!render_report(&drained).contains("accept pushes"));
        drained.pushes = Some(Availability::No);
        assert!(render_report(&drained).contains("accept pushes: r2"));
    }

    #[test]
    fn healthy_cluster_without_tolerance_names_its_sole_replicas() {
        let mut status = status(true);
        assert!(!render(&status).contains("only one replica"));
        status.failure_tolerance = 0;
        status.regions[1].sole_copies = 3;
        assert!(render(&status).contains("3 blob(s) have only one replica; see `roadstead risk`"));
    }

    #[test]
    fn summary_prefers_the_verdict_for_pushes_to_writable() {
        let mut frozen = report(&status(true));
        frozen.pushes = Some(Availability::No);
        assert!(summary_line(&frozen).starts_with("HEALTHY  pushes no  pulls yes"));
    }

    #[test]
    fn summary_shows_availability_and_failure_tolerance() {
        assert_eq!(
            summary_line(&report(&status(true))),
            "HEALTHY  pushes yes  pulls yes  survives the loss of 1 region  leader r1"
        );
        assert_eq!(
            summary_line(&report(&status(false))),
            "NOT HEALTHY  pushes no  pulls yes  survives the loss of 0 regions  leader none"
        );
        let mut stalled = report(&status(false));
        stalled.conditions = Some(vec![codes::LEADER_UNKNOWN.of_cluster("stalled")]);
        assert!(summary_line(&stalled).ends_with("leader unknown"));
        let mut elsewhere = status(true);
        elsewhere.preferred_leader = Some("r2".to_owned());
        assert!(summary_line(&report(&elsewhere)).ends_with("leader r1  preferred r2"));
        elsewhere.leader = Some("r2".to_owned());
        assert!(summary_line(&report(&elsewhere)).ends_with("leader r2"));
    }

    #[test]
    fn shows_the_holder_of_the_arbiter() {
        let mut report = report(&status(true));
        assert!(!render_report(&report).contains("arbiter"));
        let held = crate::api::types::ArbiterState::Held;
        report.arbiter = Some(crate::cli::status::fixtures::arbiter(held));
        let text = render_report(&report);
        let line = "\narbiter: held by r1 (s3://third/site); r2 cannot take over\n";
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn renders_regions_repair_and_scrub_progress() {
        let mut lost = status(false);
        lost.regions[1] = region("r2", State::Unreachable);
        lost.regions[1].round_trip_ms = None;
        lost.regions[0].share = Some(Share {
            ratio: 0.9999,
            stored_blobs: 9,
            total_blobs: 10,
            pending_blobs: 1,
            pending_bytes: 1,
            behind_seconds: Some(180),
        });
        lost.reasons.push("region r2 is unreachable".to_owned());
        let text = render(&lost);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[2],
            "REGION  ROLE   STATE        LAG  ROUND TRIP  DISK FREE  BLOBS MISSING  STORED  BEHIND"
        );
        assert_eq!(
            lines[3],
            "r1      voter  up           1    -           1.5 GiB    1              99%     3 min"
        );
        assert_eq!(
            lines[4],
            "r2      voter  unreachable  -    -           1.5 GiB    0              -       -"
        );
        assert_eq!(lines[6], "not healthy: region r2 is unreachable");
        lost.repair = Some(Repair {
            blobs_left: 3,
            bytes_left: 3 << 30,
            bytes_per_second: 1 << 28,
            eta_seconds: Some(12),
        });
        let text = render(&lost);
        let last = text.lines().last().unwrap();
        assert_eq!(
            last,
            "repair: 3 replicas to create, 3.0 GiB at 256 MiB/s, about 12s left"
        );
        let scrub = |percent| ScrubState {
            percent,
            last_complete_ms: None,
            waiting: 0,
            lost: 0,
        };
        lost.regions[0].scrub = Some(scrub(None));
        assert_eq!(render(&lost), text, "an idle scrub is not shown");
        lost.regions[1].scrub = Some(scrub(Some(41)));
        assert!(render(&lost).ends_with("left\nscrub: r2 41%\n"));
    }

    #[test]
    fn state_shows_catch_up_progress() {
        let mut joining = region("r4", State::Joining);
        assert_eq!(state(&joining), "joining");
        let mut catching_up = CatchingUp {
            what: CatchingUpBy::Snapshot,
            done_bytes: Some(437),
            total_bytes: Some(1000),
            entries_behind: 5000,
            eta_seconds: Some(110),
        };
        joining.catching_up = Some(catching_up.clone());
        assert_eq!(state(&joining), "joining 43% (2 min)");
        (catching_up.what, catching_up.total_bytes) = (CatchingUpBy::Log, None);
        catching_up.eta_seconds = None;
        joining.catching_up = Some(catching_up);
        assert_eq!(state(&joining), "joining, catching up");
        let mut in_maintenance = region("r1", State::Up);
        in_maintenance.out_of_service = Some("maintenance".to_owned());
        assert_eq!(state(&in_maintenance), "up, maintenance");
    }

    #[test]
    fn state_shows_stalled_disk() {
        let mut stalled = region("r1", State::Up);
        stalled.nodes[0].stalled_volumes.push(StalledVolume {
            kind: VolumeKind::Blobs,
            directory: None,
        });
        assert_eq!(state(&stalled), "up, disk stalled");
    }

    #[test]
    fn renders_traffic_of_busiest_pairs() {
        let pair = |to: &str, bytes, saved_bytes: Option<u64>| Traffic {
            from: "r1".to_owned(),
            to: to.to_owned(),
            bytes,
            incomplete: saved_bytes.is_none(),
            saved_bytes,
        };
        let mut status = status(true);
        status.traffic = vec![pair("r2", 0, Some(0))];
        assert_eq!(render_traffic(&status.traffic), None);
        status.traffic.extend([
            pair("r3", 1, Some(0)),
            pair("r4", 1 << 10, None),
            pair("r5", 1 << 20, Some(9 << 20)),
        ]);
        assert!(!render(&status).contains("traffic"));
        let text = render_traffic(&status.traffic).unwrap();
        assert_eq!(
            text.lines().collect::<Vec<_>>(),
            [
                "blob traffic since each node started:",
                "FROM  TO  SENT              SAVED BY DELTAS",
                "r1    r5  1.0 MiB           9.0 MiB",
                "r1    r4  at least 1.0 KiB  -",
                "r1    r3  1 B               0 B",
            ]
        );
    }

    #[test]
    fn renders_round_trip_matrix() {
        let mut status = status(true);
        let measured = |to: &str, ms| [(to.to_owned(), ms)].into();
        status.regions[0].round_trips_ms = measured("r2", 80.14);
        status.regions[1].round_trips_ms = measured("r1", 1234.0);
        let text = render_round_trips(&status);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "FROM  r1         r2");
        assert_eq!(lines[1], "r1    -          80.1 ms");
        assert_eq!(lines[2], "r2    1234.0 ms  -");
    }
}
