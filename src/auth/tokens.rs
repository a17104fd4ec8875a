//! Issues and verifies short-lived access tokens and the refresh tokens that renew them.
//!
//! A token is valid only as long as the credential (the password, secret or single sign-on
//! identity) that it was issued for. Its `cred` claim holds the ID of that credential.

use std::io;
use std::sync::Arc;

use secrecy::{ExposeSecret, SecretString};

use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::jwt;
use crate::auth::jwt::{Claims, TokenUse};
use crate::auth::secret::secret_hash;
use crate::auth::state::Login;
use crate::auth::token_cache::CachedToken;
use crate::model::access::{CredentialId, Principal, Rights, Scope, Who};
use crate::model::proto::state::v1::{AccountKind, Identity};
use crate::state::query::accounts::{Account, password_id};

const ACCESS_TOKEN_SECONDS: u64 = 300;
const REFRESH_TOKEN_SECONDS: u64 = 90 * 24 * 3600;

/// The tokens issued for one token request.
pub struct IssuedTokens {
    /// The access token.
    pub token: SecretString,
    /// The refresh token, if the client requested one and is eligible.
    pub refresh: Option<SecretString>,
    pub issued_at_ms: u64,
    /// The lifetime of the access token, in seconds.
    pub expires_in: u64,
    /// The granted scopes, which may be narrower than the requested ones.
    pub scopes: Vec<Scope>,
}

fn subject_of(claims: &Claims) -> Result<Who, Denied> {
    if claims.sub.is_empty() {
        return Ok(Who::Anonymous);
    }
    let name = claims.sub.parse();
    Ok(Who::Account {
        name: name.map_err(|_| Denied::Token("its subject is not a valid account name"))?,
        credential: CredentialId(claims.cred.clone()),
    })
}

impl Login {
    /// Returns the cluster ID, which is the issuer and audience of tokens and the `service` in an
    /// authentication challenge.
    pub fn service(&self) -> String {
        let cluster = self.inner.metadata.identity().cluster();
        cluster
            .map(|cluster| cluster.cluster_id)
            .unwrap_or_default()
    }

    /// Verifies a token's signature, lifetime and use. Returns its claims and signing key ID.
    pub(super) fn verify_token(
        &self,
        token: &SecretString,
        expected_use: TokenUse,
    ) -> Result<(Claims, String), Denied> {
        let keys = self.view().signing_keys()?;
        let now_s = self.inner.metadata.wall_ms() / 1000;
        jwt::verify(
            token.expose_secret(),
            &keys,
            &self.service(),
            expected_use,
            now_s,
        )
    }

    /// Fails if the principal's account or credential has expired or been revoked.
    fn ensure_valid(&self, principal: Principal) -> Result<Principal, Denied> {
        if self
            .view()
            .is_live(&principal, self.inner.metadata.wall_ms())?
        {
            Ok(principal)
        } else {
            Err(Denied::Token(
                "the credential it was issued for was revoked or changed, or has expired",
            ))
        }
    }

    pub(super) fn authenticate_access_token(
        &self,
        token: &SecretString,
    ) -> Result<Principal, Denied> {
        let (now_ms, text) = (self.inner.metadata.wall_ms(), token.expose_secret());
        let hash = secret_hash(text);
        let view = self.view();
        let cached = self.inner.token_cache.get(&hash, now_ms / 1000);
        // A cached token is no longer valid if its signing key has been deleted.
        let principal = match cached {
            Some(cached) if view.has_signing_key(&cached.kid)? => cached.principal,
            _ => {
                let (claims, kid) = self.verify_token(token, TokenUse::Access)?;
                let principal = Arc::new(Principal {
                    who: subject_of(&claims)?,
                    scopes: Some(claims.access.into()),
                    until_s: None,
                });
                let cached = CachedToken {
                    principal: principal.clone(),
                    kid,
                    expires_s: claims.exp,
                };
                self.inner.token_cache.put(hash, cached);
                principal
            }
        };
        self.ensure_valid((*principal).clone())
    }

    /// Verifies a refresh token against local state, without the LDAP directory check.
    pub fn by_refresh_token(&self, token: &SecretString) -> Result<Principal, Denied> {
        if !self.inner.has_accounts {
            return Ok(Principal::new(Who::Everyone));
        }
        self.verify_long_lived_token(token, TokenUse::Refresh)
    }

    fn account_of(&self, principal: &Principal) -> io::Result<Option<Account>> {
        let name = principal.account();
        name.map_or(Ok(None), |name| self.view().account(name))
    }

    /// Returns whether the principal may get a refresh token, which requires a user who logged in
    /// with a password or single sign-on. Robots keep using their secret, which more tools support.
    fn may_get_refresh_token(&self, principal: &Principal) -> io::Result<bool> {
        let Who::Account { credential, .. } = &principal.who else {
            return Ok(false);
        };
        let account = self.account_of(principal)?;
        Ok(account.is_some_and(|account| {
            account.kind() == AccountKind::User
                && (password_id(&account.record.password) == *credential
                    || account.identity_id().as_ref() == Some(credential))
        }))
    }

