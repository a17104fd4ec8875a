//! Validates vulnerability scanner settings, and reduces a scan report to the findings that are
//! stored. Performs no I/O.
//!
//! A finding is one vulnerability in one package. The stored result counts all findings by
//! severity, and lists the most severe ones in `worst`. Its field `knowledge` is the version of the
//! scanner's vulnerability database.

use std::collections::HashSet;
use std::fmt;

use prost::Message;
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};

use crate::model::oci::RepositoryName;
use crate::model::policy::{MAX_EXCEPTIONS, Prefix, Severity, is_under};
use crate::model::proto::state::v1::{Finding, FindingsRecord, ScannerRecord};
use crate::model::secret::is_encrypted;
use crate::model::validation::{check_name, is_http_url, is_printable_ascii};

/// The annotation that names the scanner in the reports and SBOMs that the registry attaches.
pub(crate) const REPORT_ANNOTATION: &str = "roadstead.scanner";
/// The artifact type of the vulnerability reports that the registry attaches.
pub(crate) const REPORT_ARTIFACT_TYPE: &str = "application/vnd.security.vulnerability.report+json";
/// The number of findings that are listed individually. Later ones are grouped by ID and severity.
pub(crate) const MAX_UNGROUPED_FINDINGS: usize = 100;
/// The maximum size of the listed findings, safely below the state machine's limit for one result.
const MAX_FINDINGS_BYTES: usize = 240 << 10;
const MAX_FIELD_BYTES: usize = 200;

/// The start of the user name of every scanner.
pub(crate) const ACCOUNT_PREFIX: &str = "scanner-";

/// The reason why a scanner's settings are invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct ScannerInvalid(String);

/// A scanner with validated settings.
#[derive(Clone)]
pub struct Scanner {
    pub name: String,
    prefix: Prefix,
    pub settings: ScannerRecord,
}

/// Omits the secrets.
impl fmt::Debug for Scanner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "scanner {} ({})", self.name, self.settings.url)
    }
}

impl Scanner {
    /// Validates the name and settings of a scanner.
    pub(crate) fn from_record(
        name: &str,
        settings: ScannerRecord,
    ) -> Result<Scanner, ScannerInvalid> {
        let invalid = |reason: String| Err(ScannerInvalid(reason));
        check_name(name).map_err(ScannerInvalid)?;
        for (role, url) in [("adapter", &settings.url), ("registry", &settings.registry)] {
            if !is_http_url(url) || url.contains(['?', '#']) {
                // The URL is not quoted, because it may contain a secret.
                return invalid(format!(
                    "the {role} URL is not valid; use a form such as https://HOST, without \
                     credentials or a query"
                ));
            }
        }
        if !is_encrypted(&settings.authorization) && !is_printable_ascii(&settings.authorization) {
            return invalid(
                "the Authorization header must be a single line of ASCII characters".to_owned(),
            );
        }
        let prefix: Prefix = match settings.prefix.parse() {
            Ok(prefix) => prefix,
            Err(error) => return invalid(format!("invalid prefix: {error}")),
        };
        Ok(Scanner {
            name: name.to_owned(),
            prefix,
            settings,
        })
    }

    /// Returns whether the scanner covers `repository` and pulls with the user name `account`.
    pub(crate) fn pulls_as(&self, account: &str, repository: &RepositoryName) -> bool {
        account.strip_prefix(ACCOUNT_PREFIX) == Some(self.name.as_str()) && self.covers(repository)
    }

    /// Returns the user name with which the scanner pulls.
    pub(crate) fn account_name(&self) -> String {
        format!("{ACCOUNT_PREFIX}{}", self.name)
    }

    pub(crate) fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    /// Returns whether the scanner covers the repository.
    pub fn covers(&self, repository: &RepositoryName) -> bool {
        is_under(repository.as_str(), self.prefix.as_str())
    }
}

/// The fields of a Harbor vulnerability report that are used.
#[derive(Deserialize)]
struct Report {
    /// For a clean image, some adapters send null, and Trivy's omits the field.
    #[serde(default, deserialize_with = "null_as_empty")]
    vulnerabilities: Option<Vec<Vulnerability>>,
    generated_at: Option<String>,
    scanner: Option<IgnoredAny>,
}

