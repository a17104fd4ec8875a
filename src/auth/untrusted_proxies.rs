//! Remembers the untrusted proxies through which requests recently came, and reports those that
//! affect network rules.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Mutex;

use crate::auth::state::Login;
use crate::model::conditions::{Code, abridged, codes};
use crate::state::keys;
use crate::util::locks::Locked;

const MAX_PROXIES: usize = 256;
/// How long a proxy is reported after its last request.
const REPORT_MS: u64 = 3600 * 1000;

/// The time of the last request from each address.
#[derive(Default)]
pub struct UntrustedProxies(Mutex<BTreeMap<IpAddr, u64>>);

impl UntrustedProxies {
    /// Records a request. Beyond the limit, forgets the address that has been idle the longest.
    pub fn record(&self, proxy: IpAddr, now_ms: u64) {
        let mut seen = self.0.locked();
        seen.insert(proxy, now_ms);
        if seen.len() > MAX_PROXIES
            && let Some((&oldest, _)) = seen.iter().min_by_key(|(_, at_ms)| **at_ms)
        {
            seen.remove(&oldest);
        }
    }

    fn recent(&self, now_ms: u64) -> Vec<IpAddr> {
        let mut seen = self.0.locked();
        seen.retain(|_, at_ms| at_ms.saturating_add(REPORT_MS) > now_ms);
        seen.keys().copied().collect()
    }
}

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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn keeps_a_bounded_number_of_recent_proxies() {
        let (proxies, busy) = (UntrustedProxies::default(), IpAddr::from([10, 9, 0, 1]));
        for n in 0..1000 {
            proxies.record(Ipv4Addr::from_bits(n).into(), n.into());
            proxies.record(busy, u64::from(n) + 1);
        }
        assert_eq!(proxies.recent(1000).len(), MAX_PROXIES);
        assert_eq!(proxies.recent(999 + REPORT_MS), [busy]);
        assert!(proxies.recent(1000 + REPORT_MS).is_empty());
    }
}
