//! Waits for a `dev` cluster, or for one restarted region, to become ready.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use secrecy::ExposeSecret;
use serde::de::DeserializeOwned;

use crate::api::endpoints::{
    GetPolicy, GetStatus, ListAccounts, ProbeWrites, PutRegionLocation, SetPolicy,
};
use crate::api::types::{PlaceRequest, PolicyPreviewQuery, PolicyValues, Probe, State, Status};
use crate::auth::ADMIN;
use crate::cli::dev::directory::Admin;
use crate::cli::dev::plan::{Plan, Region};
use crate::cli::dev::settings::MAX_VOTERS;
use crate::client::Failure;
use crate::model::endpoint::Endpoint;
use crate::net::server::admin_socket::socket_path;
use crate::util::http_client;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than other requests, because the server holds a write until a leader is elected.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// Locations on the console's map for regions r1 to r7, spread out like real regions.
const MAP_LOCATIONS: [&str; 7] = [
    "frankfurt",
    "ashburn",
    "singapore",
    "sao-paulo",
    "sydney",
    "mumbai",
    "cape-town",
];

/// The longest path that fits in a Unix socket address, in bytes.
const MAX_SOCKET_PATH_LEN: usize = 100;

/// An admin API client for each region, by region name.
pub struct Clients(BTreeMap<String, reqwest::Client>);

impl Clients {
    /// Builds the clients.
    ///
    /// With authentication enabled, they use the nodes' Unix sockets, because the initial admin may
    /// not exist yet. If a socket path is too long, the client logs in as that admin instead.
    pub fn new(plan: &Plan) -> Result<Clients, Failure> {
        let mut clients = BTreeMap::new();
        for region in &plan.regions {
            let mut builder = http_client::direct();
            if let Some(admin) = &plan.admin {
                let socket = socket_path(&region.data_dir);
                builder = if socket.as_os_str().len() <= MAX_SOCKET_PATH_LEN {
                    builder.unix_socket(socket)
                } else {
                    builder.default_headers(basic_auth_headers(admin)?)
                };
            }
            let built = builder.build();
            let built = built.map_err(|error| Failure::failed("create the HTTP client", &error))?;
            clients.insert(region.name.clone(), built);
        }
        Ok(Clients(clients))
    }

    fn for_region(&self, region: &Region) -> &reqwest::Client {
        &self.0[&region.name]
    }
}

fn basic_auth_headers(admin: &Admin) -> Result<HeaderMap, Failure> {
    let pair = format!("{ADMIN}:{}", admin.password.expose_secret());
    let basic = format!("Basic {}", STANDARD.encode(pair));
    let value = HeaderValue::try_from(basic);
    let mut value =
        value.map_err(|error| Failure::failed("build the Authorization header", &error))?;
    value.set_sensitive(true);
    Ok([(AUTHORIZATION, value)].into_iter().collect())
}

/// Waits until every region sees a leader and all voters, knows the initial admin if there is one,
/// and has applied a test write. An arbiter must be ready for a failover.
pub async fn wait_for_cluster(clients: &Clients, plan: &Plan) -> Result<(), Failure> {
    let ready = async {
        for region in &plan.regions {
            wait_for(clients.for_region(region), region, |status| {
                is_fully_formed(status, plan.regions.len())
            })
            .await;
        }
        if plan.admin.is_some() {
            for region in &plan.regions {
                wait_for_admin(clients.for_region(region), region).await;
            }
        }
        let first = &plan.regions[0];
        if plan.arbiter.is_some() {
            while accept_one_replica(clients.for_region(first), first)
                .await
                .is_none()
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        let probe = probe(clients.for_region(first), first).await;
        for region in &plan.regions {
            wait_for(clients.for_region(region), region, |status| {
                region_status(status, region).is_some_and(|r| r.applied_index >= probe.index)
            })
            .await;
        }
        assign_locations(clients, plan).await;
        if plan.arbiter.is_some() {
            for region in &plan.regions {
                wait_for_arbiter(clients.for_region(region), region).await;
            }
        }
    };
    tokio::time::timeout(READY_TIMEOUT, ready)
        .await
        .map_err(|_| {
            let seconds = READY_TIMEOUT.as_secs();
            Failure::other(
                format!("the regions were not ready after {seconds} s"),
                format!("check the logs: {}/r*/log", plan.dir.display()),
            )
        })
}

/// Waits until a restarted region reports that it is up and has caught up with the log.
pub async fn wait_for_region(clients: &Clients, region: &Region) -> Result<(), Failure> {
    let up = wait_for(clients.for_region(region), region, |status| {
        region_status(status, region)
            .is_some_and(|entry| entry.state == State::Up && entry.lag == 0)
    });
    tokio::time::timeout(READY_TIMEOUT, up).await.map_err(|_| {
        let (name, seconds) = (&region.name, READY_TIMEOUT.as_secs());
        Failure::other(
            format!("{name} is running but was not ready after {seconds} s"),
            format!("check its log: {}", region.log.display()),
        )
    })
}

/// Returns whether there is a leader, and all `regions` are up in their roles.
fn is_fully_formed(status: &Status, regions: usize) -> bool {
    let up = || status.regions.iter().filter(|r| r.state == State::Up);
    let voters = up().filter(|r| r.role.votes()).count();
    status.leader.is_some() && up().count() == regions && voters == regions.min(MAX_VOTERS.into())
}

/// Returns the entry for `region` in a status response.
fn region_status<'s>(status: &'s Status, region: &Region) -> Option<&'s crate::api::types::Region> {
    status.regions.iter().find(|r| r.name == region.name)
}

