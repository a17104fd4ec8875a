//! Reads accounts and groups, and computes a principal's permissions.
//!
//! This is the only code that decides what a principal may do. It evaluates each request against
//! the current state, so revocations take effect immediately.
//!
//! A *principal* is the caller of a request, and `Who` is its identity. A *grant* gives rights on
//! the repositories that match a pattern.

use std::io;

use crate::db::decode::invalid;
use crate::model::access::{
    AccountName, CiLogin, CredentialId, Grant, GroupName, Pattern, Principal, Provider, Rights,
    Who, has_expired,
};
use crate::model::oci::RepositoryName;
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::query::view::View;

/// The length of the hash prefix that identifies a credential.
const CREDENTIAL_ID_BYTES: usize = 8;
/// How long a password that an LDAP server confirmed is accepted without asking it again.
const LDAP_CONFIRMATION_TTL_MS: u64 = 3600 * 1000;

/// A user, robot token, access key or CI identity.
#[derive(Clone, Debug)]
pub struct Account {
    pub name: AccountName,
    pub record: pb::AccountRecord,
}

#[derive(Clone, Debug)]
pub struct Group {
    pub name: GroupName,
    pub record: pb::GroupRecord,
}

/// A key that signs bearer tokens, with its key ID.
#[derive(Clone, Debug)]
pub struct SigningKey {
    pub kid: String,
    pub record: pb::SigningKeyRecord,
}

/// Derives a credential's public ID from its hash.
pub fn credential_id(hash: &[u8]) -> CredentialId {
    CredentialId(hex::encode(&hash[..hash.len().min(CREDENTIAL_ID_BYTES)]))
}

impl Account {
    pub fn kind(&self) -> pb::AccountKind {
        self.record.kind()
    }

    /// Returns whether this is a robot account or a CI identity, rather than a user or a user's key.
    pub(crate) fn is_machine(&self) -> bool {
        matches!(self.kind(), pb::AccountKind::Token | pb::AccountKind::Ci)
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        has_expired(self.record.expires_at_ms, now_ms)
    }

    /// Returns the IDs of the credentials that are valid at `now_ms`.
    pub fn credentials(&self, now_ms: u64) -> Vec<CredentialId> {
        if self.is_expired(now_ms) {
            return Vec::new();
        }
        match self.kind() {
            pb::AccountKind::User => {
                let password = Some(&self.record.password).filter(|stored| !stored.is_empty());
                let password = password.map(|stored| password_id(stored));
                password.into_iter().chain(self.identity_id()).collect()
            }
            pb::AccountKind::Ci => vec![CredentialId(format!("{:016x}", self.record.index))],
            _ => {
                let secrets = self.record.secrets.iter();
                let unexpired = secrets.filter(|secret| !has_expired(secret.expires_at_ms, now_ms));
                unexpired
                    .map(|secret| credential_id(&secret.hash))
                    .collect()
            }
        }
    }

    /// Returns the hash to verify a password against: the account's own, or else one that an LDAP
    /// server confirmed recently.
    pub(crate) fn password_at(&self, now_ms: u64) -> Option<&str> {
        let own = Some(self.record.password.as_str()).filter(|stored| !stored.is_empty());
        let confirmed = self.record.identity.as_ref().filter(|identity| {
            !identity.password.is_empty() && identity.at_ms + LDAP_CONFIRMATION_TTL_MS > now_ms
        });
        own.or(confirmed.map(|identity| identity.password.as_str()))
    }

    /// Returns the credential ID of the account's external identity, if it has one. It includes the
    /// account's log index, so a recreated account gets a different ID.
    pub(crate) fn identity_id(&self) -> Option<CredentialId> {
        let identity = self.record.identity.as_ref()?;
        let fingerprint = format!(
            "{}\n{}\n{}",
            identity.issuer, identity.subject, self.record.index
        );
        (!identity.subject.is_empty()).then(|| password_id(&fingerprint))
    }

    pub fn grants(&self) -> Vec<Grant> {
        parse_grants(&self.record.grants)
    }
}

