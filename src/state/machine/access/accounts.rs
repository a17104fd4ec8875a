//! Applies commands that change accounts (users, robot tokens, access keys and CI identities) and
//! token signing keys. Commands carry hashed secrets and their own timestamps.
//!
//! Invariants:
//! - A change must lie within the caller's authority. This is checked when the command is applied,
//!   because the account may have changed since the request was made.
//! - A revoked secret no longer resolves to an account. From cluster version 15, a robot's never does again.
//!
//! A *grant* gives rights on the repositories that match a pattern.

use std::io;

use crate::model::access::{AccountName, Grant, GroupName, Pattern, Rights, has_expired};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, Refusal, invalid};
use crate::state::machine::version;
use crate::state::machine::version::VERSION_WITH_ISSUED_SECRETS;

/// Keeps the account list at a size that an operator can manage.
pub(crate) const MAX_ACCOUNTS: usize = 20_000;
/// The maximum number of grants per account or group.
pub(crate) const MAX_GRANTS: usize = 200;
/// The maximum number of secrets that one account retains across rotations.
const MAX_SECRETS: usize = 3;
/// How long a retired signing key is retained: the longest token lifetime plus a margin.
const RETIRED_KEY_RETENTION_MS: u64 = 100 * 24 * 3600 * 1000;

pub(crate) fn parse_grants(records: &[pb::GrantRecord]) -> Result<Vec<Grant>, Refusal> {
    if records.len() > MAX_GRANTS {
        return Err(refusal::too_many_grants(MAX_GRANTS));
    }
    records
        .iter()
        .map(|record| Grant::try_from(record).map_err(invalid))
        .collect()
}

/// Refuses `pull-namespace` for a holder that is not a CI identity, and so never has a namespace.
pub(crate) fn namespace_refusal(records: &[pb::GrantRecord]) -> Option<Refusal> {
    let has_it =
        |record: &pb::GrantRecord| Rights::from_bits(record.rights).has(Rights::PULL_NAMESPACE);
    let is_misplaced = records.iter().any(has_it);
    is_misplaced.then(refusal::misplaced_namespace_grant)
}

/// The permissions of the caller that requested a change.
pub(crate) struct CallerAuthority {
    /// Whether the caller administers the whole registry.
    registry_admin: bool,
    /// The repositories that the caller administers.
    patterns: Vec<Pattern>,
    /// The caller's account name, if it may manage its own password and access keys.
    own_account: Option<String>,
}

impl CallerAuthority {
    pub(crate) fn of(authority: Option<&pb::Authority>) -> CallerAuthority {
        let Some(authority) = authority else {
            return CallerAuthority {
                registry_admin: false,
                patterns: Vec::new(),
                own_account: None,
            };
        };
        CallerAuthority {
            registry_admin: authority.everything,
            patterns: authority
                .patterns
                .iter()
                .filter_map(|p| p.parse().ok())
                .collect(),
            own_account: authority.own.then(|| authority.actor.clone()),
        }
    }

    pub(super) fn is_registry_admin(&self) -> bool {
        self.registry_admin
    }

    pub(super) fn covers(&self, pattern: &Pattern) -> bool {
        self.registry_admin
            || self
                .patterns
                .iter()
                .any(|administered| administered.covers(pattern))
    }

    /// Returns whether the caller administers every grant. Only a registry administrator covers an
    /// empty list, or the `report` permission.
    pub(crate) fn covers_all(&self, records: &[pb::GrantRecord]) -> bool {
        let is_covered = |record: &pb::GrantRecord| {
            !Rights::from_bits(record.rights).has(Rights::REPORT)
                && record
                    .pattern
                    .parse()
                    .is_ok_and(|pattern| self.covers(&pattern))
        };
        self.registry_admin || !records.is_empty() && records.iter().all(is_covered)
    }

    /// Returns whether the account is the caller's own user or one of its access keys.
    fn owns(&self, name: &str, record: &pb::AccountRecord) -> bool {
        match (&self.own_account, record.kind()) {
            (Some(own_account), pb::AccountKind::User) => own_account == name,
            (Some(own_account), pb::AccountKind::Key) => *own_account == record.owner,
            _ => false,
        }
    }

