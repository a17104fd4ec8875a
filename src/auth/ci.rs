//! Authenticates CI jobs by the OpenID Connect token that their CI system issues, so that pipelines
//! need no stored registry secret.
//!
//! A CI account has no password. Its trust settings (`record.ci`) name the issuer, the audience and
//! the claims that a token must have in order to log in as that account.

use secrecy::{ExposeSecret, SecretString};
use serde_json::Value;

use crate::auth::claims::has_claims;
use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::issued_token::{IssuedToken, unverified_claims, verify};
use crate::auth::state::Login;
use crate::model::access::{CiLogin, CredentialId, Principal, Who};
use crate::model::proto::state::v1::{AccountKind, CiTrust};
use crate::model::validation::check_name;
use crate::state::query::accounts::Account;

/// The username that marks the password as a CI token.
pub const USERNAME: &str = "oidc";
const MAX_SUBJECT_CHARS: usize = 300;
pub(super) const MAX_TOKEN_BYTES: usize = 16 << 10;
/// The number of identities that apply to one token. The registry's own token names each of them,
/// and must fit in a header.
const MAX_IDENTITIES: usize = 20;

/// The account's log index serves as its credential ID, since it has no secret.
fn credential_of(account: &Account) -> CredentialId {
    CredentialId(format!("{:016x}", account.record.index))
}

impl Login {
    /// Authenticates a CI token as the CI accounts whose trust settings it satisfies. The oldest one
    /// names the caller, so that a new identity does not change who owns an upload.
    ///
    /// A signature cannot be guessed, so these logins bypass the password throttle. All nodes of a
    /// Kubernetes cluster may share one address.
    pub async fn by_ci_token(
        &self,
        token: &SecretString,
        client: Sender,
    ) -> Result<Principal, Denied> {
        let text = token.expose_secret();
        let claims = Some(text).filter(|text| text.len() <= MAX_TOKEN_BYTES);
        let claims = claims
            .and_then(unverified_claims)
            .filter(|claims| claims["iss"].is_string());
        let claims = claims.ok_or(Denied::Token(
            "it is not a CI token, or its signing algorithm is not supported",
        ))?;
        // A client that stores no refresh token presents its session as the password.
        if claims["iss"] == self.service() {
            let session = Some(self.by_refresh_token(token)?).filter(|it| it.until_s.is_some());
            return self.check_network(session.ok_or(Denied::Wrong)?, client);
        }
        let (view, now_ms) = (self.view(), self.inner.metadata.wall_ms());
        let mut rejection = Denied::Token("its issuer is not a trusted CI system");
        let (mut matches, mut has_exclusive_match, mut until_s) = (Vec::new(), false, None);
        for (account, trust) in self.candidates(&claims, now_ms)? {
            let is_exclusive = !view.is_combining_identity(account.name.as_str())?;
            if is_exclusive && has_exclusive_match {
                continue;
            }
            match self.verify_for(&trust, text, now_ms).await {
                Ok(verified) => {
                    (has_exclusive_match, until_s) =
                        (has_exclusive_match || is_exclusive, Some(verified.until_s));
                    matches.push(account);
                }
                // An outage of the issuer is the reason that a client can act on, by retrying.
                Err(_) if matches!(rejection, Denied::NotYet(_)) => {}
                Err(denied) => rejection = denied,
            }
        }
        matches.sort_by_key(|account| account.record.index);
        matches.truncate(MAX_IDENTITIES);
        let Some((first, others)) = matches.split_first() else {
            return Err(rejection);
        };
        let subject = claims["sub"].as_str();
        let namespace = claims["kubernetes.io"]["namespace"].as_str();
        let login = CiLogin {
            token_end_s: None,
            subject: subject.map(|subject| format!("{subject:.MAX_SUBJECT_CHARS$}")),
            namespace: namespace
                .filter(|name| check_name(name).is_ok())
                .map(str::to_owned),
            others: Vec::from_iter(
                others
                    .iter()
                    .map(|account| (account.name.clone(), credential_of(account))),
            ),
        };
        let who = Who::Account {
            name: first.name.clone(),
            credential: login.attach_to(credential_of(first)),
        };
        let principal = Principal {
            until_s,
            ..Principal::new(who)
        };
        self.check_network(
            self.accept_if_valid(principal)?.ok_or(Denied::Wrong)?,
            client,
        )
    }

    /// Returns the CI accounts to verify a token against, in name order: those that its unverified
    /// `claims` match, or else one with its issuer, which yields the reason for the rejection.
    fn candidates(&self, claims: &Value, now_ms: u64) -> Result<Vec<(Account, CiTrust)>, Denied> {
        let (mut candidates, mut fallback) = (Vec::new(), None);
        for mut account in self
            .view()
            .ci_identities(claims["iss"].as_str().unwrap_or_default())?
        {
            let is_valid = account.kind() == AccountKind::Ci && !account.is_expired(now_ms);
            match account.record.ci.take().filter(|_| is_valid) {
                Some(trust) if has_claims(claims, &trust.claims) => {
                    candidates.push((account, trust))
                }
                Some(trust) => fallback = Some((account, trust)),
                None => {}
            }
        }
        if candidates.is_empty() {
            candidates.extend(fallback);
        }
        Ok(candidates)
    }

    async fn verify_for(
        &self,
        trust: &CiTrust,
        token: &str,
        now_ms: u64,
    ) -> Result<IssuedToken, Denied> {
        let kid = jsonwebtoken::decode_header(token)
            .ok()
            .and_then(|header| header.kid);
        let keys = self.ci_keys(trust, kid.as_deref()).await?;
        verify(token, trust, &keys, now_ms / 1000)
    }
}
