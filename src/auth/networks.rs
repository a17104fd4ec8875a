//! Enforces the network rules of accounts. Every way to authenticate a request ends here, so a token
//! that was issued inside the networks is useless outside them.

use std::net::IpAddr;

use crate::auth::error::Denied;
use crate::auth::state::Login;
use crate::model::access::Principal;
use crate::model::access::networks::Networks;
use crate::state::machine::access::networks::is_within;
use crate::util::audit::{Event, Outcome};

impl Login {
    /// Returns the address that network rules match. That of a trusted proxy stands for any of its
    /// clients, so it matches no rule.
    pub(crate) fn rule_address(&self, client: Option<IpAddr>) -> Option<IpAddr> {
        client.filter(|client| !self.inner.proxies.trusted.contains(*client))
    }

    /// Fails unless `client` may use the principal's account, and records the use.
    /// Only the audit log has the reason,
    /// because the response must not confirm a guessed password.
    pub(super) fn check_network(
        &self,
        principal: Principal,
        client: Option<IpAddr>,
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
    pub(super) fn may_try(
        &self,
        name: &str,
        rule: Option<Networks>,
        client: Option<IpAddr>,
    ) -> bool {
        let is_allowed = is_within(rule.as_ref(), self.rule_address(client));
        if !is_allowed {
            self.audit().write(self.refusal(name, client));
        }
        is_allowed
    }

    fn refusal(&self, name: &str, client: Option<IpAddr>) -> Event {
        let detail = match self.rule_address(client) {
            Some(_) => "the client is outside the account's networks",
            None => {
                "the account is limited to networks, and a trusted proxy did not forward the client's address"
            }
        };
        Event::new(name, "network-check", "", Outcome::Denied)
            .from(client)
            .with_detail(detail)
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
