//! Background task that verifies image signatures and records the signers in the replicated state.
//!
//! It runs only while the cluster version is below 13. Nodes on older releases do not verify
//! signatures on a pull, and read these records instead.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::scheduler::{JobError, submit};
use crate::model::oci::{Digest, RepositoryName, signature_tag};
use crate::model::policy::{Prefix, Signers, Unsigned};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::Registry;
use crate::state::View;
use crate::state::machine::version::VERSION_WITH_SCANS_PER_SCANNER;
use crate::util::tasks::blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Records signers until the upgrade to cluster version 13 is finalized.
pub async fn record(registry: Registry) {
    let mut recorder = SignerRecorder::default();
    while !registry
        .metadata()
        .view()
        .supports(VERSION_WITH_SCANS_PER_SCANNER)
        .unwrap_or(false)
    {
        if let Err(error) = recorder.run(&registry).await {
            tracing::warn!(%error, "failed to find signed images; will retry");
            recorder = SignerRecorder::default();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[derive(Default)]
struct SignerRecorder {
    /// Each prefix's trusted signers and its rule for unsigned images, as of the last pass.
    policies: Vec<(String, Option<Signers>, Option<Unsigned>)>,
    /// The position in the node's feed of newly stored manifests.
    arrivals_cursor: u64,
    /// The repositories to check, and when.
    pending: HashMap<RepositoryName, Instant>,
}

impl SignerRecorder {
    async fn run(&mut self, registry: &Registry) -> io::Result<()> {
        let (view, now) = (registry.metadata().view(), Instant::now());
        let policies = view.policies()?.into_iter();
        let policies =
            policies.map(|(prefix, settings)| (prefix, settings.signers, settings.unsigned));
        let before = std::mem::replace(&mut self.policies, policies.collect());
        let policies = &self.policies;
        if policies.iter().all(|(_, _, unsigned)| unsigned.is_none()) {
            return Ok(());
        }
        let (arrivals, has_gap) = registry
            .metadata()
            .recent_manifests()
            .read(&mut self.arrivals_cursor);
        let changed: Vec<RepositoryName> = if has_gap || before != self.policies {
            blocking(move || view.repositories_under(&Prefix::All)).await?
        } else {
            arrivals
                .iter()
                .flat_map(|arrival| arrival.repository.parse())
                .collect()
        };
        self.pending
            .extend(changed.into_iter().map(|name| (name, now)));
        let due: Vec<_> = self.pending.extract_if(|_, at| *at <= now).collect();
        for (repository, _) in due {
            if let Err(error) = record_repository(registry, &repository).await {
                tracing::warn!(%repository, %error, "failed to record image signers; will retry");
                self.pending
                    .insert(repository, Instant::now() + RETRY_INTERVAL);
            }
        }
        Ok(())
    }
}

/// Records the signers of each manifest in the repository. One failure does not stop the others.
async fn record_repository(registry: &Registry, name: &RepositoryName) -> Result<(), JobError> {
    let (metadata, view) = (registry.metadata(), registry.metadata().view());
    let policy = view.policy(&name.into())?;
    let signers = policy.signers.value;
    if policy.unsigned.value == Unsigned::Allow || signers == Signers::Anyone {
        return Ok(());
    }
    let repository = registry
        .for_peer("local", name)
        .ok_or("invalid internal principal")?;
    let (name, keys) = (name.clone(), signers.clone());
    let mut result = Ok(());
    for digest in blocking(move || unverified(&view, &name, &keys)).await? {
        match repository.signed_by(&digest, &signers).await {
            Ok(signers) if signers.is_empty() => {}
            Ok(signers) => {
                // `NoteVerdict` also records scan results. `findings: None` keeps the stored one.
                let command = pb::NoteVerdict {
                    digest: digest.to_string(),
                    findings: None,
                    signers,
                };
                submit(metadata, Body::NoteVerdict(command)).await?;
            }
            Err(error) => result = Err(error.into()),
        }
    }
    result
}

/// Returns the manifests that may have a signature but have no recorded signer.
fn unverified(view: &View, name: &RepositoryName, signers: &Signers) -> io::Result<Vec<Digest>> {
    let mut found = Vec::new();
    for (digest, _) in view.held_manifests(name)? {
        let tag = signature_tag(&digest).parse().map_err(io::Error::other)?;
        let (referrers, _) = view.referrers(name, &digest, &[], None)?;
        let may_be_signed = !referrers.is_empty() || view.tag(name, &tag)?.is_some();
        if may_be_signed && !view.is_signed_by(name, &digest, signers)? {
            found.push(digest);
        }
    }
    Ok(found)
}
