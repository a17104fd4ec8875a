//! Remembers the untrusted proxies through which requests recently came.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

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

    /// Returns the addresses from which a request came in the last hour.
    pub fn recent(&self, now_ms: u64) -> Vec<IpAddr> {
        let mut seen = self.0.locked();
        seen.retain(|_, at_ms| at_ms.saturating_add(REPORT_MS) > now_ms);
        seen.keys().copied().collect()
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
