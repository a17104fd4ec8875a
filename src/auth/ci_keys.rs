//! Finds the public keys that verify the tokens of a CI identity.
//!
//! A node that fetches keys from an issuer records them in the replicated state. The record is used
//! only while the issuer is unreachable, so that a revoked key does not stay valid.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use jsonwebtoken::jwk::JwkSet;

use crate::auth::error::Denied;
use crate::auth::issuers::Issuer;
use crate::auth::state::Login;
use crate::model::conditions::codes;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::{CiTrust, PutIssuerKeys};
use crate::util::budget::Budget;
use crate::util::loops::Loop;
use crate::util::telemetry::Metrics;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An unreachable issuer is contacted once in this many checks.
const CHECKS_PER_RETRY: u64 = 12;

impl Login {
    /// Warns about the issuers whose keys cannot be fetched, until they respond or are no longer used.
    pub(crate) fn start_watching_issuers(&self, metrics: &Metrics) {
        let watch = Loop::restarting(&self.inner.tasks, "token-issuers");
        let state = (self.clone(), metrics.clone(), 0);
        watch.every(CHECK_INTERVAL, state, |(login, metrics, check)| {
            *check += 1;
            login.check_issuers(metrics, *check).map(Ok).boxed()
        });
    }

    /// `check` is the number of this check.
    async fn check_issuers(&self, metrics: &Metrics, check: u64) {
        let issuers = &self.inner.issuers;
        let mut unreachable = Vec::new();
        for url in issuers.contacted() {
            let is_used = || {
                self.view().ci_identities(&url).map_or(true, |all| {
                    all.iter()
                        .flat_map(|account| &account.record.ci)
                        .any(|trust| trust.jwks.is_empty())
                })
            };
            if issuers.is_unreachable(&url)
                && is_used()
                && (!check.is_multiple_of(CHECKS_PER_RETRY)
                    || issuers.refresh(&url, "").await.is_err())
            {
                unreachable.push(url);
            }
        }
        metrics
            .token_issuers_unreachable
            .set(unreachable.len().try_into().unwrap_or(i64::MAX));
        let warning = format!(
            "failed to fetch the keys of the token issuer {}; only tokens with its recorded keys work",
            unreachable.join(", ")
        );
        self.inner.metadata.findings().set_notice(
            codes::ISSUER_UNREACHABLE,
            (!unreachable.is_empty()).then_some(warning),
        );
    }

    /// Returns the keys that `trust` contains, or else those of its issuer. `kid` is the ID of the
    /// key that signed the token.
    pub(super) async fn ci_keys(
        &self,
        trust: &CiTrust,
        kid: Option<&str>,
    ) -> Result<JwkSet, Denied> {
        if !trust.jwks.is_empty() {
            return serde_json::from_str(&trust.jwks)
                .map_err(|_| Denied::NotYet("the keys configured for this CI system are invalid"));
        }
        let (issuers, url) = (&self.inner.issuers, &trust.issuer);
        let fetched = issuers.get_or_discover(url, "", kid).await;
        if issuers.is_unreachable(url) {
            if let Some(recorded) = self.view().issuer_keys(url)? {
                let keys: JwkSet = serde_json::from_slice(&recorded).map_err(io::Error::other)?;
                if kid.is_none_or(|kid| keys.find(kid).is_some()) {
                    return Ok(keys);
                }
            }
        } else if let Ok(issuer) = &fetched {
            self.record_keys(url, issuer)?;
        }
        Ok(fetched?.keys.clone())
    }

    /// Proposes the result of a fetch once, unless the replicated state already has these keys.
    fn record_keys(&self, url: &str, issuer: &Arc<Issuer>) -> io::Result<()> {
        let view = self.view();
        if issuer.is_shared.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let jwks = serde_json::to_string(&issuer.keys)?;
        if view
            .issuer_keys(url)?
            .is_some_and(|recorded| recorded == jwks)
        {
            return Ok(());
        }
        let command = Body::PutIssuerKeys(PutIssuerKeys {
            issuer: url.to_owned(),
            jwks,
        });
        let (metadata, issuer) = (self.inner.metadata.clone(), issuer.clone());
        // A login must not wait for a quorum.
        self.inner.tasks.spawn_until_stop(async move {
            if let Err(error) = metadata.commit(command, Budget::default()).await {
                tracing::info!(%error, "failed to record the keys of a token issuer; will retry");
                issuer.is_shared.store(false, Ordering::Relaxed);
            }
        });
        Ok(())
    }
}
