//! Authenticates CI jobs by the OpenID Connect token that their CI system issues, so that pipelines
//! need no stored registry secret.
//!
//! A CI account has no password. Its trust settings (`record.ci`) name the issuer, the audience and
//! the claims that a token must have in order to log in as that account.

use std::net::IpAddr;

use secrecy::{ExposeSecret, SecretString};

use crate::auth::error::Denied;
use crate::auth::issued_token::{claimed_issuer, verify};
use crate::auth::state::Login;
use crate::model::access::{CredentialId, Principal, Who};
use crate::model::proto::state::v1::AccountKind;
use crate::state::query::accounts::Account;

/// The username that marks the password as a CI token.
pub const USERNAME: &str = "oidc";
const MAX_TOKEN_BYTES: usize = 16 << 10;

impl Login {
    /// Authenticates a CI token as the first CI account, in name order, whose trust settings it
    /// satisfies.
    ///
    /// A signature cannot be guessed, so these logins neither count as failures nor wait for those
    /// of others. All nodes of a Kubernetes cluster may share one address.
    pub async fn by_ci_token(
        &self,
        token: &SecretString,
        _client: Option<IpAddr>,
    ) -> Result<Principal, Denied> {
        let text = token.expose_secret();
        let issuer = claimed_issuer(text).filter(|_| text.len() <= MAX_TOKEN_BYTES);
        let issuer = issuer.ok_or(Denied::Token("it is not a CI token"))?;
        let now_ms = self.inner.metadata.wall_ms();
        let trusts_issuer = |account: &Account| {
            let trust = account.record.ci.as_ref();
            account.kind() == AccountKind::Ci
                && !account.is_expired(now_ms)
                && trust.is_some_and(|trust| trust.issuer == issuer)
        };
        let mut candidates = self.view().accounts()?;
        candidates.retain(trusts_issuer);
        let kid = jsonwebtoken::decode_header(text)
            .ok()
            .and_then(|header| header.kid);
        let mut rejection = Denied::Token("its issuer is not a trusted CI system");
        for account in candidates {
            let trust = account.record.ci.clone().unwrap_or_default();
            let verified = match self.ci_keys(&trust, kid.as_deref()).await {
                Ok(keys) => verify(text, &trust, &keys, now_ms / 1000),
                Err(denied) => Err(denied),
            };
            match verified {
                Ok(verified) => {
                    // The account's log index serves as its credential ID, since it has no secret.
                    let credential = CredentialId(format!("{:016x}", account.record.index));
                    let who = Who::Account {
                        name: account.name.clone(),
                        credential,
                    };
                    let principal = Principal {
                        until_s: Some(verified.until_s),
                        ..Principal::new(who)
                    };
                    if let Some(principal) = self.accept_if_valid(principal, &account)? {
                        return Ok(principal);
                    }
                }
                Err(denied) => rejection = denied,
            }
        }
        Err(rejection)
    }
}
