//! Distinguishes a client whose login has stopped working from a guess or a typing mistake. Only the
//! former is reported.
//!
//! A stranger must not be able to raise an alert. A rejection therefore counts only with a secret
//! that once worked, with a verified token, or at an address where the same robot account or CI
//! identity recently succeeded.

use std::hash::BuildHasher;
use std::net::IpAddr;

use secrecy::{ExposeSecret, SecretString};
use serde_json::Value;

use crate::auth::ci;
use crate::auth::claims::has_claims;
use crate::auth::credentials::Credentials;
use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::issued_token::{EXPIRED, NOT_YET_VALID, unverified_claims};
use crate::auth::login_history::{Lapsed, Now, Source, Success, Urgency};
use crate::auth::secret::{SECRET_PREFIX, secret_hash};
use crate::auth::state::Login;
use crate::model::access::{AccountName, Principal};
use crate::state::machine::access::networks::is_within;
use crate::state::query::accounts::Account;

const RECENT_USE_MS: u64 = 7 * 24 * 3600 * 1000;
const ACCOUNT_EXPIRED: &str = "the account has expired";

/// Returns the unverified claims of `secret`, if it was presented as a CI token.
fn ci_claims(name: &str, secret: &SecretString) -> Option<Value> {
    let text = secret.expose_secret();
    (name == ci::USERNAME && text.len() <= ci::MAX_TOKEN_BYTES).then(|| unverified_claims(text))?
}

/// Returns a hash that stays the same across restarts.
fn stable_key(text: &str) -> u64 {
    let hash = secret_hash(text);
    hash[..8]
        .iter()
        .fold(0, |key, byte| key << 8 | u64::from(*byte))
}

fn account_key(name: &str) -> u64 {
    stable_key(&format!("account {name}"))
}

/// Identifies the workload behind a CI token, even if its identity has been changed or deleted.
fn subject_key(claims: &Value) -> Option<u64> {
    Some(stable_key(&format!("subject {}", claims["sub"].as_str()?)))
}

impl Login {
    /// Records that a credential has worked, and clears the rejections that this disproves.
    pub(super) fn record_login(
        &self,
        name: &str,
        secret: &SecretString,
        principal: &Principal,
        client: Sender,
    ) {
        // Access tokens, which have scopes, are not recorded. They expire by design, and their
        // clients then request new ones.
        let (Some(account), None) = (principal.account(), &principal.scopes) else {
            return;
        };
        let (history, fingerprint) = (&self.inner.recent_logins, self.fingerprint(name, secret));
        let known = history.by_secret.get(&fingerprint).map(|it| it.is_machine);
        let look_up = || matches!(self.view().account(account), Ok(Some(it)) if it.is_machine());
        let success = Success {
            account: account.clone(),
            is_machine: known.unwrap_or_else(look_up),
            at_ms: self.inner.metadata.wall_ms(),
        };
        let mut sources = vec![Source::Secret(fingerprint)];
        if let Some(address) = self.rule_address(client).filter(|_| success.is_machine) {
            sources.push(Source::Address(address));
            let subject = ci_claims(name, secret).as_ref().and_then(subject_key);
            let others = principal.ci_login().others.into_iter();
            let accounts = others.map(|(name, _)| name).chain([account.clone()]);
            let keys = accounts.map(|it| (account_key(it.as_str()), it));
            for (key, account) in keys.chain(subject.map(|key| (key, account.clone()))) {
                history.clear(&account, &sources);
                let success = Success {
                    account,
                    ..success.clone()
                };
                history.record_address((key, address), success);
            }
        }
        history.clear(account, &sources);
        history.by_secret.insert(fingerprint, success);
    }

    /// Identifies a credential without retaining its secret.
    fn fingerprint(&self, name: &str, secret: &SecretString) -> u64 {
        let text = secret.expose_secret();
        // A generated secret is valid without a name.
        let name = if text.starts_with(SECRET_PREFIX) {
            ""
        } else {
            name
        };
        let hasher = &self.inner.recent_logins.hasher;
        hasher.hash_one((name, &secret_hash(text)[..]))
    }

    /// Returns when this node last accepted the generated secret with this hash.
    pub(crate) fn secret_used_at_ms(&self, hash: &[u8]) -> Option<u64> {
        let history = &self.inner.recent_logins;
        let success = history
            .by_secret
            .get(&history.hasher.hash_one(("", hash)))?;
        Some(success.at_ms)
    }

    /// Identifies the account behind rejected `credentials`, if it recently worked and there is
    /// evidence that they come from one of its clients.
    pub(crate) fn lapsed(
        &self,
        credentials: &Credentials,
        denied: &Denied,
        client: Sender,
    ) -> Option<Lapsed> {
        let (name, secret) = (
            credentials.name().unwrap_or_default(),
            credentials.secret()?,
        );
        let (claims, address) = (ci_claims(name, secret), self.rule_address(client));
        let identities = claims.as_ref().map(|it| self.identities_of(it));
        let identities = identities.unwrap_or_default();
        let fingerprint = self.fingerprint(name, secret);
        let by_secret = || {
            Some((
                self.last_success(fingerprint, secret)?,
                Source::Secret(fingerprint),
            ))
        };
        let by_token = || Some((self.verified(&identities, denied)?, Source::VerifiedToken));
        let by_address = || {
            let (history, address) = (&self.inner.recent_logins, address?);
            let names = identities.iter().map(|it| it.name.as_str()).chain([name]);
            let subject = claims.as_ref().and_then(subject_key);
            let mut keys = names.map(account_key).chain(subject);
            let success = keys.find_map(|key| history.by_address.get(&(key, address)))?;
            Some((success, Source::Address(address)))
        };
        let (success, source) = match denied {
            Denied::Wrong | Denied::Token(_) => {
                by_secret().or_else(by_token).or_else(by_address)?
            }
            _ => return None,
        };
        let is_recent = success.at_ms.saturating_add(RECENT_USE_MS) > self.inner.metadata.wall_ms();
        is_recent.then(|| Lapsed {
            reason: self.rejection_reason(&success.account, denied, address),
            account: success.account,
            is_machine: success.is_machine,
            source,
        })
    }

