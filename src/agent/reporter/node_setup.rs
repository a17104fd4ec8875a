//! Describes how the cluster's nodes pull: their addresses and their pull secrets.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::Value;

use crate::agent::connector::Connector;
use crate::agent::containerd::RuntimeConfig;
use crate::agent::kubernetes::api_server::ApiServer;
use crate::agent::kubernetes::lease;
use crate::agent::kubernetes::listing::{Listing, PULL_SECRET};
use crate::agent::kubernetes::survey::Nodes;
use crate::agent::observation::Observation;
use crate::agent::paths::STEP_TIMEOUT;
use crate::auth::{CI_USERNAME, unverified_claims};
use crate::client::{Client, Credential, eprint};
use crate::model::consumer::{NodeSetup, SecretProblem};
use crate::model::node_survey::{Files, NodeSurvey};
use crate::transfer::reference::{ImagePath, split_host};
use crate::util::clock::wall_ms;

/// A pull secret of this age gets a warning, because the refresher has missed four runs.
const MAX_SECRET_AGE_SECONDS: u64 = 3600;
const MAX_PROBLEMS: usize = 20;
const CONCURRENCY: usize = 16;
/// The chart sets this environment variable for `nodes.externalFailover`.
const EXTERNAL_FAILOVER_VARIABLE: &str = "CHART_EXTERNAL_FAILOVER";

/// What the operator declares about the nodes.
pub struct NodeDeclarations {
    /// Whether the nodes fail over to every server. `None` if that is unknown.
    pub fails_over: Option<bool>,
    /// The other registries for whose images the nodes try every server.
    pub mirrors: Vec<String>,
    /// Whether the reporter connects from the same address as the nodes.
    pub shares_network: bool,
    /// The namespaces that have a refreshed pull secret.
    pub pull_secrets: Vec<String>,
}

/// Returns whether the reference names the host of `url`.
fn is_on(image: &str, url: &str) -> bool {
    split_host(image)
        .0
        .zip(url.rsplit("://").next())
        .is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
}

/// Returns the token in a refreshed pull secret.
fn token_of(secret: &Value) -> Option<String> {
    let config: Value = serde_json::from_slice(
        &STANDARD
            .decode(secret["data"][".dockerconfigjson"].as_str()?)
            .ok()?,
    )
    .ok()?;
    Some(
        config["auths"].as_object()?.values().next()?["password"]
            .as_str()?
            .to_owned(),
    )
}

/// Returns whether the first region that responds refuses `token` for the repository of `image`.
async fn is_refused(client: &Client, token: &str, image: Option<ImagePath>) -> bool {
    let client = client.clone().with_credential(Credential::User {
        name: CI_USERNAME.to_owned(),
        password: token.into(),
    });
    let path = image.map_or(String::new(), |it| {
        format!("{}/tags/list?n=1", it.repository)
    });
    let requests = client.servers().iter().map(|server| {
        client
            .request(Method::GET, &format!("{server}/v2/{path}"))
            .timeout(STEP_TIMEOUT)
            .send()
    });
    futures_util::future::select_ok(requests)
        .await
        .is_ok_and(|(response, _)| matches!(response.status().as_u16(), 401 | 403))
}

/// Returns what is wrong with a Secret, and whether that stops pulls.
async fn check_secret(
    secret: &Value,
    client: &Client,
    image: Option<ImagePath>,
) -> Option<(&'static str, bool)> {
    let Some(token) = token_of(secret) else {
        return Some(("is missing", true));
    };
    let (claims, now) = (
        unverified_claims(&token).unwrap_or_default(),
        wall_ms() / 1000,
    );
    if claims["exp"].as_u64() <= Some(now) {
        Some(("has expired", true))
    } else if is_refused(client, &token, image).await {
        Some((
            "is refused; check the CI identity and its grants, and set report.hostNetwork if it has a network rule",
            true,
        ))
    } else {
        (claims["iat"].as_u64() < now.checked_sub(MAX_SECRET_AGE_SECONDS))
            .then_some(("has not been refreshed for an hour", false))
    }
}

fn is_failover_external() -> bool {
    std::env::var_os(EXTERNAL_FAILOVER_VARIABLE).is_some()
}

/// Judges the nodes by their installers. Returns `None` if the chart runs none.
async fn survey_nodes(kubernetes: &ApiServer, listing: &Listing) -> anyhow::Result<Option<Nodes>> {
    let namespace = ApiServer::own_namespace()?;
    if !kubernetes.has_installer(&namespace).await? {
        return Ok(None);
    }
    // The agent's Role may not allow this. The nodes are then unknown.
    let observations = lease::read_all(kubernetes).await.unwrap_or_else(|error| {
        eprint(&format!(
            "warning: failed to read what the installers observe: {error:#}\n"
        ));
        BTreeMap::new()
    });
    let mut nodes = listing.inventory.survey(&namespace, observations);
    if is_failover_external() {
        nodes.declare_read();
    }
    Ok(Some(nodes))
}

