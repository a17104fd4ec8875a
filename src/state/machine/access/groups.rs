//! Applies commands that change user groups, and the grants of accounts and groups.
//!
//! A *grant* gives a set of rights on the repositories that match a pattern.
//!
//! Invariants:
//! - A new grant replaces any grant for the same pattern.
//! - Revoking a group's grant affects every member immediately.
//! - Callers can grant access only to repositories that they administer.

use std::io;

use crate::model::access::{Grant, GroupName, Pattern};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::access::accounts::{CallerAuthority, MAX_GRANTS, namespace_refusal};
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, Refusal, invalid};

const MAX_GROUPS: usize = 2000;
/// The maximum number of groups per user.
pub(crate) const MAX_GROUPS_PER_USER: usize = 100;

/// Returns `grants` with `grant` in place of the one for the same pattern. A grant without rights
/// revokes that one. Refuses if there would be too many grants, or there is none to revoke.
fn replace_grant(
    grants: &[pb::GrantRecord],
    grant: &pb::GrantRecord,
) -> Result<Vec<pb::GrantRecord>, Refusal> {
    let others = grants.iter().filter(|other| other.pattern != grant.pattern);
    let mut updated: Vec<_> = others.cloned().collect();
    if grant.rights == 0 {
        return if updated.len() == grants.len() {
            Err(refusal::unknown_grant(&grant.pattern))
        } else {
            Ok(updated)
        };
    }
    updated.push(grant.clone());
    if updated.len() <= MAX_GRANTS {
        Ok(updated)
    } else {
        Err(refusal::too_many_grants(MAX_GRANTS))
    }
}

impl Apply<'_> {
    fn group(&self, name: &str) -> io::Result<Option<pb::GroupRecord>> {
        self.tx.get(keys::group(name))
    }

    pub fn put_group(&mut self, put: &pb::PutGroup) -> Decision {
        if !CallerAuthority::of(put.authority.as_ref()).is_registry_admin() {
            return Err(refusal::may_not_make_groups().into());
        }
        let record = put.record.as_ref().ok_or_else(refusal::no_group_record)?;
        if let Err(error) = put.name.parse::<GroupName>() {
            return Err(refusal::invalid_name("a group", &put.name, error).into());
        }
        for grant in &record.grants {
            Grant::try_from(grant).map_err(invalid)?;
        }
        if let Some(refusal) = namespace_refusal(&record.grants) {
            return Err(refusal.into());
        }
        let key = keys::group(&put.name);
        if self.tx.has(&key)? {
            return Err(refusal::group_exists(&put.name).into());
        }
        if self.tx.scan(keys::GROUPS)?.len() >= MAX_GROUPS || record.grants.len() > MAX_GRANTS {
            return Err(refusal::too_many_groups(MAX_GROUPS, MAX_GRANTS).into());
        }
        self.tx.put(key, record);
        Ok(DONE)
    }

    pub fn remove_group(&mut self, remove: &pb::RemoveGroup) -> Decision {
        if !CallerAuthority::of(remove.authority.as_ref()).is_registry_admin() {
            return Err(refusal::may_not_remove_groups().into());
        }
        if self.group(&remove.name)?.is_none() {
            return Err(refusal::unknown("group", &remove.name).into());
        }
        for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
            let mut record = value.decode()?;
            if record.groups.contains(&remove.name) {
                record.groups.retain(|group| *group != remove.name);
                self.tx.put(key, &record);
            }
        }
        self.tx.delete(keys::group(&remove.name));
        Ok(DONE)
    }

    pub(super) fn set_member(&mut self, set: &pb::SetMember) -> Decision {
        let caller = CallerAuthority::of(set.authority.as_ref());
        let group = self.group(&set.group)?;
        if !group.is_some_and(|group| caller.covers_all(&group.grants)) {
            return Err(refusal::unknown("group", &set.group).into());
        }
        let user = self.account(&set.account)?;
        let user = user.filter(|record| record.kind() == pb::AccountKind::User);
        let Some(mut record) = user else {
            return Err(refusal::unknown("user", &set.account).into());
        };
        record.groups.retain(|group| *group != set.group);
        if set.member {
            if record.groups.len() >= MAX_GROUPS_PER_USER {
                return Err(refusal::groups_full(&set.account, MAX_GROUPS_PER_USER).into());
            }
            record.groups.push(set.group.clone());
        }
        self.store_account(&set.account, &record);
        Ok(DONE)
    }

    pub(super) fn set_grant(&mut self, set: &pb::SetGrant) -> Decision {
        let grant = set.grant.clone().unwrap_or_default();
        let pattern: Pattern = grant.pattern.parse().map_err(invalid)?;
        if grant.rights != 0 {
            Grant::try_from(&grant).map_err(invalid)?;
        }
        let caller = CallerAuthority::of(set.authority.as_ref());
        let is_revocation = grant.rights == 0;
        if !caller.covers(&pattern) {
            return Err(refusal::may_not_grant(&pattern).into());
        }
        if !caller.covers_all(std::slice::from_ref(&grant)) {
            return Err(refusal::may_not_grant_report().into());
        }
        if let Some(refusal) = namespace_refusal(set.grant.as_slice())
            && self
                .account(&set.account)?
                .is_none_or(|account| account.kind() != pb::AccountKind::Ci)
        {
            return Err(refusal.into());
        }
        match (set.account.as_str(), set.group.as_str()) {
            ("", name) => {
                // Adding a grant must not take a group away from its other administrators.
                let may_change = |record: &pb::GroupRecord| {
                    is_revocation || record.grants.is_empty() || caller.covers_all(&record.grants)
                };
                let Some(mut record) = self.group(name)?.filter(may_change) else {
                    return Err(refusal::unknown("group", name).into());
                };
                record.grants = replace_grant(&record.grants, &grant)?;
                self.tx.put(keys::group(name), &record);
            }
            (name, "") => {
                let may_change = |record: &pb::AccountRecord| {
                    is_revocation
                        || record.kind() == pb::AccountKind::User
                        || caller.can_manage(name, record)
                };
                let Some(mut record) = self.account(name)?.filter(may_change) else {
                    return Err(refusal::unknown("account", name).into());
                };
                record.grants = replace_grant(&record.grants, &grant)?;
                // An access key without grants would have all of its owner's permissions.
                if record.grants.is_empty() && record.kind() == pb::AccountKind::Key {
                    return Err(refusal::last_grant_of_key().into());
                }
                self.store_account(name, &record);
            }
            _ => return Err(refusal::ambiguous_grantee().into()),
        }
        Ok(DONE)
    }
}
