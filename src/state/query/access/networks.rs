//! Reads and evaluates network rules. A client whose address is unknown (`None`) matches no rule.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use crate::model::access::networks::Networks;
use crate::model::access::{AccountName, CiLogin, Who};
use crate::model::oci::RepositoryName;
use crate::model::policy::ancestors;
use crate::model::proto::state::v1::AccountKind;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys::{self, NetworkRule, Table};
use crate::state::machine::access::networks::is_within;
use crate::state::machine::version::sets_networks;
use crate::state::query::view::View;

fn intersect(a: Option<Networks>, b: Option<Networks>) -> Option<Networks> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.intersection(&b)),
        (a, b) => a.or(b),
    }
}

impl View {
    /// Returns the rule that is set on an account itself, if there is one.
    pub(crate) fn account_networks(&self, name: &str) -> io::Result<Option<Networks>> {
        self.get(keys::account_networks(name))
    }

    /// Returns the `anonymous-from` that is set on exactly this prefix.
    pub(crate) fn anonymous_networks(&self, prefix: &str) -> io::Result<Option<Networks>> {
        self.get(keys::anonymous_networks(prefix))
    }

    /// Returns every rule of `table`, by its account or repository prefix.
    pub(crate) fn network_rules(
        &self,
        table: Table<NetworkRule>,
    ) -> io::Result<BTreeMap<String, Networks>> {
        let mut rules = BTreeMap::new();
        for (key, value) in self.all(table)? {
            rules.insert(
                String::from_utf8_lossy(&key[1..]).into_owned(),
                value.decode()?,
            );
        }
        Ok(rules)
    }

    /// Returns the effective `anonymous-from` of a repository or prefix, and the prefix that sets it.
    pub(crate) fn anonymous_from<'a>(
        &self,
        name: &'a str,
    ) -> io::Result<(Networks, Option<&'a str>)> {
        for prefix in ancestors(name) {
            if let Some(networks) = self.anonymous_networks(prefix)? {
                return Ok((networks, Some(prefix)));
            }
        }
        Ok(Default::default())
    }

    /// Returns whether `anonymous-from` lets `client` pull from the repository.
    pub(crate) fn is_open_to(
        &self,
        repository: &RepositoryName,
        client: Option<IpAddr>,
    ) -> io::Result<bool> {
        let Some(client) = client else {
            return Ok(false);
        };
        Ok(self.anonymous_from(repository.as_str())?.0.contains(client))
    }

    /// Returns the rule for all users of an identity provider, if there is one.
    pub(crate) fn provider_networks(&self, name: &str) -> io::Result<Option<Networks>> {
        self.account_networks(&keys::provider_rule_name(name))
    }

    /// Returns the networks of an account, which lie within those of its owner or identity provider.
    pub(crate) fn effective_networks(&self, name: &AccountName) -> io::Result<Option<Networks>> {
        let record = self
            .account(name)?
            .map(|account| account.record)
            .unwrap_or_default();
        let outer = match &record.identity {
            Some(identity) => self.provider_networks(&identity.provider)?,
            None if record.kind() == AccountKind::Key => {
                self.effective_networks(&record.owner.parse().map_err(io::Error::other)?)?
            }
            None => None,
        };
        Ok(intersect(self.account_networks(name.as_str())?, outer))
    }

    /// Returns the networks from which all accounts of `who` may be used, or `None` for any.
    pub(crate) fn networks_of(&self, who: &Who) -> io::Result<Option<Networks>> {
        let Who::Account { name, credential } = who else {
            return Ok(None);
        };
        let mut networks = self.effective_networks(name)?;
        for (other, _) in CiLogin::detach(credential).1.others {
            networks = intersect(networks, self.effective_networks(&other)?);
        }
        Ok(networks)
    }

    /// Returns `who` without the accounts that `client` may not use, or `None` if none remains. Only
    /// a CI token can have more than one.
    pub(crate) fn narrowed_to(&self, who: &Who, client: Option<IpAddr>) -> io::Result<Option<Who>> {
        let Who::Account { name, credential } = who else {
            return Ok(Some(who.clone()));
        };
        let (first, mut login) = CiLogin::detach(credential);
        let mut allowed = Vec::new();
        for account in [(name.clone(), first)]
            .into_iter()
            .chain(std::mem::take(&mut login.others))
        {
            if is_within(self.effective_networks(&account.0)?.as_ref(), client) {
                allowed.push(account);
            }
        }
        let mut allowed = allowed.into_iter();
        let first = allowed.next();
        login.others = allowed.collect();
        Ok(first.map(|(name, credential)| Who::Account {
            name,
            credential: login.attach_to(credential),
        }))
    }

    /// Returns whether `body`, a change of access, would leave no administrator that `client` may use.
    pub(crate) fn locks_out(
        &self,
        body: &Body,
        caller: &str,
        client: Option<IpAddr>,
        now_ms: u64,
    ) -> io::Result<bool> {
        // Without network rules, the state machine guards the last administrator.
        if !sets_networks(body) && !self.has_any(keys::ACCOUNT_NETWORKS)? {
            return Ok(false);
        }
        self.dry_run(|apply| apply.locks_out(body, caller, client, now_ms))
    }
}
