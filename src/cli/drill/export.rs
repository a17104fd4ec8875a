//! Renders a whole drill report as text, Markdown or JUnit XML.
//!
//! Invariant: names and error messages stay text. They can contain any character, so every value is
//! escaped for its format.

use crate::api::types::{DrillReport, ImageFailure};
use crate::cli::drill::report::{
    CheckRow, HEADER, check_row, check_rows, checks_table, describe_image, format_seconds,
    omitted_images, outcome, report_target, rows, summary, title, unmeasured,
};
use crate::cli::output;
use crate::util::terminal::escape_line;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReportFormat {
    Text,
    Markdown,
    Junit,
}

pub fn render(report: &DrillReport, format: ReportFormat) -> String {
    match format {
        ReportFormat::Text => text(report),
        ReportFormat::Markdown => markdown(report),
        ReportFormat::Junit => junit(report),
    }
}

/// Returns the names and values that say where the drill ran, and who ran it.
fn origin(report: &DrillReport) -> Vec<(&'static str, &str)> {
    let context = &report.context;
    let facts = [
        ("cluster", context.cluster.as_deref()),
        ("cluster ID", context.cluster_id.as_deref()),
        ("account", context.account.as_deref()),
    ];
    let known = facts.into_iter();
    Vec::from_iter(known.filter_map(|(name, value)| Some((name, value?))))
}

fn precondition_rows(report: &DrillReport) -> Vec<CheckRow<'_>> {
    let checks = report.context.preconditions.iter();
    checks.map(check_row).collect()
}

fn image_failures(report: &DrillReport) -> impl Iterator<Item = &ImageFailure> {
    report.images.iter().flat_map(|images| &images.failures)
}

fn text(report: &DrillReport) -> String {
    let mut text = format!("{}\n", escape_line(&title(report)));
    for (name, value) in origin(report) {
        text += &format!("{name}: {}\n", escape_line(value));
    }
    let preconditions = precondition_rows(report);
    if !preconditions.is_empty() {
        text += &format!(
            "\n{}",
            checks_table(&preconditions, "PRECONDITION", "REASON")
        );
    }
    if !report.timeline.is_empty() {
        text += "\n";
    }
    for event in &report.timeline {
        let time = format_seconds(event.at_ms);
        text += &format!("{time:>9}  {}\n", escape_line(&event.what));
    }
    text + &summary(report)
}

/// Escapes text that does not start a line.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in escape_line(text).chars() {
        if "\\`*_[]<>|&~$#".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Like [`escape_markdown`], but keeps the code spans of Roadstead's own sentences. It does so only if
/// every backtick delimits a span of plain characters, which can neither contain nor start other markup.
fn escape_markdown_sentence(text: &str) -> String {
    let parts = Vec::from_iter(text.split('`'));
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || " -=:._*[]".contains(character);
    let mut spans = parts.iter().skip(1).step_by(2);
    let has_plain_spans = parts.len() % 2 == 1
        && !text.contains("``")
        && spans.all(|span| span.chars().all(is_plain));
    if !has_plain_spans {
        return escape_markdown(text);
    }
    let escaped = parts
        .iter()
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => escape_markdown(part),
            _ => format!("`{part}`"),
        });
    escaped.collect()
}

fn markdown_checks(checks: Vec<CheckRow>) -> Vec<String> {
    let item = |(result, description, detail): CheckRow| {
        let item = format!("- **{result}**: {}", escape_markdown_sentence(description));
        match detail {
            "" => item,
            detail => format!("{item} ({})", escape_markdown_sentence(detail)),
        }
    };
    checks.into_iter().map(item).collect()
}

fn markdown_regions(report: &DrillReport) -> Vec<String> {
    if report.unfinished.is_some() {
        return Vec::new();
    }
    if report.stops_pushes {
        let note = unmeasured(report);
        return Vec::from_iter(note.map(|note| escape_markdown_sentence(&note)));
    }
    let line = |cells: &[String]| {
        let cells = Vec::from_iter(cells.iter().map(|cell| escape_markdown(cell)));
        format!("| {} |", cells.join(" | "))
    };
    let mut lines = vec![
        line(&HEADER.map(str::to_lowercase)),
        line(&HEADER.map(|_| "---".to_owned())),
    ];
    lines.extend(rows(report).iter().map(|row| line(row)));
    lines.extend(unmeasured(report).map(|note| format!("\n{}", escape_markdown_sentence(&note))));
    lines
}

fn markdown_images(report: &DrillReport) -> Vec<String> {
    let Some(images) = &report.images else {
        return Vec::new();
    };
    let failures = images.failures.iter().map(describe_image);
    let lines = [images.summary()]
        .into_iter()
        .chain(failures)
        .chain(omitted_images(images));
    Vec::from_iter(lines.map(|line| format!("- {}", escape_markdown(&line))))
}

