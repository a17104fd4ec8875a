//! Reads scanners, their results and reports, the manifests that they cover, and image signers.
//!
//! Every pull under a `findings` policy reads a result that may list hundreds of findings, so this
//! file decodes records partially and leaves each finding encoded until a caller needs it.
//!
//! A *finding* is one vulnerability, and the `findings` policy blocks pulls by their severity. A
//! *signer* is a public key whose signature on an image has been verified.

use std::io;

use bytes::Bytes;
use prost::Message;

use crate::db::decode::{decode, invalid};
use crate::model::oci::{Digest, Inspection, RepositoryName};
use crate::model::policy::{Prefix, Severity, is_under};
use crate::model::proto::state::v1 as pb;
use crate::model::scanner::{REPORT_ANNOTATION, Scanner};
use crate::state::keys::{self, PartOf};
use crate::state::query::view::View;

/// The results of one scanner for one image.
#[derive(Clone, Debug, PartialEq)]
pub struct ScanResult {
    pub scanner: String,
    /// The findings of the last successful scan.
    pub findings: Option<pb::FindingsRecord>,
    /// Set if the last scan failed.
    pub failure: Option<pb::ScanFailure>,
    /// Whether the scanner was added after the image and has no result for it, while another
    /// scanner has one. Pulls do not wait for such a scanner, so adding one does not block every
    /// existing image.
    pub is_catching_up: bool,
}

/// A partial [`pb::ScannerRecord`].
#[derive(Message)]
struct Coverage {
    #[prost(string, tag = "4")]
    prefix: String,
    /// The log index since which the scanner has covered `prefix`.
    #[prost(uint64, tag = "11")]
    covers_from: u64,
}

impl PartOf<pb::ScannerRecord> for Coverage {}

/// A partial `VerdictRecord`, the stored record of an image's scan results.
#[derive(Message)]
struct LazyScanResults {
    #[prost(message, optional, tag = "1")]
    legacy: Option<LazyFindings>,
    #[prost(message, repeated, tag = "3")]
    scans: Vec<LazyScan>,
}

impl PartOf<pb::VerdictRecord> for LazyScanResults {}

/// A [`pb::ScanRecord`] whose findings are still encoded.
#[derive(Message)]
struct LazyScan {
    #[prost(string, tag = "1")]
    scanner: String,
    #[prost(message, optional, tag = "2")]
    findings: Option<LazyFindings>,
    #[prost(message, optional, tag = "3")]
    failure: Option<pb::ScanFailure>,
    /// A hash of the URL of the scanner adapter that produced the findings.
    #[prost(uint64, tag = "4")]
    adapter: u64,
}

/// A [`pb::FindingsRecord`] whose findings are still encoded.
#[derive(Message)]
struct LazyFindings {
    #[prost(string, tag = "1")]
    scanner: String,
    #[prost(uint64, tag = "2")]
    at_ms: u64,
    /// The version of the scanner's vulnerability database.
    #[prost(string, tag = "3")]
    knowledge: String,
    #[prost(uint32, repeated, tag = "4")]
    counts: Vec<u32>,
    /// The most severe findings, in descending order of severity.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    worst: Vec<Bytes>,
}

impl LazyFindings {
    /// Decodes the findings of `min_severity` or higher. Findings are stored most severe first, so
    /// decoding stops at the first one below that.
    fn decode_from(self, min_severity: Severity) -> io::Result<pb::FindingsRecord> {
        let mut most_severe = Vec::new();
        for encoded in &self.worst {
            let finding: pb::Finding = decode("finding", encoded)?;
            if finding.severity < min_severity as u32 {
                break;
            }
            most_severe.push(finding);
        }
        Ok(pb::FindingsRecord {
            scanner: self.scanner,
            at_ms: self.at_ms,
            knowledge: self.knowledge,
            counts: self.counts,
            worst: most_severe,
        })
    }
}

impl View {
    /// Returns what the blobs of a manifest contain, if a node has recorded it.
    pub(crate) fn inspection(&self, manifest: &Digest) -> io::Result<Option<Inspection>> {
        let note = self.get(keys::inspection(manifest))?;
        Ok(note.map(|note| Inspection {
            config_has_rootfs: note.config_has_rootfs,
            has_archive_layer: note.has_archive_layer,
        }))
    }

    pub fn scanners(&self) -> io::Result<Vec<Scanner>> {
        self.objects(keys::SCANNERS, Scanner::from_record)
    }

    /// Returns the signers and scan results of an image, or an empty record.
    #[cfg(test)]
    pub(crate) fn scan_record(&self, digest: &Digest) -> io::Result<pb::VerdictRecord> {
        Ok(self.get(keys::scan_results(digest))?.unwrap_or_default())
    }

