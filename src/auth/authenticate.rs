//! Resolves a request's credentials (a password, secret or token) to a [`Principal`].
//!
//! A principal is the authenticated caller. A secret is a random string that the registry has
//! generated, such as an access key, whereas a password is chosen by a user.
//!
//! An unknown name takes as long to reject as a wrong password, so that timing does not reveal
//! which accounts exist.

use std::io;

use futures_util::FutureExt;
use secrecy::{ExposeSecret, SecretString};

use crate::auth::credentials::Credentials;
use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::issued_token::unverified_claims;
use crate::auth::secret::{SECRET_PREFIX, secret_hash};
use crate::auth::state::Login;
use crate::auth::{account_name, ci};
use crate::model::access::{AccountName, Principal, Who};
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1::AccountKind;
use crate::state::query::accounts::{Account, credential_id, password_id};

impl Login {
    /// Authenticates `credentials`. The call is slow for a password that is not cached, and is
    /// delayed further if `client` has recently failed to log in.
    pub async fn principal(
        &self,
        credentials: &Credentials,
        client: Sender,
    ) -> Result<Principal, Denied> {
        if !self.inner.has_accounts {
            // Authentication is disabled, so every client has full access.
            return Ok(Principal::new(Who::Everyone));
        }
        // The node may have missed revocations while it was down.
        self.inner.metadata.catch_up_after_start().await;
        let principal = match credentials {
            Credentials::Nothing => Ok(Principal::new(Who::Anonymous)),
            Credentials::Bearer(secret) if secret.expose_secret().starts_with(SECRET_PREFIX) => {
                self.authenticate_secret(None, secret)?.ok_or(Denied::Wrong)
            }
            Credentials::Bearer(token) => self.authenticate_access_token(token),
            // BuildKit and the CLI send the refresh token that `docker login` stored as a password
            // with an empty name.
            Credentials::Basic { name, password } if name.is_empty() => {
                return self
                    .authenticate_refresh_token(password, client)
                    .boxed()
                    .await;
            }
            Credentials::Basic { name, password } => {
                self.authenticate_password(name, password, client)
                    .boxed()
                    .await
            }
        };
        let mut principal = self.check_network(principal?, client)?;
        if let Some(secret) = credentials.secret() {
            if secret.expose_secret().starts_with(SECRET_PREFIX) {
                principal = self.recheck(principal).boxed().await?;
            }
            let name = credentials.name().unwrap_or_default();
            self.record_login(name, secret, &principal, client);
        }
        Ok(principal)
    }

    /// Returns whether rejected `credentials` were meant for another registry, and `client` needs none
    /// to pull from `repository`. For a password, this reveals that no account has the name, so it
    /// applies only to caches, whose clients send the upstream's login.
    pub(crate) fn ignores(
        &self,
        credentials: &Credentials,
        repository: &RepositoryName,
        client: Sender,
    ) -> io::Result<bool> {
        let view = self.view();
        let Some(secret) = credentials.secret() else {
            return Ok(false);
        };
        let secret = secret.expose_secret();
        let mut is_own = secret.starts_with(SECRET_PREFIX)
            || unverified_claims(secret).is_some_and(|claims| claims["iss"] == self.service());
        if let Some(name) = credentials.name() {
            is_own |= name == ci::USERNAME
                || self.find_account(name)?.is_some()
                || view.upstream_of(repository)?.is_none();
        }
        Ok(!is_own && self.admits_anonymously(repository, client)?)
    }

    /// Returns whether `client` needs no credentials to pull from `repository`.
    pub(crate) fn admits_anonymously(
        &self,
        repository: &RepositoryName,
        client: Sender,
    ) -> io::Result<bool> {
        let view = self.view();
        Ok(view.policy(&repository.into())?.public.value
            || view.is_open_to(repository, self.rule_address(client))?)
    }

    /// Fails with `Denied::NotYet` (HTTP 503) for an account if this node's state is older than
    /// `registry.auth_max_stale`, because it may be missing revocations from other regions. There
    /// is no limit by default.
    pub async fn check_age(&self, principal: &Principal) -> Result<(), Denied> {
        let (Some(max_stale), Some(_)) = (self.inner.max_stale, principal.account()) else {
            return Ok(());
        };
        let read = self.inner.metadata.read(|_| Ok(())).await;
        let staleness = read.map_err(io::Error::other)?.staleness;
        if staleness.is_some_and(|age| age > max_stale) {
            Err(Denied::NotYet(
                if self.inner.metadata.others_can_have_quorum() {
                    "this region has been partitioned for longer than registry.auth_max_stale allows; \
                 use a region that has a quorum, or restore the quorum"
                } else {
                    "this region has been partitioned for longer than registry.auth_max_stale allows; \
                 restore the quorum"
                },
            ))
        } else {
            Ok(())
        }
    }

