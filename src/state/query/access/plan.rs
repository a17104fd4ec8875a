//! Finds what a change of access would do, by running its command without storing the result.

use std::io;

use crate::model::access::{AccountName, Grant, Pattern, Rights};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys;
use crate::state::machine::context::{Apply, catch_refusal};
use crate::state::query::access::accounts::{Account, Granted};
use crate::state::query::access::holders::Viewer;
use crate::state::query::view::View;

/// A request states its expiry relative to the present, so resending one shifts it slightly.
const EXPIRY_TOLERANCE_MS: u64 = 60_000;

/// The effect of a change on its account or group, as far as the viewer may see it.
#[derive(Default)]
pub(crate) struct Plan {
    /// The grant of the same pattern that a new grant replaces.
    pub replaced: Option<Grant>,
    /// The effective permissions after the change.
    pub permissions: Vec<Grant>,
    pub gained: Vec<Grant>,
    pub lost: Vec<Grant>,
    /// Permissions that last longer, with their new expiry.
    pub extended: Vec<Grant>,
    /// Permissions that end sooner, with their old expiry.
    pub shortened: Vec<Grant>,
    /// For a change of membership, whether the user is a member before and after it.
    pub membership: Option<(bool, bool)>,
    /// The patterns on which the viewer's own admin permission ends, or ends sooner.
    pub lost_admin: Vec<Pattern>,
}

fn end_ms(grant: &Grant) -> u64 {
    match grant.expires_at_ms {
        0 => u64::MAX,
        at_ms => at_ms,
    }
}

/// Returns the parts of `grants` that `others` do not give, and those that they give for less time.
fn excess(grants: &[Grant], others: &[Grant]) -> (Vec<Grant>, Vec<Grant>) {
    let (mut missing, mut longer) = (Vec::new(), Vec::new());
    for grant in grants {
        let given_until = |until_ms: u64| {
            let covering = others
                .iter()
                .filter(|other| other.pattern.covers(&grant.pattern) && end_ms(other) >= until_ms);
            covering.fold(Rights::NONE, |all, other| all | other.rights)
        };
        let now = given_until(0);
        let lasting = given_until(end_ms(grant).saturating_sub(EXPIRY_TOLERANCE_MS));
        for (list, rights) in [
            (&mut missing, grant.rights.beyond(now)),
            (&mut longer, (grant.rights & now).beyond(lasting)),
        ] {
            let part = Grant {
                rights,
                ..grant.clone()
            };
            if !rights.is_empty() && !list.contains(&part) {
                list.push(part);
            }
        }
    }
    (missing, longer)
}

fn group_grants(state: &Apply, name: &str) -> io::Result<Vec<Grant>> {
    let record = state.tx.get(keys::group(name))?.unwrap_or_default();
    Ok(record.grants.iter().flat_map(Grant::try_from).collect())
}

fn account_in(state: &Apply, name: &str) -> io::Result<Option<Account>> {
    let found = name.parse::<AccountName>().ok().zip(state.account(name)?);
    Ok(found.map(|(name, record)| Account { name, record }))
}

/// Returns the account whose grants the account `name` uses, and the limits of an access key.
fn grantee_in(state: &Apply, name: &str) -> io::Result<Option<(Account, Option<Vec<Grant>>)>> {
    Ok(match account_in(state, name)? {
        Some(key) if key.kind() == pb::AccountKind::Key => {
            let limits = Some(key.grants()).filter(|limits| !limits.is_empty());
            account_in(state, &key.record.owner)?.map(|owner| (owner, limits))
        }
        account => account.map(|account| (account, None)),
    })
}

impl View {
    /// Returns the effect of `body`, which changes access or an account's networks, or its refusal.
    pub(crate) fn plan_access_change(
        &self,
        body: &Body,
        viewer: &Viewer,
        now_ms: u64,
    ) -> io::Result<Result<Plan, pb::Refused>> {
        self.dry_run(|after| {
            let decision = match body {
                Body::SetNetworks(set) => catch_refusal(after.set_networks(set))?,
                _ => catch_refusal(after.guard_access_change(body, Some(now_ms)))?.flatten(),
            };
            if let Err(refusal) = decision {
                return Ok(Err(refusal.shown()));
            }
            self.dry_run(|before| self.compare_access(body, before, after, viewer, now_ms))
                .map(Ok)
        })
    }

    fn compare_access(
        &self,
        body: &Body,
        before: &Apply,
        after: &Apply,
        viewer: &Viewer,
        now_ms: u64,
    ) -> io::Result<Plan> {
        let permissions = |state: &Apply| match body {
            Body::SetGrant(set) if set.account.is_empty() => {
                let mut grants = group_grants(state, &set.group)?;
                grants.retain(|grant| grant.is_valid_at(now_ms));
                grants.retain(|grant| viewer.administers(&grant.pattern));
                Ok(grants)
            }
            Body::SetGrant(pb::SetGrant { account, .. })
            | Body::SetMember(pb::SetMember { account, .. }) => {
                self.permissions_in(state, account, Some(viewer), now_ms)
            }
            _ => Ok(Vec::new()),
        };
        let (old, new) = (permissions(before)?, permissions(after)?);
        let (gained, extended) = excess(&new, &old);
        let (lost, shortened) = excess(&old, &new);
        let mut plan = Plan {
            permissions: new,
            gained,
            lost,
            extended,
            shortened,
            ..Plan::default()
        };
        if let Body::SetGrant(set) = body
            && let Some(grant) = set.grant.as_ref().filter(|grant| grant.rights != 0)
        {
            let own = match account_in(before, &set.account)? {
                Some(account) => account.grants(),
                None => group_grants(before, &set.group)?,
            };
            let mut own = own.into_iter();
            plan.replaced = own.find(|old| old.pattern.to_string() == grant.pattern);
        }
        if let Body::SetMember(set) = body {
            let is_member = |state: &Apply| match account_in(state, &set.account)? {
                Some(user) => io::Result::Ok(self.groups_in(state, &user)?.contains(&set.group)),
                None => Ok(false),
            };
            plan.membership = Some((is_member(before)?, is_member(after)?));
        }
        if let Some(own) = &viewer.account {
            let admin_grants = |state: &Apply| {
                let mut grants = self.permissions_in(state, own.as_str(), None, now_ms)?;
                let grantee = grantee_in(state, own.as_str())?;
                let is_valid = grantee.is_some_and(|(account, _)| !account.is_expired(now_ms));
                grants.retain(|grant| is_valid && grant.rights.has(Rights::ADMIN));
                io::Result::Ok(grants)
            };
            let (lost, shortened) = excess(&admin_grants(before)?, &admin_grants(after)?);
            for grant in lost.into_iter().chain(shortened) {
                if grant.rights.has(Rights::ADMIN) && !plan.lost_admin.contains(&grant.pattern) {
                    plan.lost_admin.push(grant.pattern);
                }
            }
        }
        Ok(plan)
    }

