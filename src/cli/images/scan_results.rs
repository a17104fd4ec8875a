//! `roadstead image findings`: shows scan results, signatures and the pull decision.
//!
//! An `ImageVerdict` is the API's report on one manifest. Its `findings` are vulnerabilities, and
//! its `objection` is the reason why policies deny a pull or warn about it.

use crate::api::endpoints::GetFindings;
use crate::api::types::{ImageScan, ImageVerdict, ImageVerdicts, PullDecision};
use crate::cli::images::tags::short_digest;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::ImageName;

pub async fn show(client: &Client, image: &ImageName, format: Format) -> Result<(), Failure> {
    let image = image.to_string();
    let results = client.send(GetFindings { image }).await?;
    format.show(&results, render)
}

fn render(results: &ImageVerdicts) -> String {
    let images = results.images.iter().map(render_image);
    images.collect::<Vec<_>>().join("\n")
}

fn render_image(image: &ImageVerdict) -> String {
    let signed = match (&image.signature_error, image.signers.len()) {
        (Some(error), _) => format!("signatures unknown: {error}"),
        (None, 0) => "not signed by a trusted key or signer".to_owned(),
        (None, _) if image.signers.iter().any(|it| it.starts_with("keyless:")) => {
            "signed by a trusted signer".to_owned()
        }
        (None, 1) => "signed by a trusted key".to_owned(),
        (None, keys) => format!("signed by {keys} trusted keys"),
    };
    let mut text = format!("{}  {signed}\n", short_digest(&image.digest));
    for key in &image.signers {
        text += &format!("signer: {key}\n");
    }
    let decision = image.decision.map(|decision| match decision {
        PullDecision::Allow => "allowed",
        PullDecision::Warn => "allowed with a warning",
        PullDecision::Deny => "denied",
        PullDecision::Unavailable => "unavailable",
    });
    let pulls: Vec<&str> = decision
        .into_iter()
        .chain(image.objection.as_deref())
        .collect();
    if !pulls.is_empty() {
        text += &format!("pulls: {}\n", pulls.join(": "));
    }
    match &image.scans[..] {
        [] if image.is_container_image == Some(false) => {
            text += "indexes and artifacts are never scanned\n";
        }
        [] => text += "not scanned\n",
        scans => text.extend(scans.iter().map(render_scan)),
    }
    text
}

fn render_scan(scan: &ImageScan) -> String {
    let counts = scan.counts.iter().filter(|count| count.count > 0);
    let counts: Vec<String> = counts
        .map(|entry| format!("{} {}", entry.count, entry.severity))
        .collect();
    let summary = if counts.is_empty() {
        "no vulnerabilities found".to_owned()
    } else {
        counts.join(", ")
    };
    let scanner = &scan.scanner;
    let mut text = match scan.scanned_at_ms {
        Some(at_ms) => format!(
            "scanned by {scanner} at {}: {summary}\n",
            output::time(at_ms)
        ),
        None => format!("not scanned by {scanner}\n"),
    };
    if let (Some(failure), Some(at_ms)) = (&scan.failure, scan.failed_at_ms) {
        text += &format!(
            "the last scan failed at {}: {failure}\n",
            output::time(at_ms)
        );
    }
    if !scan.findings.is_empty() {
        text += &output::Columns::of(&scan.findings)
            .column("VULNERABILITY", |finding| &finding.id)
            .column("SEVERITY", |finding| &finding.severity)
            .column("PACKAGE", |finding| &finding.package)
            .column("VERSION", |finding| &finding.version)
            .optional("FIXED IN", |finding| finding.fixed_in.as_deref())
            .render();
    }
    text
}