/// Derives a credential ID from a stored password hash. The hash is salted, so setting the same
/// password again yields a new ID.
pub fn password_id(stored: &str) -> CredentialId {
    let digest =
        crate::model::oci::Digest::of(crate::model::oci::Algorithm::Sha256, stored.as_bytes());
    credential_id(&digest.bytes())
}

fn parse_grants(records: &[pb::GrantRecord]) -> Vec<Grant> {
    // The state machine stores only valid grants.
    records
        .iter()
        .filter_map(|record| Grant::try_from(record).ok())
        .collect()
}

/// An account's permissions: its own grants plus those of its groups. An access key has its owner's
/// permissions, limited by its own grants.
#[derive(Clone, Debug, Default)]
pub struct Granted {
    pub(super) grants: Vec<Grant>,
    /// The grants of an access key, if it has any.
    pub(super) key_limits: Option<Vec<Grant>>,
}

/// Returns the union of the rights that `grants` give on the repository.
fn combined_rights(grants: &[Grant], repository: &RepositoryName, now_ms: u64) -> Rights {
    let rights = grants
        .iter()
        .map(|grant| grant.rights_to(repository, now_ms));
    rights.fold(Rights::NONE, |combined, rights| combined | rights)
}

impl Granted {
    pub fn rights_to(&self, repository: &RepositoryName, now_ms: u64) -> Rights {
        let rights = combined_rights(&self.grants, repository, now_ms);
        match &self.key_limits {
            Some(key_limits) => rights & combined_rights(key_limits, repository, now_ms),
            None => rights,
        }
    }

    /// Returns the patterns on which the account has all of `right`.
    pub fn patterns(&self, right: Rights, now_ms: u64) -> Vec<Pattern> {
        let grants = self.effective(now_ms).into_iter();
        let sufficient = grants.filter(|grant| grant.rights.has(right));
        sufficient.map(|grant| grant.pattern).collect()
    }

    /// Returns the unexpired grants, narrowed to the limits of an access key.
    pub(crate) fn effective(&self, now_ms: u64) -> Vec<Grant> {
        let mut grants = match &self.key_limits {
            None => self.grants.clone(),
            Some(limits) => {
                let mut narrowed = Vec::new();
                for grant in &self.grants {
                    narrowed.extend(limits.iter().filter_map(|limit| grant.intersection(limit)));
                }
                narrowed
            }
        };
        grants.retain(|grant| grant.is_valid_at(now_ms));
        grants
    }
}

impl View {
    pub fn account(&self, name: &AccountName) -> io::Result<Option<Account>> {
        let record = self.get(keys::account(name.as_str()))?;
        Ok(record.map(|record| Account {
            name: name.clone(),
            record,
        }))
    }

    /// Returns the account whose secret has this SHA-256.
    pub(crate) fn account_of_secret(&self, hash: &[u8]) -> io::Result<Option<Account>> {
        let Some(name) = self.stored(keys::secret(hash))? else {
            return Ok(None);
        };
        self.account(&name.as_str()?.parse().map_err(invalid)?)
    }

    /// Returns all accounts, in byte order of their names.
    pub fn accounts(&self) -> io::Result<Vec<Account>> {
        let account = |(name, record): (String, _)| {
            let name = name.parse().map_err(invalid)?;
            Ok(Account { name, record })
        };
        let stored = self.records(keys::ACCOUNTS)?;
        stored.into_iter().map(account).collect()
    }

    pub fn has_accounts(&self) -> io::Result<bool> {
        self.has_any(keys::ACCOUNTS)
    }

    /// Returns the last reported use of an account, in milliseconds since the Unix epoch.
    pub fn used_at_ms(&self, name: &AccountName) -> io::Result<Option<u64>> {
        let record = self.get(keys::used(name.as_str()))?;
        Ok(record.map(|record| record.at_ms))
    }

