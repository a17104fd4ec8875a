//! Bounds the changes of accounts and groups by the origin and the duration of the caller's authority.
//!
//! Invariants, from cluster version 14:
//! - No access that a prefix administrator gives outlasts their own admin permission.
//! - A secret or membership that a prefix administrator issues is marked until it is replaced.
//! - The last permanent administrator remains.
//!
//! A proposer runs the same checks first, which covers clusters below that version.

use std::io;

use crate::model::access::{Grant, Pattern, Rights};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::timestamp;
use crate::state::keys;
use crate::state::machine::access::accounts::CallerAuthority;
use crate::state::machine::access::administrators::AdminLevel;
use crate::state::machine::context::{Apply, DONE, Decision, catch_refusal};
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version;

/// Converts an expiry to a time that can be compared.
fn end_ms(expires_at_ms: u64) -> u64 {
    if expires_at_ms == 0 {
        u64::MAX
    } else {
        expires_at_ms
    }
}

/// Returns whether `body` can give or take access.
pub(crate) fn changes_access(body: &Body) -> bool {
    matches!(
        body,
        Body::PutAccount(_)
            | Body::RemoveAccount(_)
            | Body::RotateSecret(_)
            | Body::SetGrant(_)
            | Body::RemoveGroup(_)
            | Body::SetMember(_)
            | Body::LinkAccount(_)
            | Body::PutProvider(_)
            | Body::RemoveProvider(_)
    )
}

/// Returns the caller of a command that a prefix administrator has sent.
fn prefix_admin(body: &Body) -> Option<&pb::Authority> {
    let authority = match body {
        Body::PutAccount(put) => &put.authority,
        Body::RemoveAccount(remove) => &remove.authority,
        Body::RotateSecret(rotate) => &rotate.authority,
        Body::SetGrant(set) => &set.authority,
        Body::SetMember(set) => &set.authority,
        _ => &None,
    };
    authority.as_ref().filter(|authority| !authority.everything)
}

