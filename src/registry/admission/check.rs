//! Enforces blocks and the signature and vulnerability policies on manifest reads.
//!
//! This file gathers what is known about the image (`ManifestEvidence`) and the caller, and
//! `policy::admission` decides. Policies, accounts and scan results come from local state, so an
//! isolated region keeps enforcing them.

use std::io;
use std::net::IpAddr;

use crate::audit::{Event, Outcome};
use crate::model::access::{Principal, Rights, Who};
use crate::model::oci::Digest;
use crate::model::oci::Kind;
use crate::model::policy::admission::{
    Admission, Caller, Client, Exemption, ManifestEvidence, Scan, evaluate,
};
use crate::model::policy::{Effective, Trust, Unsigned};
use crate::registry::error::Error;
use crate::registry::repository::handle::Repository;
use crate::state::View;
use crate::state::query::StoredManifest;
use crate::state::query::accounts::password_id;

/// The most manifests and blobs that are read to find the platforms of an image.
const MAX_IMAGE_PARTS: usize = 100_000;
const OWN_PUSH_MS: u64 = 3600 * 1000;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Keeps a warning within the size limit for `Warning` headers.
const MAX_WARNING_CHARS: usize = 1500;
const NO_TRUST: &str = "no key or signer is trusted for this repository; an administrator must set \
    the `signed-by` policy or add a signer";

/// The details of a manifest request that exemptions depend on.
#[derive(Clone, Copy, Default)]
pub(crate) struct ManifestRequest<'a> {
    pub user_agent: &'a str,
    pub is_head: bool,
    pub address: Option<IpAddr>,
}

/// Separates a fact that is temporarily unavailable from a failure of this node.
fn split_unavailable<T>(result: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match result {
        Err(error @ (Error::Internal(_) | Error::UnreadableReplica(_))) => Err(error),
        result => Ok(result.map_err(|error| error.to_string())),
    }
}

impl Repository {
    /// Returns the decision for a caller without exemptions. Fails if it depends on an unavailable
    /// fact.
    pub(crate) async fn check_pull(&self, manifest: &StoredManifest) -> Result<Admission, Error> {
        let has_accounts = self.registry.inner.has_accounts;
        self.decide_pull(manifest, None, has_accounts).await
    }

