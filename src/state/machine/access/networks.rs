//! Applies network rules: the networks from which an account may be used, and those from which a
//! prefix may be pulled without credentials.

use std::io;
use std::net::IpAddr;

use crate::model::access::networks::Networks;
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::keys::{self, Key, NetworkRule};
use crate::state::machine::access::administrators::AdminLevel;
use crate::state::machine::context::{Apply, DONE, Decision, catch_refusal};
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_PROVIDER_NETWORKS;

/// Returns whether an account with `limit` may be used by `client`, whose address may be unknown.
pub(crate) fn is_within(limit: Option<&Networks>, client: Option<IpAddr>) -> bool {
    limit.is_none_or(|limit| client.is_some_and(|client| limit.contains(client)))
}

impl Apply<'_> {
    pub(crate) fn set_networks(&mut self, set: &pb::SetNetworks) -> Decision {
        if let Some(Err(error)) = set.networks.as_deref().map(Networks::parse_rule) {
            return Err(refusal::bad_networks(error).into());
        }
        self.atomically(|apply| match set.prefix.parse() {
            _ if set.prefix.is_empty() => apply.limit_account(set),
            Ok(prefix) => apply.set_anonymous_from(&prefix, set),
            Err(_) => Err(refusal::bad_network_prefix().into()),
        })
    }

    fn store_rule(&mut self, key: Key<NetworkRule>, set: &pb::SetNetworks) {
        match &set.networks {
            Some(networks) => self.tx.put(key, networks),
            None => self.tx.delete(key),
        }
    }

    fn limit_account(&mut self, set: &pb::SetNetworks) -> Decision {
        if let Some(provider) = keys::provider_of_rule(&set.account)
            && self.supports(VERSION_WITH_PROVIDER_NETWORKS)?
        {
            let is_admin = set
                .authority
                .as_ref()
                .is_some_and(|authority| authority.everything);
            if !is_admin || set.create.is_some() || !self.tx.has(keys::provider(provider))? {
                return Err(refusal::unknown("provider", provider).into());
            }
        } else if set.create.is_some() {
            let put = pb::PutAccount {
                name: set.account.clone(),
                record: set.create.clone(),
                authority: set.authority.clone(),
                only_first: false,
            };
            self.change_access(&Body::PutAccount(put))?;
        } else {
            self.manageable_account(&set.account, set.authority.as_ref())?;
        }
        self.store_rule(keys::account_networks(&set.account), set);
        Ok(DONE)
    }

    fn set_anonymous_from(&mut self, prefix: &Prefix, set: &pb::SetNetworks) -> Decision {
        self.store_rule(keys::anonymous_networks(prefix.as_str()), set);
        let prefix_name = set.prefix.clone();
        if set.set.is_some() {
            self.set_policy(&pb::SetPolicy {
                prefix: prefix_name,
                set: set.set.clone(),
            })
        } else if set.networks.is_none() {
            self.unset_policy(&pb::UnsetPolicy {
                prefix: prefix_name,
                keys: set.unset.clone(),
            })
        } else {
            let settings = self.settings_of(prefix.as_str())?.unwrap_or_default();
            self.replace_policy(prefix, None, &settings)
        }
    }

    fn admin_level_at(&self, client: Option<IpAddr>, now_ms: u64) -> io::Result<AdminLevel> {
        self.admin_level_among(now_ms, |name| {
            let account = self.tx.get(keys::account(name))?.unwrap_or_default();
            let provider = account
                .identity
                .map(|identity| keys::provider_rule_name(&identity.provider));
            provider
                .as_deref()
                .into_iter()
                .chain([name])
                .try_fold(true, |is_allowed, name| {
                    let limit = self.tx.get(keys::account_networks(name))?;
                    Ok(is_allowed && is_within(limit.as_ref(), client))
                })
        })
    }

    /// Runs `body`, and returns whether it has left `client` without an administrator as reliable as
    /// the account `caller`. Only a proposer can check this, because commands do not have the address.
    pub(crate) fn locks_out(
        &mut self,
        body: &Body,
        caller: &str,
        client: Option<IpAddr>,
        now_ms: u64,
    ) -> io::Result<bool> {
        let own = self.admin_level_among(now_ms, |name| Ok(name == caller))?;
        let needed = own.max(AdminLevel::Conditional);
        let had_admin = self.admin_level_at(client, now_ms)? >= needed;
        let decision = match body {
            Body::SetNetworks(set) => self.set_networks(set),
            Body::ApplyConfiguration(apply) => self.apply_configuration(apply),
            body => self.run_access_change(body),
        };
        Ok(had_admin
            && catch_refusal(decision)?.is_ok()
            && self.admin_level_at(client, now_ms)? < needed)
    }
}