    /// Verifies a refresh token or session against local state, and returns its principal.
    pub(super) fn verify_long_lived_token(
        &self,
        token: &SecretString,
        usage: TokenUse,
    ) -> Result<Principal, Denied> {
        let (claims, _) = self.verify_token(token, usage)?;
        let principal = self.ensure_valid(Principal::new(subject_of(&claims)?))?;
        if self
            .account_of(&principal)?
            .is_some_and(|it| it.kind() == AccountKind::Ci)
        {
            return self.ensure_valid(self.resume_ci_session(principal, &claims)?);
        }
        // Tokens from earlier releases lack this claim.
        if claims.ldap_password.is_some()
            && claims.ldap_password != self.ldap_password_id(&principal)?
        {
            return Err(Denied::Token("the user's LDAP password has changed"));
        }
        Ok(principal)
    }

    /// Returns the identity of a principal who logged in with an LDAP password.
    pub(super) fn ldap_identity(&self, principal: &Principal) -> io::Result<Option<Identity>> {
        let Who::Account { credential, .. } = &principal.who else {
            return Ok(None);
        };
        let account = self.account_of(principal)?;
        let account = account.filter(|account| account.identity_id().as_ref() == Some(credential));
        let identity = account.and_then(|account| account.record.identity);
        Ok(identity.filter(|identity| !identity.password.is_empty()))
    }

    fn ldap_password_id(&self, principal: &Principal) -> io::Result<Option<String>> {
        let identity = self.ldap_identity(principal)?;
        Ok(identity.map(|identity| password_id(&identity.password).0))
    }

    /// Signs a refresh token or a session. An LDAP user's token becomes invalid when the password
    /// changes.
    pub(super) fn long_lived_token(
        &self,
        principal: &Principal,
        usage: TokenUse,
        seconds: u64,
    ) -> Result<SecretString, Denied> {
        let ldap_password = self.ldap_password_id(principal)?;
        self.sign_token(&Claims {
            ldap_password,
            ..self.claims(principal, usage, seconds)
        })
    }

    fn claims(&self, principal: &Principal, usage: TokenUse, seconds: u64) -> Claims {
        match &principal.who {
            Who::Account { name, credential } => {
                self.new_claims(name.as_str(), &credential.0, usage, seconds)
            }
            _ => self.new_claims("", "", usage, seconds),
        }
    }

    /// Builds claims without scopes that are valid for `seconds` from now.
    pub(super) fn new_claims(
        &self,
        sub: &str,
        cred: &str,
        usage: TokenUse,
        seconds: u64,
    ) -> Claims {
        let (now_s, cluster) = (self.inner.metadata.wall_ms() / 1000, self.service());
        Claims {
            iss: cluster.clone(),
            aud: cluster,
            sub: sub.to_owned(),
            cred: cred.to_owned(),
            ldap_password: None,
            usage,
            iat: now_s,
            nbf: now_s,
            exp: now_s + seconds,
            jti: hex::encode(rand::random::<[u8; 8]>()),
            access: Vec::new(),
        }
    }

    /// Signs `claims` with the cluster's active key.
    pub(super) fn sign_token(&self, claims: &Claims) -> Result<SecretString, Denied> {
        let keys = self.view().signing_keys()?;
        let key = keys.iter().find(|key| key.record.retired_at_ms == 0);
        let key = key.ok_or(Denied::NotYet(
            "no token signing key is available yet; try again",
        ))?;
        jwt::sign(key, claims)
    }

    /// Issues an access token for the requested scopes, silently reduced to the principal's current
    /// permissions. With `offline`, an eligible user also gets a refresh token.
    pub fn issue(
        &self,
        principal: &Principal,
        requested: Vec<Scope>,
        offline: bool,
    ) -> Result<IssuedTokens, Denied> {
        self.issue_to(principal, Sender::default(), requested, offline)
    }

    /// Like [`Self::issue`], and includes the pulls that `anonymous-from` allows to `client`, and
    /// those that `pull-cached` allows.
    pub(crate) fn issue_to(
        &self,
        principal: &Principal,
        client: Sender,
        requested: Vec<Scope>,
        offline: bool,
    ) -> Result<IssuedTokens, Denied> {
        let (view, now_ms) = (self.view(), self.inner.metadata.wall_ms());
        let unscoped = Principal::new(principal.who.clone());
        let mut scopes = Vec::new();
        for scope in requested {
            let allowed = match scope.repository() {
                Some(repository)
                    if view.is_open_to(&repository, self.rule_address(client))?
                        || view.may_pull_cached(&unscoped, &repository, now_ms)? =>
                {
                    view.rights(&unscoped, &repository, now_ms)? | Rights::PULL
                }
                Some(repository) => view.rights(&unscoped, &repository, now_ms)?,
                None if scope.is_catalog() => {
                    scopes.push(Scope {
                        actions: vec!["*".to_owned()],
                        ..scope
                    });
                    continue;
                }
                None => Rights::NONE,
            };
            scopes.extend(scope.limited(allowed));
        }
        // An access token must not outlive the CI token or session that it is issued for.
        let seconds = principal.until_s.map_or(ACCESS_TOKEN_SECONDS, |until| {
            until
                .saturating_sub(now_ms / 1000)
                .clamp(1, ACCESS_TOKEN_SECONDS)
        });
        let mut claims = self.claims(principal, TokenUse::Access, seconds);
        claims.access = scopes.clone();
        let token = self.sign_token(&claims)?;
        let refresh = if offline && self.may_get_refresh_token(principal)? {
            Some(self.long_lived_token(principal, TokenUse::Refresh, REFRESH_TOKEN_SECONDS)?)
        } else if offline {
            self.start_ci_session(principal)?
        } else {
            None
        };
        Ok(IssuedTokens {
            token,
            refresh,
            issued_at_ms: claims.iat * 1000,
            expires_in: seconds,
            scopes,
        })
    }
}