    /// Returns why the policies in `view` block `image` or one of its platforms, if they do. `view`
    /// may be the preview of a change.
    pub(crate) async fn denial_in(
        &self,
        view: &View,
        image: &Digest,
    ) -> Result<Option<String>, Error> {
        if let Some(reason) = view.image_block(image)? {
            return Ok(Some(reason));
        }
        let (policy, now_ms) = (
            view.policy(&(&self.name).into())?,
            self.registry.metadata().wall_ms(),
        );
        if !view.checks_pulls(&self.name)? {
            return Ok(None);
        }
        let caller = Caller {
            is_unauthenticated: !self.registry.inner.has_accounts,
            ..Caller::default()
        };
        let mut remaining = MAX_IMAGE_PARTS;
        let parts = view.image(&self.name, image, &mut remaining)?;
        for digest in parts.map_or(vec![image.clone()], |parts| {
            parts.manifests.into_keys().collect()
        }) {
            let Some(manifest) = view.manifest(&self.name, &digest)? else {
                continue;
            };
            let facts = Box::pin(self.gather_image_facts(view, &policy, &manifest, now_ms)).await?;
            if let Admission::Deny(reason) =
                evaluate(&policy, &caller, &facts).map_err(Error::Unavailable)?
            {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }

    /// Returns whether the policies admit the manifest. Unlike [`Self::check_pull`], it rejects an
    /// image that lacks a required scan even in a registry without accounts.
    pub(crate) async fn passes_policies(&self, manifest: &StoredManifest) -> Result<bool, Error> {
        let decision = self.decide_pull(manifest, None, true).await?;
        Ok(!matches!(decision, Admission::Deny(_)))
    }

    /// Admits a client's manifest read, and returns the warning to send with the response.
    pub(crate) async fn admit(
        &self,
        manifest: &StoredManifest,
        request: ManifestRequest<'_>,
    ) -> Result<Option<String>, Error> {
        let has_accounts = self.registry.inner.has_accounts;
        // A drill runs as an administrator, but stands in for a client without exemptions.
        let request = (!self.client.is_drill).then_some(request);
        let decision = self.decide_pull(manifest, request, has_accounts);
        match decision.await? {
            Admission::Allow => Ok(None),
            Admission::Warn(warning) => Ok(Some(warning.chars().take(MAX_WARNING_CHARS).collect())),
            Admission::Deny(reason) => Err(Error::Denied(reason)),
        }
    }

    /// Returns whether the caller's account has pushed the manifest within the last hour.
    pub(crate) fn has_just_pushed(&self, digest: &Digest) -> io::Result<bool> {
        let view = self.registry.view();
        let now_ms = self.registry.metadata().wall_ms();
        // The actor of a cached manifest is its upstream's host, which is also a valid account name.
        let upstream = view.upstream_of(&self.name)?;
        let is_upstream = |actor: &str| {
            upstream
                .as_ref()
                .is_some_and(|upstream| upstream.settings.host == actor)
        };
        let first_push = view
            .held_manifest(&self.name, digest)?
            .filter(|held| !held.fetched && !is_upstream(&held.actor))
            .filter(|held| now_ms.abs_diff(held.pushed_at_ms) < OWN_PUSH_MS);
        let pushes = &self.admission_caches().pushes;
        let has_pushed = |name: &str| {
            first_push.as_ref().is_some_and(|held| held.actor == name)
                || pushes
                    .get(&(self.name.clone(), digest.clone(), name.to_owned()))
                    .is_some_and(|at| at.elapsed().as_millis() < OWN_PUSH_MS.into())
        };
        let accounts = view.accounts_of(&self.principal.who, now_ms)?;
        Ok(accounts.iter().any(|(name, _)| has_pushed(name.as_str())))
    }

    /// Returns whether a client that is pushing must be told that a tag with this image is missing.
    /// After a 403, containerd and BuildKit would not replace a blocked image.
    pub(crate) fn hides_from_push(&self, image: &Digest) -> io::Result<bool> {
        let has_push_token = (self.principal.scopes.is_some() || self.client.is_transfer)
            && self.rights.has_any(Rights::PUSH);
        Ok(has_push_token && self.registry.view().manifest_block(image)?.is_some())
    }

    async fn decide_pull(
        &self,
        manifest: &StoredManifest,
        request: Option<ManifestRequest<'_>>,
        denies_unscanned: bool,
    ) -> Result<Admission, Error> {
        let view = self.registry.view();

        // An approval lasts until the next log entry, or until exceptions expire at midnight.
        let clock = || self.registry.metadata().wall_ms();
        let validity = || Ok::<_, io::Error>((view.applied_index()?, clock() / DAY_MS));
        let key = (self.name.clone(), manifest.digest.clone());
        let allowed_pulls = &self.admission_caches().allowed_pulls;
        if let Some(approved) = allowed_pulls.get(&key)
            && approved == validity()?
        {
            return Ok(Admission::Allow);
        }
        let validity = view.checks_pulls(&self.name)?.then(validity).transpose()?;
        // Read after the log index, so that an approval cannot hide a block.
        if let Some(reason) = view.manifest_block(&manifest.digest)? {
            return Ok(Admission::Deny(reason));
        }
        let Some(validity) = validity else {
            return Ok(Admission::Allow);
        };
        let now_ms = clock();
        // Read the policy again, so that it is at least as new as the log index in `validity`.
        let policy = view.policy(&(&self.name).into())?;
        let facts = Box::pin(self.gather_image_facts(&view, &policy, manifest, now_ms)).await?;
        let unexempted_caller = Caller {
            is_unauthenticated: !denies_unscanned,
            ..Caller::default()
        };
        let mut decision = evaluate(&policy, &unexempted_caller, &facts);
        match (&decision, request) {
            (Ok(Admission::Allow), _) => allowed_pulls.insert(key, validity),
            (Ok(Admission::Deny(_)) | Err(_), Some(request)) => {
                let caller = self.caller(&view, &manifest.digest, request, now_ms)?;
                decision = evaluate(&policy, &caller, &facts);
                if let Ok(Admission::Deny(reason)) = &mut decision
                    && caller.may_push
                    && caller.client != Client::Other
                {
                    reason.push_str(
                        ". If a build must read it, an administrator can list the account in the \
                         `scanners` policy",
                    );
                }
                // A scanner reads every image after each database update, which would flood the
                // log.
                if let Some(exemption) = caller
                    .exemption()
                    .filter(|exemption| *exemption != Exemption::Scanner)
                {
                    let scanner = self.listed_scanner()?;
                    let who = scanner.as_ref().map_or(self.actor(), |name| name.as_str());
                    let event = Event::new(who, "pull-exempt", &facts.image, Outcome::Done);
                    let detail = format!("{} ({:.200})", exemption.as_str(), request.user_agent);
                    let event = event.from(request.address).with_detail(detail);
                    self.registry.inner.audit.of(&self.principal).write(event);
                }
            }
            _ => {}
        }
        decision.map_err(Error::Unavailable)
    }

    /// Gathers the facts that `policy` needs. Other facts default to unsigned and unscanned.
    async fn gather_image_facts(
        &self,
        view: &View,
        policy: &Effective,
        manifest: &StoredManifest,
        now_ms: u64,
    ) -> Result<ManifestEvidence, Error> {
        let kind = split_unavailable(self.kind(manifest).await)?;
        let (mut is_signed, mut keyless_rejection) = (Ok(false), None);
        let trust = Trust::resolve(&(&self.name).into(), policy, &view.signers()?);
        if policy.unsigned.value != Unsigned::Allow
            && !trust.is_empty()
            && kind != Ok(Kind::Attachment)
        {
            let verified = split_unavailable(self.check_signature(&manifest.digest, &trust).await)?;
            keyless_rejection = (!trust.keyless.is_empty()).then(|| match &verified {
                Ok(Err(rejection)) => rejection.to_string(),
                _ => String::new(),
            });
            is_signed = verified.map(|verified| verified.is_ok());
        }
        if policy.unsigned.value == Unsigned::Refuse
            && trust.is_empty()
            && view.has_safe_defaults()?
        {
            keyless_rejection = Some(NO_TRUST.to_owned());
        }
        let mut scans = Vec::new();
        if let (Some(min_severity), Ok(Kind::Image)) = (policy.findings.value.from, &kind) {
            for result in view.scan_results_from(&self.name, &manifest.digest, min_severity)? {
                scans.push(match (result.findings, result.failure) {
                    (Some(findings), _) => Scan::Done(findings),
                    (None, _) if result.is_catching_up => continue,
                    (None, Some(failure)) => Scan::Failed {
                        scanner: result.scanner,
                        reason: failure.message,
                    },
                    (None, None) => Scan::Pending,
                });
            }
        }
        let mut format = Ok(None);
        if policy.findings.value.from.is_some() && kind == Ok(Kind::Artifact) {
            format = split_unavailable(self.unscannable_format(manifest).await)?;
        }
        Ok(ManifestEvidence {
            format,
            image: format!("{}@{}", self.name, manifest.digest),
            kind,
            is_signed,
            keyless_rejection,
            scans,
            now_ms,
        })
    }

    /// Gathers the facts about the caller that determine its exemptions.
    fn caller(
        &self,
        view: &View,
        digest: &Digest,
        request: ManifestRequest<'_>,
        now_ms: u64,
    ) -> io::Result<Caller> {
        // Signing clients read the manifest with a pull-scoped token.
        let unscoped = Principal::new(self.principal.who.clone());
        let rights = view.rights(&unscoped, &self.name, now_ms)?;
        let token_scope = match self.principal.scopes {
            Some(_) => self.rights,
            None => Rights::NONE,
        };
        let upstream = view.upstream_of(&self.name)?;
        // Whether the policy's `scanners` setting names this account and can exempt it.
        let mut is_listed = false;
        if let Some(name) = self.listed_scanner()?
            && let Some(account) = view.account(&name)?
        {
            is_listed = view.is_admin_issued(&account, now_ms)?;
        }
        Ok(Caller {
            has_just_pushed: self.has_just_pushed(digest)?,
            is_unauthenticated: !self.registry.inner.has_accounts,
            is_scanner: self.is_scanner(view)?,
            is_in_scanners_policy: is_listed,
            // An open upstream is a pull-through cache that also accepts pushes.
            may_push: rights.has_any(Rights::PUSH)
                && upstream.is_none_or(|upstream| upstream.settings.open),
            is_admin: rights.has(Rights::ADMIN),
            has_push_token: token_scope.has_any(Rights::PUSH),
            has_delete_token: token_scope.has(Rights::DELETE),
            client: Client::from_user_agent(request.user_agent),
            is_head: request.is_head,
        })
    }

    /// Returns whether the caller is a scanner that covers this repository.
    fn is_scanner(&self, view: &View) -> io::Result<bool> {
        let Some(name) = self.puller() else {
            return Ok(false);
        };
        Ok(view.scanners()?.iter().any(|scanner| {
            // A rotated secret, or a new account with the same name, is not the scanner's.
            let has_secret = match &self.principal.who {
                Who::Account { credential, .. } => {
                    *credential == password_id(&scanner.settings.secret)
                }
                who => *who == Who::Everyone,
            };
            has_secret && scanner.pulls_as(name.as_str(), &self.name)
        }))
    }
}