    /// Returns the CI identities, including the expired ones, that unverified `claims` match.
    fn identities_of(&self, claims: &Value) -> Vec<Account> {
        let issuer = claims["iss"].as_str().unwrap_or_default();
        let mut identities = self.view().ci_identities(issuer).unwrap_or_default();
        identities.retain(|it| it.record.ci.iter().any(|ci| has_claims(claims, &ci.claims)));
        identities
    }

    /// Returns the last success of a secret that once worked.
    fn last_success(&self, fingerprint: u64, secret: &SecretString) -> Option<Success> {
        let known = self.inner.recent_logins.by_secret.get(&fingerprint);
        known.or_else(|| {
            // An expired secret may have been used in another region, or before a restart.
            let hash = secret_hash(secret.expose_secret());
            self.last_use(&self.view().account_of_secret(&hash).ok()??)
        })
    }

    /// Returns the last success of the identity for which a CI token was verified before it was `denied`.
    fn verified(&self, identities: &[Account], denied: &Denied) -> Option<Success> {
        // `Wrong` comes from the checks of the account, which follow those of the token.
        let is_verified = matches!(
            denied,
            Denied::Wrong | Denied::Token(EXPIRED | NOT_YET_VALID)
        );
        let now_ms = self.inner.metadata.wall_ms();
        // Tokens are not verified against an expired identity.
        let mut valid = identities
            .iter()
            .filter(|it| is_verified && !it.is_expired(now_ms));
        valid.find_map(|it| self.last_use(it))
    }

    fn last_use(&self, account: &Account) -> Option<Success> {
        Some(Success {
            account: account.name.clone(),
            is_machine: account.is_machine(),
            at_ms: self.used_at_ms(&account.name).ok()??,
        })
    }

    /// Returns the detailed reason for a rejection. Only administrators see it; clients get a generic error.
    fn rejection_reason(
        &self,
        name: &AccountName,
        denied: &Denied,
        address: Option<IpAddr>,
    ) -> String {
        let (view, now_ms) = (self.view(), self.inner.metadata.wall_ms());
        let networks = view.effective_networks(name).unwrap_or_default();
        match (view.account(name), denied) {
            (Ok(None), _) => "the account has been deleted".to_owned(),
            (Ok(Some(it)), _) if it.is_expired(now_ms) => ACCOUNT_EXPIRED.to_owned(),
            (_, Denied::Token(reason)) => format!("the token is invalid, because {reason}"),
            _ if !is_within(networks.as_ref(), address) => {
                "the client is outside the account's networks".to_owned()
            }
            _ => "the password or secret is wrong, has expired or has been replaced".to_owned(),
        }
    }

    /// Returns the detail of a failed login's audit entry. Unlike the client's error, it reveals
    /// that the account has expired.
    pub(crate) fn audit_detail(
        &self,
        credentials: Option<&Credentials>,
        denied: &Denied,
    ) -> String {
        let is_expired = matches!(denied, Denied::Wrong | Denied::Token(_))
            && credentials.is_some_and(|credentials| self.claims_expired_account(credentials));
        if is_expired {
            ACCOUNT_EXPIRED.to_owned()
        } else {
            denied.to_string()
        }
    }

    /// Returns whether unverified `credentials` name only accounts that have expired.
    fn claims_expired_account(&self, credentials: &Credentials) -> bool {
        let Some(secret) = credentials.secret() else {
            return false;
        };
        let name = credentials.name().unwrap_or_default();
        let text = secret.expose_secret();
        let view = self.view();
        let named = |name: &str| view.account(&name.parse::<AccountName>().ok()?).ok()?;
        let accounts = if let Some(claims) = ci_claims(name, secret) {
            self.identities_of(&claims)
        } else if !name.is_empty() {
            Vec::from_iter(named(name))
        } else if text.starts_with(SECRET_PREFIX) {
            Vec::from_iter(view.account_of_secret(&secret_hash(text)).ok().flatten())
        } else {
            let claims = unverified_claims(text).filter(|claims| claims["iss"] == self.service());
            Vec::from_iter(claims.and_then(|claims| named(claims["sub"].as_str()?)))
        };
        let now_ms = self.inner.metadata.wall_ms();
        // The right password renews the account of an LDAP user, so its expiry is not the cause.
        let is_cause = |account: &Account| {
            account.is_expired(now_ms) && (name.is_empty() || account.record.identity.is_none())
        };
        !accounts.is_empty() && accounts.iter().all(is_cause)
    }

    /// Records that a client's request failed because of `lapsed`.
    pub(crate) fn record_rejection(&self, lapsed: &Lapsed) {
        self.inner.metadata.metrics().credentials_rejected.inc();
        self.inner.recent_logins.reject(lapsed, self.now());
    }

    /// Returns the accounts whose logins were recently rejected, each with the latest reason.
    pub(crate) fn rejected_accounts(&self) -> Vec<(Urgency, AccountName, String)> {
        self.inner.recent_logins.rejected(self.now())
    }

    fn now(&self) -> Now {
        let metadata = &self.inner.metadata;
        Now {
            ms: metadata.wall_ms(),
            minute_ms: metadata.tuning().status_minute.as_millis() as u64,
        }
    }
}