    /// Like [`Self::groups_of`], in a state that may have lost the account's identity provider.
    fn groups_in(&self, state: &Apply, account: &Account) -> io::Result<Vec<String>> {
        match &account.record.identity {
            Some(identity) if state.tx.has(keys::provider(&identity.provider))? => {
                self.groups_of(account)
            }
            _ => Ok(account.record.groups.clone()),
        }
    }

    /// Returns the effective grants of the account `name`, without those that are hidden from `viewer`.
    fn permissions_in(
        &self,
        state: &Apply,
        name: &str,
        viewer: Option<&Viewer>,
        now_ms: u64,
    ) -> io::Result<Vec<Grant>> {
        let Some((grantee, key_limits)) = grantee_in(state, name)? else {
            return Ok(Vec::new());
        };
        let mut grants = grantee.grants();
        for group in self.groups_in(state, &grantee)? {
            grants.extend(group_grants(state, &group)?);
        }
        if let Some(viewer) = viewer.filter(|viewer| !viewer.sees_all_of(&grantee.name)) {
            grants.retain(|grant| viewer.administers(&grant.pattern));
        }
        Ok(Granted { grants, key_limits }.effective(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::machine::tests::accounts::{
        admin_of, grant, put_group, put_user, root_authority, set_grant, set_member,
    };
    use crate::state::machine::tests::replica::Replica;

    fn populated() -> Replica {
        let mut replica = Replica::new();
        replica.propose_ok(put_user("root", &["*:admin"]));
        replica.propose_ok(put_user("lead", &["acme/*:admin"]));
        replica.propose_ok(put_user("ann", &["acme/*:pull,push", "other:pull"]));
        replica.propose_ok(put_group("devs", &["acme/*:push,delete"]));
        replica
    }

    fn plan(replica: &Replica, body: Body, viewer: &str) -> Result<Plan, pb::Refused> {
        let pattern = if viewer == "root" { "*" } else { "acme/*" };
        let viewer = Viewer {
            account: viewer.parse().ok(),
            administers: vec![pattern.parse().unwrap()],
        };
        let planned = replica.view().plan_access_change(&body, &viewer, 1);
        planned.unwrap()
    }

    fn texts(grants: &[Grant]) -> Vec<String> {
        grants.iter().map(Grant::to_string).collect()
    }

    #[test]
    fn a_plan_compares_effective_permissions_and_stores_nothing() {
        let mut replica = populated();
        let stored = replica.dump();
        let narrow = || set_grant("ann", grant("acme/*:pull"), root_authority());
        let narrowed = plan(&replica, narrow(), "root").unwrap();
        assert_eq!(narrowed.replaced, "acme/*:pull,push".parse().ok());
        assert_eq!(texts(&narrowed.lost), ["acme/*:push"]);
        assert!(narrowed.gained.is_empty() && narrowed.lost_admin.is_empty());

        let join = || set_member("devs", "ann", true, root_authority());
        let joined = plan(&replica, join(), "root").unwrap();
        assert_eq!(texts(&joined.gained), ["acme/*:delete"]);
        assert_eq!(joined.membership, Some((false, true)));
        assert_eq!(replica.dump(), stored);

        replica.propose_ok(join());
        assert!(plan(&replica, narrow(), "root").unwrap().lost.is_empty());
    }

    #[test]
    fn a_plan_has_the_refusals_of_the_change_and_hides_other_prefixes() {
        let replica = populated();
        let by_lead = |text| set_grant("ann", grant(text), admin_of("lead", &["acme/*"]));
        assert!(plan(&replica, by_lead("other:push"), "lead").is_err());
        let allowed = plan(&replica, by_lead("acme/*:pull"), "lead").unwrap();
        assert_eq!(texts(&allowed.permissions), ["acme/*:pull"]);
        let last_admin = set_grant("root", grant("*:pull"), root_authority());
        assert!(plan(&replica, last_admin, "root").is_err());
    }

    #[test]
    fn a_plan_names_the_admin_permission_that_the_viewer_loses() {
        let replica = populated();
        let temporary = pb::GrantRecord {
            expires_at_ms: 1_000_000,
            ..grant("acme/*:admin")
        };
        for (new, count) in [
            (grant("acme/*:pull"), 1),
            (temporary, 1),
            (grant("acme/*:admin"), 0),
        ] {
            let body = set_grant("lead", new, admin_of("lead", &["acme/*"]));
            let planned = plan(&replica, body, "lead").unwrap();
            assert_eq!(planned.lost_admin.len(), count);
        }
    }
}
