//! Attaches scan reports and SBOMs to images as referrers.
//!
//! This is the only code that marks a push as internal, which means that the registry itself made
//! it. No client request reaches it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::model::oci::{Algorithm, Digest, Reference, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::scanner::{REPORT_ANNOTATION, REPORT_ARTIFACT_TYPE};
use crate::registry::error::Error;
use crate::registry::handle::Registry;
use crate::registry::push::manifest::Actor;
use crate::registry::push::receipts::Ack;
use crate::registry::repository::handle::Repository;
use crate::registry::types::{Precondition, PutManifest};
use crate::util::budget::Budget;

const EMPTY_CONFIG: &str = "application/vnd.oci.empty.v1+json";
const EMPTY_JSON: &[u8] = b"{}";
/// How long a copy waits for a report from another region.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The principal that the registry itself acts as.
const ACTOR: &str = "local";

/// A vulnerability report or an SBOM.
pub(crate) struct Report<'a> {
    pub scanner: &'a str,
    pub artifact_type: &'a str,
    pub content: Bytes,
}

impl Registry {
    /// Attaches a report, and deletes the same scanner's earlier reports of that type.
    pub(crate) async fn attach_report(
        &self,
        name: &RepositoryName,
        image: &Digest,
        report: Report<'_>,
    ) -> Result<(), Error> {
        let view = self.view();
        let Some(subject) = view.manifest(name, image)? else {
            return Ok(());
        };
        let earlier = view.scan_reports(name, image, report.artifact_type, report.scanner)?;
        let repository = self.for_peer(ACTOR, name);
        let repository = repository.ok_or_else(|| Error::internal("invalid internal principal"))?;
        let config = upload(&repository, EMPTY_CONFIG, Bytes::from_static(EMPTY_JSON)).await?;
        let layer = upload(&repository, report.artifact_type, report.content).await?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "artifactType": report.artifact_type,
            "annotations": {REPORT_ANNOTATION: report.scanner},
            "config": config,
            "layers": [layer],
            "subject": descriptor(&subject.media_type, image, subject.bytes.len()),
        });
        let bytes = Bytes::from(manifest.to_string());
        let digest = Digest::of(Algorithm::Sha256, &bytes);
        let put = PutManifest {
            reference: Reference::Digest(digest.clone()),
            tags: Vec::new(),
            content_type: None,
            bytes,
            precondition: Precondition::default(),
        };
        let mut actor = Actor::system(ACTOR, Ack::Policy, false);
        actor.is_internal = true;
        self.manifest_writer()
            .push(name.clone(), actor, put, false, Budget::default())
            .await?;
        for old in earlier.iter().filter(|old| **old != digest) {
            self.delete_report(name, old).await?;
        }
        Ok(())
    }

    /// Attaches the vulnerability reports that `image` has in `source` to its copy in `name`, for
    /// the scanners that cover the copy and have no report there.
    pub(super) async fn copy_reports(
        &self,
        source: &Repository,
        name: &RepositoryName,
        image: &Digest,
    ) -> Result<(), Error> {
        let (view, artifact_type) = (self.view(), REPORT_ARTIFACT_TYPE);
        for scanner in view
            .scanners()?
            .iter()
            .filter(|scanner| scanner.covers(name))
        {
            let reports = |name| view.scan_reports(name, image, artifact_type, &scanner.name);
            let Some(report) = reports(&source.name)?
                .pop()
                .filter(|_| reports(name).is_ok_and(|own| own.is_empty()))
            else {
                continue;
            };
            let record = view.manifest_record(&report)?.unwrap_or_default();
            let config = Digest::of(Algorithm::Sha256, EMPTY_JSON).to_string();
            let layer = record.blobs.iter().find(|blob| blob.digest != config);
            let Some(Ok(layer)) = layer.map(|blob| blob.digest.parse()) else {
                continue;
            };
            let mut opened = source
                .open_blob(&layer, None, Budget::new(READ_TIMEOUT))
                .await?;
            let mut content = Vec::new();
            while let Some(chunk) = opened.body.next().await {
                content.extend_from_slice(&chunk?);
            }
            let report = Report {
                scanner: &scanner.name,
                artifact_type,
                content: content.into(),
            };
            self.attach_report(name, image, report).await?;
        }
        Ok(())
    }

    /// Deletes a report, unless a legal hold, a pinned upstream image, a tag or a tagged index
    /// protects it.
    async fn delete_report(&self, name: &RepositoryName, report: &Digest) -> Result<(), Error> {
        let metadata = self.metadata();
        let delete = Body::DeleteImages(pb::DeleteImages {
            repository: name.to_string(),
            steps: vec![pb::DeleteStep {
                tag: String::new(),
                digest: report.to_string(),
                // The state machine refuses automatic deletions of a referrer whose subject
                // exists, so delete it as a user.
                cause: pb::Cause::User.into(),
            }],
            actor: ACTOR.to_owned(),
            at_ms: metadata.wall_ms(),
        });
        self.node().submit(delete).await
    }
}

/// Uploads a blob and returns its descriptor.
async fn upload(repository: &Repository, media_type: &str, bytes: Bytes) -> Result<Value, Error> {
    let (digest, size) = (Digest::of(Algorithm::Sha256, &bytes), bytes.len());
    let body = Box::pin(stream::iter([Ok(bytes)]));
    repository.check_accepts_reports()?;
    let uploads = &repository.registry.inner.uploads;
    uploads
        .put_blob(&repository.name, &repository.principal, &digest, body)
        .await?;
    Ok(descriptor(media_type, &digest, size))
}

fn descriptor(media_type: &str, digest: &Digest, size: usize) -> Value {
    json!({"mediaType": media_type, "digest": digest.to_string(), "size": size})
}