    /// Returns whether the caller may create, rotate and remove the account.
    pub(crate) fn can_manage(&self, name: &str, record: &pb::AccountRecord) -> bool {
        match record.kind() {
            _ if self.registry_admin => true,
            pb::AccountKind::Token => self.covers_all(&record.grants),
            pb::AccountKind::Key => self.owns(name, record),
            _ => false,
        }
    }
}

impl Apply<'_> {
    pub(crate) fn account(&self, name: &str) -> io::Result<Option<pb::AccountRecord>> {
        self.tx.get(keys::account(name))
    }

    pub(crate) fn store_account(&mut self, name: &str, record: &pb::AccountRecord) {
        self.tx.put(keys::account(name), record);
    }

    /// Returns the account if the caller may change it. Otherwise reports it as unknown, so that
    /// the refusal does not reveal whether it exists.
    pub(super) fn manageable_account(
        &self,
        name: &str,
        authority: Option<&pb::Authority>,
    ) -> Decision<pb::AccountRecord> {
        let caller = CallerAuthority::of(authority);
        let found = self
            .account(name)?
            .filter(|record| caller.can_manage(name, record));
        Ok(found.ok_or_else(|| refusal::unknown("account", name))?)
    }

    /// Validates a new account and the caller's permission to create it, and returns its record.
    fn validate_new_account(&self, put: &pb::PutAccount) -> Decision<pb::AccountRecord> {
        let record = put.record.clone().ok_or_else(refusal::no_account_record)?;
        if let Err(error) = put.name.parse::<AccountName>() {
            return Err(refusal::invalid_name("an account", &put.name, error).into());
        }
        parse_grants(&record.grants)?;
        if let Some(refusal) =
            namespace_refusal(&record.grants).filter(|_| record.kind() != pb::AccountKind::Ci)
        {
            return Err(refusal.into());
        }
        for group in &record.groups {
            if group.parse::<GroupName>().is_err() || !self.tx.has(keys::group(group))? {
                return Err(refusal::unknown("group", group).into());
            }
        }
        let is_valid_for_kind = match record.kind() {
            pb::AccountKind::User => !record.password.is_empty() && record.secrets.is_empty(),
            pb::AccountKind::Token | pb::AccountKind::Key => {
                record.password.is_empty() && record.secrets.len() == 1 && record.groups.is_empty()
            }
            pb::AccountKind::Ci => record.ci.is_some() && record.secrets.is_empty(),
            pb::AccountKind::Unspecified => false,
        };
        if !is_valid_for_kind || record.secrets.iter().any(|secret| secret.hash.len() != 32) {
            return Err(refusal::wrong_account_kind().into());
        }
        if record.kind() == pb::AccountKind::Key {
            let owner = self.account(&record.owner)?;
            if owner.is_none_or(|owner| owner.kind() != pb::AccountKind::User) {
                return Err(refusal::unknown("user", &record.owner).into());
            }
        }
        if !CallerAuthority::of(put.authority.as_ref()).can_manage(&put.name, &record) {
            return Err(refusal::may_not_create_account().into());
        }
        Ok(record)
    }

    /// Refuses a new account if the registry has the maximum number.
    ///
    /// The stored count ignores removals, so it is an upper bound. The accounts are read only if it
    /// is missing or has reached the limit.
    pub(super) fn count_new_account(&mut self) -> Decision<()> {
        let count = match self.tx.get(keys::ACCOUNT_COUNT)? {
            Some(bound) if bound < MAX_ACCOUNTS => bound,
            _ => self.tx.scan(keys::ACCOUNTS)?.len(),
        };
        if count >= MAX_ACCOUNTS {
            return Err(refusal::too_many_accounts(MAX_ACCOUNTS).into());
        }
        if self.supports(version::VERSION_WITH_ACCOUNT_COUNT)? {
            self.tx.put(keys::ACCOUNT_COUNT, &(count + 1));
        }
        Ok(())
    }

    pub fn put_account(&mut self, put: &pb::PutAccount) -> Decision {
        let mut record = self.validate_new_account(put)?;
        if self.tx.has(keys::account(&put.name))? {
            return Err(refusal::name_taken(&put.name).into());
        }
        self.count_new_account()?;
        // `only_first` asks to create the account only if the registry has none yet.
        if put.only_first && self.tx.has_any(keys::ACCOUNTS)? {
            return Err(refusal::not_first_account().into());
        }
        record.index = self.index;
        let is_admin = CallerAuthority::of(put.authority.as_ref()).is_registry_admin();
        record.admin_issued = self
            .supports(VERSION_WITH_ISSUED_SECRETS)?
            .then_some(is_admin);
        for secret in &record.secrets {
            let key = keys::secret(&secret.hash);
            if self.tx.has(&key)? {
                return Err(refusal::secret_in_use().into());
            }
            self.refuse_revoked(&secret.hash)?;
            self.tx.put(key, &put.name);
        }
        if record.kind() == pb::AccountKind::Ci
            && self.supports(version::VERSION_WITH_COMBINED_IDENTITIES)?
        {
            self.tx.mark(keys::combining_identity(&put.name));
        }
        if let Some(trust) = &record.ci
            && self.supports(version::VERSION_WITH_ISSUER_INDEX)?
        {
            self.tx.mark(keys::ci_identity(&trust.issuer, &put.name));
        }
        self.store_account(&put.name, &record);
        Ok(DONE)
    }

    /// Removes an account. Removing a user also removes its access keys.
    pub fn remove_account(&mut self, remove: &pb::RemoveAccount) -> Decision {
        let record = self.manageable_account(&remove.name, remove.authority.as_ref())?;
        self.delete_account_records(&remove.name, &record)?;
        if record.kind() == pb::AccountKind::User {
            for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
                let other = value.decode()?;
                if let Ok(name) = std::str::from_utf8(&key[1..])
                    && other.kind() == pb::AccountKind::Key
                    && other.owner == remove.name
                {
                    let name = name.to_owned();
                    self.delete_account_records(&name, &other)?;
                }
            }
        }
        Ok(DONE)
    }

    /// A robot's secret is remembered, because it can come from a file that is applied again.
    pub(crate) fn revoke_secret(&mut self, kind: pb::AccountKind, hash: &[u8]) -> io::Result<()> {
        self.tx.delete(keys::secret(hash));
        if kind == pb::AccountKind::Token && self.supports(version::VERSION_WITH_REVOKED_SECRETS)? {
            self.tx.put(keys::revoked_secret(hash), &self.index);
        }
        Ok(())
    }

    /// One `ApplyConfiguration` may move a secret to another account.
    pub(crate) fn refuse_revoked(&self, hash: &[u8]) -> Decision<()> {
        match self.tx.get(keys::revoked_secret(hash))? {
            Some(index) if index != self.index => Err(refusal::secret_revoked().into()),
            _ => Ok(()),
        }
    }

    fn delete_account_records(&mut self, name: &str, record: &pb::AccountRecord) -> io::Result<()> {
        for (key, _) in self.tx.scan(keys::issuer(name, ""))? {
            self.tx.delete(key);
        }
        for secret in &record.secrets {
            self.revoke_secret(record.kind(), &secret.hash)?;
        }
        self.delete_identity_mapping(record);
        self.tx.delete(keys::account(name));
        self.tx.delete(keys::used(name));
        self.tx.delete(keys::combining_identity(name));
        self.tx.delete(keys::ci_session(name));
        if let Some(trust) = &record.ci {
            self.tx.delete(keys::ci_identity(&trust.issuer, name));
        }
        self.tx.delete(keys::account_networks(name));
        Ok(())
    }

    pub(crate) fn set_ci_session(&mut self, set: &pb::SetCiSession) -> Decision {
        let pb::SetCiSession { name, seconds } = set;
        if self.account(name)?.is_none_or(|record| record.ci.is_none()) {
            return Err(refusal::unknown("CI identity", name).into());
        }
        self.tx.put(keys::ci_session(name), seconds);
        Ok(DONE)
    }

    pub fn set_password(&mut self, set: &pb::SetPassword) -> Decision {
        let caller = CallerAuthority::of(set.authority.as_ref());
        // SSO users must not bypass their provider by setting a first password. Only an
        // administrator can give them one.
        let may_change = |record: &pb::AccountRecord| {
            caller.is_registry_admin()
                || caller.owns(&set.name, record) && !record.password.is_empty()
        };
        let found = self.account(&set.name)?;
        let is_user = |record: &pb::AccountRecord| record.kind() == pb::AccountKind::User;
        match found.filter(|record| is_user(record) && may_change(record)) {
            Some(_) if set.password.is_empty() => Err(refusal::no_password().into()),
            Some(mut record) => {
                record.password.clone_from(&set.password);
                self.store_account(&set.name, &record);
                Ok(DONE)
            }
            None => Err(refusal::unknown("user", &set.name).into()),
        }
    }

    /// Adds a secret to a token or access key. Older secrets expire by `keep_old_until_ms`.
    pub(super) fn rotate_secret(&mut self, rotate: &pb::RotateSecret) -> Decision {
        let mut record = self.manageable_account(&rotate.name, rotate.authority.as_ref())?;
        let key = keys::secret(&rotate.hash);
        if rotate.hash.len() != 32 || self.tx.has(&key)? {
            return Err(refusal::secret_in_use().into());
        }
        if !matches!(record.kind(), pb::AccountKind::Token | pb::AccountKind::Key) {
            return Err(refusal::not_rotatable().into());
        }
        self.refuse_revoked(&rotate.hash)?;
        for secret in &mut record.secrets {
            secret.expires_at_ms = match secret.expires_at_ms {
                0 => rotate.keep_old_until_ms.max(1),
                until => until.min(rotate.keep_old_until_ms.max(1)),
            };
        }
        record.secrets.push(pb::SecretRecord {
            hash: rotate.hash.clone(),
            created_at_ms: rotate.now_ms,
            expires_at_ms: 0,
        });
        record.expires_at_ms = rotate.expires_at_ms;
        if self.supports(VERSION_WITH_ISSUED_SECRETS)?
            && !CallerAuthority::of(rotate.authority.as_ref()).is_registry_admin()
        {
            record.admin_issued = Some(false);
        }
        let (mut kept, mut revoked) = (Vec::new(), Vec::new());
        for secret in std::mem::take(&mut record.secrets).into_iter().rev() {
            if kept.len() < MAX_SECRETS && !has_expired(secret.expires_at_ms, rotate.now_ms) {
                kept.push(secret)
            } else {
                revoked.push(secret)
            }
        }
        kept.reverse();
        record.secrets = kept;
        for secret in revoked {
            self.revoke_secret(record.kind(), &secret.hash)?;
        }
        self.tx.put(key, &rotate.name);
        self.store_account(&rotate.name, &record);
        Ok(DONE)
    }

    /// Adds a signing key, retires the previous one, and deletes keys that were retired long ago.
    pub fn put_signing_key(&mut self, put: &pb::PutSigningKey) -> Decision {
        let Some(record) = put.record.clone().filter(|r| !r.pkcs8.is_empty()) else {
            return Err(refusal::empty_signing_key().into());
        };
        let stored = self.tx.scan(keys::SIGNING_KEYS)?;
        // `only_first` asks to add the key only if the registry has none yet.
        if put.only_first && !stored.is_empty() {
            return Ok(DONE);
        }
        if put.kid.is_empty() || put.kid.len() > 64 || self.tx.has(keys::signing_key(&put.kid))? {
            return Err(refusal::bad_signing_key_id().into());
        }
        for (key, value) in stored {
            let mut old = value.decode()?;
            if put.drop_others {
                self.tx.delete(key);
            } else if old.retired_at_ms == 0 {
                old.retired_at_ms = record.created_at_ms.max(1);
                self.tx.put(key, &old);
            } else if old.retired_at_ms.saturating_add(RETIRED_KEY_RETENTION_MS)
                < record.created_at_ms
            {
                self.tx.delete(key);
            }
        }
        self.tx.put(keys::signing_key(&put.kid), &record);
        Ok(DONE)
    }

    /// Records last-use times. Ignores deleted accounts, and never moves a time backward.
    pub fn used(&mut self, used: &pb::Used) -> Decision {
        for used in &used.uses {
            if !self.tx.has(keys::account(&used.account))? {
                continue;
            }
            let key = keys::used(&used.account);
            let before = self.tx.get(&key)?.unwrap_or_default();
            if before.at_ms < used.at_ms {
                self.tx.put(key, &pb::UsedRecord { at_ms: used.at_ms });
            }
        }
        Ok(DONE)
    }
}
