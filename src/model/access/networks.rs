//! Parses and matches lists of IP networks, such as the trusted proxies and network rules.

use std::net::IpAddr;

use ipnet::IpNet;

const MAX_RULE_NETWORKS: usize = 200;
/// The text of a rule that matches no address.
pub(crate) const NO_NETWORKS: &str = "none";

/// A list of networks, each written in CIDR notation (`10.0.0.0/8`) or as a single address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    pub fn parse(items: Vec<String>) -> Result<Networks, String> {
        items
            .iter()
            .map(|item| parse_network(item))
            .collect::<Result<_, _>>()
            .map(Networks)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any network contains `address`. IPv4-mapped IPv6 addresses match as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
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
            let network = parse_network(item)?;
            if network.addr().to_canonical() != network.addr() {
                Err(format!(
                    "must list an IPv4 network in IPv4 notation, not as {item}"
                ))
            } else if network.addr() != network.network() {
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
        self.0.iter().map(IpNet::to_string).collect()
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
            .all(|inner| self.0.iter().any(|outer| outer.contains(inner)))
    }

    /// Returns the addresses that both lists contain.
    pub(crate) fn intersection(&self, other: &Networks) -> Networks {
        let is_in =
            |list: &Networks, inner: &IpNet| list.0.iter().any(|outer| outer.contains(inner));
        let mut common = Vec::from_iter(self.0.iter().copied().filter(|own| is_in(other, own)));
        let narrower = other
            .0
            .iter()
            .filter(|network| is_in(self, network) && !common.contains(network));
        common.extend(Vec::from_iter(narrower.copied()));
        Networks(common)
    }
}

/// Parses a network or a single address.
///
/// The state machine parses rules, so the accepted forms must not change. The parser of `IpNet`
/// differs: for example, it rejects `10.0.0.0/008`.
fn parse_network(text: &str) -> Result<IpNet, String> {
    let parse = || match text.split_once('/') {
        Some((address, prefix_len)) => {
            IpNet::new(address.parse().ok()?, prefix_len.parse().ok()?).ok()
        }
        None => text.parse::<IpAddr>().ok().map(IpNet::from),
    };
    parse().ok_or_else(|| {
        format!("must list networks or IP addresses such as 10.0.0.0/8 or 192.0.2.7, not {text:?}")
    })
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
    fn accepted_forms_and_their_text_are_fixed() {
        for (text, expected) in [
            ("10.0.0.0/008", Some("10.0.0.0/8")),
            ("10.0.0.0/+8", Some("10.0.0.0/8")),
            ("10.1.2.3/8", Some("10.1.2.3/8")),
            ("::ffff:a00:1", Some("::ffff:10.0.0.1/128")),
            ("::/0", Some("::/0")),
            ("010.0.0.0/8", None),
            ("10.0.0.0/8/8", None),
        ] {
            let networks = Networks::parse(vec![text.to_owned()]).ok();
            let rule = networks.as_ref().map(Networks::rule);
            assert_eq!(rule.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn ipv6_networks_contain_no_ipv4_address() {
        let ipv6 = Networks::parse_rule("::/0").unwrap();
        assert!(!ipv6.contains("::ffff:10.0.0.1".parse().unwrap()));
        assert!(!ipv6.covers(&Networks::parse_rule("10.0.0.0/8").unwrap()));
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
