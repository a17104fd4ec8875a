//! Summarizes an image's scan results, and decides from the summary whether the image has a given
//! vulnerability. A summary is about an eighth of the size of the results, and needs no decoding.
//!
//! A result counts all findings but lists only the most severe ones. An image is therefore clear
//! only if the last scan of every scanner succeeded and all of its findings are listed.
//!
//! Summaries are part of the replicated state, so their format and hash function must not change.
//! A summary has one entry per scanner, in which every number is a big-endian `u64`:
//!
//! ```text
//! LENGTH SCANNER STATUS TIME LENGTH HASH*
//! ```

use bytes::{Buf, BufMut};

use crate::model::proto::state::v1::{FindingsRecord, VerdictRecord};

// The values of STATUS.
const COMPLETE: u64 = 0;
const TRUNCATED: u64 = 1;
const FAILED: u64 = 2;
const NOT_SCANNED: u64 = 3;

/// What is known about one vulnerability in one image. If scanners disagree, the least value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exposure {
    Affected,
    /// The vulnerability may be among the findings that are counted but not listed.
    Truncated,
    ScanFailed,
    NotScanned,
    /// The scan at this time, in Unix milliseconds, did not find the vulnerability.
    Clear(u64),
}

/// Returns the summary of an image's scan results.
pub(crate) fn summarize(record: &VerdictRecord) -> Vec<u8> {
    let scans = record.scans.iter();
    let scans = scans.map(|scan| (&scan.scanner, &scan.findings, scan.failure.is_some()));
    let legacy = record.findings.iter();
    let legacy = legacy.map(|found| (&found.scanner, &record.findings, false));
    let mut summary = Vec::<u8>::new();
    for (scanner, findings, has_failed) in scans.chain(legacy) {
        let listed = findings.iter().flat_map(|found| &found.worst);
        let mut hashes: Vec<[u8; 8]> = listed.map(|one| Vulnerability::new(&one.id).0).collect();
        hashes.dedup();
        put_field(&mut summary, scanner.as_bytes());
        summary.put_u64(match findings {
            Some(found) if is_truncated(found) => TRUNCATED,
            _ if has_failed => FAILED,
            Some(_) => COMPLETE,
            None => NOT_SCANNED,
        });
        summary.put_u64(findings.as_ref().map_or(0, |found| found.at_ms));
        put_field(&mut summary, hashes.as_flattened());
    }
    summary
}

fn is_truncated(findings: &FindingsRecord) -> bool {
    let total: u64 = findings.counts.iter().copied().map(u64::from).sum();
    let groups = findings.worst.iter();
    let listed: u64 = groups.map(|one| 1 + u64::from(one.duplicates)).sum();
    listed < total
}

fn put_field(summary: &mut Vec<u8>, field: &[u8]) {
    summary.put_u64(field.len() as u64);
    summary.extend_from_slice(field);
}

fn take_field<'a>(summary: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(summary.try_get_u64().ok()?).ok()?;
    let (field, rest) = summary.split_at_checked(length)?;
    *summary = rest;
    Some(field)
}

/// The 64-bit FNV-1a hash of a vulnerability ID in lower case. A collision could add an image to a
/// search result, but never hide one.
pub(crate) struct Vulnerability([u8; 8]);

impl Vulnerability {
    pub(crate) fn new(id: &str) -> Vulnerability {
        let hash = id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3)
        });
        Vulnerability(hash.to_be_bytes())
    }

    /// Evaluates the results of `scanners` in a summary. Returns `None` if it is malformed.
    pub(crate) fn exposure(&self, summary: &[u8], scanners: &[String]) -> Option<Exposure> {
        let exposures = scanners.iter().map(|name| self.exposure_for(summary, name));
        // `None` is the least value, so it is not lost.
        exposures.min().unwrap_or(Some(Exposure::NotScanned))
    }

    fn exposure_for(&self, mut summary: &[u8], scanner: &str) -> Option<Exposure> {
        while !summary.is_empty() {
            let name = take_field(&mut summary)?;
            let status = summary.try_get_u64().ok()?;
            let at_ms = summary.try_get_u64().ok()?;
            let (hashes, _) = take_field(&mut summary)?.as_chunks::<8>();
            if name == scanner.as_bytes() {
                return Some(match status {
                    _ if hashes.contains(&self.0) => Exposure::Affected,
                    COMPLETE => Exposure::Clear(at_ms),
                    TRUNCATED => Exposure::Truncated,
                    FAILED => Exposure::ScanFailed,
                    _ => Exposure::NotScanned,
                });
            }
        }
        Some(Exposure::NotScanned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::state::v1::Finding;

    #[test]
    fn summary_format_is_stable() {
        let findings = FindingsRecord {
            scanner: "s".to_owned(),
            at_ms: 7,
            counts: vec![2],
            worst: vec![Finding {
                id: "A".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let summary = summarize(&VerdictRecord {
            findings: Some(findings),
            ..Default::default()
        });
        let numbers = [1, 7, 8, 0xaf63_dc4c_8601_ec8c].map(u64::to_be_bytes);
        assert_eq!(summary[..9], *b"\0\0\0\0\0\0\0\x01s");
        assert_eq!(summary[9..], *numbers.as_flattened());

        let (vulnerability, scanners) = (Vulnerability::new("a"), ["s".to_owned()]);
        let exposure = |length: usize| vulnerability.exposure(&summary[..length], &scanners);
        assert_eq!(exposure(summary.len()), Some(Exposure::Affected));
        assert!((1..summary.len()).all(|length| exposure(length).is_none()));
    }
}
