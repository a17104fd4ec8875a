//! The images whose pulls a change blocks or allows.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::api::admin::call::{Api, ApiError, Caller};
use crate::api::admin::effects::transition::{Transition, examples};
use crate::model::access::Action;
use crate::model::oci::RepositoryName;
use crate::model::policy::Key;
use crate::state::View;

/// The policy keys that decide whether an image can be pulled.
pub(super) const PULL_KEYS: &[Key] = &[Key::Findings, Key::Excepted, Key::Unsigned, Key::SignedBy];
/// The time for all pull checks of one request, which may need signatures from other regions.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the repositories that each changed scanner or signer covers or covered, except those
/// whose pull policy changes too.
pub(super) fn rechecked(
    change: &Transition,
) -> io::Result<BTreeMap<(&'static str, String), Vec<RepositoryName>>> {
    let coverage = |view: &View| {
        let scanners = view.scanners()?.into_iter();
        let scanners = scanners.map(|it| (("scanners", it.name), it.settings.prefix, None));
        let signers = view.signers()?.into_iter().map(|it| {
            (
                ("signers", it.name),
                it.rules.prefix.clone(),
                Some(it.rules),
            )
        });
        io::Result::Ok(Vec::from_iter(scanners.chain(signers)))
    };
    let (old, new, mut covered) = (
        coverage(&change.before)?,
        coverage(&change.after)?,
        BTreeMap::new(),
    );
    let changed = old
        .iter()
        .chain(&new)
        .filter(|it| old.contains(it) != new.contains(it));
    for (name, prefix, _) in changed {
        let repositories: &mut Vec<_> = covered.entry(name.clone()).or_default();
        for repository in change
            .after
            .repositories_under(&prefix.parse().map_err(io::Error::other)?)?
        {
            if change.cause_of(repository.as_str(), PULL_KEYS)?.is_none() {
                repositories.push(repository);
            }
        }
        repositories.sort();
        repositories.dedup();
    }
    Ok(covered)
}

/// Runs pull admission on the states before and after a change, until a deadline.
pub(super) struct PullCheck<'a> {
    api: &'a Api,
    caller: &'a Caller,
    deadline: Option<Instant>,
}

impl<'a> PullCheck<'a> {
    pub fn new(api: &'a Api, caller: &'a Caller) -> PullCheck<'a> {
        PullCheck {
            api,
            caller,
            deadline: None,
        }
    }

    /// Warns about the tags in `repositories` that can be pulled before the change, but not after it.
    pub async fn newly_blocked(
        &mut self,
        change: &Transition,
        repositories: &[RepositoryName],
    ) -> Result<Vec<String>, ApiError> {
        self.compare(&change.after, &change.before, repositories, "block")
            .await
    }

    /// Warns about the tags in `repositories` that can be pulled after the change, but not before it.
    pub async fn newly_allowed(
        &mut self,
        change: &Transition,
        repositories: &[RepositoryName],
    ) -> Result<Vec<String>, ApiError> {
        self.compare(&change.before, &change.after, repositories, "unblock")
            .await
    }

    /// Warns about the tags that `strict` denies and `lenient` admits. `verb` says what the change does to them.
    async fn compare(
        &mut self,
        strict: &View,
        lenient: &View,
        repositories: &[RepositoryName],
        verb: &str,
    ) -> Result<Vec<String>, ApiError> {
        let (mut denied, mut unchecked, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for name in repositories {
            if !strict.checks_pulls(name)? {
                continue;
            }
            let deadline = *self
                .deadline
                .get_or_insert_with(|| Instant::now() + CHECK_TIMEOUT);
            let check = timeout_at(
                deadline,
                Box::pin(self.check(strict, lenient, name, &mut denied)),
            );
            if Instant::now() >= deadline || !matches!(check.await, Ok(Some(()))) {
                unchecked.push(name.to_string());
            }
        }
        if !denied.is_empty() {
            warnings.push(format!("the change {verb}s pulls of {}", examples(&denied)));
        }
        if !unchecked.is_empty() {
            warnings.push(format!(
                "the change may {verb} pulls from {}, which could not be checked in full",
                examples(&unchecked)
            ));
        }
        Ok(warnings)
    }

    /// Adds the tags of one repository that only `strict` denies to `denied`. Returns `None` if any is unknown.
    async fn check(
        &self,
        strict: &View,
        lenient: &View,
        name: &RepositoryName,
        denied: &mut Vec<String>,
    ) -> Option<()> {
        let registry = self.api.registry.as_ref()?;
        let repository = registry
            .authorize(&self.caller.principal, Action::Pull, name)
            .ok()?;
        for tag in strict.all_tags(name) {
            let (tag, record) = tag.ok()?;
            let digest = record.digest.parse().ok()?;
            if repository.denial_in(strict, &digest).await.ok()?.is_some()
                && repository.denial_in(lenient, &digest).await.ok()?.is_none()
            {
                denied.push(format!("{name}:{tag}"));
            }
            // Most checks never wait, and the deadline must still apply.
            tokio::task::yield_now().await;
        }
        Some(())
    }
}
