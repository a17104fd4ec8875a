//! Password login for LDAP users.
//!
//! The hash of a password that the directory has accepted is replicated to all regions. This avoids
//! most directory queries, and lets users who have logged in before do so during an outage.

use std::io;

use secrecy::SecretString;

use crate::audit::{Event, Outcome};
use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::sso::error::SignInError;
use crate::auth::sso::ldap::Directory;
use crate::auth::state::Login;
use crate::auth::{account_name, passwords};
use crate::model::access::{Principal, Provider, Who};
use crate::state::query::accounts::Account;

impl Login {
    /// Checks `password` against the hash stored at the account's latest LDAP login. Returns `None`
    /// if there is no such hash, the password differs, or the account has expired.
    async fn authenticate_stored_ldap_password(
        &self,
        account: Option<&Account>,
        password: &SecretString,
    ) -> Result<Option<Principal>, Denied> {
        let Some(account) = account else {
            return Ok(None);
        };
        let stored_hash = account.record.identity.as_ref();
        let stored_hash = stored_hash.map(|identity| identity.password.as_str());
        let stored_hash = stored_hash.filter(|stored_hash| !stored_hash.is_empty());
        if stored_hash.is_some() && self.inner.passwords.check(stored_hash, password).await? {
            Ok(self.sso_principal(account)?)
        } else {
            Ok(None)
        }
    }

    /// Authenticates a user against the LDAP providers and records the sign-in. `account` is the
    /// existing account for `name`, if any. Returns `None` if no directory accepts the user.
    pub(in crate::auth) async fn authenticate_ldap(
        &self,
        name: &str,
        account: Option<&Account>,
        password: &SecretString,
        client: Sender,
    ) -> Result<Option<Principal>, Denied> {
        let identity = account.and_then(|account| account.record.identity.as_ref());
        if account.is_some() && identity.is_none() {
            return Ok(None);
        }
        let is_candidate = |provider: &Provider| {
            provider.settings.ldap.is_some()
                && identity.is_none_or(|identity| identity.provider == provider.name.as_str())
        };
        let providers = self.view().providers()?.into_iter().filter(is_candidate);
        let providers: Vec<Provider> = providers.collect();
        let is_down = |provider: &Provider| self.inner.ldap_outages.is_down(&provider.name);
        if providers.iter().any(is_down)
            && let Some(principal) = self
                .authenticate_stored_ldap_password(account, password)
                .await?
        {
            return Ok(Some(principal));
        }
        let mut had_outage = false;
        for provider in providers {
            let Some(directory) = Directory::for_provider(&provider, &self.inner.tasks) else {
                continue;
            };
            if !self.may_try(
                name,
                self.view().provider_networks(provider.name.as_str())?,
                client,
            ) {
                continue;
            }
            let mut profile = match directory.authenticate(name, password).await {
                Ok(Some(profile)) => profile,
                Ok(None) => continue,
                Err(_) => {
                    self.inner.ldap_outages.record_failure(&provider.name);
                    had_outage = true;
                    continue;
                }
            };
            // Keep the exact name if such an account exists, because it may be waiting to be linked
            // to this LDAP user. Otherwise, derive a valid account name.
            let exact_name = profile.name.parse();
            if !exact_name.is_ok_and(|name| matches!(self.view().account(&name), Ok(Some(_)))) {
                profile.name = account_name::from_ldap(&profile.name);
            }
            if !self.may_sign_in(&provider, &profile, client)? {
                return Ok(None);
            }
            let hashed = self
                .hash_to_store(&provider, &profile.subject, password)
                .await?;
            let signed_in = self.record_sign_in(&provider, profile, Some(hashed)).await;
            let event =
                |actor: &str, outcome| Event::new(actor, "sign-in", &provider.name, outcome);
            let event = match &signed_in {
                Ok(principal) => event(principal.as_str(), Outcome::Done),
                Err(reason @ (SignInError::Io(_) | SignInError::Unreachable(_))) => {
                    event(name, Outcome::Failed).with_detail(reason)
                }
                Err(reason) => event(name, Outcome::Denied).with_detail(reason),
            };
            self.audit().write(event.from(client.ip));
            return match signed_in {
                Ok(principal) => Ok(Some(principal)),
                Err(SignInError::Io(error)) => Err(error.into()),
                Err(SignInError::Unreachable(_)) => Err(Denied::NotYet(
                    "the LDAP directory accepted the login, but the cluster failed to record it; try again",
                )),
                Err(reason) => {
                    tracing::warn!(provider = %provider.name, name, why = %reason, "failed to sign in a user who was authenticated by the LDAP directory");
                    Ok(None)
                }
            };
        }
        if !had_outage {
            return Ok(None);
        }
        if let Some(principal) = self
            .authenticate_stored_ldap_password(account, password)
            .await?
        {
            return Ok(Some(principal));
        }
        Err(Denied::NotYet(
            "the LDAP directory is unavailable; only users who have logged in before with the same \
             password can log in",
        ))
    }

    /// Hashes a password that the directory has accepted. An unchanged password keeps its hash,
    /// because refresh tokens and sessions are bound to that hash.
    async fn hash_to_store(
        &self,
        provider: &Provider,
        subject: &str,
        password: &SecretString,
    ) -> io::Result<String> {
        let issuer = &provider.settings.issuer;
        let account = self.view().account_of_identity(issuer, subject)?;
        if let Some(identity) = account.and_then(|account| account.record.identity) {
            let stored = identity.password;
            if self.inner.passwords.check(Some(&stored), password).await? {
                return Ok(stored);
            }
        }
        let (tasks, password) = (&self.inner.tasks, password.clone());
        let hashed = tasks.spawn_blocking(move || passwords::hash(&password));
        hashed.await.map_err(io::Error::other)?
    }

    /// Returns the principal for an account's single sign-on identity, or `None` if the account has
    /// no such identity or is no longer valid.
    pub(in crate::auth) fn sso_principal(
        &self,
        account: &Account,
    ) -> io::Result<Option<Principal>> {
        let Some(credential) = account.identity_id() else {
            return Ok(None);
        };
        let name = account.name.clone();
        self.accept_if_valid(Principal::new(Who::Account { name, credential }))
    }
}
