//! Recognizes the URLs that all regions share, such as a load balancer's, and checks that they fail
//! over during a drill.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::cli::drill::guarantees::{Checks, check, seconds};
use crate::cli::drill::probe::{Attempt, Server};

pub const NONE_RECOGNIZED: &str = "note: the failover of a shared host name is not measured; to measure it, \
    put it first in `--server`, followed by the URL of every region\n\n";
/// A push or pull through a shared name is given up after this time, because it may have reached the region
/// that is down.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// A name has failed over once this many consecutive pushes have succeeded in other regions. A load
/// balancer that still includes the failed region lets some of them succeed too.
const MIN_CONSECUTIVE_PUSHES: usize = 5;

/// Splits `servers` into shared names, which are labeled with their URL, and regional URLs.
///
/// A URL is shared if several regions list it in `registry_urls`. If a region has more URLs than
/// nodes, the first ones that it does not list are shared too.
pub fn split(
    servers: Vec<Server>,
    registry_urls: &BTreeMap<String, Vec<String>>,
    node_count: impl Fn(&str) -> usize,
) -> (Vec<Server>, Vec<Server>) {
    let listings = |server: &Server| {
        let lists = |urls: &&Vec<String>| {
            urls.iter()
                .any(|url| url.trim_end_matches('/') == server.url)
        };
        registry_urls.values().filter(lists).count()
    };
    let (mut shared, mut regional): (Vec<_>, Vec<_>) =
        servers.into_iter().partition(|server| listings(server) > 1);
    while let Some(surplus) = regional.iter().position(|server| {
        let siblings = regional
            .iter()
            .filter(|other| other.region == server.region);
        listings(server) == 0 && siblings.count() > node_count(&server.region).max(1)
    }) {
        shared.push(regional.remove(surplus));
    }
    for server in &mut shared {
        server.region.clone_from(&server.url);
    }
    (shared, regional)
}

/// Checks that the pushes to `url` stopped failing or reaching `region` within `limit`. That is not
/// tested unless they reached `region` before the fault.
pub fn check_failover(
    checks: &mut Checks,
    (url, attempts): (&str, &[Attempt]),
    region: &str,
    fault: &Range<Instant>,
    limit: Duration,
) {
    let description = format!("{url} fails over within {}", seconds(limit));
    let mut before_fault = attempts.iter().filter(|it| it.started < fault.start);
    if !before_fault.any(|it| it.served_by.as_deref() == Some(region)) {
        let reason = format!(
            "the name did not lead to {region} before the fault; run the drill from a machine \
             whose requests go to {region}, such as one in that region"
        );
        return checks.skip(description, reason);
    }
    let during_fault = attempts
        .iter()
        .filter(|attempt| fault.contains(&attempt.started));
    let is_elsewhere = |attempt: &&Attempt| {
        attempt
            .served_by
            .as_ref()
            .is_some_and(|other| other != region)
    };
    let last: Vec<&Attempt> = during_fault.rev().take_while(is_elsewhere).collect();
    let first = last.last().filter(|_| last.len() >= MIN_CONSECUTIVE_PUSHES);
    let outcome = match first.map(|attempt| attempt.started - fault.start) {
        Some(delay) if delay <= limit => Ok(format!("after {}", seconds(delay))),
        Some(delay) => Err(format!("only after {}", seconds(delay))),
        None => Err(format!(
            "pushes still failed or reached {region} when the fault ended; check the load balancer's health checks, or increase `--for`"
        )),
    };
    checks.made.push(check(description, outcome));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_listed_and_surplus_urls() {
        let shared = |servers: &[(&str, &str)], listed: &[(&str, &str)], nodes: usize| {
            let servers = servers.iter().map(|(url, region)| Server {
                url: (*url).to_owned(),
                region: (*region).to_owned(),
            });
            let listed = listed
                .iter()
                .map(|(region, url)| ((*region).to_owned(), vec![(*url).to_owned()]));
            let (shared, _) = split(servers.collect(), &listed.collect(), |_| nodes);
            Vec::from_iter(shared.into_iter().map(|server| server.region)).join(",")
        };
        let (first, last) = ([("lb", "r1"), ("a", "r1")], [("a", "r1"), ("lb", "r1")]);
        assert_eq!(shared(&first, &[], 1), "lb");
        assert_eq!(shared(&last, &[("r1", "a")], 1), "lb");
        assert_eq!(shared(&first, &[], 2), "", "a standby has its own URL");
        assert_eq!(
            shared(&[("lb", "r1")], &[("r1", "lb/"), ("r2", "lb")], 1),
            "lb"
        );
    }

    #[test]
    fn fails_over_only_if_the_last_pushes_all_succeed_elsewhere() {
        let start = Instant::now();
        let at = |seconds: usize| start + Duration::from_secs(seconds as u64);
        // One push per second: the digit is the region that served it, and `-` is a failure. The
        // fault starts after two of them. Returns `None` if the failover was not tested.
        let result = |pushes: &str| {
            let attempt = |(second, c): (usize, char)| Attempt {
                started: at(second),
                served_by: (c != '-').then(|| format!("r{c}")),
            };
            let attempts: Vec<Attempt> = pushes.chars().enumerate().map(attempt).collect();
            let (mut checks, limit) = (Checks::default(), Duration::from_secs(4));
            check_failover(
                &mut checks,
                ("lb", &attempts),
                "r1",
                &(at(2)..at(12)),
                limit,
            );
            assert_eq!(checks.made.len() + checks.not_tested.len(), 1);
            checks.made.first().map(|check| check.ok)
        };
        assert_eq!(result("21---2323232111"), Some(true));
        for (pushes, case) in [
            ("11----------222222", "only after the fault"),
            ("13-23-23-23-23", "round robin without health checks"),
            ("111111111111", "a draining region still serves"),
            ("11-----22222", "too late"),
        ] {
            assert_eq!(result(pushes), Some(false), "{case}");
        }
        assert_eq!(result("222222222222"), None, "it never led to the region");
        assert_eq!(result("22--22222222"), None, "an election is no failover");
    }
}
