//! Distinguishes a credential that has stopped working from one that never worked, such as a guess
//! or a typing mistake. Only the former is reported, because it means that a client is broken.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use secrecy::{ExposeSecret, SecretString};

use crate::auth::credentials::Credentials;
use crate::auth::secret::{SECRET_PREFIX, secret_hash};
use crate::auth::state::{Login, RecentLogins};
use crate::model::access::{AccountName, Principal};
use crate::util::expiring::make_room;
use crate::util::locks::Locked;

const RECENT_USE_MS: u64 = 7 * 24 * 3600 * 1000;
const REJECTION_WARNING_MS: u64 = 30 * 60 * 1000;
const MAX_REJECTIONS: usize = 100;

/// A rejected credential that recently worked.
#[derive(Debug)]
pub(crate) struct Lapsed {
    fingerprint: u64,
    account: AccountName,
}

impl RecentLogins {
    /// Identifies a credential without retaining its secret.
    fn fingerprint(&self, name: &str, secret: &SecretString) -> u64 {
        let text = secret.expose_secret();
        // A generated secret is valid without a name.
        let name = if text.starts_with(SECRET_PREFIX) {
            ""
        } else {
            name
        };
        self.hasher.hash_one((name, &secret_hash(text)[..]))
    }
}

impl Login {
    /// Records that a credential has worked, and clears its last rejection.
    pub(super) fn record_login(&self, name: &str, secret: &SecretString, principal: &Principal) {
        // Access tokens, which have scopes, are not recorded. They expire by design, and their
        // clients then request new ones.
        if let (Some(account), None) = (principal.account(), &principal.scopes) {
            let recent = &self.inner.recent_logins;
            let fingerprint = recent.fingerprint(name, secret);
            recent.accepted.insert(
                fingerprint,
                (account.clone(), self.inner.metadata.wall_ms()),
            );
            recent.rejected.locked().remove(&fingerprint);
        }
    }

    /// Returns when this node last accepted the generated secret with this hash.
    pub(crate) fn secret_used_at_ms(&self, hash: &[u8]) -> Option<u64> {
        let recent = &self.inner.recent_logins;
        Some(recent.accepted.get(&recent.hasher.hash_one(("", hash)))?.1)
    }

    /// Identifies rejected `credentials` if they recently worked.
    pub(crate) fn lapsed(&self, credentials: &Credentials) -> Option<Lapsed> {
        let (recent, secret) = (&self.inner.recent_logins, credentials.secret()?);
        let fingerprint = recent.fingerprint(credentials.name().unwrap_or_default(), secret);
        let (account, at_ms) = recent.accepted.get(&fingerprint).or_else(|| {
            // An expired secret may have been used in another region, or before a restart.
            let account = self
                .view()
                .account_of_secret(&secret_hash(secret.expose_secret()))
                .ok()??;
            let at_ms = self.used_at_ms(&account.name).ok()??;
            Some((account.name, at_ms))
        })?;
        (at_ms.saturating_add(RECENT_USE_MS) > self.inner.metadata.wall_ms()).then_some(Lapsed {
            fingerprint,
            account,
        })
    }

    /// Records that a client's request failed because of `lapsed`.
    pub(crate) fn record_rejection(&self, lapsed: &Lapsed) {
        self.inner.metadata.metrics().credentials_rejected.inc();
        let now_ms = self.inner.metadata.wall_ms();
        let mut rejected = self.inner.recent_logins.rejected.locked();
        if make_room(&mut rejected, MAX_REJECTIONS, |(_, at_ms)| {
            at_ms + REJECTION_WARNING_MS > now_ms
        }) {
            rejected.insert(lapsed.fingerprint, (lapsed.account.clone(), now_ms));
        }
    }

    /// Returns the accounts with a credential that was just rejected, and has not worked since.
    pub(crate) fn rejected_accounts(&self) -> BTreeSet<String> {
        let now_ms = self.inner.metadata.wall_ms();
        let rejected = self.inner.recent_logins.rejected.locked();
        let recent = rejected
            .values()
            .filter(|(_, at_ms)| at_ms + REJECTION_WARNING_MS > now_ms);
        recent.map(|(name, _)| name.to_string()).collect()
    }
}
