//! Steps shared by the sign-in flows: finding and testing a provider, verifying its token response
//! (RFC 6749, 4.1.4), and creating or updating the user's account.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::issued_token::verify;
use crate::auth::issuers::{Issuer, IssuerResponse};
use crate::auth::sso::client::{Client, OAuthError};
use crate::auth::sso::error::SignInError;
use crate::auth::sso::ldap::Directory;
use crate::auth::sso::user_profile::UserProfile;
use crate::auth::state::Login;
use crate::consensus::WriteError;
use crate::model::access::{AccountName, Principal, Provider};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::View;
use crate::state::query::accounts::Account;
use crate::util::budget::Budget;

/// A repeated sign-in within this time is not written to the replicated state unless the user's
/// data has changed.
const RECORD_INTERVAL_MS: u64 = 3600 * 1000;

/// How long a region without a quorum tries to record the sign-in of an existing account. Every
/// pull of an LDAP user may wait for this, and Docker abandons a token request after 15 seconds.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// The name under which the throttle counts all sign-ins, whose account is not known in advance.
const THROTTLE_KEY: &str = "sign-in";

/// A successful response from a token endpoint.
#[derive(Deserialize)]
struct TokenResponse {
    id_token: Option<String>,
    access_token: Option<String>,
}

/// The result of a successful provider test.
#[derive(Default)]
pub(crate) struct Diagnosis {
    pub has_device_flow: bool,
    /// The group names in the provider's mappings that match several LDAP groups, and therefore
    /// grant nothing.
    pub ambiguous_groups: Vec<String>,
}

impl Login {
    /// Runs `work` under a throttle permit, which bounds concurrent sign-ins. Failures add no
    /// delay, because there is no password to guess and colleagues often share an address.
    pub(super) async fn throttled<T>(
        &self,
        client: Sender,
        work: impl Future<Output = Result<T, SignInError>>,
    ) -> Result<T, SignInError> {
        let permit = self.inner.throttle.wait(THROTTLE_KEY, client.ip).await;
        let _permit = permit.ok_or(Denied::Busy)?;
        work.await
    }

    /// Contacts a provider, and returns the reason if it cannot sign users in.
    pub(crate) async fn diagnose_provider(&self, provider: &Provider) -> Result<Diagnosis, String> {
        if let Some(directory) = Directory::for_provider(provider, &self.inner.tasks) {
            return Ok(Diagnosis {
                has_device_flow: false,
                ambiguous_groups: directory.test().await?,
            });
        }
        let (issuers, settings) = (&self.inner.issuers, &provider.settings);
        let issuer = issuers.refresh(&settings.issuer, &settings.ca).await?;
        let endpoints = &issuer.endpoints;
        if endpoints.authorization_endpoint.is_empty() || endpoints.token_endpoint.is_empty() {
            return Err(
                "the discovery document has no authorization endpoint or no token endpoint"
                    .to_owned(),
            );
        }
        Ok(Diagnosis {
            has_device_flow: !endpoints.device_authorization_endpoint.is_empty(),
            ambiguous_groups: Vec::new(),
        })
    }

    pub(super) fn provider(&self, name: &str) -> Result<Provider, SignInError> {
        let found = self.view().provider(name)?;
        found.ok_or_else(|| SignInError::Unknown(name.to_owned()))
    }

    /// Returns the endpoints and keys of an OpenID Connect provider. Fails for an LDAP provider.
    pub(super) async fn discover_provider(
        &self,
        provider: &Provider,
    ) -> Result<Arc<Issuer>, SignInError> {
        let settings = &provider.settings;
        if settings.ldap.is_some() {
            return Err(SignInError::Refused(format!(
                "{} is an LDAP directory; log in with your directory name and password: roadstead login --user NAME",
                provider.title()
            )));
        }
        let found = self
            .inner
            .issuers
            .get_or_discover(&settings.issuer, &settings.ca, None)
            .await;
        found.map_err(|_| {
            let message = format!(
                "{} is unavailable; existing sessions remain valid; try again in a minute",
                provider.title()
            );
            SignInError::Unreachable(message)
        })
    }

    /// Verifies the token endpoint's response, and returns the principal of the user's account.
    /// The ID token must contain `nonce` if one was sent.
    pub(super) async fn complete_oidc_sign_in(
        &self,
        client: &Client<'_>,
        response: &IssuerResponse,
        nonce: Option<&str>,
        address: Sender,
    ) -> Result<Principal, SignInError> {
        let (provider, issuer) = (client.provider, client.issuer);
        let refused = |reason: &str| {
            SignInError::Refused(format!(
                "sign-in with {} failed: {reason}",
                provider.title()
            ))
        };
        if !response.status.is_success() {
            return Err(refused(&OAuthError::describe(response, client)));
        }
        let tokens: TokenResponse =
            serde_json::from_slice(&response.body).map_err(|_| refused("invalid response"))?;
        let token = tokens.id_token.ok_or_else(|| {
            refused(
                "the response has no ID token; enable the `openid` scope at the identity provider",
            )
        })?;
        let settings = &provider.settings;
        let trust = pb::CiTrust {
            issuer: settings.issuer.clone(),
            audience: client.id.to_owned(),
            // `UserProfile` checks the required claims, because the token may lack some of them.
            ..pb::CiTrust::default()
        };
        let kid = jsonwebtoken::decode_header(&token)
            .ok()
            .and_then(|header| header.kid);
        let issuers = &self.inner.issuers;
        let current_issuer = issuers
            .get_or_discover(&settings.issuer, &settings.ca, kid.as_deref())
            .await?;
        let now_s = self.inner.metadata.wall_ms() / 1000;
        let claims = verify(&token, &trust, &current_issuer.keys, now_s)?.claims;
        let is_for_client = claims.get("azp").is_none_or(|party| party == client.id);
        if !is_for_client || nonce.is_some_and(|nonce| claims["nonce"] != nonce) {
            return Err(refused("the ID token was issued for a different sign-in"));
        }
        let access_token = tokens.access_token.unwrap_or_default().into();
        let groups = |claim: &serde_json::Value| self.read_groups(provider, claim);
        let profile =
            UserProfile::from_claims(provider, (issuers, issuer), claims, &access_token, groups)
                .await?;
        if !self.may_sign_in(provider, &profile, address)? {
            return Err(Denied::Wrong.into());
        }
        self.refuse_link_by_name(provider, &profile).await?;
        self.record_sign_in(provider, profile, None).await
    }

