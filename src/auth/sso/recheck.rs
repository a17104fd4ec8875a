//! Checks the refresh tokens, sessions and access keys of LDAP users against the directory once an
//! hour.
//!
//! Each node checks on its own and writes nothing, so the check needs no other region. While the
//! directory is unavailable, the previous result stays in effect.

use std::io;

use secrecy::SecretString;

use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::rechecks::{Recheck, Rejection};
use crate::auth::sso::ldap::Directory;
use crate::auth::state::Login;
use crate::model::access::{AccountName, Principal, Provider};
use crate::model::proto::state::v1::{AccountKind, Identity};

const CHECK_INTERVAL_MS: u64 = 3600 * 1000;
/// The delay before the next check after a rejection or an outage.
const RETRY_INTERVAL_MS: u64 = 60 * 1000;

/// Returns whether `identity` comes from an LDAP login that is too old to be relied on.
fn is_due(identity: &Identity, now_ms: u64) -> bool {
    !identity.password.is_empty() && identity.at_ms.saturating_add(CHECK_INTERVAL_MS) <= now_ms
}

impl Login {
    /// Verifies a refresh token, including its user's status in the directory.
    pub(crate) async fn authenticate_refresh_token(
        &self,
        token: &SecretString,
        client: Sender,
    ) -> Result<Principal, Denied> {
        self.recheck(self.check_network(self.by_refresh_token(token)?, client)?)
            .await
            .inspect(|principal| self.record_login("", token, principal, client))
    }

    /// Verifies a console session, including its user's status in the directory.
    pub(crate) async fn authenticate_session(
        &self,
        token: &SecretString,
        client: Sender,
    ) -> Result<Principal, Denied> {
        self.inner.metadata.catch_up_after_start().await;
        self.recheck(self.check_network(self.by_session(token)?, client)?)
            .await
    }

    /// Returns `principal` unless the directory no longer allows the user, or the owner of the access
    /// key. Users without an LDAP identity, and those who logged in within the last hour, pass without
    /// a check.
    pub(in crate::auth) async fn recheck(&self, principal: Principal) -> Result<Principal, Denied> {
        let Some(account) = principal.account() else {
            return Ok(principal);
        };
        let now_ms = self.inner.metadata.wall_ms();
        let reason = if let Some((owner, identity)) = self.owner_of_key(account)? {
            // Without its directory, the owner's account has expired or has become a local one.
            match self.view().provider(&identity.provider)? {
                Some(provider) if is_due(&identity, now_ms) => {
                    let rejection = self.check_directory(&provider, &owner, &identity).await;
                    rejection.and_then(Rejection::of_key)
                }
                _ => None,
            }
        } else if let Some(identity) = self.ldap_identity(&principal)?
            && is_due(&identity, now_ms)
        {
            match self.view().provider(&identity.provider)? {
                None => Some("its identity provider was removed"),
                Some(provider) if provider.settings.ldap.is_none() => {
                    Some("its identity provider was replaced")
                }
                Some(provider) => {
                    let rejection = self.check_directory(&provider, account, &identity).await;
                    rejection.map(Rejection::of_login)
                }
            }
        } else {
            None
        };
        reason.map_or(Ok(principal), |reason| Err(Denied::Token(reason)))
    }

    /// Returns the owner of the account `name` if it is an access key, and the owner has an identity.
    fn owner_of_key(&self, name: &AccountName) -> io::Result<Option<(AccountName, Identity)>> {
        let view = self.view();
        let key = view.account(name)?;
        let Some(key) = key.filter(|account| account.kind() == AccountKind::Key) else {
            return Ok(None);
        };
        let owner = view.account(&key.record.owner.parse().map_err(io::Error::other)?)?;
        Ok(owner.and_then(|owner| Some((owner.name, owner.record.identity?))))
    }

    /// Returns the result of the user's latest check, which it repeats when due. Returns `None` if
    /// `provider` is not an LDAP directory.
    async fn check_directory(
        &self,
        provider: &Provider,
        user: &AccountName,
        identity: &Identity,
    ) -> Option<Rejection> {
        let directory = Directory::for_provider(provider, &self.inner.tasks)?;
        let now_ms = self.inner.metadata.wall_ms();
        let slot = self.inner.rechecks.slot(user);
        let mut latest = slot.lock().await;
        if latest.login_at_ms != identity.at_ms {
            *latest = Recheck {
                login_at_ms: identity.at_ms,
                ..Recheck::default()
            };
        }
        if latest.next_check_ms <= now_ms && !self.inner.ldap_outages.is_down(&provider.name) {
            // Boxed, so that requests without a check do not allocate the query's large future.
            let result = Box::pin(directory.recheck(identity, now_ms)).await;
            let interval_ms = match result {
                // Only a login, which resets this result, undoes a change of the password.
                Ok(None | Some(Rejection::NewPassword)) => CHECK_INTERVAL_MS,
                _ => RETRY_INTERVAL_MS,
            };
            latest.next_check_ms = self.inner.metadata.wall_ms() + interval_ms;
            match result {
                Ok(rejection) => latest.rejection = rejection,
                Err(_) => self.inner.ldap_outages.record_failure(&provider.name),
            }
        }
        latest.rejection
    }
}