fn markdown(report: &DrillReport) -> String {
    let mut text = format!(
        "## Drill {}: {}\n\n**{}**\n",
        escape_markdown(&report.id),
        escape_markdown(&title(report)),
        escape_markdown_sentence(outcome(report).trim_end())
    );
    let facts = origin(report).into_iter();
    let facts = facts.map(|(name, value)| format!("- {name}: {}", escape_markdown(value)));
    let events = report.timeline.iter().map(|event| {
        let time = format_seconds(event.at_ms);
        format!("- {time}: {}", escape_markdown(&event.what))
    });
    let sections: [(&str, Vec<String>); 6] = [
        ("", facts.collect()),
        ("Preconditions", markdown_checks(precondition_rows(report))),
        ("Regions", markdown_regions(report)),
        ("Checks", markdown_checks(check_rows(report))),
        ("Images", markdown_images(report)),
        ("Timeline", events.collect()),
    ];
    for (heading, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        if !heading.is_empty() {
            text += &format!("\n### {heading}\n");
        }
        text += &format!("\n{}\n", lines.join("\n"));
    }
    text
}

/// Escapes XML text or an attribute value. XML has no way to write most control characters.
fn escape_xml(text: &str) -> String {
    escape_line(text)
        .replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// A JUnit test case. It has passed if it has neither failures nor a reason to be skipped.
#[derive(Default)]
struct TestCase {
    class: &'static str,
    name: String,
    seconds: u64,
    failures: Vec<String>,
    skipped: Option<String>,
}

impl TestCase {
    fn new(class: &'static str, name: &str) -> TestCase {
        TestCase {
            class,
            name: name.to_owned(),
            ..TestCase::default()
        }
    }

    fn to_xml(&self) -> String {
        let failures = self.failures.iter().map(|message| ("failure", message));
        let skipped = self.skipped.iter().map(|message| ("skipped", message));
        let mut xml = format!(
            "<testcase classname=\"{}\" name=\"{}\" time=\"{}\">",
            self.class,
            escape_xml(&self.name),
            self.seconds
        );
        for (element, message) in failures.chain(skipped) {
            xml += &format!("<{element} message=\"{}\"/>", escape_xml(message));
        }
        xml + "</testcase>\n"
    }
}

fn test_cases(report: &DrillReport) -> Vec<TestCase> {
    let name = format!("{} {}", report.scenario.as_str(), report_target(report));
    let mut drill = TestCase::new("drill", &name);
    if report.unfinished.is_none() {
        drill.seconds = report.seconds;
        drill.failures.clone_from(&report.problems);
    }
    if !report.passed && drill.failures.is_empty() {
        drill.failures.push(outcome(report));
    }
    let mut cases = vec![drill];
    let untested = report.not_tested.iter();
    cases.extend(untested.map(|check| TestCase {
        skipped: Some(check.detail.clone()),
        ..TestCase::new("drill", &check.what)
    }));
    cases.extend(unmeasured(report).map(|reason| TestCase {
        skipped: Some(reason),
        ..TestCase::new("drill", "every region is measured")
    }));
    cases.extend(report.context.preconditions.iter().map(|check| TestCase {
        failures: Vec::from_iter((!check.ok).then(|| check.detail.clone())),
        ..TestCase::new("drill.preconditions", &check.what)
    }));
    for failure in image_failures(report) {
        let mut case = TestCase::new("drill.images", &failure.image);
        if failure.is_already_broken {
            case.skipped = Some(describe_image(failure));
        } else {
            case.failures.push(describe_image(failure));
        }
        cases.push(case);
    }
    cases
}

fn junit(report: &DrillReport) -> String {
    let cases = test_cases(report);
    let failed = cases.iter().filter(|case| !case.failures.is_empty());
    let skipped = cases.iter().filter(|case| case.skipped.is_some());
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuite name=\"roadstead drill\" tests=\"{}\" failures=\"{}\" skipped=\"{}\">\n<properties>\n",
        cases.len(),
        failed.count(),
        skipped.count()
    );
    let mut properties = vec![
        ("drill", report.id.clone()),
        ("started", format!("{} UTC", output::time(report.began_ms))),
    ];
    let facts = origin(report).into_iter();
    properties.extend(facts.map(|(name, value)| (name, value.to_owned())));
    if let Some(images) = &report.images {
        properties.push(("images", images.summary()));
        properties.extend(omitted_images(images).map(|note| ("omitted images", note)));
    }
    for (name, value) in properties {
        let value = escape_xml(&value);
        xml += &format!("<property name=\"{name}\" value=\"{value}\"/>\n");
    }
    xml += "</properties>\n";
    xml.extend(cases.iter().map(TestCase::to_xml));
    // The text has the measurements, and the risks that a passed precondition accepted.
    xml += "<system-out>\n";
    xml.extend(text(report).lines().map(|line| escape_xml(line) + "\n"));
    xml + "</system-out>\n</testsuite>\n"
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::api::types::UntestedCheck;

    const FORMATS: [ReportFormat; 3] = [
        ReportFormat::Text,
        ReportFormat::Markdown,
        ReportFormat::Junit,
    ];

    /// Returns a report with the fields that every release has stored, and with `further` ones.
    fn report(further: &Value) -> DrillReport {
        let mut stored = json!({
            "id": "d-1", "scenario": "region-down", "region": "r2", "began_ms": 0, "seconds": 60,
            "passed": true, "problems": [], "write_outage_ms": 3420, "write_outage_limit_ms": 15_000,
            "timeline": [],
            "regions": [{
                "region": "r1", "pushes": 0, "failed_pushes": 0, "longest_outage_ms": 0, "pulls": 0,
                "failed_pulls": 0, "lost_pushes": 0,
            }],
        });
        for (field, value) in further.as_object().unwrap() {
            stored[field] = value.clone();
        }
        serde_json::from_value(stored).unwrap()
    }

    fn with_images(error: &str) -> DrillReport {
        let failure = |image: &str, is_already_broken: bool| {
            json!({
                "image": image, "digest": "sha256:ab", "addresses": ["r1", "r3"], "error": error,
                "is_already_broken": is_already_broken,
            })
        };
        report(&json!({
            "passed": false, "problems": ["an image failed"],
            "cluster": "https://lb", "cluster_id": "c0ffee", "account": "nightly",
            "preconditions": [{"what": "every link is up", "ok": true, "detail": ""}],
            "images": {
                "source": "in-use", "total": 9, "selected": 9, "pulled": 4, "failed": 1,
                "already_broken": 4, "not_tested": 0, "omitted_failures": 3,
                "failures": [failure("shop/web:v1", false), failure("shop/old:v1", true)],
            },
        }))
    }

    #[test]
    fn every_format_shows_outcome() {
        let mut report = report(&json!({}));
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
        assert!(render(&report, ReportFormat::Markdown).contains("**FAILED: 1 \\< 2**"));
        assert!(render(&report, ReportFormat::Junit).contains("failures=\"1\""));
        assert!(render(&report, ReportFormat::Junit).contains("message=\"1 &lt; 2\""));
    }

    #[test]
    fn every_format_names_the_cluster_account_preconditions_and_images() {
        let report = with_images("got 503");
        for format in FORMATS {
            let text = render(&report, format);
            for part in [
                "https://lb",
                "c0ffee",
                "nightly",
                "every link is up",
                "images in use: 4 of 9 pulled",
                "FAILED: shop/web:v1 (sha256:ab) at r1, r3: got 503",
                "already broken: shop/old:v1",
                "3 more",
            ] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
        let counts = "tests=\"4\" failures=\"2\" skipped=\"1\"";
        let xml = render(&report, ReportFormat::Junit);
        assert!(xml.contains(counts) && xml.contains("\nr1 "), "{xml}");
    }

    #[test]
    fn error_messages_stay_text() {
        let report = with_images("<b>\"a\" & [b](c) | *d*\n# passed\u{1}\u{ffff}");
        for format in FORMATS {
            let text = render(&report, format);
            assert!(
                !text.contains("\n# passed") && !text.contains('\u{1}'),
                "{text}"
            );
        }
        let markdown = render(&report, ReportFormat::Markdown);
        let escaped = r#"\<b\>"a" \& \[b\](c) \| \*d\*"#;
        assert!(markdown.contains(escaped), "{markdown}");
        let xml = render(&report, ReportFormat::Junit);
        assert!(xml.contains("&lt;b&gt;&quot;a&quot; &amp; [b]"), "{xml}");
        assert!(!xml.contains('\u{ffff}'), "{xml}");
    }

    #[test]
    fn an_unfinished_drill_fails_in_every_format() {
        for (unfinished, result) in [("refused", "REFUSED: why"), ("aborted", "ABORTED: why")] {
            let further = json!({"passed": false, "problems": ["why"], "unfinished": unfinished});
            let report = report(&further);
            for format in FORMATS {
                let text = render(&report, format);
                assert!(text.contains(result) && !text.contains("passed"), "{text}");
            }
            assert!(render(&report, ReportFormat::Junit).contains("failures=\"1\""));
        }
    }

    #[test]
    fn markdown_keeps_only_plain_code_spans() {
        for (text, expected) in [
            ("pass `--force` to *", r"pass `--force` to \*"),
            ("`a` and `<b>`", r"\`a\` and \`\<b\>\`"),
            ("`a``b`", r"\`a\`\`b\`"),
            ("`a` `", r"\`a\` \`"),
        ] {
            assert_eq!(escape_markdown_sentence(text), expected);
        }
        let markdown = render(&with_images("`a`"), ReportFormat::Markdown);
        assert!(markdown.contains(r"\`a\`"), "{markdown}");
    }
}