    /// Fails if a first sign-in would get an account through a link without a subject. Such a link
    /// is valid only for LDAP, because users of OpenID Connect can often choose their name.
    async fn refuse_link_by_name(
        &self,
        provider: &Provider,
        profile: &UserProfile,
    ) -> Result<(), SignInError> {
        let (issuer, subject) = (&provider.settings.issuer, &profile.subject);
        let Ok(name) = profile.name.parse::<AccountName>() else {
            return Ok(());
        };
        if self.view().account_of_identity(issuer, subject)?.is_some() {
            return Ok(());
        }
        let is_linked_by_name = |view: &View| {
            let identity = view
                .account(&name)?
                .and_then(|account| account.record.identity);
            Ok(identity.is_some_and(|identity| identity.subject.is_empty())
                && view.account_of_identity(issuer, subject)?.is_none())
        };
        // A first sign-in needs a quorum anyway.
        let metadata = &self.inner.metadata;
        if Box::pin(metadata.confirm(Budget::default(), is_linked_by_name)).await? {
            return Err(SignInError::Taken(format!(
                "the name \"{name}\" belongs to an account whose link has no subject; if that \
                 account is yours, ask an admin to link it: roadstead user link {name} {} \
                 --subject '{}'",
                provider.name,
                subject.replace('\'', r"'\''")
            )));
        }
        Ok(())
    }

    /// Checks the network rules of the provider, and of the account that a sign-in would update or link.
    pub(super) fn may_sign_in(
        &self,
        provider: &Provider,
        profile: &UserProfile,
        client: Sender,
    ) -> std::io::Result<bool> {
        let view = self.view();
        let account = view.account_of_identity(&provider.settings.issuer, &profile.subject)?;
        let name = account
            .as_ref()
            .map_or(profile.name.as_str(), |account| account.name.as_str());
        let rules = [
            view.provider_networks(provider.name.as_str())?,
            view.account_networks(name)?,
        ];
        Ok(rules
            .into_iter()
            .all(|rule| self.may_try(name, rule, client)))
    }

    /// Creates or updates the user's account in the replicated state, and returns its principal.
    /// `password` is the hash to store for an LDAP login.
    pub(super) async fn record_sign_in(
        &self,
        provider: &Provider,
        profile: UserProfile,
        password: Option<String>,
    ) -> Result<Principal, SignInError> {
        let (issuer, now_ms) = (&provider.settings.issuer, self.inner.metadata.wall_ms());
        let existing = self.view().account_of_identity(issuer, &profile.subject)?;
        let is_valid = |account: &Account| !account.is_expired(now_ms);
        let is_up_to_date = |account: &Account| {
            let identity = account.record.identity.clone().unwrap_or_default();
            password.is_none()
                && identity.provider == provider.name.as_str()
                && identity.at_ms + RECORD_INTERVAL_MS > now_ms
                && BTreeSet::from_iter(&identity.groups) == BTreeSet::from_iter(&profile.groups)
        };
        let current = existing.as_ref().filter(|account| is_valid(account));
        if current.is_some_and(is_up_to_date) {
            return self.principal_for_subject(issuer, &profile.subject);
        }
        let subject = profile.subject.clone();
        // The `SignIn` command creates the account, or updates the one linked to this subject.
        let sign_in = Body::SignIn(pb::SignIn {
            provider: provider.name.to_string(),
            subject: profile.subject,
            name: profile.name,
            email: profile.email,
            groups: profile.groups,
            at_ms: now_ms,
            password: password.clone().unwrap_or_default(),
        });
        let has_account = current.is_some();
        let budget = if has_account && !self.inner.metadata.has_recent_quorum() {
            Budget::new(NO_QUORUM_TIMEOUT)
        } else {
            Budget::default()
        };
        match self.inner.metadata.commit(sign_in, budget).await {
            Ok(_) => {}
            Err(WriteError::Refused(refusal, _)) if refusal.reason() == pb::Reason::NameTaken => {
                return Err(SignInError::Taken(refusal.message));
            }
            Err(WriteError::Refused(refusal, _)) => {
                return Err(SignInError::Refused(refusal.message));
            }
            Err(WriteError::NotApplied(_)) => {
                let message = "could not confirm the sign-in; try again";
                return Err(SignInError::Unreachable(message.to_owned()));
            }
            // A partitioned region can still sign in users who already have an account.
            Err(WriteError::Failed(error)) if !has_account => return Err(error.into()),
            Err(WriteError::Failed(error)) => {
                tracing::warn!(%error, "failed to record a sign-in; using the existing account data")
            }
        }
        self.principal_for_subject(issuer, &subject)
    }

    fn principal_for_subject(&self, issuer: &str, subject: &str) -> Result<Principal, SignInError> {
        let account = self.view().account_of_identity(issuer, subject)?;
        let removed = || SignInError::Refused("the account was removed during sign-in".to_owned());
        let account = account.ok_or_else(removed)?;
        self.sso_principal(&account)?.ok_or_else(removed)
    }
}
