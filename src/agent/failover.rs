//! Orders the regions' addresses by their health, so that containerd does not wait for a dead one.
//!
//! An address moves back quickly and forward slowly, so an unstable region does not flap. None is ever
//! dropped, because the agent's probe can fail where containerd's pull succeeds.

use std::time::Duration;

use futures_util::future::join_all;

use crate::net::probe;
use crate::util::http_client::describe_error;

/// The interval between probes, and the timeout of each.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBES_TO_DEMOTE: u32 = 2;
const PROBES_TO_PROMOTE: u32 = 20;

/// The result of a probe, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Fresh,
    /// The address responds, but its region is stale or out of service, or its certificate is one that
    /// only the node may trust.
    Responding,
    Dead,
}

struct Server {
    url: String,
    /// `None` until the first probe, which takes effect immediately.
    health: Option<Health>,
    /// The numbers of consecutive probes that were worse and better than `health`.
    worse: u32,
    better: u32,
}

/// The addresses in their configured order, with the health of each.
pub struct Failover(Vec<Server>);

impl Failover {
    /// Ignores duplicates, because containerd rejects a file that lists a server twice.
    pub fn new(urls: Vec<String>) -> Failover {
        let mut servers: Vec<Server> = Vec::new();
        for url in urls {
            if servers.iter().all(|server| server.url != url) {
                servers.push(Server {
                    url,
                    health: None,
                    worse: 0,
                    better: 0,
                });
            }
        }
        Failover(servers)
    }

    /// Returns every address, healthiest first, and otherwise in the configured order.
    pub fn order(&self) -> Vec<String> {
        let mut servers = Vec::from_iter(&self.0);
        servers.sort_by_key(|server| server.health);
        servers.iter().map(|server| server.url.clone()).collect()
    }

    /// Probes all addresses concurrently. `http` must open a new connection each time, as a pull does.
    pub async fn probe(&mut self, http: &reqwest::Client) {
        let results = join_all(self.0.iter().map(|server| check(http, &server.url))).await;
        self.record(&results);
    }

    fn record(&mut self, results: &[Health]) {
        let best = self.0.iter().filter_map(|server| server.health).min();
        for (server, &result) in self.0.iter_mut().zip(results) {
            let health = *server.health.get_or_insert(result);
            server.worse = if result > health { server.worse + 1 } else { 0 };
            server.better = if result < health {
                server.better + 1
            } else {
                0
            };
            // A recovering address does not wait behind worse ones.
            if server.worse >= PROBES_TO_DEMOTE
                || server.better >= PROBES_TO_PROMOTE
                || Some(result) < best
            {
                (server.health, server.worse, server.better) = (Some(result), 0, 0);
            }
        }
    }
}

async fn check(http: &reqwest::Client, url: &str) -> Health {
    let request = http.get(format!("{url}/healthz?for=fresh"));
    match probe::connect(request.timeout(PROBE_INTERVAL), describe_error).await {
        Ok(identity) if identity.status.is_success() => Health::Fresh,
        Ok(_) => Health::Responding,
        Err(failure) if failure.has_unknown_ca() => Health::Responding,
        Err(_) => Health::Dead,
    }
}

#[cfg(test)]
mod tests {
    use super::Health::{Dead, Fresh, Responding};
    use super::*;

    /// Returns a function that records the same results several times, and returns the order.
    fn agent() -> impl FnMut(u32, [Health; 3]) -> String {
        let mut failover = Failover::new(["a", "b", "a", "c"].map(str::to_owned).into());
        move |times, results| {
            (0..times).for_each(|_| failover.record(&results));
            failover.order().concat()
        }
    }

    #[test]
    fn an_address_returns_to_the_front_only_when_it_is_stable() {
        let mut after = agent();
        assert_eq!(after(1, [Fresh; 3]), "abc");
        assert_eq!(after(1, [Dead, Fresh, Fresh]), "abc");
        for _ in 0..3 {
            assert_eq!(after(1, [Dead, Fresh, Fresh]), "bca");
            assert_eq!(after(PROBES_TO_PROMOTE - 1, [Fresh; 3]), "bca");
        }
        assert_eq!(after(1, [Fresh; 3]), "abc");
    }

    #[test]
    fn the_best_address_leads_after_a_restart_or_a_total_outage() {
        let mut after = agent();
        assert_eq!(after(1, [Dead, Responding, Fresh]), "cba");
        assert_eq!(after(2, [Dead; 3]), "abc");
        assert_eq!(after(1, [Dead, Dead, Responding]), "cab");
    }
}