    /// Returns one result for each scanner that covers the repository, ordered by name.
    pub(crate) fn scan_results(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Vec<ScanResult>> {
        self.scan_results_from(repository, digest, Severity::Unknown)
    }

    /// Like [`Self::scan_results`], but decodes only findings of `min_severity` or higher.
    pub(crate) fn scan_results_from(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        min_severity: Severity,
    ) -> io::Result<Vec<ScanResult>> {
        let mut scans = self.scans(digest)?;
        let (mut results, mut covers_from) = (Vec::new(), Vec::new());
        for (key, value) in self.all(keys::SCANNERS)? {
            let scanner = String::from_utf8(key[1..].to_vec()).map_err(invalid)?;
            let coverage: Coverage = keys::SCANNERS.decode_part(value.into_bytes())?;
            if !is_under(repository.as_str(), &coverage.prefix) {
                continue;
            }
            let position = scans.iter().position(|scan| scan.scanner == scanner);
            let scan = position.map(|at| scans.remove(at)).unwrap_or_default();
            let findings = scan.findings.map(|found| found.decode_from(min_severity));
            results.push(ScanResult {
                scanner,
                findings: findings.transpose()?,
                failure: scan.failure,
                is_catching_up: false,
            });
            covers_from.push(coverage.covers_from);
        }
        let scanned = results
            .iter()
            .filter(|result| result.findings.is_some())
            .count();
        if (1..results.len()).contains(&scanned)
            && let Some(repo_manifest) = self.held_manifest(repository, digest)?
        {
            // Below cluster version 13, only one scanner scanned each image.
            let is_legacy = repo_manifest.provenance() == pb::Provenance::Unspecified;
            for (result, index) in results.iter_mut().zip(covers_from) {
                result.is_catching_up =
                    result.findings.is_none() && (is_legacy || repo_manifest.index < index);
            }
        }
        Ok(results)
    }

    /// Returns the database version and adapter hash of the scanner's last successful scan.
    pub(crate) fn scanned_with(
        &self,
        digest: &Digest,
        scanner: &str,
    ) -> io::Result<Option<(String, u64)>> {
        let mut scans = self.scans(digest)?.into_iter();
        let scan = scans.find(|scan| scan.scanner == scanner);
        Ok(scan.and_then(|scan| Some((scan.findings?.knowledge, scan.adapter))))
    }

    /// Returns the reports of one type that the registry attached to an image for a scanner.
    pub(crate) fn scan_reports(
        &self,
        repository: &RepositoryName,
        image: &Digest,
        artifact_type: &str,
        scanner: &str,
    ) -> io::Result<Vec<Digest>> {
        let annotations = serde_json::json!({REPORT_ANNOTATION: scanner}).to_string();
        let (mut referrers, _) =
            self.referrers(repository, image, &[artifact_type.to_owned()], None)?;
        referrers.retain(|referrer| referrer.annotations_json == annotations);
        let mut reports = Vec::new();
        for referrer in referrers {
            let digest = referrer.digest;
            if self.dry_run(|apply| apply.is_internal(repository.as_str(), &digest))? {
                reports.push(digest);
            }
        }
        Ok(reports)
    }

    /// Returns the next manifests under `prefix`, except for those in recycle bins.
    /// `cursor` is `None` before the first page and after the last one.
    pub(crate) fn manifests_page(
        &self,
        prefix: &Prefix,
        cursor: &mut Option<Bytes>,
        limit: usize,
    ) -> io::Result<Vec<(RepositoryName, Digest)>> {
        let ranges = match prefix {
            Prefix::All => vec![keys::REPOSITORY_MANIFESTS.key(&[])],
            Prefix::Under(name) => keys::manifests_under(name.as_str()).into(),
        };
        let mut page = Vec::new();
        for range in ranges {
            let after = cursor.as_deref().filter(|cursor| *cursor > &range[..]);
            if after.is_none_or(|after| after.starts_with(&range)) {
                page.extend(self.page(&range, after, limit)?);
            }
        }
        page.truncate(limit);
        *cursor = page.last().map(|(key, _)| key.clone());
        let manifests = page.iter().filter_map(|(key, _)| {
            let (name, digest) = keys::take_repository_manifest(key)?;
            Some((name.parse().ok()?, digest))
        });
        Ok(manifests.collect())
    }

    /// Returns the stored scans of an image, then its result from cluster version 12, if any.
    fn scans(&self, digest: &Digest) -> io::Result<Vec<LazyScan>> {
        let record = self.get_part(keys::scan_results(digest))?;
        let mut record: LazyScanResults = record.unwrap_or_default();
        record.scans.extend(record.legacy.map(|found| LazyScan {
            scanner: found.scanner.clone(),
            findings: Some(found),
            ..Default::default()
        }));
        Ok(record.scans)
    }
}