/// Deserializes `null` as an empty list, so that `None` means that the field is absent.
fn null_as_empty<'de, D: Deserializer<'de>>(de: D) -> Result<Option<Vec<Vulnerability>>, D::Error> {
    Ok(Some(Option::deserialize(de)?.unwrap_or_default()))
}

#[derive(Deserialize)]
struct Vulnerability {
    id: String,
    #[serde(default)]
    package: String,
    #[serde(default)]
    version: String,
    #[serde(default)]
    fix_version: Option<String>,
    #[serde(default)]
    severity: String,
}

/// Parses a report into a scan result. `db_version` is the version of the scanner's database.
pub fn findings(
    report: &[u8],
    scanner: &str,
    db_version: &str,
    at_ms: u64,
) -> serde_json::Result<FindingsRecord> {
    let report: Report = serde_json::from_slice(report)?;
    // An arbitrary JSON object must not be mistaken for a clean report.
    let is_report = report.generated_at.is_some() && report.scanner.is_some();
    if report.vulnerabilities.is_none() && !is_report {
        return Err(Error::missing_field("vulnerabilities"));
    }
    let found = report.vulnerabilities.unwrap_or_default().into_iter();
    let mut found: Vec<(Severity, Vulnerability)> = found
        .map(|entry| (Severity::parse_lenient(&entry.severity), entry))
        .collect();
    found.sort_by(|(a, entry), (b, other)| b.cmp(a).then_with(|| entry.id.cmp(&other.id)));
    let count = |severity| found.iter().filter(|(found, _)| *found == severity).count();
    let counts = Severity::ALL.map(|severity| u32::try_from(count(severity)).unwrap_or(u32::MAX));
    let findings = found.into_iter().map(|(severity, entry)| Finding {
        id: truncate(&entry.id),
        severity: severity as u32,
        package: truncate(&entry.package),
        version: truncate(&entry.version),
        fixed: truncate(&entry.fix_version.unwrap_or_default()),
        duplicates: 0,
    });
    Ok(FindingsRecord {
        scanner: scanner.to_owned(),
        at_ms,
        knowledge: truncate(db_version),
        worst: select(findings),
        counts: counts.into(),
    })
}

/// Shortens a text from a scanner to the length that is stored.
pub(crate) fn truncate(text: &str) -> String {
    let mut ends = (0..=text.len().min(MAX_FIELD_BYTES)).rev();
    let truncated = ends.find_map(|end| text.get(..end));
    truncated.unwrap_or_default().to_owned()
}

