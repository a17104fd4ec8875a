//! Finds out which region each address of the command leads to, and which addresses are shared names.
//!
//! Invariant: every address ends up in exactly one list of [`Addresses`], or the command fails.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};

use crate::api::endpoints::ListRegions;
use crate::api::types::{DrillCheck, Regions};
use crate::client::{Client, Failure, error_chain};
use crate::model::drill_checks::Subject;
use crate::net::probe;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A registry URL that responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub url: String,
    /// The region that responded.
    pub region: String,
    /// That region, or the URL if the regions share it.
    pub subject: Subject,
}

impl Server {
    pub fn of_region(url: &str, region: &str) -> Server {
        Server {
            url: url.to_owned(),
            region: region.to_owned(),
            subject: Subject::Region(region.to_owned()),
        }
    }

    pub fn is_shared(&self) -> bool {
        !matches!(self.subject, Subject::Region(_))
    }
}

/// The addresses in `--server`.
pub struct Addresses {
    pub shared_names: Vec<Server>,
    /// The regional URLs. Without any, the shared names stand in for the regions that they lead to.
    pub regional: Vec<Server>,
    /// The regions with a registry whose own URL is not among the addresses.
    pub unmeasured_regions: Vec<String>,
    /// The learners that are down. The drill does not measure them.
    pub absent_learners: Vec<String>,
    /// The addresses that lead to those learners, or probably do.
    pub absent_urls: Vec<String>,
    /// Describes each address that is not expected to respond.
    pub notes: Vec<String>,
    /// Describes each address that should respond, but does not.
    failures: Vec<String>,
}

impl Addresses {
    /// Calls every server of `client`. Fails if none responds, or if one lacks a valid login.
    pub async fn find(client: &Client) -> Result<Addresses, Failure> {
        let (mut servers, mut silent) = (Vec::new(), Vec::new());
        let calls = client.servers().iter().map(|url| call(client, url));
        for (url, result) in client.servers().iter().zip(join_all(calls).await) {
            match result? {
                Ok(region) => servers.push(Server::of_region(url, &region)),
                Err(error) => silent.push((url.as_str(), error)),
            }
        }
        if servers.is_empty() {
            let errors = Vec::from_iter(silent.iter().map(|(url, it)| format!("{url} ({it})")));
            return Err(Failure::no_server(
                format!("no registry responded at {}", errors.join(", ")),
                "specify the regions' registries with `--server URL,URL`",
            ));
        }
        let responding = client.filter_servers(|url| servers.iter().any(|it| it.url == url));
        let list = responding.send(ListRegions {}).await?;
        Ok(Addresses::classify(servers, &silent, &list))
    }

    fn classify(servers: Vec<Server>, silent: &[(&str, String)], list: &Regions) -> Addresses {
        let regions = || list.regions.iter().map(|member| &member.region);
        let region = |name: &str| regions().find(|it| it.name == name);
        let node_count = |name: &str| region(name).map_or(0, |it| it.nodes.len());
        let (shared_names, mut regional) = split(servers.clone(), &list.registry_urls, node_count);
        let absent = regions().filter(|region| region.is_absent_learner());
        let absent_learners = Vec::from_iter(absent.map(|region| region.name.clone()));
        let isolated = regional.extract_if(.., |server| absent_learners.contains(&server.region));
        let mut absent_urls = Vec::from_iter(isolated.map(|server| server.url));
        let max_absent_urls: usize = absent_learners.iter().map(|name| node_count(name)).sum();
        let is_measured = |name: &str| regional.iter().any(|it| it.region == name);
        let unmeasured = regions().filter(|region| {
            region.role.serves_registry()
                && !region.is_absent_learner()
                && !is_measured(&region.name)
        });
        let unmeasured_regions = unmeasured.map(|it| it.name.clone()).collect();
        if regional.is_empty() {
            regional = servers;
        }
        let (mut notes, mut failures) = (Vec::new(), Vec::new());
        for (url, error) in silent {
            // A witness is often configured with the shared name too.
            let is_served = !publishers(url, &list.registry_urls).is_empty();
            match publishers(url, &list.witness_urls).first() {
                Some(witness) if !is_served => notes.push(format!(
                    "{url} is not measured, because {witness} is a witness"
                )),
                // A node that is down publishes no URL, so each one accounts for one unknown address.
                None if !is_served && absent_urls.len() < max_absent_urls => {
                    absent_urls.push((*url).to_owned());
                }
                _ => failures.push(format!("{url}: {error}")),
            }
        }
        notes.extend(absent_urls.iter().map(|url| {
            let names = absent_learners.join(", ");
            format!("{url} is not measured, and is taken for an address of the absent learner(s) {names}")
        }));
        Addresses {
            shared_names,
            regional,
            unmeasured_regions,
            absent_learners,
            absent_urls,
            notes,
            failures,
        }
    }

