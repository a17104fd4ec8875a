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

/// The result, the description and the details of a check.
type CheckRow<'a> = (&'static str, &'a str, &'a str);

fn check_row(check: &DrillCheck) -> CheckRow<'_> {
    let result = if check.ok { "ok" } else { "FAILED" };
    (result, &check.what, &check.detail)
}

fn check_rows(report: &DrillReport) -> Vec<CheckRow<'_>> {
    let untested = report.not_tested.iter();
    let untested = untested.map(|it| ("not tested", it.what.as_str(), it.detail.as_str()));
    report
        .checks
        .iter()
        .map(check_row)
        .chain(untested)
        .collect()
}

fn checks_table(checks: &[CheckRow], detail_title: &'static str) -> String {
    output::Columns::of(checks)
        .column("", |(result, ..)| *result)
        .column("CHECK", |(_, description, _)| *description)
        .unless_empty(detail_title, |(.., detail)| *detail)
        .render()
}

/// Names the regions that the drill did not measure, if there are any.
fn unmeasured(report: &DrillReport) -> Option<String> {
    (!report.unmeasured_regions.is_empty()).then(|| {
        format!(
            "not measured: {}; to measure a region, add its URL to `--server`",
            report.unmeasured_regions.join(", ")
        )
    })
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
    let untested = match report.untested_count() {
        0 => String::new(),
        count => format!("; {count} check(s) not tested"),
    };
    let outage = format!(
        "longest write outage {} (limit {})",
        format_seconds(report.write_outage_ms),
        format_seconds(report.write_outage_limit_ms)
    );
    if report.passed {
        format!("passed: {outage}, no lost pushes, pull errors within the limit{untested}")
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
    let table = checks_table(&Vec::from_iter(plan.checks.iter().map(check_row)), "REASON");
    format!(
        "{} {}\n\n{table}",
        plan.scenario.as_str(),
        plan_target(plan)
    )
}

/// Renders the per-region results, the checks and the outcome, without the timeline.
pub fn summary(report: &DrillReport) -> String {
    let (mut tables, checks) = (output::table(&HEADER, rows(report)), check_rows(report));
    tables.extend(unmeasured(report).map(|line| line + "\n"));
    if !checks.is_empty() {
        tables += &format!("\n{}", checks_table(&checks, "RESULT"));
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
    text.extend(unmeasured(report).map(|line| line + "\n\n"));
    for (result, description, detail) in check_rows(report) {
        text += &format!("- **{result}**: {description} ({detail})\n");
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
    let untested = report.not_tested.iter();
    let mut skipped = Vec::from_iter(untested.map(|it| (it.what.as_str(), it.detail.clone())));
    skipped.extend(unmeasured(report).map(|reason| ("every region is measured", reason)));
    let skipped_cases = String::from_iter(skipped.iter().map(|(name, reason)| {
        format!(
            "<testcase classname=\"drill\" name=\"{}\"><skipped message=\"{}\"/></testcase>",
            escape_xml(name),
            escape_xml(reason)
        )
    }));
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"roadstead drill\" tests=\"{}\" failures=\"{}\" skipped=\"{}\">\
         <testcase classname=\"drill\" name=\"{name}\" time=\"{}\">{failures}</testcase>{skipped_cases}</testsuite>\n",
        1 + skipped.len(),
        u8::from(!report.passed),
        skipped.len(),
        report.seconds
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::{DrillRegion, Scenario, UntestedCheck};

    #[test]
    fn every_format_shows_outcome() {
        let report = DrillReport {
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
            results: Vec::new(),
            not_tested: Vec::new(),
            unmeasured_regions: Vec::new(),
            client_version: None,
        };
        // Earlier releases stored only the fields that are not empty here.
        let stored = serde_json::to_value(report).unwrap();
        let mut report: DrillReport = serde_json::from_value(stored).unwrap();
        let text = render(&report, ReportFormat::Text);
        assert!(
            text.contains("passed: longest write outage 3.4 s (limit 15.0 s)"),
            "{text}"
        );
        assert!(render(&report, ReportFormat::Junit).contains("failures=\"0\""));
        report.unmeasured_regions.push("r3".to_owned());
        report.not_tested.push(UntestedCheck {
            what: "lb fails over".to_owned(),
            detail: "it led elsewhere".to_owned(),
        });
        for (format, result) in [
            (ReportFormat::Text, "not tested  lb fails over"),
            (ReportFormat::Markdown, "**not tested**: lb fails over"),
            (ReportFormat::Junit, "failures=\"0\" skipped=\"2\""),
        ] {
            let text = render(&report, format);
            assert!(
                text.contains(result) && text.contains("not measured: r3"),
                "{text}"
            );
        }
        report.passed = false;
        report.problems.push("1 < 2".to_owned());
        assert!(render(&report, ReportFormat::Markdown).contains("**FAILED: 1 < 2**"));
        assert!(render(&report, ReportFormat::Junit).contains("failures=\"1\""));
        assert!(render(&report, ReportFormat::Junit).contains("message=\"1 &lt; 2\""));
    }
}