/// Selects the findings to store from a list that is sorted by severity and ID.
///
/// A policy can ignore at most `MAX_EXCEPTIONS` IDs, and the selection has one more, unless it
/// reaches `MAX_FINDINGS_BYTES` first. So if findings are omitted, at least one listed finding that
/// is as severe is not ignored, and the omission cannot change whether the image is blocked.
fn select(findings: impl Iterator<Item = Finding>) -> Vec<Finding> {
    let mut selected: Vec<Finding> = Vec::new();
    let mut ids = HashSet::new();
    let mut bytes = 0;
    for finding in findings {
        if selected.len() > MAX_UNGROUPED_FINDINGS
            && let Some(last) = selected.last_mut()
            && (&last.id, last.severity) == (&finding.id, finding.severity)
        {
            last.duplicates += 1;
            continue;
        }
        bytes += finding.encoded_len();
        if ids.len() > MAX_EXCEPTIONS || bytes > MAX_FINDINGS_BYTES {
            break;
        }
        ids.insert(finding.id.clone());
        selected.push(finding);
    }
    selected
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::policy::{Excepted, blocking};

    /// Returns the result for `ids` critical vulnerabilities, each found in `packages` packages.
    fn critical(ids: usize, packages: usize) -> FindingsRecord {
        let entries = (0..ids * packages).map(|n| {
            json!({"id": format!("CVE-{:03}", n % ids), "package": format!("p{n}"), "severity": "Critical"})
        });
        let report = json!({"vulnerabilities": entries.collect::<Vec<_>>()});
        findings(report.to_string().as_bytes(), "trivy", "", 5).unwrap()
    }

    fn except_first(ids: usize) -> Excepted {
        let entries: Vec<_> = (0..ids).map(|n| format!("CVE-{n:03}:2100-01-01")).collect();
        entries.join(",").parse().unwrap()
    }

    #[test]
    fn exceptions_are_exact_beyond_the_first_hundred_findings() {
        for (ids, packages) in [(101, 1), (200, 1), (200, 30), (1, 500), (34, 3)] {
            let found = critical(ids, packages);
            assert!(found.worst.len() <= MAX_UNGROUPED_FINDINGS + ids);
            let excepted = except_first(ids);
            assert_eq!(blocking(&found, Severity::High, &excepted, 0), None);
            let expired = blocking(&found, Severity::High, &excepted, u64::MAX);
            assert_eq!(expired.unwrap().count, ids * packages);
        }
        let remaining = blocking(&critical(300, 2), Severity::Low, &except_first(200), 0).unwrap();
        assert_eq!(remaining.worst.id, "CVE-200");
        assert_eq!(remaining.count, 200);
    }

    #[test]
    fn findings_omitted_by_older_releases_still_block() {
        let mut found = critical(101, 1);
        found.worst.truncate(MAX_UNGROUPED_FINDINGS);
        let remaining = blocking(&found, Severity::High, &except_first(101), 0);
        assert_eq!(remaining.unwrap().count, 1);
    }

    #[test]
    fn a_result_with_long_fields_fits_a_log_entry() {
        let long = "€".repeat(300);
        let entries = (0..1200).map(|n| {
            let severity = Severity::ALL[n % 6].as_str();
            json!({"id": format!("CVE-{}", n / 6), "package": long, "version": long, "severity": severity})
        });
        let report = json!({"vulnerabilities": entries.collect::<Vec<_>>()});
        let found = findings(report.to_string().as_bytes(), "trivy", &long, 5).unwrap();
        assert!(found.encoded_len() < 250 << 10);
    }

    #[test]
    fn sorts_by_severity_and_counts_all_findings() {
        let report = br#"{"generated_at": "x", "severity": "High", "vulnerabilities": [
            {"id": "CVE-2", "package": "ssl", "version": "1", "fix_version": "2", "severity": "High", "links": []},
            {"id": "CVE-3", "package": "z", "version": "1", "severity": "Low"},
            {"id": "CVE-1", "package": "ssl", "version": "1", "fix_version": null, "severity": "Critical"}]}"#;
        let found = findings(report, "trivy", "today", 5).unwrap();
        assert_eq!(found.counts, [0, 0, 1, 0, 1, 1]);
        let ids: Vec<&str> = found.worst.iter().map(|entry| entry.id.as_str()).collect();
        assert_eq!(ids, ["CVE-1", "CVE-2", "CVE-3"]);
        assert_eq!(found.worst[1].fixed, "2");
        for clean in [
            r#"{"vulnerabilities": null}"#,
            r#"{"generated_at": "x", "artifact": {}, "scanner": {"name": "Trivy"}}"#,
        ] {
            let result = findings(clean.as_bytes(), "trivy", "", 5).unwrap();
            assert_eq!(result.counts, [0; 6], "{clean}");
        }
        for other in ["[]", "{}", r#"{"error": {"message": "busy"}}"#] {
            let result = findings(other.as_bytes(), "trivy", "", 5);
            assert!(result.is_err(), "{other}");
        }
    }

    #[test]
    fn validates_url_and_prefix() {
        let scanner = |url: &str, prefix: &str| {
            let settings = ScannerRecord {
                url: url.to_owned(),
                registry: "http://registry:5000".to_owned(),
                prefix: prefix.to_owned(),
                ..ScannerRecord::default()
            };
            Scanner::from_record("trivy", settings)
        };
        let local = scanner("http://trivy:8080", "acme").unwrap();
        assert!(local.covers(&"acme/app".parse().unwrap()));
        assert!(!local.covers(&"acmes/app".parse().unwrap()));
        assert!(scanner("trivy:8080", "*").is_err() && scanner("http://trivy", "A").is_err());
    }
}
