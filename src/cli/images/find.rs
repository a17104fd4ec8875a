//! `roadstead image find`: searches images by name, layer and vulnerability.
//!
//! The command prints nothing until it has every page, so a failure never leaves a partial result.

use crate::api::endpoints::{ImageSearchQuery, SearchImages};
use crate::api::types::{FoundImage, SearchResults, VulnerabilityStatus, WithUsers};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::Digest;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("criteria").required(true).multiple(true))]
pub struct FindArgs {
    /// Text to match in any part of REPO:TAG, ignoring case, or the start of the digest of an image or layer
    #[arg(group = "criteria")]
    name: Option<String>,
    /// Find images that contain this layer
    #[arg(long, group = "criteria", value_name = "DIGEST")]
    layer: Option<Digest>,
    /// Find images that are or may be affected by this vulnerability, for example CVE-2021-44228
    #[arg(long, group = "criteria", value_name = "ID")]
    cve: Option<String>,
    /// Search only the repositories under this prefix
    #[arg(long)]
    prefix: Option<String>,
}

impl FindArgs {
    /// Returns the request for the page after `last`.
    fn request(&self, last: Option<String>) -> SearchImages {
        let query = ImageSearchQuery {
            name: self.name.clone(),
            layer: self.layer.as_ref().map(Digest::to_string),
            cve: self.cve.clone(),
            prefix: self.prefix.clone(),
            last,
            limit: None,
        };
        SearchImages { query }
    }

    /// Returns a likely mistake in the arguments of a search without a definite match.
    fn hint(&self) -> Option<&'static str> {
        let is_complete = |id: &str| {
            id.contains('-')
                && id.starts_with(|first: char| first.is_ascii_alphabetic())
                && id.ends_with(|last: char| last.is_ascii_alphanumeric())
        };
        if !self.cve.as_deref().is_none_or(is_complete) {
            return Some("`--cve` matches only a complete ID, such as CVE-2021-44228");
        }
        let name = self.name.as_deref()?.to_ascii_lowercase();
        let host = name.split_once('/').map_or("", |(host, _)| host);
        if name.starts_with("cve-") || name.starts_with("ghsa-") {
            Some("to search for a vulnerability, use `--cve`")
        } else if host.contains(['.', ':']) {
            Some("omit the host name")
        } else if (7..12).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            Some("to search for a digest, start it with sha256: or give at least 12 digits")
        } else if name
            .strip_prefix("sha256:")
            .is_some_and(|hex| hex.len() < 12)
        {
            Some("to search for a layer, give at least 12 digits")
        } else {
            None
        }
    }
}

pub async fn run(client: &Client, args: &FindArgs, format: Format) -> Result<(), Failure> {
    let mut found = client.send(args.request(None)).await?;
    let results = &mut found.response;
    while let Some(last) = results.last.take() {
        let page = client.send(args.request(Some(last))).await?;
        found.in_use.extend(page.in_use);
        let page = page.response;
        results.images.extend(page.images);
        results.last = page.last;
        results.staleness_ms = results.staleness_ms.max(page.staleness_ms);
        let times = [results.oldest_scan_at_ms, page.oldest_scan_at_ms];
        results.oldest_scan_at_ms = times.into_iter().flatten().min();
    }
    format.show(&found, |found| render(found, args))
}

fn render(found: &WithUsers<SearchResults>, args: &FindArgs) -> String {
    let results = &found.response;
    let name = |image: &FoundImage| format!("{}@{}", image.repository, image.digest);
    let mut columns = output::Columns::of(&results.images)
        .column("IMAGE", name)
        .column("TAGS", format_tags);
    if !found.in_use.is_empty() {
        let clusters = |image| found.in_use.get(&name(image)).cloned();
        columns = columns.optional("USED IN", |image| {
            Some(Vec::from_iter(clusters(image)?).join(","))
        });
    }
    if args.cve.is_some() {
        columns = columns.optional("STATUS", format_status);
    }
    let mut text = if results.images.is_empty() {
        "no images match in the repositories that you may pull from\n".to_owned()
    } else {
        columns.render()
    };
    let statuses = results.images.iter().filter_map(|image| image.status);
    let is_unknown = |status: &VulnerabilityStatus| *status != VulnerabilityStatus::Affected;
    let unknown = statuses.filter(is_unknown).count();
    if unknown > 0 {
        let affected = results.images.len() - unknown;
        text += &format!(
            "\nwarning: the result is incomplete: {affected} affected, {unknown} unknown; \
             to see an image's scan results: roadstead image findings IMAGE\n"
        );
    }
    if let Some(hint) = args.hint().filter(|_| unknown == results.images.len()) {
        text += &format!("hint: {hint}\n");
    }
    if let Some(at_ms) = results.oldest_scan_at_ms {
        text += &format!(
            "\nthe oldest scan that excluded an image ran at {} UTC; it could not detect \
             vulnerabilities that were published later\n",
            output::time(at_ms)
        );
    } else if args.cve.is_some() && results.images.is_empty() {
        text += "warning: the search covered no container images; check the other arguments\n";
    }
    text + &output::staleness_warning(results.staleness_ms)
}

fn format_tags(image: &FoundImage) -> String {
    if image.in_recycle_bin {
        return "(recycle bin)".to_owned();
    }
    let inherited = image.indexes.iter().flat_map(|index| &index.tags);
    let mut tags = image.tags.clone();
    tags.extend(inherited.map(|tag| format!("{tag} (index)")));
    if image.has_more_references {
        tags.push("and more".to_owned());
    }
    if tags.is_empty() {
        let indexes = image.indexes.iter();
        tags.extend(indexes.map(|index| format!("(untagged index {})", index.digest)));
    }
    match (tags.is_empty(), &image.subject) {
        (true, None) => "(untagged)".to_owned(),
        (true, Some(_)) => "(attachment)".to_owned(),
        (false, _) => tags.join(", "),
    }
}

fn format_status(image: &FoundImage) -> Option<String> {
    let status = match image.status? {
        VulnerabilityStatus::Affected => "affected",
        VulnerabilityStatus::Truncated => "unknown: findings truncated",
        VulnerabilityStatus::ScanFailed => "unknown: scan failed",
        VulnerabilityStatus::NotScanned => "unknown: not scanned",
    };
    let findings = image.findings.iter();
    let packages = findings.map(|finding| format!("{} {}", finding.package, finding.version));
    let mut packages: Vec<String> = packages.collect();
    packages.sort();
    packages.dedup();
    Some(if packages.is_empty() {
        status.to_owned()
    } else {
        format!("{status}: {}", packages.join(", "))
    })
}
