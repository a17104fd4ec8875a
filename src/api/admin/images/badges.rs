//! Reports the facts that the console shows as badges: signature, vulnerabilities, pull decision,
//! immutability and legal hold. They come from pull admission and the deletion guard, which enforce
//! them.
//!
//! A pull check may need a blob from another region. If it does not finish in time, its result is
//! reported as unknown, and the listing still succeeds.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::api::admin::call::{Api, ApiError, Caller, MAX_IMAGE_PARTS};
use crate::api::types::{Badges, PullDecision};
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::policy::{Admission, Severity, Trust};
use crate::registry::{Action, Repository};
use crate::state::{Deletion, View};

/// The time for the pull checks of all images of one request.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// An image, and the tag by which the caller asked for it.
pub type Subject = (Digest, Option<Tag>);

/// What the local state records about an image.
struct LocalFacts {
    digest: Digest,
    /// The image's manifests, including its own; `None` if there are too many to read.
    manifests: Option<Vec<Digest>>,
    badges: Badges,
}

/// Returns the badges of up to one page of images, in the same order.
pub async fn badges_of(
    api: &Api,
    caller: &Caller,
    name: &RepositoryName,
    subjects: Vec<Subject>,
) -> Result<Vec<Badges>, ApiError> {
    let owned_name = name.clone();
    let walked = api.walk(move |view| {
        let (mut images, mut remaining) = (Vec::new(), 2 * MAX_IMAGE_PARTS);
        for subject in subjects {
            images.push(local_facts(view, &owned_name, subject, &mut remaining)?);
        }
        Ok(images)
    });
    let images = walked.await?;
    let view = api.metadata.view();
    let (trust, checks_pulls) = (view.trust(&name.into())?, view.checks_pulls(name)?);
    let repository = api.registry.as_ref().and_then(|registry| {
        let authorized = registry.authorize(&caller.principal, Action::Pull, name);
        authorized.ok()
    });
    let checker = PullChecker {
        view,
        name,
        repository,
        trust,
        checks_pulls,
        deadline: Instant::now() + CHECK_TIMEOUT,
    };
    let mut checks = Vec::new();
    for image in images {
        checks.push(checker.complete(image));
    }
    Ok(join_all(checks).await)
}

fn local_facts(
    view: &View,
    name: &RepositoryName,
    (digest, tag): Subject,
    remaining_parts: &mut usize,
) -> io::Result<LocalFacts> {
    let image = view.image(name, &digest, remaining_parts)?;
    let manifests: Option<Vec<Digest>> = image.map(|image| image.manifests.into_keys().collect());
    let mut highest = None;
    for manifest in manifests.iter().flatten() {
        // The counts cover all severities, so the findings themselves need not be decoded.
        for result in view.scan_results_from(name, manifest, Severity::Critical)? {
            let counts = result.findings.unwrap_or_default().counts;
            highest = highest.max(counts.iter().rposition(|count| *count > 0));
        }
    }
    let severity = highest.map(|index| Severity::ALL.get(index).copied().unwrap_or_default());
    let deletion = match &tag {
        Some(tag) => Deletion::Tag(tag),
        None => Deletion::Manifest(&digest),
    };
    let badges = Badges {
        signed: None,
        severity: severity.map(|severity| severity.as_str().to_owned()),
        decision: PullDecision::Allow,
        objection: None,
        immutable: view.is_immutable(name, deletion, &digest)?,
        held: view.is_on_hold(name, &digest)?,
    };
    Ok(LocalFacts {
        digest,
        manifests,
        badges,
    })
}

/// Evaluates one repository's pull policies until a deadline.
struct PullChecker<'a> {
    view: View,
    name: &'a RepositoryName,
    /// `None` on a witness, which cannot read signatures.
    repository: Option<Repository>,
    trust: Trust,
    checks_pulls: bool,
    deadline: Instant,
}

impl PullChecker<'_> {
    /// Adds the pull decision and the signature to an image's badges.
    async fn complete(&self, image: LocalFacts) -> Badges {
        let (decision, signed) = tokio::join!(
            timeout_at(self.deadline, self.decide(image.manifests.as_deref())),
            timeout_at(self.deadline, self.is_signed(&image.digest)),
        );
        let timed_out = "timed out waiting for another region or the upstream";
        let (decision, objection) = match decision.unwrap_or_else(|_| Err(timed_out.to_owned())) {
            Ok(Admission::Allow) => (PullDecision::Allow, None),
            Ok(Admission::Warn(warning)) => (PullDecision::Warn, Some(warning)),
            Ok(Admission::Deny(reason)) => (PullDecision::Deny, Some(reason)),
            Err(reason) => (PullDecision::Unavailable, Some(reason)),
        };
        Badges {
            signed: signed.ok().flatten(),
            decision,
            objection,
            ..image.badges
        }
    }

    /// Returns the strictest decision for any of `manifests`, or the reason why it is unknown.
    async fn decide(&self, manifests: Option<&[Digest]>) -> Result<Admission, String> {
        for digest in manifests.unwrap_or_default() {
            if let Some(reason) = self
                .view
                .manifest_block(digest)
                .map_err(|error| error.to_string())?
            {
                return Ok(Admission::Deny(reason));
            }
        }
        if !self.checks_pulls {
            return Ok(Admission::Allow);
        }
        let Some(repository) = &self.repository else {
            return Err("this node cannot evaluate pull policies".to_owned());
        };
        let Some(manifests) = manifests else {
            return Err("the image has too many manifests and blobs to check".to_owned());
        };
        let mut strictest = Ok(Admission::Allow);
        for digest in manifests {
            let stored = self.view.manifest(self.name, digest);
            let Some(stored) = stored.map_err(|error| error.to_string())? else {
                continue;
            };
            match repository.check_pull(&stored).await {
                Ok(denial @ Admission::Deny(_)) => return Ok(denial),
                Ok(warning @ Admission::Warn(_)) if strictest.is_ok() => strictest = Ok(warning),
                Ok(_) => {}
                Err(error) => strictest = Err(error.to_string()),
            }
            // Lets the deadline interrupt a large index whose checks never wait.
            tokio::task::yield_now().await;
        }
        strictest
    }

    async fn is_signed(&self, digest: &Digest) -> Option<bool> {
        if self.trust.is_empty() {
            return None;
        }
        let keys = self
            .repository
            .as_ref()?
            .signers_of(digest, &self.trust)
            .await;
        keys.ok().map(|keys| !keys.is_empty())
    }
}