/// Polls the region's status until it satisfies `is_ready`.
async fn wait_for(client: &reqwest::Client, region: &Region, is_ready: impl Fn(&Status) -> bool) {
    loop {
        let report = try_request(client, region, GetStatus {}, REQUEST_TIMEOUT).await;
        if report.is_some_and(|report| is_ready(&report.status)) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the initial admin account exists in the region.
async fn wait_for_admin(client: &reqwest::Client, region: &Region) {
    loop {
        let response = try_request(client, region, ListAccounts {}, REQUEST_TIMEOUT).await;
        let accounts = response.map(|list| list.accounts).unwrap_or_default();
        if accounts.iter().any(|it| it.name == ADMIN) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the region reports that either region could take over.
async fn wait_for_arbiter(client: &reqwest::Client, region: &Region) {
    loop {
        let report = try_request(client, region, GetStatus {}, REQUEST_TIMEOUT).await;
        let report = report.and_then(|report| serde_json::to_value(report).ok());
        if report.is_some_and(|report| report["arbiter"]["state"] == "ready") {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sets `on-unmet=accept` on `*`, unless the key has a value there. Returns `None` on any error.
async fn accept_one_replica(client: &reqwest::Client, region: &Region) -> Option<()> {
    let (prefix, key) = ("*".to_owned(), "on-unmet".to_owned());
    let request = GetPolicy {
        prefix: prefix.clone(),
        query: PolicyPreviewQuery::default(),
    };
    let policy = try_request(client, region, request, REQUEST_TIMEOUT).await?;
    if !policy.set.contains_key(&key) {
        let body = PolicyValues::from([(key, "accept".into())]);
        try_request(client, region, SetPolicy { prefix, body }, PROBE_TIMEOUT).await?;
    }
    Some(())
}

/// Commits a test write, retrying until it succeeds.
async fn probe(client: &reqwest::Client, region: &Region) -> Probe {
    loop {
        if let Some(probe) = try_request(client, region, ProbeWrites {}, PROBE_TIMEOUT).await {
            return probe;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Assigns a map location to each region without one. Ignores errors: only the map is affected.
async fn assign_locations(clients: &Clients, plan: &Plan) {
    let first = &plan.regions[0];
    let client = clients.for_region(first);
    let Some(report) = try_request(client, first, GetStatus {}, REQUEST_TIMEOUT).await else {
        return;
    };
    for (region, location) in plan.regions.iter().zip(MAP_LOCATIONS) {
        // `place` is the region's location on the map.
        if region_status(&report.status, region).is_some_and(|entry| entry.place.is_none()) {
            let name = region.name.clone();
            let body = PlaceRequest {
                place: location.to_owned(),
            };
            let request = PutRegionLocation { name, body };
            try_request(client, first, request, REQUEST_TIMEOUT).await;
        }
    }
}

/// Sends a request to `region` and decodes the response. Returns `None` on any error.
async fn try_request<E: Endpoint<Response: DeserializeOwned>>(
    client: &reqwest::Client,
    region: &Region,
    request: E,
    timeout: Duration,
) -> Option<E::Response> {
    let url = format!("{}{}", region.url(), request.target());
    let mut builder = client.request(E::METHOD, url).timeout(timeout);
    if let Some(body) = request.body() {
        builder = builder.json(body);
    }
    let response = builder.send().await.ok()?.error_for_status().ok()?;
    response.json().await.ok()
}
