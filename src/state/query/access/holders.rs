//! Lists the accounts that hold a grant on a repository, and whether each can use it.
//!
//! Grants only select the accounts and explain the result. The result itself comes from the queries
//! in `accounts.rs` that authorize a request, with one of the account's own credentials.

use std::io;

use crate::model::access::networks::Networks;
use crate::model::access::{AccountName, Grant, Pattern, Principal, Rights, Who};
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1::AccountKind;
use crate::state::keys;
use crate::state::query::access::accounts::Account;
use crate::state::query::view::View;

/// The caller of a query. It sees its own grants, and those on the repositories that it administers.
pub(crate) struct Viewer {
    pub account: Option<AccountName>,
    pub administers: Vec<Pattern>,
}

impl Viewer {
    pub(super) fn administers(&self, pattern: &Pattern) -> bool {
        self.administers.iter().any(|own| own.covers(pattern))
    }

    /// Returns whether the viewer may see every grant of the account `name` and of its groups.
    pub(super) fn sees_all_of(&self, name: &AccountName) -> bool {
        self.administers(&Pattern::All) || self.account.as_ref() == Some(name)
    }
}

/// An account with a grant of the requested permission.
pub(crate) struct Holder {
    pub account: Account,
    /// The grants that the viewer may see, each with the group that it comes from.
    pub sources: Vec<(Option<String>, Grant)>,
    /// The limits within which the account has the permission, or the reason why it does not have it.
    pub access: Result<Vec<String>, String>,
}

/// A permission on a repository at a given time.
pub(crate) struct Question<'a> {
    pub repository: &'a RepositoryName,
    /// [`Rights::ADMIN`], or the rights of an action, of which one suffices.
    pub needed: Rights,
    pub now_ms: u64,
}

impl Question<'_> {
    fn is_met_by(&self, rights: Rights) -> bool {
        if self.needed == Rights::ADMIN {
            rights.has(Rights::ADMIN)
        } else {
            rights.has_any(self.needed)
        }
    }

    /// Returns the Kubernetes namespace to which `pull-namespace` in `grant` opens the repository.
    fn namespace(&self, grant: &Grant) -> Option<&str> {
        let mut components = self.repository.as_str().split('/');
        let namespace = components.find(|namespace| {
            let own = grant.for_namespace(namespace);
            own.is_some_and(|own| own.pattern.matches(self.repository))
        });
        namespace.filter(|_| self.needed == Rights::PULL)
    }

    /// Returns whether `grant` names the permission, even if it has expired.
    fn is_named_by(&self, grant: &Grant) -> bool {
        let is_cached_pull = self.needed == Rights::PULL && grant.rights.has(Rights::PULL_CACHED);
        grant.pattern.matches(self.repository)
            && (self.is_met_by(grant.rights) || is_cached_pull || self.namespace(grant).is_some())
    }
}

impl View {
    /// Returns the holders of a permission that `viewer` may see, in the order of their names.
    pub(crate) fn permission_holders(
        &self,
        question: &Question,
        viewer: &Viewer,
    ) -> io::Result<Vec<Holder>> {
        let mut holders = Vec::new();
        for account in self.accounts()? {
            let mut sources = self.visible_sources(&account, viewer, question.now_ms)?;
            sources.retain(|(_, grant)| question.is_named_by(grant));
            if sources.is_empty() {
                continue;
            }
            let mut access = self.access_of(&account, &sources, question)?;
            match (self.effective_networks(&account.name)?, &mut access) {
                (Some(networks), Ok(_)) if networks.is_empty() => {
                    access = Err("its network limits have no address in common".to_owned());
                }
                (Some(networks), Ok(limits)) => {
                    limits.push(self.network_limit(&account, &networks, viewer)?);
                }
                _ => {}
            }
            holders.push(Holder {
                account,
                sources,
                access,
            });
        }
        Ok(holders)
    }

    /// Returns the account whose grants `account` uses: the owner of an access key, and otherwise itself.
    fn grantee_of(&self, account: &Account) -> io::Result<Option<Account>> {
        match account.kind() {
            AccountKind::Key => {
                self.account(&account.record.owner.parse().map_err(io::Error::other)?)
            }
            _ => Ok(Some(account.clone())),
        }
    }

