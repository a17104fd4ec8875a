//! Determines whether someone can still administer the registry.

use std::collections::BTreeSet;
use std::io;

use crate::model::access::{Grant, Pattern, Rights, has_expired};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::Apply;

/// How reliably someone can still administer the registry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AdminLevel {
    Nobody,
    /// Access that expires, depends on another system, or belongs to a machine.
    Conditional,
    /// A user with a password and a grant, neither of which expires.
    Permanent,
}

fn admin_level_of(grants: &[pb::GrantRecord], now_ms: u64) -> AdminLevel {
    let grants = grants
        .iter()
        .filter_map(|grant| Grant::try_from(grant).ok());
    let levels = grants.map(|grant| {
        let is_admin = grant.pattern == Pattern::All && grant.rights.has(Rights::ADMIN);
        match (is_admin && grant.is_valid_at(now_ms), grant.expires_at_ms) {
            (false, _) => AdminLevel::Nobody,
            (true, 0) => AdminLevel::Permanent,
            (true, _) => AdminLevel::Conditional,
        }
    });
    levels.max().unwrap_or(AdminLevel::Nobody)
}

impl Apply<'_> {
    /// Returns the highest level of any account.
    pub(crate) fn admin_level(&self, now_ms: u64) -> io::Result<AdminLevel> {
        self.admin_level_among(now_ms, |_| Ok(true))
    }

    /// Returns the highest level of the accounts whose names pass `is_included`.
    pub(super) fn admin_level_among(
        &self,
        now_ms: u64,
        is_included: impl Fn(&str) -> io::Result<bool>,
    ) -> io::Result<AdminLevel> {
        let mut highest = AdminLevel::Nobody;
        for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
            let account = value.decode()?;
            // An access key has no more permissions than its owner.
            if account.kind() == pb::AccountKind::Key || has_expired(account.expires_at_ms, now_ms)
            {
                continue;
            }
            let mut level = admin_level_of(&account.grants, now_ms);
            for name in self.effective_groups(&account)? {
                let group = self.tx.get(keys::group(&name))?;
                level = level.max(admin_level_of(&group.unwrap_or_default().grants, now_ms));
            }
            if account.password.is_empty() || account.expires_at_ms != 0 {
                level = level.min(AdminLevel::Conditional);
            }
            if level > highest && is_included(&String::from_utf8_lossy(&key[1..]))? {
                highest = level;
            }
        }
        Ok(highest)
    }

    /// Returns the account's own groups and those that its identity provider maps it to. Unlike
    /// the query of permissions, this uses a comparison that no release may change.
    pub(super) fn effective_groups(
        &self,
        account: &pb::AccountRecord,
    ) -> io::Result<BTreeSet<String>> {
        let mut groups: BTreeSet<String> = account.groups.iter().cloned().collect();
        let Some(identity) = &account.identity else {
            return Ok(groups);
        };
        let key = keys::provider(&identity.provider);
        let provider = self.tx.get(&key)?;
        if let Some(provider) = provider.filter(|provider| provider.issuer == identity.issuer) {
            let is_ldap = provider.ldap.is_some();
            let normalize = |name: &str| {
                if is_ldap {
                    name.to_ascii_lowercase().replace(", ", ",")
                } else {
                    name.trim_start_matches('/').to_owned()
                }
            };
            let own: BTreeSet<String> = identity.groups.iter().map(|g| normalize(g)).collect();
            for mapping in provider.groups {
                if own.contains(&normalize(&mapping.theirs)) {
                    groups.insert(mapping.ours);
                }
            }
        }
        Ok(groups)
    }
}
