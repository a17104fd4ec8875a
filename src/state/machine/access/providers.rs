//! Applies commands for identity providers and the accounts of their users.
//!
//! Invariants:
//! - A user is identified by issuer and subject, never by name.
//! - A sign-in cannot claim an existing account unless an administrator has linked it.

use std::io;

use crate::model::access::{AccountName, Provider, has_expired};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::access::accounts::CallerAuthority;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, invalid};
use crate::state::machine::version::VERSION_WITH_STABLE_IDENTITIES;

const MAX_PROVIDERS: usize = 50;
/// The limit set by OpenID Connect Core, section 2.
const MAX_SUBJECT_BYTES: usize = 255;
/// Limits the unmapped groups of an account, whose record is read for each of its requests.
const MAX_UNMAPPED_GROUP_BYTES: usize = 16 << 10;

fn is_valid_subject(subject: &str) -> bool {
    (1..=MAX_SUBJECT_BYTES).contains(&subject.len()) && !subject.contains('\0')
}

impl Apply<'_> {
    fn provider(&self, name: &str) -> io::Result<Option<Provider>> {
        let record = self.tx.get(keys::provider(name))?;
        Ok(record.and_then(|record| Provider::from_record(name, record).ok()))
    }

    pub fn put_provider(&mut self, put: &pb::PutProvider) -> Decision {
        let record = put.provider.clone().unwrap_or_default();
        let new = Provider::from_record(&put.name, record).map_err(invalid)?;
        let before = self.provider(&put.name)?;
        if before.is_none() && self.tx.scan(keys::PROVIDERS)?.len() >= MAX_PROVIDERS {
            return Err(refusal::too_many_providers(MAX_PROVIDERS).into());
        }
        let created = before.is_none();
        if before.is_some_and(|before| before.settings.issuer != new.settings.issuer) {
            self.expire_provider_accounts(&put.name, put.now_ms)?;
        }
        self.tx.put(keys::provider(&put.name), &new.settings);
        Ok(pb::outcome::Result::Done(pb::Done { created }))
    }

    pub fn remove_provider(&mut self, remove: &pb::RemoveProvider) -> Decision {
        let key = keys::provider(&remove.name);
        if !self.tx.has(&key)? {
            return Err(refusal::unknown("provider", &remove.name).into());
        }
        self.tx.delete(key);
        self.tx
            .delete(keys::account_networks(&keys::provider_rule_name(
                &remove.name,
            )));
        self.expire_provider_accounts(&remove.name, remove.now_ms)?;
        Ok(DONE)
    }

    /// Expires the accounts of a provider's users. Active accounts with a local password become
    /// permanent instead.
    fn expire_provider_accounts(&mut self, provider: &str, now_ms: u64) -> io::Result<()> {
        // Older cluster versions also reset the expiry of the accounts that are skipped below.
        let keeps_expiry = self.supports(VERSION_WITH_STABLE_IDENTITIES)?;
        for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
            let mut record = value.decode()?;
            let Some(identity) = record
                .identity
                .as_ref()
                .filter(|identity| identity.provider == provider)
            else {
                continue;
            };
            // Until the first sign-in, a linked account has the expiry that an administrator set.
            let has_own_expiry = identity.at_ms == 0 && !record.password.is_empty();
            if keeps_expiry && (has_own_expiry || has_expired(record.expires_at_ms, now_ms)) {
                continue;
            }
            record.expires_at_ms = if record.password.is_empty() {
                now_ms.max(1)
            } else {
                0
            };
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Records a sign-in and extends the account's validity. The first sign-in creates the account.
    pub fn sign_in(&mut self, sign_in: &pb::SignIn) -> Decision {
        let Some(provider) = self.provider(&sign_in.provider)? else {
            return Err(refusal::unknown("provider", &sign_in.provider).into());
        };
        if !is_valid_subject(&sign_in.subject) {
            return Err(refusal::no_subject().into());
        }
        let key = keys::identity(&provider.settings.issuer, &sign_in.subject);
        let linked_name = self.tx.get(&key)?;
        let name = linked_name.unwrap_or_else(|| sign_in.name.clone());
        let mut record = match self.account(&name)? {
            Some(record) if self.tx.has(&key)? => record,
            existing => self.account_for_first_sign_in(sign_in, existing)?,
        };
        record.identity = Some(pb::Identity {
            provider: sign_in.provider.clone(),
            subject: sign_in.subject.clone(),
            email: sign_in.email.clone(),
            groups: self.groups_to_store(&provider, &sign_in.groups)?,
            at_ms: sign_in.at_ms,
            issuer: provider.settings.issuer,
            password: sign_in.password.clone(),
        });
        // `stay_ms` is how long an account stays valid after a sign-in.
        record.expires_at_ms = sign_in.at_ms.saturating_add(provider.settings.stay_ms);
        self.tx.put(key, &name);
        self.store_account(&name, &record);
        Ok(DONE)
    }

    /// Selects the groups to store for a user. From cluster version 13 on, these include the
    /// provider's groups that map to no local group, so that a new mapping applies without another
    /// sign-in.
    fn groups_to_store(&self, provider: &Provider, groups: &[String]) -> io::Result<Vec<String>> {
        let stores_unmapped = self.supports(VERSION_WITH_STABLE_IDENTITIES)?;
        let (mut stored, mut unmapped_bytes) = (Vec::new(), 0);
        for group in groups {
            if !provider.maps_literally(group) {
                // Each name also takes a tag and a length.
                unmapped_bytes += group.len() + 2;
                if !stores_unmapped || unmapped_bytes > MAX_UNMAPPED_GROUP_BYTES {
                    continue;
                }
            }
            stored.push(group.clone());
        }
        Ok(stored)
    }

    /// Returns the account record for a first sign-in. If the name belongs to an `existing`
    /// account, that account must be linked to the provider and have no subject yet.
    fn account_for_first_sign_in(
        &mut self,
        sign_in: &pb::SignIn,
        existing: Option<pb::AccountRecord>,
    ) -> Decision<pb::AccountRecord> {
        let name = &sign_in.name;
        if let Some(existing) = existing {
            let awaits_first_sign_in = |identity: &pb::Identity| {
                identity.provider == sign_in.provider && identity.subject.is_empty()
            };
            if existing.identity.as_ref().is_some_and(awaits_first_sign_in) {
                return Ok(existing);
            }
            let subject = sign_in.subject.replace('\'', r"'\''");
            return Err(refusal::unlinked_name(name, &sign_in.provider, subject).into());
        }
        if let Err(error) = name.parse::<AccountName>() {
            return Err(refusal::invalid_name("an account", name, error).into());
        }
        self.count_new_account()?;
        Ok(pb::AccountRecord {
            kind: pb::AccountKind::User.into(),
            index: self.index,
            created_at_ms: sign_in.at_ms,
            created_by: sign_in.provider.clone(),
            ..pb::AccountRecord::default()
        })
    }

    /// Links a user to an identity provider, or unlinks it if the provider name is empty.
    pub(super) fn link_account(&mut self, link: &pb::LinkAccount) -> Decision {
        if !CallerAuthority::of(link.authority.as_ref()).is_registry_admin() {
            return Err(refusal::may_not_link().into());
        }
        let is_user = |record: &pb::AccountRecord| record.kind() == pb::AccountKind::User;
        let Some(mut record) = self.account(&link.name)?.filter(is_user) else {
            return Err(refusal::unknown("user", &link.name).into());
        };
        let is_unlink = link.provider.is_empty();
        if is_unlink && record.password.is_empty() {
            return Err(refusal::unlink_without_password().into());
        }
        if !is_unlink && !self.tx.has(keys::provider(&link.provider))? {
            return Err(refusal::unknown("provider", &link.provider).into());
        }
        let issuer = self.issuer_of_subject(link)?;
        self.delete_identity_mapping(&record);
        if !link.subject.is_empty() {
            let key = keys::identity(&issuer, &link.subject);
            self.tx.put(key, &link.name);
        }
        record.identity = (!is_unlink).then(|| pb::Identity {
            provider: link.provider.clone(),
            subject: link.subject.clone(),
            issuer,
            ..pb::Identity::default()
        });
        if is_unlink {
            record.expires_at_ms = 0;
        }
        self.store_account(&link.name, &record);
        Ok(DONE)
    }

    /// Checks that the subject of `link` is valid and unused, and returns its issuer. The issuer is
    /// empty for a link without a subject.
    fn issuer_of_subject(&self, link: &pb::LinkAccount) -> Decision<String> {
        if link.subject.is_empty() {
            return Ok(String::new());
        }
        let Some(provider) = self.provider(&link.provider)? else {
            return Err(refusal::unknown("provider", &link.provider).into());
        };
        if !is_valid_subject(&link.subject) {
            return Err(refusal::bad_subject(MAX_SUBJECT_BYTES).into());
        }
        let issuer = provider.settings.issuer;
        match self.tx.get(keys::identity(&issuer, &link.subject))? {
            Some(owner) if owner != link.name => Err(refusal::subject_taken(owner).into()),
            _ => Ok(issuer),
        }
    }

    /// Deletes the mapping from the account's issuer and subject to its name.
    pub(super) fn delete_identity_mapping(&mut self, record: &pb::AccountRecord) {
        if let Some(identity) = record
            .identity
            .as_ref()
            .filter(|identity| !identity.subject.is_empty())
        {
            self.tx
                .delete(keys::identity(&identity.issuer, &identity.subject));
        }
    }
}
