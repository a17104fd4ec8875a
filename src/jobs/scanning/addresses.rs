//! Chooses the registry URL that a vulnerability scanner pulls images from.
//!
//! The stored URL may belong to a region that is down. Each node reports its own URLs, but only a
//! successful scan shows that the scanner can reach one of them, so retries rotate through all.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Url;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::proto::peer::v1::NodeStatusRequest;
use crate::model::proto::state::v1::ScannerRecord;
use crate::model::topology::NodeId;
use crate::registry::Registry;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The registry URLs of the cluster, as seen from this node.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    /// The URLs of reachable data nodes, starting with this node's.
    live: Vec<String>,
    /// The unreachable data nodes.
    down: BTreeSet<NodeId>,
}

/// A URL that was given to a scanner, and the nodes that were unreachable at that time.
#[derive(Clone, Debug)]
pub struct Choice {
    pub url: String,
    down: BTreeSet<NodeId>,
}

impl Addresses {
    /// Returns the URL for an image whose scan has failed `failures` times.
    pub fn choose(
        &self,
        scanner: &ScannerRecord,
        last_good: Option<&Choice>,
        failures: u32,
    ) -> Choice {
        let stored = &scanner.registry;
        let last_good = last_good.filter(|choice| choice.down == self.down);
        let preferred = (self.down.is_empty() || self.live.contains(stored)).then_some(stored);
        let others = self.live.iter().filter(|url| may_substitute(scanner, url));
        let ordered = last_good.map(|choice| &choice.url).into_iter();
        let mut urls = Vec::new();
        for url in ordered.chain(preferred).chain(others).chain([stored]) {
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Choice {
            url: urls[failures as usize % urls.len()].clone(),
            down: self.down.clone(),
        }
    }

    /// Returns whether a node that may serve the chosen URL has gone down, and another URL is
    /// available.
    pub fn should_abandon(&self, scanner: &ScannerRecord, choice: &Choice) -> bool {
        !self.down.is_subset(&choice.down)
            && !self.live.contains(&choice.url)
            && self.live.iter().any(|url| may_substitute(scanner, url))
    }
}

/// Returns whether `url` may replace the scanner's stored registry URL. The scanner sends its
/// credentials there, so `url` must not downgrade from TLS, and may be a loopback address only if
/// the scanner's own address is one.
fn may_substitute(scanner: &ScannerRecord, url: &str) -> bool {
    let is_tls = |url: &str| url.starts_with("https:");
    !scanner.registry_fixed
        && (is_tls(url) || !is_tls(&scanner.registry))
        && (!is_loopback(url) || is_loopback(&scanner.url))
}

fn is_loopback(url: &str) -> bool {
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Keeps [`Addresses`] up to date.
#[derive(Default)]
pub struct Discovery {
    current: watch::Sender<Addresses>,
    next_refresh: Option<Instant>,
}

impl Discovery {
    pub fn subscribe(&self) -> watch::Receiver<Addresses> {
        self.current.subscribe()
    }

    /// Asks the data nodes for their URLs if a node's reachability has changed or the list is old.
    pub async fn refresh(&mut self, registry: &Registry) -> io::Result<()> {
        let metadata = registry.metadata();
        let (peers, this_node) = (metadata.peers(), metadata.identity().node());
        let nodes = metadata.view().nodes()?.into_iter();
        let others = nodes.filter(|node| node.keeps_blobs() && node.id != this_node);
        let (up, down): (BTreeSet<_>, BTreeSet<_>) = others
            .map(|node| node.id)
            .partition(|node| peers.may_be_reachable(*node));
        let is_recent = self.next_refresh.is_some_and(|at| Instant::now() < at);
        if is_recent && self.current.borrow().down == down {
            return Ok(());
        }
        let request = |node| peers.node_status(node, NodeStatusRequest {}, STATUS_TIMEOUT);
        let statuses = join_all(up.into_iter().map(request)).await;
        let is_complete = statuses.iter().all(Result::is_ok);
        self.next_refresh = is_complete.then(|| Instant::now() + REFRESH_INTERVAL);
        let mut live = registry.urls();
        for status in statuses.into_iter().flatten() {
            live.extend(status.registry_urls);
        }
        self.current.send_replace(Addresses { live, down });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(live: &[&str], down: &[u64]) -> Addresses {
        Addresses {
            live: live.iter().map(ToString::to_string).collect(),
            down: down.iter().copied().map(NodeId).collect(),
        }
    }

    fn scanner(registry_fixed: bool) -> ScannerRecord {
        ScannerRecord {
            url: "http://adapter".to_owned(),
            registry: "https://r1".to_owned(),
            registry_fixed,
            ..Default::default()
        }
    }

    fn attempts(
        addresses: &Addresses,
        scanner: &ScannerRecord,
        good: Option<&Choice>,
    ) -> [String; 3] {
        let choices = [0, 1, 2].map(|failures| addresses.choose(scanner, good, failures));
        choices.map(|choice| choice.url.replace("https://", ""))
    }

    #[test]
    fn prefers_stored_url_until_region_fails() {
        let scanner = scanner(false);
        let healthy = addresses(&["https://r2", "https://r1", "https://r3"], &[]);
        assert_eq!(attempts(&healthy, &scanner, None), ["r1", "r2", "r3"]);
        let stored = healthy.choose(&scanner, None, 0);
        let degraded = addresses(&["https://r2", "https://r3"], &[1]);
        assert!(degraded.should_abandon(&scanner, &stored));
        assert!(!degraded.should_abandon(&scanner, &healthy.choose(&scanner, None, 1)));
        assert_eq!(
            attempts(&degraded, &scanner, Some(&stored)),
            ["r2", "r3", "r1"]
        );
        let good = degraded.choose(&scanner, None, 1);
        assert_eq!(
            attempts(&degraded, &scanner, Some(&good)),
            ["r3", "r2", "r1"]
        );
    }

    #[test]
    fn never_substitutes_fixed_or_unsafe_url() {
        for (scanner, live) in [
            (scanner(true), "https://r2"),
            (scanner(false), "http://r2"),
            (scanner(false), "https://[::1]:5000"),
        ] {
            let stored = Addresses::default().choose(&scanner, None, 0);
            let degraded = addresses(&[live], &[1]);
            assert_eq!(attempts(&degraded, &scanner, None), ["r1"; 3], "{live}");
            assert!(!degraded.should_abandon(&scanner, &stored));
        }
    }
}