    pub fn check(&self) -> DrillCheck {
        let mut description = "every registry in `--server` responds".to_owned();
        if !self.absent_urls.is_empty() {
            description += ", except for absent learners";
        }
        DrillCheck {
            what: description,
            ok: self.failures.is_empty(),
            detail: [&self.failures[..], &self.notes].concat().join("; "),
        }
    }
}

/// Returns the region that responds at `url`, or why none does. Fails without a valid login there,
/// because the probes would then look like an outage.
async fn call(client: &Client, url: &str) -> Result<Result<String, String>, Failure> {
    let request = client.request(Method::GET, &format!("{url}/v2/"));
    let describe = |error: reqwest::Error| error_chain(&error.without_url());
    let identity = match probe::connect(request.timeout(RESPONSE_TIMEOUT), describe).await {
        Ok(identity) => identity,
        Err(failure) => return Ok(Err(failure.to_string())),
    };
    match (identity.region, identity.status) {
        (None, status) => Ok(Err(format!("got {status}, which is not from a region"))),
        (Some(_), StatusCode::UNAUTHORIZED) => Err(Failure::refused(
            format!("the drill cannot probe {url}, because you have no valid login there"),
            "run `roadstead login` with the same `--server` addresses",
        )),
        (Some(region), _) => Ok(Ok(region)),
    }
}

/// Returns the regions whose entry in `urls` lists `url`.
fn publishers<'a>(url: &str, urls: &'a BTreeMap<String, Vec<String>>) -> Vec<&'a String> {
    let lists = |own: &[String]| own.iter().any(|it| it.trim_end_matches('/') == url);
    let listing = urls.iter().filter(|(_, own)| lists(own));
    listing.map(|(region, _)| region).collect()
}

/// Splits `servers` into shared names, whose subject becomes their URL, and regional URLs.
///
/// A URL is shared if several regions list it in `registry_urls`. If a region has more URLs than
/// nodes, the first ones that it does not list are shared too.
fn split(
    servers: Vec<Server>,
    registry_urls: &BTreeMap<String, Vec<String>>,
    node_count: impl Fn(&str) -> usize,
) -> (Vec<Server>, Vec<Server>) {
    let listings = |server: &Server| publishers(&server.url, registry_urls).len();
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
        server.subject = match listings(server) {
            0 => Subject::UnlistedUrl(server.url.clone()),
            _ => Subject::Url(server.url.clone()),
        };
    }
    (shared, regional)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_listed_and_surplus_urls() {
        let shared = |servers: &[(&str, &str)], listed: &[(&str, &str)], nodes: usize| {
            let servers = servers
                .iter()
                .map(|(url, region)| Server::of_region(url, region));
            let listed = listed
                .iter()
                .map(|(region, url)| ((*region).to_owned(), vec![(*url).to_owned()]));
            let (shared, _) = split(servers.collect(), &listed.collect(), |_| nodes);
            Vec::from_iter(shared.iter().map(|server| server.subject.name())).join(",")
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
}