    fn visible_sources(
        &self,
        account: &Account,
        viewer: &Viewer,
        now_ms: u64,
    ) -> io::Result<Vec<(Option<String>, Grant)>> {
        let Some(grantee) = self.grantee_of(account)? else {
            return Ok(Vec::new());
        };
        let sees_all = viewer.sees_all_of(&grantee.name);
        let is_visible = |grant: &Grant| sees_all || viewer.administers(&grant.pattern);
        if !sees_all && account.kind() == AccountKind::Key {
            // A key must not learn what its owner may do beyond the key's limits.
            if viewer.sees_all_of(&account.name) {
                let grants = self.granted(account)?.effective(now_ms);
                return Ok(grants.into_iter().map(|grant| (None, grant)).collect());
            }
            if !account.grants().iter().any(is_visible) {
                return Ok(Vec::new());
            }
        }
        let mut sources = Vec::from_iter(grantee.grants().into_iter().map(|grant| (None, grant)));
        for group in self.groups_of(&grantee)? {
            let record = self.get(keys::group(&group))?.unwrap_or_default();
            let grants = record.grants.iter().flat_map(Grant::try_from);
            sources.extend(grants.map(|grant| (Some(group.clone()), grant)));
        }
        sources.retain(|(_, grant)| is_visible(grant));
        Ok(sources)
    }

    fn access_of(
        &self,
        account: &Account,
        sources: &[(Option<String>, Grant)],
        question: &Question,
    ) -> io::Result<Result<Vec<String>, String>> {
        let (repository, now_ms) = (question.repository, question.now_ms);
        let Some(credential) = account.credentials(now_ms).into_iter().next() else {
            return Ok(Err(self.why_unusable(account, now_ms)?));
        };
        let name = account.name.clone();
        let principal = Principal::new(Who::Account { name, credential });
        if !self.is_live(&principal, now_ms)? {
            return Ok(Err("the account of its owner has expired".to_owned()));
        }
        let granted = self.granted_to(&principal.who, now_ms)?;
        let rights = granted.rights_to(repository, now_ms);
        if question.is_met_by(rights) {
            let limit = match rights.has(question.needed) {
                true => None,
                false if rights.has(Rights::CREATE) => Some("only new tags"),
                false => Some("only existing tags"),
            };
            return Ok(Ok(Vec::from_iter(limit.map(str::to_owned))));
        }
        let grants = sources.iter().map(|(_, grant)| grant);
        let valid = Vec::from_iter(grants.filter(|grant| grant.is_valid_at(now_ms)));
        if let Some(namespace) = valid.iter().find_map(|grant| question.namespace(grant)) {
            let limit = format!("only from the Kubernetes namespace {namespace}");
            return Ok(Ok(vec![limit]));
        }
        let is_pull = question.needed == Rights::PULL;
        if is_pull && self.may_pull_cached(&principal, repository, now_ms)? {
            return Ok(Ok(vec!["only images that are already cached".to_owned()]));
        }
        let reason = if valid.is_empty() {
            "the grant has expired"
        } else if is_pull && rights.has(Rights::PULL_CACHED) {
            "pull-cached applies only to a read-only pull-through cache"
        } else {
            "the limits of the access key exclude it"
        };
        Ok(Err(reason.to_owned()))
    }

    /// Returns why `account` has no valid credential.
    fn why_unusable(&self, account: &Account, now_ms: u64) -> io::Result<String> {
        let reason = match &account.record.identity {
            Some(identity) if self.provider(&identity.provider)?.is_none() => {
                "the user's identity provider was removed"
            }
            Some(identity) if identity.at_ms != 0 || account.record.password.is_empty() => {
                "the user must first sign in with the identity provider"
            }
            _ if account.is_expired(now_ms) => "the account has expired",
            _ => "the account has no valid password or secret",
        };
        Ok(reason.to_owned())
    }

