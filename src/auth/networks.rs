//! Enforces the network rules of accounts. Every way to authenticate a request ends here, so a token
//! that was issued inside the networks is useless outside them.

use std::net::IpAddr;

use crate::audit::{Event, Outcome};
use crate::auth::error::Denied;
use crate::auth::forwarded::Sender;
use crate::auth::state::Login;
use crate::model::access::Principal;
use crate::model::access::networks::Networks;
use crate::state::machine::access::networks::is_within;

impl Login {
    /// Returns the address that network rules match. That of a proxy stands for any of its clients,
    /// so it matches no rule. An untrusted proxy still matches until the upgrade is finalized.
    pub(crate) fn rule_address(&self, client: Sender) -> Option<IpAddr> {
        let ip = client.ip?;
        if client.is_untrusted_proxy {
            let now_ms = self.inner.metadata.wall_ms();
            self.inner.untrusted_proxies.record(ip, now_ms);
            return matches!(self.view().has_safe_defaults(), Ok(false)).then_some(ip);
        }
        (!self.inner.proxies.trusted.contains(ip)).then_some(ip)
    }

    /// Fails unless `client` may use the principal's account, and records the use.
    /// Only the audit log has the reason,
    /// because the response must not confirm a guessed password.
    pub(super) fn check_network(
        &self,
        principal: Principal,
        client: Sender,
    ) -> Result<Principal, Denied> {
        let address = self.rule_address(client);
        if let Some(who) = self.view().narrowed_to(&principal.who, address)? {
            if who != principal.who {
                let names = |it: &Principal| {
                    Vec::from_iter(
                        it.ci_login()
                            .others
                            .into_iter()
                            .map(|(name, _)| name)
                            .chain(it.account().cloned()),
                    )
                };
                let kept = names(&Principal::new(who.clone()));
                for dropped in names(&principal).iter().filter(|name| !kept.contains(name)) {
                    self.audit().write(self.refusal(dropped.as_str(), client));
                }
            }
            let principal = Principal { who, ..principal };
            let others = principal.ci_login().others;
            for name in others
                .iter()
                .map(|(name, _)| name)
                .chain(principal.account())
            {
                self.inner
                    .last_used
                    .record(name, self.inner.metadata.wall_ms());
            }
            return Ok(principal);
        }
        self.audit()
            .of(&principal)
            .write(self.refusal(principal.as_str(), client));
        Err(Denied::Wrong)
    }

    /// Returns whether `client` may try to log in as `name`, which is limited to `rule`.
    pub(super) fn may_try(&self, name: &str, rule: Option<Networks>, client: Sender) -> bool {
        let is_allowed = is_within(rule.as_ref(), self.rule_address(client));
        if !is_allowed {
            self.audit().write(self.refusal(name, client));
        }
        is_allowed
    }

    fn refusal(&self, name: &str, client: Sender) -> Event {
        let detail = match self.rule_address(client) {
            Some(_) => "the client is outside the account's networks",
            None if client.is_untrusted_proxy => {
                "the account is limited to networks, and the request came through a proxy that is not in registry.trusted_proxies"
            }
            None => {
                "the account is limited to networks, and a trusted proxy did not forward the client's address"
            }
        };
        Event::new(name, "network-check", "", Outcome::Denied)
            .from(client.ip)
            .with_detail(detail)
    }

    /// Warns that `rule` cannot tell the clients of an untrusted proxy apart, if `client` is one.
    pub(crate) fn untrusted_proxy_warning(
        &self,
        rule: &Networks,
        client: Sender,
    ) -> Option<String> {
        let proxy = client.ip.filter(|_| client.is_untrusted_proxy)?;
        let effect = match self.rule_address(client) {
            _ if rule.is_empty() => return None,
            Some(address) if rule.contains(address) => "all",
            _ => "none",
        };
        Some(format!(
            "this request came through {proxy}, a proxy that is not in registry.trusted_proxies, \
             so {effect} of its clients match the rule"
        ))
    }

    /// Warns if `rule` contains the address of a proxy that this node trusts.
    pub(crate) fn proxy_warning(&self, rule: &Networks) -> Option<String> {
        let proxies = self.inner.proxies.trusted.intersection(rule);
        (!proxies.is_empty()).then(|| {
            format!(
                "the rule contains trusted proxies ({}): clients with these addresses match no \
                 rule, and can claim any other address; list only proxies in \
                 registry.trusted_proxies",
                proxies.rule()
            )
        })
    }
}
