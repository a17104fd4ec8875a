//! Reads what the replicated state records about CI identities and their token issuers.

use std::io;

use bytes::Bytes;

use crate::model::access::{AccountName, Pattern, Principal, Rights};
use crate::model::proto::state::v1::CiTrust;
use crate::state::keys::{self, Stored};
use crate::state::query::access::accounts::Account;
use crate::state::query::view::View;

/// Returns whether one token could satisfy both trust settings.
fn may_overlap(one: &CiTrust, other: &CiTrust) -> bool {
    let agrees = |(name, value): (&String, &String)| {
        let theirs = other.claims.get(name);
        theirs.is_none_or(|theirs| theirs == value || theirs.contains('*') || value.contains('*'))
    };
    (&one.issuer, &one.audience) == (&other.issuer, &other.audience)
        && one.claims.iter().all(agrees)
}

impl View {
    /// Returns the CI identities that trust `issuer`, in name order.
    pub(crate) fn ci_identities(&self, issuer: &str) -> io::Result<Vec<Account>> {
        let mut accounts = Vec::new();
        let prefix = keys::ci_identity(issuer, "");
        for (key, _) in self.all(&prefix)? {
            if let Ok(name) = String::from_utf8_lossy(&key[prefix.len()..]).parse() {
                accounts.extend(self.account(&name)?);
            }
        }
        accounts.retain(|account| {
            account
                .record
                .ci
                .as_ref()
                .is_some_and(|trust| trust.issuer == issuer)
        });
        Ok(accounts)
    }

    /// Returns the identity of a CI token whose grants give most of the rights `needed` on `scope`.
    /// Returns `None` if the caller has only one identity, or none of those rights.
    pub(crate) fn permitting_identity(
        &self,
        principal: &Principal,
        scope: &Pattern,
        needed: Rights,
        now_ms: u64,
    ) -> io::Result<Option<AccountName>> {
        if principal.ci_login().others.is_empty() {
            return Ok(None);
        }
        let ranked = self
            .accounts_of(&principal.who, now_ms)?
            .into_iter()
            .rev()
            .filter_map(|(name, granted)| {
                let grants = granted
                    .effective(now_ms)
                    .into_iter()
                    .filter(|grant| grant.pattern.covers(scope));
                let rights = grants.fold(Rights::NONE, |all, grant| all | grant.rights) & needed;
                (!rights.is_empty()).then_some((rights.bits(), name))
            });
        Ok(ranked
            .max_by_key(|(rights, _)| *rights)
            .map(|(_, name)| name))
    }

    /// Returns whether the CI identity adds its permissions to those of other matching identities.
    /// Of the identities from before cluster version 14, only the first match by name applies.
    pub(crate) fn is_combining_identity(&self, name: &str) -> io::Result<bool> {
        self.has(keys::combining_identity(name))
    }

    /// Returns a warning if creating or replacing the CI identity `name` can change which of the
    /// other identities apply to a token.
    pub(crate) fn identity_overlap(
        &self,
        name: &str,
        trust: &CiTrust,
    ) -> io::Result<Option<String>> {
        let (mut overlapping, mut is_earlier) = (Vec::new(), false);
        for account in self.accounts()? {
            let Some(theirs) = &account.record.ci else {
                continue;
            };
            if self.is_combining_identity(account.name.as_str())? {
                continue;
            }
            if account.name.as_str() == name {
                is_earlier = true;
            } else if may_overlap(trust, theirs) {
                overlapping.push(account.name.to_string());
            }
        }
        let names = overlapping.join(", ");
        Ok((is_earlier && !names.is_empty()).then(|| {
            format!(
                "if a token matches both {name} and {names}, it now gets the permissions of both"
            )
        }))
    }

    /// Returns the session length of a CI identity in seconds, or 0 if its logins end with their tokens.
    pub(crate) fn ci_session(&self, name: &str) -> io::Result<u64> {
        Ok(self.get(keys::ci_session(name))?.unwrap_or_default())
    }

    /// Returns the JSON Web Key Set that a node last fetched from `issuer`.
    pub(crate) fn issuer_keys(&self, issuer: &str) -> io::Result<Option<Bytes>> {
        Ok(self
            .stored(keys::issuer_keys(issuer))?
            .map(Stored::into_bytes))
    }
}
