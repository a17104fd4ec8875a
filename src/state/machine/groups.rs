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
use crate::state::machine::accounts::{
    CallerAuthority, MAX_GRANTS, invalid, invalid_name, namespace_refusal, unknown,
};
use crate::state::machine::context::{Apply, DONE, Decision, Refusal, refuse};

const MAX_GROUPS: usize = 2000;
/// The maximum number of groups per user.
pub(super) const MAX_GROUPS_PER_USER: usize = 100;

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
            return Ok(Err(registry_admin_required("make groups")));
        }
        let Some(record) = &put.record else {
            return Ok(Err(invalid("a group without a record")));
        };
        if let Err(error) = put.name.parse::<GroupName>() {
            return Ok(Err(invalid_name("a group", &put.name, error)));
        }
        for grant in &record.grants {
            if let Err(error) = Grant::try_from(grant) {
                return Ok(Err(invalid(error)));
            }
        }
        if let Some(refusal) = namespace_refusal(&record.grants) {
            return Ok(Err(refusal));
        }
        let key = keys::group(&put.name);
        if self.tx.has(&key)? {
            let message = format!("there is a group {:?} already", put.name);
            return Ok(Err(refuse(pb::Reason::NameTaken, message)
                .shown_as(format!("group {:?} already exists", put.name))));
        }
        if self.tx.scan(keys::GROUPS)?.len() >= MAX_GROUPS || record.grants.len() > MAX_GRANTS {
            return Ok(Err(invalid(
                "there are too many groups, or too many grants",
            )
            .shown_as(format!(
                "too many groups or grants: the limits are {MAX_GROUPS} groups and \
                 {MAX_GRANTS} grants per group"
            ))));
        }
        self.tx.put_message(key, record);
        Ok(Ok(DONE))
    }

    pub fn remove_group(&mut self, remove: &pb::RemoveGroup) -> Decision {
        if !CallerAuthority::of(remove.authority.as_ref()).is_registry_admin() {
            return Ok(Err(registry_admin_required("remove groups")));
        }
        if self.group(&remove.name)?.is_none() {
            return Ok(Err(unknown("group", &remove.name)));
        }
        for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
            let mut record: pb::AccountRecord = decode("account", &value)?;
            if record.groups.contains(&remove.name) {
                record.groups.retain(|group| *group != remove.name);
                self.tx.put_message(key, &record);
            }
        }
        self.tx.delete(keys::group(&remove.name));
        Ok(Ok(DONE))
    }

    pub fn set_member(&mut self, set: &pb::SetMember) -> Decision {
        let caller = CallerAuthority::of(set.authority.as_ref());
        let group = self.group(&set.group)?;
        if !group.is_some_and(|group| caller.covers_all(&group.grants)) {
            return Ok(Err(unknown("group", &set.group)));
        }
        let user = self.account(&set.account)?;
        let user = user.filter(|record| record.kind() == pb::AccountKind::User);
        let Some(mut record) = user else {
            return Ok(Err(unknown("user", &set.account)));
        };
        record.groups.retain(|group| *group != set.group);
        if set.member {
            if record.groups.len() >= MAX_GROUPS_PER_USER {
                let message = format!("{} is in {MAX_GROUPS_PER_USER} groups already", set.account);
                return Ok(Err(invalid(message).shown_as(format!(
                    "user {} has reached the limit of {MAX_GROUPS_PER_USER} groups",
                    set.account
                ))));
            }
            record.groups.push(set.group.clone());
        }
        self.store_account(&set.account, &record);
        Ok(Ok(DONE))
    }

    pub fn set_grant(&mut self, set: &pb::SetGrant) -> Decision {
        let grant = set.grant.clone().unwrap_or_default();
        let pattern: Pattern = match grant.pattern.parse() {
            Ok(pattern) => pattern,
            Err(error) => return Ok(Err(invalid(error))),
        };
        if grant.rights != 0
            && let Err(error) = Grant::try_from(&grant)
        {
            return Ok(Err(invalid(error)));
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
            return Ok(Err(refuse(pb::Reason::NotAllowed, message).shown_as(shown)));
        }
        if !caller.covers_all(std::slice::from_ref(&grant)) {
            let message = "granting the report permission requires `*:admin`";
            return Ok(Err(refuse(pb::Reason::NotAllowed, message)));
        }
        if let Some(refusal) = namespace_refusal(set.grant.as_slice())
            && self
                .account(&set.account)?
                .is_none_or(|account| account.kind() != pb::AccountKind::Ci)
        {
            return Ok(Err(refusal));
        }
        match (set.account.as_str(), set.group.as_str()) {
            ("", name) => {
                // Adding a grant must not take a group away from its other administrators.
                let may_change = |record: &pb::GroupRecord| {
                    is_revocation || record.grants.is_empty() || caller.covers_all(&record.grants)
                };
                let Some(mut record) = self.group(name)?.filter(may_change) else {
                    return Ok(Err(unknown("group", name)));
                };
                record.grants = match replace_grant(&record.grants, &grant) {
                    Ok(grants) => grants,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                self.tx.put_message(keys::group(name), &record);
            }
            (name, "") => {
                let may_change = |record: &pb::AccountRecord| {
                    is_revocation
                        || record.kind() == pb::AccountKind::User
                        || caller.can_manage(name, record)
                };
                let Some(mut record) = self.account(name)?.filter(may_change) else {
                    return Ok(Err(unknown("account", name)));
                };
                record.grants = match replace_grant(&record.grants, &grant) {
                    // An access key without grants would have all of its owner's permissions.
                    Ok(grants) if grants.is_empty() && record.kind() == pb::AccountKind::Key => {
                        let message =
                            "the last grant of an access key stays; revoke the key instead";
                        return Ok(Err(invalid(message).shown_as(
                            "cannot remove the last grant of an access key; revoke the key instead",
                        )));
                    }
                    Ok(grants) => grants,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                self.store_account(name, &record);
            }
            _ => {
                return Ok(Err(invalid(
                    "a grant is to an account or to a group, not both",
                )));
            }
        }
        Ok(Ok(DONE))
    }
}
