//! Console sessions. After login, the browser sends a signed token in a cookie that scripts cannot
//! read. The token has the account's full permissions and is valid in every region, until it
//! expires or the credential it was issued for changes.

use secrecy::SecretString;

use crate::auth::error::Denied;
use crate::auth::jwt::TokenUse;
use crate::auth::state::Login;
use crate::model::access::{Principal, Who};

/// The session lifetime for local accounts: one working day.
const LOCAL_SESSION_SECONDS: u64 = 12 * 3600;
/// The session lifetime for single sign-on, long enough to outlast an identity provider outage.
const SSO_SESSION_SECONDS: u64 = 7 * 24 * 3600;

/// A newly issued console session.
pub struct Session {
    pub token: SecretString,
    /// The lifetime of the token.
    pub seconds: u64,
}

impl Login {
    /// Issues a session. Returns `None` if the principal has no account, is a CI job, or is limited
    /// to the scopes of an access token.
    pub fn begin_session(&self, principal: &Principal) -> Result<Option<Session>, Denied> {
        let (Who::Account { name, credential }, None) = (&principal.who, &principal.scopes) else {
            return Ok(None);
        };
        let account = self.view().account(name)?;
        // A session would outlive the CI token, and could be renewed without it.
        if account
            .as_ref()
            .is_some_and(|account| account.record.ci.is_some())
        {
            return Ok(None);
        }
        // The user signed in through a provider if the credential is the external identity.
        let is_sso =
            account.is_some_and(|account| account.identity_id().as_ref() == Some(credential));
        let seconds = if is_sso {
            SSO_SESSION_SECONDS
        } else {
            LOCAL_SESSION_SECONDS
        };
        let token = self.long_lived_token(principal, TokenUse::Session, seconds)?;
        Ok(Some(Session { token, seconds }))
    }

    /// Verifies a session against local state, without the LDAP directory check.
    pub fn by_session(&self, token: &SecretString) -> Result<Principal, Denied> {
        self.verify_long_lived_token(token, TokenUse::Session)
    }
}
