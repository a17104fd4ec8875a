//! Checks the refresh tokens and sessions of LDAP users against the directory once an hour.
//!
//! Each node checks on its own and writes nothing, so the check needs no other region. While the
//! directory is unavailable, the previous result stays in effect.

use std::net::IpAddr;

use secrecy::SecretString;

use crate::auth::error::Denied;
use crate::auth::rechecks::Recheck;
use crate::auth::sso::ldap::Directory;
use crate::auth::state::Login;
use crate::model::access::Principal;

const CHECK_INTERVAL_MS: u64 = 3600 * 1000;
/// The delay before the next check after a rejection or an outage.
const RETRY_INTERVAL_MS: u64 = 60 * 1000;

impl Login {
    /// Verifies a refresh token, including its user's status in the directory.
    pub(crate) async fn authenticate_refresh_token(
        &self,
        token: &SecretString,
        client: Option<IpAddr>,
    ) -> Result<Principal, Denied> {
        self.recheck(self.check_network(self.by_refresh_token(token)?, client)?)
            .await
            .inspect(|principal| self.record_login("", token, principal, client))
    }

    /// Verifies a console session, including its user's status in the directory.
    pub(crate) async fn authenticate_session(
        &self,
        token: &SecretString,
        client: Option<IpAddr>,
    ) -> Result<Principal, Denied> {
        self.inner.metadata.catch_up_after_start().await;
        self.recheck(self.check_network(self.by_session(token)?, client)?)
            .await
    }

    /// Returns `principal` unless the directory no longer allows the user. Principals without an
    /// LDAP identity, and those who logged in within the last hour, pass without a check.
    async fn recheck(&self, principal: Principal) -> Result<Principal, Denied> {
        let now_ms = self.inner.metadata.wall_ms();
        let identity = self.ldap_identity(&principal)?;
        let identity =
            identity.filter(|identity| identity.at_ms.saturating_add(CHECK_INTERVAL_MS) <= now_ms);
        let (Some(identity), Some(account)) = (identity, principal.account()) else {
            return Ok(principal);
        };
        let provider = self.view().provider(&identity.provider)?;
        let provider = provider.ok_or(Denied::Token("its identity provider was removed"))?;
        let directory = Directory::for_provider(&provider, &self.inner.tasks);
        let directory = directory.ok_or(Denied::Token("its identity provider was replaced"))?;

        let slot = self.inner.rechecks.slot(account);
        let mut latest = slot.lock().await;
        if latest.login_at_ms != identity.at_ms {
            *latest = Recheck {
                login_at_ms: identity.at_ms,
                ..Recheck::default()
            };
        }
        if latest.next_check_ms <= now_ms && !self.inner.ldap_outages.is_down(&provider.name) {
            let result = directory.recheck(&identity, now_ms).await;
            let interval_ms = match result {
                Ok(None) => CHECK_INTERVAL_MS,
                _ => RETRY_INTERVAL_MS,
            };
            latest.next_check_ms = self.inner.metadata.wall_ms() + interval_ms;
            match result {
                Ok(rejection) => latest.rejection = rejection,
                Err(_) => self.inner.ldap_outages.record_failure(&provider.name),
            }
        }
        match latest.rejection {
            Some(reason) => Err(Denied::Token(reason)),
            None => Ok(principal),
        }
    }
}
