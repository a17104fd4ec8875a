//! Scans one image for vulnerabilities: stores the result or the failure, and then attaches the
//! report and the SBOM.

use std::error::Error;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use crate::consensus::{Metadata, WriteError};
use crate::jobs::scanning::addresses::{Addresses, Choice};
use crate::jobs::scanning::client::{Adapter, Artifact, SPDX, ScannerInfo};
use crate::jobs::scanning::queue::{Image, Lane, Task};
use crate::jobs::scanning::sweep::Criteria;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::scanner::{REPORT_ARTIFACT_TYPE, findings};
use crate::registry::{Registry, Report};
use crate::state::View;
use crate::util::budget::Budget;
use crate::util::tasks::blocking;

const MAX_FAILURE_CHARS: usize = 600;

type ScanError = Box<dyn Error + Send + Sync>;

/// The parts of the node that all scans share. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub metadata: Metadata,
    pub registry: Registry,
    pub addresses: watch::Receiver<Addresses>,
}

/// The result of one scan attempt.
pub enum Outcome {
    /// The image was deleted or scanned while it waited.
    Skipped,
    /// The scan succeeded. `error` is the failure of a later step, which is not retried.
    Scanned {
        error: Option<String>,
    },
    Failed(String),
}

/// One attempt to scan an image.
pub struct Scan {
    pub context: Context,
    pub adapter: Arc<Adapter>,
    /// The scanner's metadata, or the reason why it has never been fetched.
    pub info: Result<Arc<ScannerInfo>, String>,
    /// The scanner, and what makes one of its results up to date.
    pub criteria: Criteria,
    /// The registry URL that the scanner pulls from.
    pub address: Choice,
    pub task: Task,
}

/// Returns whether the task's image needs a scan. Blocks on the disk.
pub fn is_due(view: &View, criteria: &Criteria, task: &Task) -> io::Result<bool> {
    let Image { repository, digest } = &task.image;
    let scanner = &criteria.scanner.name;
    Ok(match criteria.lane(view, &task.image)? {
        Some(Lane::Rescan) => task.lane != Lane::New || task.is_restored,
        Some(_) => true,
        None => {
            task.is_restored
                && view.has_manifest(repository, digest)?
                && view.scanned_with(digest, scanner)?.is_some()
                && view
                    .scan_reports(repository, digest, REPORT_ARTIFACT_TYPE, scanner)?
                    .is_empty()
        }
    })
}

/// Replaces a repository name with a placeholder, except within a longer word.
fn hide_name(text: &str, repository: &str) -> String {
    let is_in_word = |character: char| character.is_ascii_alphanumeric();
    let (mut hidden, mut copied) = (String::new(), 0_usize);
    for (start, _) in text.match_indices(repository) {
        let end = start + repository.len();
        if !text[..start].ends_with(is_in_word) && !text[end..].starts_with(is_in_word) {
            hidden += &text[copied..start];
            hidden += "REPOSITORY";
            copied = end;
        }
    }
    hidden + &text[copied..]
}

impl Scan {
    pub async fn run(&self) -> Outcome {
        let error = match self.attempt().await {
            Ok(outcome) => return outcome,
            Err(error) => error.to_string(),
        };
        let message: String = error.chars().take(MAX_FAILURE_CHARS).collect();
        // Every repository that has the digest shows the stored failure.
        let shared = hide_name(&error, self.task.image.repository.as_str());
        let shared = shared.chars().take(MAX_FAILURE_CHARS).collect();
        if let Err(error) = self.store_failure(shared).await {
            tracing::warn!(%error, "failed to record a scan failure");
        }
        Outcome::Failed(message)
    }

    async fn attempt(&self) -> Result<Outcome, ScanError> {
        let Image { repository, digest } = &self.task.image;
        let (metadata, scanner) = (&self.context.metadata, &self.criteria.scanner);
        if !self.is_due().await? {
            return Ok(Outcome::Skipped);
        }
        let Some(manifest) = metadata.view().manifest_record(digest)? else {
            return Ok(Outcome::Skipped);
        };
        let info = self.info.clone()?;
        let artifact = Artifact {
            registry: &self.address.url,
            repository,
            digest,
            media_type: &manifest.media_type,
        };
        let report = self
            .while_reachable(self.adapter.report(&info, &artifact))
            .await?;
        let (text, name) = (report.clone(), scanner.name.clone());
        let (database, now_ms) = (info.database_version(), metadata.wall_ms());
        let result = blocking(move || Ok(findings(&text, &name, &database, now_ms))).await?;
        let result =
            result.map_err(|error| format!("the scanner returned an invalid report: {error}"))?;
        self.store(Some(result), None).await?;
        let attached = self.attach_all(&info, &artifact, report).await;
        let error = attached
            .err()
            .map(|error| format!("failed to attach the report or SBOM: {error}"));
        Ok(Outcome::Scanned { error })
    }

