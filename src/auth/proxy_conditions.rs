//! Reports the proxies that hide their clients from network rules, or do not report TLS.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use crate::auth::state::Login;
use crate::model::conditions::{Code, abridged, codes};
use crate::state::keys;

/// Returns whether `address` cannot be that of a stranger on the Internet.
fn is_internal(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

fn list(addresses: &[IpAddr]) -> Option<String> {
    let addresses = Vec::from_iter(addresses.iter().map(IpAddr::to_string));
    abridged(&Vec::from_iter(addresses.iter().map(String::as_str)))
}

impl Login {
    /// Warns if finalizing the upgrade changes the URL to which some clients send their passwords.
    pub(crate) fn plain_http_condition(&self) -> io::Result<Option<(Code, String)>> {
        if !self.inner.has_offered_plain_http.load(Ordering::Relaxed)
            || self.view().has_safe_defaults()?
        {
            return Ok(None);
        }
        let message = format!(
            "region {} tells the clients of a proxy to send their passwords over plain HTTP; after \
             the upgrade is finalized, they must use HTTPS; list the proxy's URL in \
             registry.external_urls",
            self.inner.metadata.identity().region()
        );
        Ok(Some((codes::UNSAFE_UNTIL_FINALIZED, message)))
    }

    /// Describes the untrusted proxies that matter to network rules. Any client can send a forwarding
    /// header, so a public address is reported only if a rule contains it.
    pub(crate) fn proxy_conditions(&self) -> io::Result<Vec<(Code, String)>> {
        let (metadata, view) = (&self.inner.metadata, self.view());
        let proxies = self.inner.untrusted_proxies.recent(metadata.wall_ms());
        if proxies.is_empty() || !self.inner.has_accounts {
            return Ok(Vec::new());
        }
        let mut rules = Vec::from_iter(view.network_rules(keys::ACCOUNT_NETWORKS)?.into_values());
        rules.extend(view.network_rules(keys::ANONYMOUS_NETWORKS)?.into_values());
        rules.retain(|rule| !rule.is_empty());
        let is_finalized = view.has_safe_defaults()?;
        let (mut admitted, mut refused) = (Vec::new(), Vec::new());
        for proxy in proxies {
            let is_in_rule = rules.iter().any(|rule| rule.contains(proxy));
            if is_in_rule && !is_finalized {
                admitted.push(proxy);
            } else if is_in_rule || is_internal(proxy) && !rules.is_empty() {
                refused.push(proxy);
            }
        }
        let region = metadata.identity().region();
        let admitted = list(&admitted).map(|proxies| {
            let message = format!(
                "region {region} receives requests through an untrusted proxy ({proxies}), and a \
                 network rule admits all of its clients; after the upgrade is finalized, they match \
                 no rule; add the proxy to registry.trusted_proxies first"
            );
            (codes::UNSAFE_UNTIL_FINALIZED, message)
        });
        let refused = list(&refused).map(|proxies| {
            let message = format!(
                "region {region} receives requests through an untrusted proxy ({proxies}), so they \
                 match no network rule; if it is your proxy, add it to registry.trusted_proxies"
            );
            (codes::PROXY_UNTRUSTED, message)
        });
        Ok(admitted.into_iter().chain(refused).collect())
    }
}