    pub fn groups(&self) -> io::Result<Vec<Group>> {
        let group = |(name, record): (String, _)| {
            let name = name.parse().map_err(invalid)?;
            Ok(Group { name, record })
        };
        let stored = self.records(keys::GROUPS)?;
        stored.into_iter().map(group).collect()
    }

    /// Returns all keys that verify tokens. The one that is not retired also signs new tokens.
    pub fn signing_keys(&self) -> io::Result<Vec<SigningKey>> {
        let stored = self.records(keys::SIGNING_KEYS)?;
        let key = |(kid, record): (String, _)| SigningKey {
            record: self.decrypted(keys::SIGNING_KEYS, &kid, record),
            kid,
        };
        Ok(stored.into_iter().map(key).collect())
    }

    pub(crate) fn has_signing_key(&self, kid: &str) -> io::Result<bool> {
        self.has(keys::signing_key(kid))
    }

    /// Returns the permissions of an account.
    pub(crate) fn granted(&self, account: &Account) -> io::Result<Granted> {
        if account.kind() != pb::AccountKind::Key {
            return Ok(Granted {
                grants: self.all_grants(account)?,
                key_limits: None,
            });
        }
        let owner = account.record.owner.parse().map_err(invalid)?;
        let grants = match self.account(&owner)? {
            Some(owner) => self.all_grants(&owner)?,
            None => Vec::new(),
        };
        let own = account.grants();
        Ok(Granted {
            grants,
            key_limits: (!own.is_empty()).then_some(own),
        })
    }

    fn all_grants(&self, account: &Account) -> io::Result<Vec<Grant>> {
        let mut grants = account.grants();
        for group in &self.groups_of(account)? {
            let record = self.get(keys::group(group))?;
            grants.extend(parse_grants(&record.unwrap_or_default().grants));
        }
        Ok(grants)
    }

    /// Returns the account's local groups and those that its identity provider's groups map to.
    pub(crate) fn groups_of(&self, account: &Account) -> io::Result<Vec<String>> {
        let mut groups = account.record.groups.clone();
        if let Some(identity) = &account.record.identity
            && !identity.groups.is_empty()
            && let Some(provider) = self.provider(&identity.provider)?
            && provider.settings.issuer == identity.issuer
        {
            groups.extend(provider.groups_of(&identity.groups).map(str::to_owned));
            groups.sort();
            groups.dedup();
        }
        Ok(groups)
    }

    pub fn provider(&self, name: &str) -> io::Result<Option<Provider>> {
        self.object(keys::PROVIDERS, name, Provider::from_record)
    }

    pub fn providers(&self) -> io::Result<Vec<Provider>> {
        self.objects(keys::PROVIDERS, Provider::from_record)
    }

    /// Returns the account that is linked to an external identity.
    pub(crate) fn account_of_identity(
        &self,
        issuer: &str,
        subject: &str,
    ) -> io::Result<Option<Account>> {
        let Some(name) = self.stored(keys::identity(issuer, subject))? else {
            return Ok(None);
        };
        self.account(&name.as_str()?.parse().map_err(invalid)?)
    }

    /// Returns the principal's account if its credential is still valid. An access key is invalid
    /// once its owner has been removed or has expired.
    fn authenticated_account(&self, who: &Who, now_ms: u64) -> io::Result<Option<Account>> {
        let Who::Account { name, credential } = who else {
            return Ok(None);
        };
        let Some(account) = self.account(name)? else {
            return Ok(None);
        };
        if !account
            .credentials(now_ms)
            .contains(&CiLogin::detach(credential).0)
        {
            return Ok(None);
        }
        if account.kind() == pb::AccountKind::Key {
            let owner = account.record.owner.parse().map_err(invalid)?;
            let owner = self.account(&owner)?;
            if owner.is_none_or(|owner| owner.is_expired(now_ms)) {
                return Ok(None);
            }
        }
        Ok(Some(account))
    }

