//! Reports an image's scan results and signers, and whether the pull policies admit it.
//!
//! The response has one `ImageVerdict` per manifest. Its `findings` are vulnerabilities, and its
//! `objection` is the warning or the reason for denial that a pull would get.

use axum::Json;
use axum::extract::State;
use tokio::time::timeout_at;

use crate::api::admin::call::{
    Api, ApiResult, Caller, MAX_IMAGE_PARTS, PathParam, Route, resolve_image_path, route, too_large,
};
use crate::api::endpoints::GetFindings;
use crate::api::types::{
    Finding, FindingCount, ImageScan, ImageVerdict, ImageVerdicts, PullDecision,
};
use crate::model::oci::{Digest, Manifest};
use crate::model::policy::{Admission, Severity, Trust};
use crate::model::proto::state::v1 as pb;
use crate::registry::{Action, Repository};
use crate::state::query::{ScanResult, StoredManifest};
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![route::<GetFindings, _>(show)]
}

const TIMED_OUT: &str = "timed out waiting for another region or the upstream";

async fn show(State(api): State<Api>, caller: Caller, path: PathParam) -> ApiResult<ImageVerdicts> {
    let (name, digest, _) = resolve_image_path(&api, path).await?;
    let (repository, root) = (name.repository.clone(), digest.clone());
    let walked = api.walk(move |view| {
        let mut remaining = MAX_IMAGE_PARTS;
        let image = view.image(&repository, &root, &mut remaining)?;
        Ok(image.map(|image| image.manifests.into_keys().collect::<Vec<Digest>>()))
    });
    let manifests = walked.await?.ok_or_else(|| too_large(&name))?;
    let view = api.metadata.view();
    let signers = view.trust(&(&name.repository).into())?;
    let repository = api.registry.as_ref().and_then(|registry| {
        let authorized = registry.authorize(&caller.principal, Action::Pull, &name.repository);
        authorized.ok()
    });
    let (mut images, budget) = (Vec::new(), Budget::default());
    for digest in manifests {
        let Some(stored) = view.manifest(&name.repository, &digest)? else {
            continue;
        };
        let mut image = describe(&stored, view.scan_results(&name.repository, &digest)?);
        match &repository {
            Some(repository) => add_checks(&mut image, repository, &stored, &signers, budget).await,
            None => image.signature_error = Some("a witness cannot verify signatures".to_owned()),
        }
        images.push(image);
    }
    Ok(Json(ImageVerdicts {
        repository: name.repository.to_string(),
        reference: name.reference.to_string(),
        digest: digest.to_string(),
        images,
    }))
}

/// Adds the verified signers and the decision for an ordinary pull.
async fn add_checks(
    image: &mut ImageVerdict,
    repository: &Repository,
    stored: &StoredManifest,
    signers: &Trust,
    budget: Budget,
) {
    let deadline = budget.deadline();
    let (admission, keys) = tokio::join!(
        timeout_at(deadline, repository.check_pull(stored)),
        timeout_at(deadline, repository.signers_of(&stored.digest, signers)),
    );
    let (decision, objection) = match admission {
        Ok(Ok(Admission::Allow)) => (PullDecision::Allow, None),
        Ok(Ok(Admission::Warn(warning))) => (PullDecision::Warn, Some(warning)),
        Ok(Ok(Admission::Deny(reason))) => (PullDecision::Deny, Some(reason)),
        Ok(Err(error)) => (PullDecision::Unavailable, Some(error.to_string())),
        Err(_) => (PullDecision::Unavailable, Some(TIMED_OUT.to_owned())),
    };
    (image.decision, image.objection) = (Some(decision), objection);
    match keys {
        Ok(Ok(keys)) => image.signers = keys,
        Ok(Err(error)) => image.signature_error = Some(error.to_string()),
        Err(_) => image.signature_error = Some(TIMED_OUT.to_owned()),
    }
}

/// Describes a manifest's scan results. The top-level fields repeat the most severe result.
fn describe(stored: &StoredManifest, mut results: Vec<ScanResult>) -> ImageVerdict {
    let is_container_image = Manifest::parse(Some(&stored.media_type), &stored.bytes)
        .is_ok_and(|manifest| manifest.is_container_image());
    // An empty result means that a scan is pending, which is only true of a container image.
    results.retain(|result| is_container_image || result.findings.is_some());
    let scans: Vec<ImageScan> = results.into_iter().map(describe_scan).collect();
    let finished = scans.iter().filter(|scan| scan.scanned_at_ms.is_some());
    let counts = |scan: &&ImageScan| Vec::from_iter(scan.counts.iter().map(|entry| entry.count));
    let worst = finished.max_by_key(counts).cloned().unwrap_or_default();
    ImageVerdict {
        digest: stored.digest.to_string(),
        scanner: worst.scanned_at_ms.map(|_| worst.scanner),
        scanned_at_ms: worst.scanned_at_ms,
        counts: worst.counts,
        findings: worst.findings,
        is_container_image: Some(is_container_image),
        scans,
        ..ImageVerdict::default()
    }
}

fn severity_name(severity: usize) -> String {
    let severity = Severity::ALL.get(severity).copied();
    severity.unwrap_or_default().as_str().to_owned()
}

pub(super) fn describe_finding(finding: pb::Finding) -> Finding {
    Finding {
        severity: severity_name(finding.severity as usize),
        id: finding.id,
        package: finding.package,
        version: finding.version,
        fixed_in: Some(finding.fixed).filter(|fixed| !fixed.is_empty()),
    }
}

fn describe_scan(result: ScanResult) -> ImageScan {
    let scanned_at_ms = result.findings.as_ref().map(|found| found.at_ms);
    let found = result.findings.unwrap_or_default();
    let counts = found.counts.into_iter().enumerate().rev();
    let counts = counts.map(|(severity, count)| FindingCount {
        severity: severity_name(severity),
        count,
    });
    let findings = found.worst.into_iter().map(describe_finding);
    ImageScan {
        scanner: result.scanner,
        scanned_at_ms,
        counts: counts.collect(),
        findings: findings.collect(),
        failed_at_ms: result.failure.as_ref().map(|failure| failure.at_ms),
        failure: result.failure.map(|failure| failure.message),
    }
}