    /// Describes the limit to `networks`, without revealing a rule that `viewer` may not see.
    fn network_limit(
        &self,
        account: &Account,
        networks: &Networks,
        viewer: &Viewer,
    ) -> io::Result<String> {
        let grantee = self.grantee_of(account)?;
        let is_administered = |grant: &Grant| viewer.administers(&grant.pattern);
        let is_visible = grantee.is_some_and(|grantee| viewer.sees_all_of(&grantee.name))
            || account.grants().iter().any(is_administered)
                && self.account_networks(account.name.as_str())?.as_ref() == Some(networks);
        Ok(if is_visible {
            format!("only from {}", networks.items().join(", "))
        } else {
            "only from certain networks".to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::state::v1 as pb;
    use crate::state::machine::tests::accounts::{
        put, put_group, put_user, record, root_authority, set_member,
    };
    use crate::state::machine::tests::replica::Replica;

    fn populated() -> Replica {
        let mut replica = Replica::new();
        replica.propose_ok(put_user("root", &["*:admin"]));
        replica.propose_ok(put_user("ann", &[]));
        replica.propose_ok(put_group("devs", &["acme/*:pull,push"]));
        replica.propose_ok(set_member("devs", "ann", true, root_authority()));
        let key = |n, grants: &[&str]| pb::AccountRecord {
            owner: "ann".into(),
            ..record(AccountKind::Key, n, grants)
        };
        let expired = pb::AccountRecord {
            expires_at_ms: 5,
            ..record(AccountKind::Token, 4, &["acme/*:push"])
        };
        for (name, account) in [
            ("ann-all", key(2, &[])),
            ("ann-other", key(3, &["other/*:push"])),
            ("expired", expired),
            ("maker", record(AccountKind::Token, 5, &["acme/app:create"])),
            ("pods", record(AccountKind::Ci, 6, &["*:pull-namespace"])),
        ] {
            replica.propose_ok(put(name, account, root_authority()));
        }
        replica.propose_ok(pb::command::Body::SetNetworks(pb::SetNetworks {
            account: "ann".into(),
            networks: Some("10.0.0.0/8".into()),
            authority: root_authority(),
            ..Default::default()
        }));
        replica
    }

    fn check(needed: Rights, account: &str, administers: &[&str]) -> Vec<String> {
        let viewer = Viewer {
            account: account.parse().ok(),
            administers: Vec::from_iter(administers.iter().map(|text| text.parse().unwrap())),
        };
        let question = Question {
            repository: &"acme/app".parse().unwrap(),
            needed,
            now_ms: 10,
        };
        let replica = populated();
        let holders = replica.view().permission_holders(&question, &viewer);
        let describe = |holder: Holder| match holder.access {
            Ok(limits) => format!("{}: yes {limits:?}", holder.account.name).replace('"', ""),
            Err(reason) => format!("{}: {reason}", holder.account.name),
        };
        holders.unwrap().into_iter().map(describe).collect()
    }

    #[test]
    fn a_grant_counts_only_if_a_request_could_use_it() {
        assert_eq!(
            check(Rights::PUSH, "root", &["*"]),
            [
                "ann: yes [only from 10.0.0.0/8]",
                "ann-all: yes [only from 10.0.0.0/8]",
                "ann-other: the limits of the access key exclude it",
                "expired: the account has expired",
                "maker: yes [only new tags]",
                "root: yes []",
            ]
        );
        assert_eq!(check(Rights::ADMIN, "root", &["*"]), ["root: yes []"]);
        let pods = "pods: yes [only from the Kubernetes namespace acme]".to_owned();
        assert!(check(Rights::PULL, "root", &["*"]).contains(&pods));
    }

    #[test]
    fn a_viewer_sees_only_its_own_and_its_administered_grants() {
        assert_eq!(
            check(Rights::PUSH, "lead", &["acme/*"]),
            [
                "ann: yes [only from certain networks]",
                "expired: the account has expired",
                "maker: yes [only new tags]",
            ]
        );
        assert_eq!(check(Rights::PUSH, "ann", &[]).len(), 3);
        assert!(check(Rights::PUSH, "ann-other", &[]).is_empty());
        assert!(check(Rights::PUSH, "lead", &["other/*"]).is_empty());
    }
}
