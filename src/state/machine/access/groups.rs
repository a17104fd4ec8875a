//! Applies commands that change user groups, and the grants of accounts and groups.
//!
//! A *grant* gives a set of rights on the repositories that match a pattern.
//!
//! Invariants:
//! - A new grant replaces any grant for the same pattern.
//! - Revoking a group's grant affects every member immediately.
//! - Callers can grant access only to repositories that they administer.

use std::io;

use crate::db::decode::decode;
use crate::model::access::{Grant, GroupName, Pattern};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::access::accounts::{
    CallerAuthority, MAX_GRANTS, invalid, invalid_name, namespace_refusal, unknown,
};
use crate::state::machine::context::{Apply, DONE, Decision, Refusal, refuse};

const MAX_GROUPS: usize = 2000;
/// The maximum number of groups per user.
pub(crate) const MAX_GROUPS_PER_USER: usize = 100;

fn registry_admin_required(action: &str) -> Refusal {
    let message = format!("only an admin of the whole registry (*:admin) may {action}");
    refuse(pb::Reason::NotAllowed, message).shown_as("managing groups requires `*:admin`")
}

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
            Err(invalid(format!("there is no grant for {}", grant.pattern)))
        } else {
            Ok(updated)
        };
    }
    updated.push(grant.clone());
    if updated.len() <= MAX_GRANTS {
        Ok(updated)
    } else {
        Err(invalid(format!("more than {MAX_GRANTS} grants"))
            .shown_as(format!("too many grants: the limit is {MAX_GRANTS}")))
    }
}

impl Apply<'_> {
    fn group(&self, name: &str) -> io::Result<Option<pb::GroupRecord>> {
        self.tx.message(&keys::group(name))
    }

    pub fn put_group(&mut self, put: &pb::PutGroup) -> Decision {
        if !CallerAuthority::of(put.authority.as_ref()).is_registry_admin() {
            return Err(registry_admin_required("make groups").into());
        }
        let Some(record) = &put.record else {
            return Err(invalid("a group without a record").into());
        };
        if let Err(error) = put.name.parse::<GroupName>() {
            return Err(invalid_name("a group", &put.name, error).into());
        }
        for grant in &record.grants {
            if let Err(error) = Grant::try_from(grant) {
                return Err(invalid(error).into());
            }
        }
        if let Some(refusal) = namespace_refusal(&record.grants) {
            return Err(refusal.into());
        }
        let key = keys::group(&put.name);
        if self.tx.has(&key)? {
            let message = format!("there is a group {:?} already", put.name);
            return Err(refuse(pb::Reason::NameTaken, message)
                .shown_as(format!("group {:?} already exists", put.name))
                .into());
        }
        if self.tx.scan(keys::GROUPS)?.len() >= MAX_GROUPS || record.grants.len() > MAX_GRANTS {
            return Err(invalid("there are too many groups, or too many grants")
                .shown_as(format!(
                    "too many groups or grants: the limits are {MAX_GROUPS} groups and \
                 {MAX_GRANTS} grants per group"
                ))
                .into());
        }
        self.tx.put_message(key, record);
        Ok(DONE)
    }

    pub fn remove_group(&mut self, remove: &pb::RemoveGroup) -> Decision {
        if !CallerAuthority::of(remove.authority.as_ref()).is_registry_admin() {
            return Err(registry_admin_required("remove groups").into());
        }
        if self.group(&remove.name)?.is_none() {
            return Err(unknown("group", &remove.name).into());
        }
        for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
            let mut record: pb::AccountRecord = decode("account", &value)?;
            if record.groups.contains(&remove.name) {
                record.groups.retain(|group| *group != remove.name);
                self.tx.put_message(key, &record);
            }
        }
        self.tx.delete(keys::group(&remove.name));
        Ok(DONE)
    }

    pub(super) fn set_member(&mut self, set: &pb::SetMember) -> Decision {
        let caller = CallerAuthority::of(set.authority.as_ref());
        let group = self.group(&set.group)?;
        if !group.is_some_and(|group| caller.covers_all(&group.grants)) {
            return Err(unknown("group", &set.group).into());
        }
        let user = self.account(&set.account)?;
        let user = user.filter(|record| record.kind() == pb::AccountKind::User);
        let Some(mut record) = user else {
            return Err(unknown("user", &set.account).into());
        };
        record.groups.retain(|group| *group != set.group);
        if set.member {
            if record.groups.len() >= MAX_GROUPS_PER_USER {
                let message = format!("{} is in {MAX_GROUPS_PER_USER} groups already", set.account);
                return Err(invalid(message)
                    .shown_as(format!(
                        "user {} has reached the limit of {MAX_GROUPS_PER_USER} groups",
                        set.account
                    ))
                    .into());
            }
            record.groups.push(set.group.clone());
        }
        self.store_account(&set.account, &record);
        Ok(DONE)
    }

    pub(super) fn set_grant(&mut self, set: &pb::SetGrant) -> Decision {
        let grant = set.grant.clone().unwrap_or_default();
        let pattern: Pattern = match grant.pattern.parse() {
            Ok(pattern) => pattern,
            Err(error) => return Err(invalid(error).into()),
        };
        if grant.rights != 0
            && let Err(error) = Grant::try_from(&grant)
        {
            return Err(invalid(error).into());
        }
        let caller = CallerAuthority::of(set.authority.as_ref());
        let is_revocation = grant.rights == 0;
        if !caller.covers(&pattern) {
            let message =
                format!("you may grant what you administer, and {pattern} is not all of it yours");
            let shown = format!(
                "changing grants for {pattern} requires admin permission on every repository \
                 that it matches"
            );
            return Err(refuse(pb::Reason::NotAllowed, message)
                .shown_as(shown)
                .into());
        }
        if !caller.covers_all(std::slice::from_ref(&grant)) {
            let message = "granting the report permission requires `*:admin`";
            return Err(refuse(pb::Reason::NotAllowed, message).into());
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
                    return Err(unknown("group", name).into());
                };
                record.grants = replace_grant(&record.grants, &grant)?;
                self.tx.put_message(keys::group(name), &record);
            }
            (name, "") => {
                let may_change = |record: &pb::AccountRecord| {
                    is_revocation
                        || record.kind() == pb::AccountKind::User
                        || caller.can_manage(name, record)
                };
                let Some(mut record) = self.account(name)?.filter(may_change) else {
                    return Err(unknown("account", name).into());
                };
                record.grants = match replace_grant(&record.grants, &grant) {
                    // An access key without grants would have all of its owner's permissions.
                    Ok(grants) if grants.is_empty() && record.kind() == pb::AccountKind::Key => {
                        let message =
                            "the last grant of an access key stays; revoke the key instead";
                        return Err(invalid(message).shown_as(
                            "cannot remove the last grant of an access key; revoke the key instead",
                        ).into());
                    }
                    Ok(grants) => grants,
                    Err(refusal) => return Err(refusal.into()),
                };
                self.store_account(name, &record);
            }
            _ => {
                return Err(invalid("a grant is to an account or to a group, not both").into());
            }
        }
        Ok(DONE)
    }
}
