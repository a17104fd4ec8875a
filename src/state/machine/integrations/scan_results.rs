//! Applies commands for vulnerability scanners and their results, and recognizes the reports that
//! the registry attaches to scanned images.
//!
//! Results are stored per digest and deleted with the manifest. Below cluster version 13 a digest
//! has a single result; from 13 on it has one per scanner.
//!
//! The stored `VerdictRecord` holds an image's scan results and its *signers*, the public keys
//! whose signatures on it have been verified.

use std::io;

use prost::Message;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::scanner::{REPORT_ANNOTATION, Scanner};
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, invalid};
use crate::state::machine::version::{
    VERSION_WITH_INTERNAL_MANIFESTS, VERSION_WITH_SCANS_PER_SCANNER,
};

const MAX_SCANNERS: usize = 10;
const MAX_SIGNERS: usize = 32;
const MAX_RESULT_BYTES: usize = 256 << 10;

impl Apply<'_> {
    pub fn put_scanner(&mut self, put: &pb::PutScanner) -> Decision {
        let record = put.scanner.clone().unwrap_or_default();
        let mut new = Scanner::from_record(&put.name, record).map_err(invalid)?;
        let key = keys::scanner(&put.name);
        let old = self.tx.get(&key)?;
        let created = old.is_none();
        if created && self.tx.scan(keys::SCANNERS)?.len() >= MAX_SCANNERS {
            return Err(refusal::too_many(MAX_SCANNERS, "scanners").into());
        }
        if self.supports(VERSION_WITH_SCANS_PER_SCANNER)? {
            let unchanged = old.filter(|old| old.prefix == new.settings.prefix);
            // `covers_from` is the log index since which the scanner has covered this prefix.
            new.settings.covers_from = unchanged.map_or(self.index, |old| old.covers_from);
        }
        self.tx.put(key, &new.settings);
        Ok(pb::outcome::Result::Done(pb::Done { created }))
    }

    pub fn remove_scanner(&mut self, remove: &pb::RemoveScanner) -> Decision {
        let key = keys::scanner(&remove.name);
        if !self.tx.has(&key)? {
            return Err(refusal::unknown("scanner", &remove.name).into());
        }
        self.tx.delete(key);
        Ok(DONE)
    }

    /// Applies `NoteVerdict`, which records signers, and findings in the single-result format of
    /// cluster version 12.
    pub fn record_legacy_scan(&mut self, command: &pb::NoteVerdict) -> Decision {
        let Ok(digest) = command.digest.parse::<Digest>() else {
            return Err(refusal::not_a("digest").into());
        };
        let is_too_large = command
            .findings
            .as_ref()
            .is_some_and(|findings| findings.encoded_len() > MAX_RESULT_BYTES);
        if is_too_large || command.signers.len() > MAX_SIGNERS {
            return Err(refusal::legacy_scan_too_large().into());
        }
        if !self.tx.has(keys::manifest(&digest))? {
            return Ok(DONE);
        }
        let key = keys::scan_results(&digest);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        record.findings = command.findings.clone().or(record.findings);
        // Repositories that share the image may trust other keys, so existing signers are retained.
        record.signers.retain(|key| !command.signers.contains(key));
        record.signers.extend(command.signers.iter().cloned());
        let excess = record.signers.len().saturating_sub(MAX_SIGNERS);
        record.signers.drain(..excess);
        self.put_scan_results(&digest, &record)?;
        Ok(DONE)
    }

    /// Records what a manifest's blobs contain, unless the manifest has been deleted meanwhile.
    pub(crate) fn record_inspection(&mut self, note: &pb::NoteInspection) -> Decision {
        let Ok(digest) = note.digest.parse::<Digest>() else {
            return Err(refusal::bad_inspection().into());
        };
        if self.tx.has(keys::manifest(&digest))? {
            self.tx.put(keys::inspection(&digest), note);
        }
        Ok(DONE)
    }

    /// Records the outcome of a scan, unless the image or the scanner has been removed meanwhile.
    pub(crate) fn record_scan(&mut self, command: &pb::NoteScan) -> Decision {
        let (Ok(digest), Some(new)) = (command.digest.parse::<Digest>(), &command.scan) else {
            return Err(refusal::bad_scan().into());
        };
        if new.encoded_len() > MAX_RESULT_BYTES {
            return Err(refusal::scan_too_large().into());
        }
        if !self.tx.has(keys::manifest(&digest))? || !self.tx.has(keys::scanner(&new.scanner))? {
            return Ok(DONE);
        }
        let key = keys::scan_results(&digest);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        let legacy = record.findings.take().map(|findings| pb::ScanRecord {
            scanner: findings.scanner.clone(),
            findings: Some(findings),
            ..Default::default()
        });
        let mut scan = new.clone();
        let mut attempts = 0;
        let mut others = Vec::new();
        for old in std::mem::take(&mut record.scans).into_iter().chain(legacy) {
            if old.scanner == new.scanner {
                attempts = attempts.max(old.failure.map_or(0, |failure| failure.attempts));
                if scan.findings.is_none() {
                    (scan.findings, scan.adapter) = (old.findings, old.adapter);
                }
            } else if self.tx.has(keys::scanner(&old.scanner))?
                && !others
                    .iter()
                    .any(|kept: &pb::ScanRecord| kept.scanner == old.scanner)
            {
                others.push(old);
            }
        }
        if let Some(failure) = &mut scan.failure {
            failure.attempts = attempts.saturating_add(1);
        }
        record.scans = others;
        record.scans.push(scan);
        self.put_scan_results(&digest, &record)?;
        Ok(DONE)
    }

    /// Stores an image's results and, from cluster version 13 on, their summary for the search.
    fn put_scan_results(&mut self, digest: &Digest, record: &pb::VerdictRecord) -> io::Result<()> {
        self.tx.put(keys::scan_results(digest), record);
        if self.supports(VERSION_WITH_SCANS_PER_SCANNER)? {
            self.tx.put(keys::scan_summary(digest), record);
        }
        Ok(())
    }

    /// Returns whether the manifest is a report or SBOM that the registry attached itself.
    /// Deleting one sends no event and bypasses the recycle bin. Always false below cluster
    /// version 13.
    pub(crate) fn is_internal(&self, repository: &str, digest: &Digest) -> io::Result<bool> {
        let key = keys::repository_manifest(repository, digest);
        let record = self.tx.get(&key)?.unwrap_or_default();
        // Earlier versions did not mark their reports. No account can be named `local`.
        if record.provenance() == pb::Provenance::Unspecified
            && record.actor == "local"
            && self.supports(VERSION_WITH_INTERNAL_MANIFESTS)?
        {
            let manifest = self.manifest_record(digest)?;
            return Ok(!manifest.subject.is_empty()
                && manifest.annotations_json.contains(REPORT_ANNOTATION));
        }
        Ok(record.internal)
    }

    /// Turns an internal manifest into an ordinary one, because a client pushed or tagged it.
    pub(crate) fn clear_internal(&mut self, repository: &str, digest: &Digest) -> io::Result<()> {
        if self.is_internal(repository, digest)? {
            let key = keys::repository_manifest(repository, digest);
            let mut record = self.tx.get(&key)?.unwrap_or_default();
            record.internal = false;
            record.set_provenance(pb::Provenance::Pushed);
            self.tx.put(key, &record);
        }
        Ok(())
    }
}