/// What a reporter knows about the nodes.
pub struct NodeFacts {
    pub setup: NodeSetup,
    /// `None` if no installer runs, so that the declarations apply to all nodes.
    nodes: Option<Nodes>,
}

impl NodeFacts {
    /// Returns the worst state among the `named` nodes, or among all if none is named.
    pub fn files(&self, named: &BTreeSet<String>) -> Files {
        self.nodes
            .as_ref()
            .map_or(Files::Read, |it| it.files(named))
    }

    /// Returns why `server` is no path for the nodes, whatever the reporter's own probe finds.
    pub fn connection_error(&self, server: &str) -> Option<String> {
        let count = self.nodes.as_ref()?.count_unconnected(server);
        (count > 0).then(|| format!("connection: it fails on {count} node(s)"))
    }
}

impl NodeDeclarations {
    /// Describes how the nodes pull, or returns `None` if that is unknown. `hosts` are the URLs of
    /// the registry's other names.
    pub(super) async fn describe(
        &self,
        kubernetes: Option<&ApiServer>,
        client: &Client,
        connector: &dyn Connector,
        hosts: &[String],
        listing: &Listing,
    ) -> Option<NodeFacts> {
        let fails_over = self.fails_over?;
        let is_named = |url: &&String| listing.images.iter().any(|image| is_on(image, url));
        let mut named = BTreeSet::from_iter(
            hosts
                .iter()
                .chain(client.servers())
                .filter(is_named)
                .cloned(),
        );
        if named.is_empty() {
            named.extend(hosts.iter().cloned());
        }
        let (mut pull_secrets, mut nodes) = (Vec::new(), None);
        if let Some(kubernetes) = kubernetes {
            if fails_over {
                nodes = survey_nodes(kubernetes, listing).await.ok()?;
            }
            let check = async |namespace: String| {
                let mut images = listing.secret_users.get(&namespace).into_iter().flatten();
                let image = images
                    .find(|image| named.iter().any(|url| is_on(image, url)))
                    .and_then(|image| split_host(image).1.parse().ok());
                let path = format!("api/v1/namespaces/{namespace}/secrets/{PULL_SECRET}");
                let (problem, stops_pulls) =
                    match kubernetes.call(Method::GET, &path, &Value::Null).await {
                        Ok(secret) => check_secret(&secret, client, image).await?,
                        Err(_) => ("cannot be read; check that the namespace exists", false),
                    };
                Some(SecretProblem {
                    namespace,
                    problem: problem.to_owned(),
                    stops_pulls,
                })
            };
            pull_secrets = stream::iter(self.pull_secrets.clone())
                .map(check)
                .buffered(CONCURRENCY)
                .filter_map(std::future::ready)
                .collect()
                .await;
            // Problems that stop pulls come first, so that the limit does not drop them.
            pull_secrets.sort_by_key(|it: &SecretProblem| !it.stops_pulls);
            pull_secrets.truncate(MAX_PROBLEMS);
        }
        let servers = client
            .servers()
            .iter()
            .filter(|_| fails_over)
            .cloned()
            .collect();
        // The chart configures the nodes only for `hosts`.
        let is_unlisted = |url: &&String| fails_over && !hosts.is_empty() && !hosts.contains(url);
        let is_own = |image: &str| named.iter().any(|url| is_on(image, url));
        let users = listing.containers.nodes_running(is_own);
        let mut survey = nodes
            .as_ref()
            .map(|it| it.summarize(&users, client.servers()));
        // A declaration must not look like an observation.
        if let Some(survey) = survey.as_mut().filter(|_| is_failover_external()) {
            survey.counts = None;
        }
        if self.shares_network && survey.as_ref().is_none_or(|it| it.sources.is_empty()) {
            let http = connector.runtime_http().ok()?;
            let own = Observation::make(RuntimeConfig::Hidden, &http, client.servers()).await;
            let sources = own
                .sources
                .into_iter()
                .map(|(server, it)| (server, [it].into()));
            survey.get_or_insert_with(NodeSurvey::default).sources = sources.collect();
        }
        let setup = NodeSetup {
            servers,
            unlisted: named.iter().filter(is_unlisted).cloned().collect(),
            hosts: named,
            mirrors: self.mirrors.iter().cloned().collect(),
            address: None,
            pull_secrets,
            survey,
        };
        Some(NodeFacts { setup, nodes })
    }
}