    /// Returns the valid accounts of `who`, each with its permissions. Only a CI token can have
    /// more than one.
    pub(crate) fn accounts_of(
        &self,
        who: &Who,
        now_ms: u64,
    ) -> io::Result<Vec<(AccountName, Granted)>> {
        let (Who::Account { credential, .. }, Some(first)) =
            (who, self.authenticated_account(who, now_ms)?)
        else {
            return Ok(Vec::new());
        };
        let (_, login) = CiLogin::detach(credential);
        let mut accounts = vec![first];
        for (name, credential) in login.others {
            accounts
                .extend(self.authenticated_account(&Who::Account { name, credential }, now_ms)?);
        }
        let mut all = Vec::new();
        for account in accounts {
            let mut granted = self.granted(&account)?;
            if let Some(namespace) = &login.namespace {
                let own = granted
                    .grants
                    .iter()
                    .filter_map(|grant| grant.for_namespace(namespace));
                granted.grants.extend(own.collect::<Vec<_>>());
            }
            all.push((account.name, granted));
        }
        Ok(all)
    }

    /// Returns the permissions of all valid accounts of `who`.
    pub(crate) fn granted_to(&self, who: &Who, now_ms: u64) -> io::Result<Granted> {
        let mut accounts = self.accounts_of(who, now_ms)?.into_iter();
        let mut granted = accounts.next().map(|(_, first)| first).unwrap_or_default();
        granted
            .grants
            .extend(accounts.flat_map(|(_, other)| other.grants));
        Ok(granted)
    }

    /// Returns whether the principal's credential is still valid. Always true without an account.
    pub(crate) fn is_live(&self, principal: &Principal, now_ms: u64) -> io::Result<bool> {
        match principal.who {
            Who::Account { .. } => Ok(self
                .authenticated_account(&principal.who, now_ms)?
                .is_some()),
            _ => Ok(true),
        }
    }

    /// Returns the principal's current rights on the repository.
    pub fn rights(
        &self,
        principal: &Principal,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> io::Result<Rights> {
        if principal.is_unrestricted() {
            return Ok(Rights::ADMIN);
        }
        let mut rights = self
            .granted_to(&principal.who, now_ms)?
            .rights_to(repository, now_ms);
        if !rights.has(Rights::PULL) && self.policy(&repository.into())?.public.value {
            rights = rights | Rights::PULL;
        }
        Ok(rights & principal.scope_limit(repository))
    }

    /// Returns whether `pull-cached` lets the principal pull from the repository. It applies only to a
    /// read-only cache, because an open upstream has pushed images too.
    pub(crate) fn may_pull_cached(
        &self,
        principal: &Principal,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> io::Result<bool> {
        let granted = self.granted_to(&principal.who, now_ms)?;
        Ok(granted
            .rights_to(repository, now_ms)
            .has(Rights::PULL_CACHED)
            && principal.scope_limit(repository).has(Rights::PULL)
            && self.read_only_upstream(repository)?.is_some())
    }

    /// Returns the patterns that the principal administers, where `*` is the whole registry. A
    /// scoped bearer token administers nothing.
    pub fn administers(&self, principal: &Principal, now_ms: u64) -> io::Result<Vec<Pattern>> {
        if principal.is_unrestricted() {
            return Ok(vec![Pattern::All]);
        }
        if principal.scopes.is_some() {
            return Ok(Vec::new());
        }
        Ok(self
            .granted_to(&principal.who, now_ms)?
            .patterns(Rights::ADMIN, now_ms))
    }

    /// Returns patterns that together cover every repository that the principal may pull. They may
    /// cover other repositories too.
    pub fn may_pull_under(&self, principal: &Principal, now_ms: u64) -> io::Result<Vec<Pattern>> {
        if principal.is_unrestricted() {
            return Ok(vec![Pattern::All]);
        }
        let mut patterns = Vec::new();
        for (prefix, settings) in self.policies()? {
            if settings.public == Some(true) {
                let prefix: Prefix = prefix.parse().map_err(invalid)?;
                patterns.push(Pattern::from(&prefix));
            }
        }
        patterns.extend(
            self.granted_to(&principal.who, now_ms)?
                .patterns(Rights::PULL, now_ms),
        );
        Ok(patterns)
    }
}