    /// Authenticates a random secret, which needs no slow hash. Returns `None` if the secret is
    /// unknown, is no longer valid, or belongs to an account other than `name`.
    fn authenticate_secret(
        &self,
        name: Option<&AccountName>,
        secret: &SecretString,
    ) -> Result<Option<Principal>, Denied> {
        let hash = secret_hash(secret.expose_secret());
        let found = self.view().account_of_secret(&hash)?;
        let Some(account) = found.filter(|found| name.is_none_or(|name| found.name == *name))
        else {
            return Ok(None);
        };
        let who = Who::Account {
            name: account.name.clone(),
            credential: credential_id(&hash),
        };
        Ok(self.accept_if_valid(Principal::new(who))?)
    }

    /// Authenticates Basic credentials. `password` may be a CI token, a random secret, a local
    /// password or an LDAP password.
    async fn authenticate_password(
        &self,
        name: &str,
        password: &SecretString,
        client: Sender,
    ) -> Result<Principal, Denied> {
        if name == ci::USERNAME {
            return self.by_ci_token(password, client).await;
        }
        let parsed: Option<AccountName> = name.parse().ok();
        let account = self.find_account(name)?;
        let now_ms = self.inner.metadata.wall_ms();
        let user = account
            .as_ref()
            .filter(|account| account.kind() == AccountKind::User);
        // Outside the account's networks, a right password takes the same path as a wrong one.
        let rule = user
            .map(|user| self.view().effective_networks(&user.name))
            .transpose()?;
        let is_inside = self.may_try(name, rule.flatten(), client);
        let user = user.filter(|_| is_inside);
        let stored = user.and_then(|account| Some((account, account.password_at(now_ms)?)));
        if let Some((account, hash)) = stored
            && self.inner.passwords.is_cached(hash, password)
            && let Some(principal) = self.password_principal(account)?
        {
            return Ok(principal);
        }
        // A 256-bit secret cannot be guessed, so a wrong one has expired or been revoked. It is not
        // throttled, because a machine that keeps retrying would slow down other users at its
        // address.
        if password.expose_secret().starts_with(SECRET_PREFIX) {
            let found = match &parsed {
                Some(name) => self.authenticate_secret(Some(name), password)?,
                None => None,
            };
            return found.ok_or(Denied::Wrong);
        }
        // Unknown names also go through the throttle and the slow hash.
        let throttle = || {
            self.inner
                .throttle
                .wait(name, client.ip)
                .map(|permit| permit.ok_or(Denied::Busy))
        };
        let (hash, passwords) = (stored.map(|(_, hash)| hash), &self.inner.passwords);
        let mut permit = None;
        let check = async {
            permit = Some(throttle().await?);
            Ok::<_, Denied>(passwords.check(hash, password).await?)
        };
        let is_correct = *passwords
            .attempt(name, hash, password)
            .get_or_try_init(|| check)
            .await?;
        // A shared failure saves the hash, but not the client's delay.
        let _permit = match permit {
            None if !is_correct => Some(throttle().await?),
            permit => permit,
        };
        let principal = match (is_correct, stored) {
            (true, Some((account, _))) => self.password_principal(account)?,
            // Only user accounts can come from LDAP.
            _ if account.is_some() && user.is_none() => None,
            _ => self.authenticate_ldap(name, user, password, client).await?,
        };
        match &principal {
            Some(_) => self.inner.throttle.record_success(name, client.ip),
            None => self.inner.throttle.record_failure(name, client.ip),
        }
        principal.ok_or(Denied::Wrong)
    }

    /// Finds the account for a login name. An LDAP user's account may have an adapted name.
    fn find_account(&self, name: &str) -> io::Result<Option<Account>> {
        let view = self.view();
        if let Ok(name) = name.parse::<AccountName>()
            && let Some(account) = view.account(&name)?
        {
            return Ok(Some(account));
        }
        let Ok(name) = account_name::from_ldap(name).parse() else {
            return Ok(None);
        };
        let has_ldap_password = |account: &Account| {
            let identity = account.record.identity.as_ref();
            identity.is_some_and(|identity| !identity.password.is_empty())
        };
        Ok(view.account(&name)?.filter(has_ldap_password))
    }

    /// Returns the principal for an account whose password has been verified, or `None` if the
    /// account is no longer valid.
    fn password_principal(&self, account: &Account) -> io::Result<Option<Principal>> {
        // Without a local password, the verified hash was that of an LDAP password.
        if account.record.password.is_empty() {
            return self.sso_principal(account);
        }
        let who = Who::Account {
            name: account.name.clone(),
            credential: password_id(&account.record.password),
        };
        self.accept_if_valid(Principal::new(who))
    }
}
