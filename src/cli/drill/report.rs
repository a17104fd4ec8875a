//! Renders drill plans and results as text, and provides the parts that all report formats share.
//!
//! A drill is a deliberate, temporary fault in a region, link or disk that tests how the cluster copes. Its
//! plan lists the preflight checks, and its report what clients experienced. `what` is the
//! description of a check or event.

use crate::api::types::{
    DrillCheck, DrillPlan, DrillReport, ImageChecks, ImageFailure, Unfinished,
};
use crate::cli::output;
use crate::util::terminal::escape_line;

pub const PUSHES_STOP: &str = "pushes stop during this drill, so it tests only pulls";

pub const HEADER: [&str; 7] = [
    "REGION",
    "PUSHES",
    "FAILED",
    "LONGEST OUTAGE",
    "PULLS",
    "FAILED",
    "LOST",
];

/// Formats milliseconds as seconds with one decimal, such as `3.4 s`.
pub fn format_seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

/// Names the region or link of a drill: `r1`, or `r1 to r3 at 1.0 MiB/s`.
fn target(region: &str, peer_region: Option<&str>, bytes_per_second: Option<u64>) -> String {
    let peer = peer_region.map(|peer| format!(" to {peer}"));
    let rate = bytes_per_second.map(|rate| format!(" at {}/s", output::bytes(rate)));
    let (peer, rate) = (peer.unwrap_or_default(), rate.unwrap_or_default());
    format!("{region}{peer}{rate}")
}

pub fn plan_target(plan: &DrillPlan) -> String {
    let peer = plan.peer_region.as_deref();
    target(&plan.region, peer, plan.bytes_per_second)
}

pub fn report_target(report: &DrillReport) -> String {
    let peer = report.peer_region.as_deref();
    target(&report.region, peer, report.bytes_per_second)
}

/// The result, the description and the details of a check.
pub type CheckRow<'a> = (&'static str, &'a str, &'a str);

pub fn check_row(check: &DrillCheck) -> CheckRow<'_> {
    let result = if check.ok { "ok" } else { "FAILED" };
    (result, &check.what, &check.detail)
}

pub fn check_rows(report: &DrillReport) -> Vec<CheckRow<'_>> {
    let untested = report.not_tested.iter();
    let untested = untested.map(|it| ("not tested", it.what.as_str(), it.detail.as_str()));
    report
        .checks
        .iter()
        .map(check_row)
        .chain(untested)
        .collect()
}

pub fn checks_table(
    checks: &[CheckRow],
    title: &'static str,
    detail_title: &'static str,
) -> String {
    output::Columns::of(checks)
        .column("", |(result, ..)| *result)
        .column(title, |(_, description, _)| *description)
        .unless_empty(detail_title, |(.., detail)| *detail)
        .render()
}

/// Names the regions that the drill did not measure, if there are any.
pub fn unmeasured(report: &DrillReport) -> Option<String> {
    (!report.unmeasured_regions.is_empty()).then(|| {
        format!(
            "not measured: {}; to measure a region, add its URL to `--server`",
            report.unmeasured_regions.join(", ")
        )
    })
}

pub fn rows(report: &DrillReport) -> Vec<Vec<String>> {
    let row = |region: &crate::api::types::DrillRegion| {
        vec![
            region.region.clone(),
            region.pushes.to_string(),
            region.failed_pushes.to_string(),
            format_seconds(region.longest_outage_ms),
            region.pulls.to_string(),
            region.failed_pulls.to_string(),
            region.lost_pushes.to_string(),
        ]
    };
    report.regions.iter().map(row).collect()
}

pub fn outcome(report: &DrillReport) -> String {
    let untested = match report.untested_count() {
        0 => String::new(),
        count => format!("; {count} check(s) not tested"),
    };
    let outage = format!(
        "longest write outage {} (limit {})",
        format_seconds(report.write_outage_ms),
        format_seconds(report.write_outage_limit_ms)
    );
    if report.passed && report.stops_pushes {
        format!("passed: pull errors within the limit; {PUSHES_STOP}{untested}")
    } else if report.passed {
        format!("passed: {outage}, no lost pushes, pull errors within the limit{untested}")
    } else {
        format!("{}: {}", failure_label(report), report.problems.join("; "))
    }
}

/// Names the result of a drill that has not passed.
pub fn failure_label(report: &DrillReport) -> &'static str {
    match report.unfinished {
        Some(Unfinished::Refused) => "REFUSED",
        Some(Unfinished::Aborted) => "ABORTED",
        None => "FAILED",
    }
}

pub fn describe_image(failure: &ImageFailure) -> String {
    let result = match failure.is_already_broken {
        true => "already broken",
        false => "FAILED",
    };
    let mut image = failure.image.clone();
    if !image.ends_with(&failure.digest) {
        image += &format!(" ({})", failure.digest);
    }
    if !failure.addresses.is_empty() {
        image += &format!(" at {}", failure.addresses.join(", "));
    }
    format!("{result}: {image}: {}", failure.error)
}

/// Counts the failed and broken images that the report does not name, if there are any.
pub fn omitted_images(images: &ImageChecks) -> Option<String> {
    let count = images.omitted_failures;
    (count > 0).then(|| format!("not listed: {count} more failed or broken image(s)"))
}

pub fn title(report: &DrillReport) -> String {
    format!(
        "{} {} for {}, {}",
        report.scenario.as_str(),
        report_target(report),
        output::approximate_duration(report.seconds),
        output::time(report.began_ms)
    )
}

/// Renders the preflight checks of a drill as a table.
pub fn plan(plan: &DrillPlan) -> String {
    let mut table = checks_table(
        &Vec::from_iter(plan.checks.iter().map(check_row)),
        "CHECK",
        "REASON",
    );
    if plan.stops_pushes {
        table += &format!("\nnote: {PUSHES_STOP}\n");
    }
    format!(
        "{} {}\n\n{table}",
        plan.scenario.as_str(),
        plan_target(plan)
    )
}

/// Renders the per-region results, the checks, the images and the outcome, without the timeline.
pub fn summary(report: &DrillReport) -> String {
    let mut text = String::new();
    if report.unfinished.is_none() && !report.stops_pushes {
        text += &format!("\n{}", output::table(&HEADER, rows(report)));
    }
    text.extend(unmeasured(report).map(|line| line + "\n"));
    let checks = check_rows(report);
    if !checks.is_empty() {
        text += &format!("\n{}", checks_table(&checks, "CHECK", "RESULT"));
    }
    if let Some(images) = &report.images {
        text += &format!("\n{}\n", images.summary());
        let failures = images.failures.iter().map(describe_image);
        for line in failures.chain(omitted_images(images)) {
            text += &format!("  {}\n", escape_line(&line));
        }
    }
    format!("{text}\n{}\n", escape_line(&outcome(report)))
}
