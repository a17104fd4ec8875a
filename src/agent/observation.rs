//! What an installer observes on its node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::agent::containerd::{Release, RuntimeConfig};
use crate::model::node_survey::{CLIENT_HEADER, Files, NodeLogin};
use crate::net::probe::{self, Identity, ProbeFailure};
use crate::util::http_client::describe_error;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    pub config: RuntimeConfig,
    /// Whether each release of containerd would read the files. Installers of 0.8.0 leave it out.
    pub releases: BTreeMap<Release, Files>,
    /// The address that each server sees from the node. `None` stands for a trusted proxy.
    pub sources: BTreeMap<String, Option<IpAddr>>,
    /// The servers to which the node cannot connect.
    pub unreachable: BTreeSet<String>,
    /// `None` unless the node logs in to the mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<NodeLogin>,
}

impl Observation {
    /// Requests a health check from each server, which responds with the address that it sees.
    pub async fn make(
        config: RuntimeConfig,
        http: &reqwest::Client,
        servers: &[String],
    ) -> Observation {
        let mut observation = Observation {
            config,
            ..Observation::default()
        };
        let results = join_all(servers.iter().map(|server| check(http, server))).await;
        for (server, result) in servers.iter().zip(results) {
            match result {
                Ok(identity) => {
                    if let Some(header) = identity.headers.get(CLIENT_HEADER)
                        && let Ok(source) = header.to_str()
                    {
                        observation
                            .sources
                            .insert(server.clone(), source.parse().ok());
                    }
                }
                // The node may trust a CA that this Pod does not know.
                Err(failure) if failure.has_unknown_ca() => {}
                Err(_) => drop(observation.unreachable.insert(server.clone())),
            }
        }
        observation
    }
}

async fn check(http: &reqwest::Client, server: &str) -> Result<Identity, ProbeFailure> {
    let connect = || {
        let request = http.get(format!("{server}/healthz")).timeout(TIMEOUT);
        probe::connect(request, describe_error)
    };
    // One lost packet must not mark the server as unreachable until the next observation.
    match connect().await {
        Err(_) => connect().await,
        identity => identity,
    }
}
