//! Checks a change of access before it is proposed, and finds the access that prefix administrators
//! have issued.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys;
use crate::state::machine::context::catch_refusal;
use crate::state::query::access::accounts::Account;
use crate::state::query::access::extent::Extent;
use crate::state::query::view::View;

impl View {
    /// Returns the refusal that the access guards have for `body` at the time `now_ms`.
    pub(crate) fn check_access_change(
        &self,
        body: &Body,
        now_ms: u64,
    ) -> io::Result<Option<pb::Refused>> {
        let guarded = self.dry_run(|apply| apply.guard_access_change(body, Some(now_ms)));
        Ok(catch_refusal(guarded)?.err().map(|refusal| refusal.shown()))
    }

    /// Returns why a `change` of the account `name` needs consent, if it does.
    pub(crate) fn consent_for_robot(
        &self,
        name: &str,
        change: impl FnOnce(&mut Extent),
        now_ms: u64,
    ) -> io::Result<Option<String>> {
        let Some(account) = name
            .parse()
            .ok()
            .map(|name| self.account(&name))
            .transpose()?
            .flatten()
        else {
            return Ok(None);
        };
        let old = Extent::of_account(&account.record, self.account_networks(name)?);
        let mut new = old.clone();
        change(&mut new);
        let is_needed = new.widens(&old) && self.has_delegated_secret(&account, now_ms)?;
        Ok(is_needed.then(|| {
            format!(
                "a prefix administrator issued the secret of {name}, and would gain this access too"
            )
        }))
    }

    /// Returns why giving `grant` to the group `name` needs consent, if it does.
    pub(crate) fn consent_for_group(
        &self,
        name: &str,
        grant: &pb::GrantRecord,
    ) -> io::Result<Option<String>> {
        let group = self.get(keys::group(name))?;
        let members = self.delegated_members(name)?.join(", ");
        let is_needed = !members.is_empty()
            && Extent::of_grants(std::slice::from_ref(grant))
                .widens(&Extent::of_grants(&group.unwrap_or_default().grants));
        Ok(is_needed.then(|| format!("a prefix administrator added {members} to {name}, and they would gain this access too")))
    }

    /// Returns whether a prefix administrator may know a secret of the robot account `account`.
    pub(crate) fn has_delegated_secret(&self, account: &Account, now_ms: u64) -> io::Result<bool> {
        Ok(account.kind() == pb::AccountKind::Token
            && match self.get(keys::issuer(account.name.as_str(), ""))? {
                Some(until_ms) => until_ms.is_some(),
                None => !self.is_admin_issued(account, now_ms)?,
            })
    }

    /// Returns the members of `group` whom a prefix administrator has added.
    pub(crate) fn delegated_members(&self, group: &str) -> io::Result<Vec<String>> {
        let mut members = Vec::new();
        for account in self.accounts()? {
            let name = account.name.to_string();
            if account.record.groups.iter().any(|own| own == group)
                && self.has(keys::issuer(&name, group))?
            {
                members.push(name);
            }
        }
        Ok(members)
    }
}