impl Apply<'_> {
    /// Applies a command for which [`changes_access`] holds.
    pub(crate) fn change_access(&mut self, body: &Body) -> Decision {
        if !self.supports(version::VERSION_WITH_BOUNDED_AUTHORITY)? {
            return self.run_access_change(body);
        }
        self.atomically(|apply| Ok(apply.guard_access_change(body, None)??))
    }

    /// Runs the command. The outer error is that of a guard, and requires the caller to discard the
    /// writes. Without `now_ms`, only permanent administrators are guarded, because the command
    /// does not say which others have expired.
    pub(crate) fn guard_access_change(
        &mut self,
        body: &Body,
        now_ms: Option<u64>,
    ) -> Decision<Result<pb::outcome::Result, Refusal>> {
        let level = |apply: &Self| {
            let level = apply.admin_level(now_ms.unwrap_or(0))?;
            io::Result::Ok(if now_ms.is_some() || level == AdminLevel::Permanent {
                level
            } else {
                AdminLevel::Nobody
            })
        };
        let caller = prefix_admin(body);
        let may_remove_admin = caller.is_none() && !matches!(body, Body::PutAccount(_));
        let before = may_remove_admin.then(|| level(self)).transpose()?;
        let (issuer_until_ms, excess) = match caller
            .map(|caller| catch_refusal(self.bound_of(body, caller)))
            .transpose()?
        {
            Some(Err(refusal)) => (None, Some(refusal)),
            bound => (
                bound.and_then(Result::ok),
                self.extension_of_old_secret(body)?,
            ),
        };
        let decision = catch_refusal(self.run_access_change(body))?;
        if decision.is_err() {
            return Ok(decision);
        }
        if before.is_some() && Some(level(self)?) < before {
            return Err(refusal::last_administrator().into());
        }
        match body {
            Body::PutAccount(put) if caller.is_some() => {
                self.record_issuer(&put.name, "", issuer_until_ms)?
            }
            // The issuer of the old secret retains access while that secret is valid.
            Body::RotateSecret(rotate) if rotate.keep_old_until_ms > rotate.now_ms => {
                if let Some(until_ms) = self
                    .issued_until(&rotate.name)?
                    .into_iter()
                    .chain(issuer_until_ms)
                    .min()
                {
                    self.record_issuer(&rotate.name, "", Some(until_ms))?;
                }
            }
            Body::RotateSecret(rotate) => self.record_issuer(&rotate.name, "", issuer_until_ms)?,
            Body::SetMember(set) if set.member && caller.is_some() => {
                self.record_issuer(&set.account, &set.group, issuer_until_ms)?
            }
            Body::SetMember(set) => self.tx.delete(keys::issuer(&set.account, &set.group)),
            _ => {}
        }
        Ok(excess.map_or(Ok(decision), Err)?)
    }

    /// Postpones an expiry, within the bounds of a rotation that keeps the old secret.
    pub(crate) fn extend_robot(&mut self, extend: &pb::ExtendRobot) -> Decision {
        let name = extend.name.as_str();
        let expires_at_ms = extend.expires_at_ms;
        let everything = extend.prefix_admin.is_none();
        let pb::PrefixAdmin { actor, patterns } = extend.prefix_admin.clone().unwrap_or_default();
        let caller = pb::Authority {
            actor,
            everything,
            patterns,
            own: false,
        };
        let mut record = self.manageable_account(name, Some(&caller))?;
        if record.kind() != pb::AccountKind::Token {
            return Err(refusal::unknown("robot account", name).into());
        }
        if end_ms(expires_at_ms) < end_ms(record.expires_at_ms) {
            return Err(refusal::not_later().into());
        }
        let rotation = Body::RotateSecret(pb::RotateSecret {
            name: name.to_owned(),
            expires_at_ms,
            keep_old_until_ms: u64::MAX,
            ..Default::default()
        });
        if !everything {
            self.bound_of(&rotation, &caller)?;
        }
        if self.extension_of_old_secret(&rotation)?.is_some() {
            return Err(refusal::extends_temporary_secret().into());
        }
        record.expires_at_ms = expires_at_ms;
        self.store_account(name, &record);
        Ok(DONE)
    }

    pub(super) fn run_access_change(&mut self, body: &Body) -> Decision {
        match body {
            Body::PutAccount(put) => self.put_account(put),
            Body::RemoveAccount(remove) => self.remove_account(remove),
            Body::RotateSecret(rotate) => self.rotate_secret(rotate),
            Body::SetGrant(set) => self.set_grant(set),
            Body::RemoveGroup(remove) => self.remove_group(remove),
            Body::SetMember(set) => self.set_member(set),
            Body::LinkAccount(link) => self.link_account(link),
            Body::PutProvider(put) => self.put_provider(put),
            Body::RemoveProvider(remove) => self.remove_provider(remove),
            _ => Err(io::Error::other("the command does not change access").into()),
        }
    }

    /// Records who has issued the membership of `account` in `group`, or its secret if `group` is
    /// empty: a prefix administrator whose permission lasts `until_ms`, or else a registry administrator.
    pub(crate) fn record_issuer(
        &mut self,
        account: &str,
        group: &str,
        until_ms: Option<u64>,
    ) -> io::Result<()> {
        if self.supports(version::VERSION_WITH_BOUNDED_AUTHORITY)? {
            self.tx.put(keys::issuer(account, group), &until_ms);
        }
        Ok(())
    }

    /// Returns when the permission ends of the prefix administrator who issued a secret of `account`.
    fn issued_until(&self, account: &str) -> io::Result<Option<u64>> {
        Ok(self.tx.get(keys::issuer(account, ""))?.flatten())
    }

    /// Refuses a rotation that extends an account while a temporary administrator's secret stays valid.
    fn extension_of_old_secret(&self, body: &Body) -> io::Result<Option<Refusal>> {
        let Body::RotateSecret(rotate) = body else {
            return Ok(None);
        };
        let old_end_ms = end_ms(
            self.account(&rotate.name)?
                .unwrap_or_default()
                .expires_at_ms,
        );
        let limit_ms = self
            .issued_until(&rotate.name)?
            .unwrap_or(u64::MAX)
            .max(old_end_ms);
        let is_refused =
            rotate.keep_old_until_ms > rotate.now_ms && end_ms(rotate.expires_at_ms) > limit_ms;
        Ok(is_refused.then(refusal::extends_old_secret))
    }

    /// Returns until when the prefix administrator `caller` may give the access in `body`, or refuses
    /// a command that gives more.
    fn bound_of(&self, body: &Body, caller: &pb::Authority) -> Decision<u64> {
        let group = |name: &str| {
            let group = self.tx.get(keys::group(name))?;
            io::Result::Ok(group.unwrap_or_default().grants)
        };
        let robot = |name: &str| {
            io::Result::Ok(
                self.account(name)?
                    .filter(|record| record.kind() == pb::AccountKind::Token),
            )
        };
        // The grants that the command puts to use, and the expiry of the account that holds them.
        let (grants, expires_at_ms) = match body {
            Body::PutAccount(pb::PutAccount {
                record: Some(record),
                ..
            }) if record.kind() == pb::AccountKind::Token => {
                (record.grants.clone(), record.expires_at_ms)
            }
            Body::RotateSecret(rotate) => (
                robot(&rotate.name)?.unwrap_or_default().grants,
                rotate.expires_at_ms,
            ),
            Body::SetMember(set) if set.member => (group(&set.group)?, 0),
            Body::SetGrant(set) if set.grant.as_ref().is_some_and(|grant| grant.rights != 0) => {
                // The first grant decides who administers a group.
                if !set.group.is_empty()
                    && !CallerAuthority::of(Some(caller)).covers_all(&group(&set.group)?)
                {
                    return Err(refusal::unknown("group", &set.group).into());
                }
                (
                    Vec::from_iter(set.grant.clone()),
                    robot(&set.account)?.unwrap_or_default().expires_at_ms,
                )
            }
            _ => (Vec::new(), 0),
        };
        let mut until_ms = u64::MAX;
        for grant in grants
            .iter()
            .filter_map(|grant| Grant::try_from(grant).ok())
        {
            let limit_ms = self.administers_until(&caller.actor, &grant.pattern)?;
            until_ms = until_ms.min(limit_ms);
            if end_ms(grant.expires_at_ms).min(end_ms(expires_at_ms)) > limit_ms {
                let end = timestamp::format_seconds(limit_ms).filter(|_| limit_ms > 0);
                let ends = end.map_or("has ended".to_owned(), |end| format!("ends at {end}"));
                return Err(refusal::outlasts_issuer(&grant.pattern, ends).into());
            }
        }
        Ok(until_ms)
    }

    /// Returns when the account `name` stops administering `pattern`, or 0 if it does not.
    fn administers_until(&self, name: &str, pattern: &Pattern) -> io::Result<u64> {
        let Some(account) = self.account(name)? else {
            return Ok(0);
        };
        let mut grants = account.grants.clone();
        for group in self.effective_groups(&account)? {
            let group = self.tx.get(keys::group(&group))?;
            grants.extend(group.unwrap_or_default().grants);
        }
        let granted = grants
            .iter()
            .filter_map(|grant| Grant::try_from(grant).ok());
        let granted = granted
            .filter(|grant| grant.rights.has(Rights::ADMIN) && grant.pattern.covers(pattern));
        let mut until_ms = granted
            .map(|grant| end_ms(grant.expires_at_ms))
            .max()
            .unwrap_or(0);
        if account.kind() == pb::AccountKind::Key {
            let restriction_ms = if grants.is_empty() {
                u64::MAX
            } else {
                until_ms
            };
            until_ms = restriction_ms.min(self.administers_until(&account.owner, pattern)?);
        }
        // The expiry of an SSO user is only the deadline for the next sign-in.
        Ok(until_ms.min(if account.identity.is_some() {
            u64::MAX
        } else {
            end_ms(account.expires_at_ms)
        }))
    }
}
