//! Parses and matches lists of IP networks, such as the trusted proxies and network rules.

use std::net::IpAddr;
use std::str::FromStr;

const MAX_RULE_NETWORKS: usize = 200;
/// The text of a rule that matches no address.
pub(crate) const NO_NETWORKS: &str = "none";

/// A list of networks, each written in CIDR notation (`10.0.0.0/8`) or as a single address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<Network>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Network {
    address: IpAddr,
    prefix_len: u8,
}

impl Networks {
    pub fn parse(items: Vec<String>) -> Result<Networks, String> {
        items
            .iter()
            .map(|item| item.parse())
            .collect::<Result<_, _>>()
            .map(Networks)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any network contains `address`. IPv4-mapped IPv6 addresses match as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(address))
    }

    /// Parses the comma-separated networks of a rule. Rejects the forms that are probably mistakes.
    pub(crate) fn parse_rule(text: &str) -> Result<Networks, String> {
        if text == NO_NETWORKS {
            return Ok(Networks::default());
        }
        if text.split(',').nth(MAX_RULE_NETWORKS).is_some() {
            return Err(format!("must list at most {MAX_RULE_NETWORKS} networks"));
        }
        let parse = |item: &str| {
            let network: Network = item.parse()?;
            if network.address.to_canonical() != network.address {
                Err(format!(
                    "must list an IPv4 network in IPv4 notation, not as {item}"
                ))
            } else if network
                .bits()
                .checked_shl(network.prefix_len.into())
                .unwrap_or(0)
                != 0
            {
                Err(format!(
                    "must list each network by its first address, and {item} is not one"
                ))
            } else {
                Ok(network)
            }
        };
        text.split(',')
            .map(str::trim)
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Networks)
    }

    pub(crate) fn items(&self) -> Vec<String> {
        let item = |network: &Network| format!("{}/{}", network.address, network.prefix_len);
        self.0.iter().map(item).collect()
    }

    /// Reverses [`Self::parse_rule`].
    pub(crate) fn rule(&self) -> String {
        if self.is_empty() {
            NO_NETWORKS.to_owned()
        } else {
            self.items().join(",")
        }
    }

    /// Returns whether each network of `other` lies within one of these.
    pub(crate) fn covers(&self, other: &Networks) -> bool {
        other
            .0
            .iter()
            .all(|inner| self.0.iter().any(|outer| outer.covers(*inner)))
    }

    /// Returns the addresses that both lists contain.
    pub(crate) fn intersection(&self, other: &Networks) -> Networks {
        let is_in =
            |list: &Networks, inner: &Network| list.0.iter().any(|outer| outer.covers(*inner));
        let mut common = Vec::from_iter(self.0.iter().copied().filter(|own| is_in(other, own)));
        let narrower = other
            .0
            .iter()
            .filter(|network| is_in(self, network) && !common.contains(network));
        common.extend(Vec::from_iter(narrower.copied()));
        Networks(common)
    }
}

impl Network {
    /// Returns the address, starting at the highest bit.
    fn bits(self) -> u128 {
        match self.address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        }
    }

    fn covers(self, other: Network) -> bool {
        self.prefix_len <= other.prefix_len && self.contains(other.address)
    }

    fn contains(self, address: IpAddr) -> bool {
        let differing_bits = match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(other)) => {
                u128::from(network.to_bits() ^ other.to_bits()) << 96
            }
            (IpAddr::V6(network), IpAddr::V6(other)) => network.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        differing_bits.leading_zeros() >= u32::from(self.prefix_len)
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let invalid = || {
            format!(
                "must list networks or IP addresses such as 10.0.0.0/8 or 192.0.2.7, not {text:?}"
            )
        };
        let (address, prefix_len) = match text.split_once('/') {
            Some((address, prefix_len)) => (address, Some(prefix_len)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let max_prefix_len = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = match prefix_len {
            Some(prefix_len) => prefix_len
                .parse()
                .ok()
                .filter(|prefix_len| *prefix_len <= max_prefix_len)
                .ok_or_else(invalid)?,
            None => max_prefix_len,
        };
        Ok(Network {
            address,
            prefix_len,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_rules_that_are_probably_mistakes() {
        let rule = Networks::parse_rule("192.0.2.7, 2001:DB8::/32,0.0.0.0/0").unwrap();
        assert_eq!(rule.rule(), "192.0.2.7/32,2001:db8::/32,0.0.0.0/0");
        assert!(Networks::parse_rule("none").unwrap().is_empty());
        let long = vec!["::1"; MAX_RULE_NETWORKS + 1].join(",");
        for bad in [
            "",
            "10.0.0.0/8,",
            "10.1.2.3/8",
            "::1/64",
            "::ffff:10.0.0.0/104",
            "none,::1",
            &long,
        ] {
            assert!(Networks::parse_rule(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn set_operations_agree_with_membership() {
        use rand::{RngExt, SeedableRng};
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut random = || {
            let items = (0..3).map(|_| {
                let (host_bits, last) = (rng.random_range(0..8), rng.random::<u8>());
                format!(
                    "10.0.0.{}/{}",
                    last >> host_bits << host_bits,
                    32 - host_bits
                )
            });
            Networks::parse_rule(&Vec::from_iter(items).join(",")).unwrap()
        };
        for _ in 0..500 {
            let (a, b) = (random(), random());
            let both = a.intersection(&b);
            assert!(a.covers(&both) && b.covers(&both));
            assert_eq!(Networks::parse_rule(&both.rule()).unwrap(), both);
            for address in (0..=255).map(|last| IpAddr::from([10, 0, 0, last])) {
                assert_eq!(
                    both.contains(address),
                    a.contains(address) && b.contains(address)
                );
                assert!(!a.covers(&b) || a.contains(address) || !b.contains(address));
            }
        }
    }

    #[test]
    fn matches_addresses_by_prefix() {
        let items = ["10.0.0.0/8", "192.0.2.7", "2001:db8::/32", "::1"];
        let networks = Networks::parse(items.map(str::to_owned).to_vec()).unwrap();
        let has = |text: &str| networks.contains(text.parse().unwrap());
        for inside in [
            "10.9.8.7",
            "::ffff:10.1.1.1",
            "192.0.2.7",
            "2001:db8:1::1",
            "::1",
        ] {
            assert!(has(inside), "{inside}");
        }
        for outside in ["11.0.0.1", "192.0.2.8", "2001:db9::1", "::2", "127.0.0.1"] {
            assert!(!has(outside), "{outside}");
        }
        let everything = Networks::parse(vec!["0.0.0.0/0".to_owned()]).unwrap();
        assert!(everything.contains([1, 2, 3, 4].into()));
        for bad in [
            "10.0.0.0/33",
            "10.0.0.0/",
            "x",
            "/8",
            "::/129",
            "10.0.0.0/-1",
        ] {
            assert!(Networks::parse(vec![bad.to_owned()]).is_err(), "{bad}");
        }
    }
}