    async fn is_due(&self) -> io::Result<bool> {
        let view = self.context.metadata.view();
        let (criteria, task) = (self.criteria.clone(), self.task.clone());
        blocking(move || is_due(&view, &criteria, &task)).await
    }

    /// Abandons a request if the scanner may be pulling from a region that went down, which can
    /// hang for minutes.
    async fn while_reachable(
        &self,
        request: impl Future<Output = Result<Bytes, String>>,
    ) -> Result<Bytes, String> {
        let settings = &self.criteria.scanner.settings;
        let mut addresses = self.context.addresses.clone();
        let lost = async {
            let lost =
                addresses.wait_for(|current| current.should_abandon(settings, &self.address));
            lost.await.is_ok()
        };
        let result = tokio::select! {
            result = request => result,
            true = lost => Err("a region became unreachable during the scan".to_owned()),
        };
        result.map_err(|error| format!("{error} (registry URL {})", self.address.url))
    }

    async fn store_failure(&self, message: String) -> Result<(), ScanError> {
        let metadata = &self.context.metadata;
        // A scan of the same digest in another repository may have succeeded meanwhile.
        if !self.is_due().await? {
            return Ok(());
        }
        let failure = pb::ScanFailure {
            message,
            at_ms: metadata.wall_ms(),
            attempts: 0,
        };
        self.store(None, Some(failure)).await
    }

    async fn store(
        &self,
        findings: Option<pb::FindingsRecord>,
        failure: Option<pb::ScanFailure>,
    ) -> Result<(), ScanError> {
        let command = pb::NoteScan {
            digest: self.task.image.digest.to_string(),
            scan: Some(pb::ScanRecord {
                scanner: self.criteria.scanner.name.clone(),
                findings,
                failure,
                adapter: self.criteria.adapter_hash,
            }),
        };
        self.write(Body::NoteScan(command)).await
    }

    async fn write(&self, body: Body) -> Result<(), ScanError> {
        let reason = match self.context.metadata.commit(body, Budget::default()).await {
            Ok(_) => return Ok(()),
            Err(WriteError::Refused(refused, _)) => refused.message,
            Err(WriteError::NotApplied(_)) => "the outcome is unknown".to_owned(),
            Err(WriteError::Failed(error)) => error.to_string(),
        };
        Err(format!("failed to store the scan result: {reason}").into())
    }

    /// Attaches the report to the image as a referrer, and an SBOM if the image has none yet.
    async fn attach_all(
        &self,
        info: &ScannerInfo,
        artifact: &Artifact<'_>,
        report: Bytes,
    ) -> Result<(), ScanError> {
        let Image { repository, digest } = &self.task.image;
        let view = self.context.metadata.view();
        // A pull-through cache accepts no pushes, unless its upstream is marked as `open`.
        let upstream = view.upstream_of(repository)?;
        if upstream.is_some_and(|upstream| !upstream.settings.open) {
            return Ok(());
        }
        self.attach(REPORT_ARTIFACT_TYPE, report).await?;
        let (sboms, _) = view.referrers(repository, digest, &[SPDX.to_owned()], None)?;
        if info.produces_sboms() && sboms.is_empty() {
            let sbom = self.while_reachable(self.adapter.sbom(artifact)).await?;
            self.attach(SPDX, sbom).await?;
        }
        Ok(())
    }

    async fn attach(&self, artifact_type: &str, content: Bytes) -> Result<(), ScanError> {
        let Image { repository, digest } = &self.task.image;
        let report = Report {
            scanner: &self.criteria.scanner.name,
            artifact_type,
            content,
        };
        let registry = &self.context.registry;
        Ok(registry.attach_report(repository, digest, report).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_failure_does_not_name_the_repository() {
        assert_eq!(
            hide_name(
                "app@sha256:0: GET /v2/app/blobs: no application/json",
                "app"
            ),
            "REPOSITORY@sha256:0: GET /v2/REPOSITORY/blobs: no application/json"
        );
    }
}
