//! Renders drill plans as text, and drill reports as text, Markdown or JUnit XML.
//!
//! A drill is a deliberate, temporary fault in a region, link or disk that tests how the cluster copes. Its
//! plan lists the preflight checks, and its report what clients experienced. `what` is the
//! description of a check or event.

use crate::api::types::{DrillCheck, DrillPlan, DrillReport};
use crate::cli::output;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReportFormat {
    Text,
    Markdown,
    Junit,
}

const HEADER: [&str; 7] = [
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

fn result(check: &DrillCheck) -> &'static str {
    if check.ok { "ok" } else { "FAILED" }
}

fn checks_table(checks: &[DrillCheck], detail_title: &'static str) -> String {
    output::Columns::of(checks)
        .column("", result)
        .column("CHECK", |check| &check.what)
        .unless_empty(detail_title, |check| &check.detail)
        .render()
}

fn rows(report: &DrillReport) -> Vec<Vec<String>> {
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

fn outcome(report: &DrillReport) -> String {
    let outage = format!(
        "longest write outage {} (limit {})",
        format_seconds(report.write_outage_ms),
        format_seconds(report.write_outage_limit_ms)
    );
    if report.passed {
        format!("passed: {outage}, no lost pushes, pull errors within the limit")
    } else {
        format!("FAILED: {}", report.problems.join("; "))
    }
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
    let table = checks_table(&plan.checks, "REASON");
    format!(
        "{} {}\n\n{table}",
        plan.scenario.as_str(),
        plan_target(plan)
    )
}

/// Renders the per-region results, the checks and the outcome, without the timeline.
pub fn summary(report: &DrillReport) -> String {
    let mut tables = output::table(&HEADER, rows(report));
    if !report.checks.is_empty() {
        tables += &format!("\n{}", checks_table(&report.checks, "RESULT"));
    }
    format!("\n{tables}\n{}\n", outcome(report))
}

pub fn render(report: &DrillReport, format: ReportFormat) -> String {
    match format {
        ReportFormat::Text => {
            let events = report.timeline.iter();
            let lines: String = events
                .map(|event| format!("{:>9}  {}\n", format_seconds(event.at_ms), event.what))
                .collect();
            format!("{}\n\n{lines}{}", title(report), summary(report))
        }
        ReportFormat::Markdown => markdown(report),
        ReportFormat::Junit => junit(report),
    }
}

fn markdown(report: &DrillReport) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let mut text = format!("## Drill {}: {}\n\n", report.id, title(report));
    text += &format!("**{}**\n\n", outcome(report));
    text += &line(&HEADER.map(str::to_lowercase));
    text += &line(&HEADER.map(|_| "---".to_owned()));
    text.extend(rows(report).iter().map(|row| line(row)));
    text += "\n";
    for check in &report.checks {
        text += &format!(
            "- **{}**: {} ({})\n",
            result(check),
            check.what,
            check.detail
        );
    }
    for event in &report.timeline {
        text += &format!("- {}: {}\n", format_seconds(event.at_ms), event.what);
    }
    text
}

/// Escapes an XML attribute value. Server error messages can contain any character.
fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('"', "&quot;")
}

fn junit(report: &DrillReport) -> String {
    let name = escape_xml(&format!(
        "{} {}",
        report.scenario.as_str(),
        report_target(report)
    ));
    let problems = report.problems.iter();
    let failures: String = problems
        .map(|problem| format!("<failure message=\"{}\"/>", escape_xml(problem)))
        .collect();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"roadstead drill\" tests=\"1\" failures=\"{}\">\
         <testcase classname=\"drill\" name=\"{name}\" time=\"{}\">{failures}</testcase></testsuite>\n",
        u8::from(!report.passed),
        report.seconds
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::{DrillRegion, Scenario};

    #[test]
    fn every_format_shows_outcome() {
        let mut report = DrillReport {
            id: "d-1".to_owned(),
            scenario: Scenario::RegionDown,
            region: "r2".to_owned(),
            peer_region: None,
            bytes_per_second: None,
            began_ms: 0,
            seconds: 60,
            passed: true,
            problems: Vec::new(),
            checks: Vec::new(),
            write_outage_ms: 3420,
            write_outage_limit_ms: 15_000,
            timeline: Vec::new(),
            regions: vec![DrillRegion {
                region: "r1".to_owned(),
                ..DrillRegion::default()
            }],
        };
        let text = render(&report, ReportFormat::Text);
        assert!(
            text.contains("passed: longest write outage 3.4 s (limit 15.0 s)"),
            "{text}"
        );
        assert!(render(&report, ReportFormat::Junit).contains("failures=\"0\""));
        report.passed = false;
        report.problems.push("1 < 2".to_owned());
        assert!(render(&report, ReportFormat::Markdown).contains("**FAILED: 1 < 2**"));
        assert!(render(&report, ReportFormat::Junit).contains("failures=\"1\""));
        assert!(render(&report, ReportFormat::Junit).contains("message=\"1 &lt; 2\""));
    }
}
