//! Lets the login of a CI job outlast its CI token, through a refresh token.
//!
//! Invariants:
//! - Only a CI token starts a session, so a session cannot renew itself.
//! - Each identity that the token matched applies for its own session length.

use secrecy::SecretString;

use crate::auth::error::Denied;
use crate::auth::jwt::{Claims, TokenUse};
use crate::auth::state::Login;
use crate::model::access::{CiLogin, Principal, Who};

impl Login {
    /// Returns a refresh token if `principal` presented a CI token, and one of its identities has sessions.
    pub(super) fn start_ci_session(
        &self,
        principal: &Principal,
    ) -> Result<Option<SecretString>, Denied> {
        let (Who::Account { name, credential }, Some(end_s)) = (&principal.who, principal.until_s)
        else {
            return Ok(None);
        };
        let (first, mut login) = CiLogin::detach(credential);
        let mut seconds = 0;
        for name in login.others.iter().map(|(name, _)| name).chain([name]) {
            seconds = seconds.max(self.view().ci_session(name.as_str())?);
        }
        // A login that already has `token_end_s` comes from a session, and must not start another.
        if seconds == 0 || login.token_end_s.replace(end_s).is_some() {
            return Ok(None);
        }
        let mut claims = self.new_claims(
            name.as_str(),
            &login.attach_to(first).0,
            TokenUse::Refresh,
            seconds,
        );
        // Docker replaces the CI token with the refresh token, so the session must last at least as
        // long as the CI token.
        claims.exp = claims.exp.max(end_s);
        self.sign_token(&claims).map(Some)
    }

    /// Limits the principal of a CI job's refresh token to the identities whose sessions still last.
    pub(super) fn resume_ci_session(
        &self,
        principal: Principal,
        claims: &Claims,
    ) -> Result<Principal, Denied> {
        let ended = || Denied::Token("its CI session has ended");
        let Who::Account { name, credential } = principal.who else {
            return Err(ended());
        };
        let (first, mut login) = CiLogin::detach(&credential);
        // Release 0.1.0 issued refresh tokens to CI jobs without a session.
        let token_end_s = login.token_end_s.ok_or_else(ended)?;
        let (now_s, mut until_s) = (self.inner.metadata.wall_ms() / 1000, claims.exp);
        for identity in [(name, first)]
            .into_iter()
            .chain(std::mem::take(&mut login.others))
        {
            // The current setting applies, so shortening it also shortens running sessions.
            let seconds = self.view().ci_session(identity.0.as_str())?;
            let end_s = claims.iat.saturating_add(seconds).max(token_end_s);
            if end_s > now_s {
                until_s = until_s.min(end_s);
                login.others.push(identity);
            }
        }
        if login.others.is_empty() {
            return Err(ended());
        }
        let (name, first) = login.others.remove(0);
        let credential = login.attach_to(first);
        Ok(Principal {
            until_s: Some(until_s),
            ..Principal::new(Who::Account { name, credential })
        })
    }
}
