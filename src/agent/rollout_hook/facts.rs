//! Reads the state of a region from Kubernetes, from its nodes and from the admin API.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::Value;

use crate::agent::connector::Connector;
use crate::agent::kubernetes::api_server::ApiServer;
use crate::agent::rollout_hook::rule::{Cluster, Release, Workload};
use crate::api::endpoints::{GetMaintenance, GetStatus};
use crate::client::{Client, Failure};
use crate::model::rollout::{Endpoint, NodeReport};
use crate::model::timestamp;
use crate::util::http_client;

const REGISTRY_PORT: u16 = 5000;
const OPS_PORT: u16 = 5020;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// No Pod becomes ready and then fails this soon after its StatefulSet is created. A StatefulSet
/// that has been down since then has therefore never been ready.
const CREATION_SECONDS: u64 = 10;

pub fn reason(failure: Failure) -> anyhow::Error {
    anyhow!("{}", failure.message())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn seconds(time: &Value) -> Option<u64> {
    Some(timestamp::parse(time.as_str()?)? / 1000)
}

/// Extracts the facts that the rules need from the JSON of a StatefulSet.
fn parse_workload(set: &Value, now: u64) -> Workload {
    let (metadata, template, status) = (&set["metadata"], &set["spec"]["template"], &set["status"]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    // Unlike a Pod's conditions, the time of the last status change also covers a missing Pod.
    let writers = items(&metadata["managedFields"]).filter(|it| it["subresource"] == "status");
    let changed_at = writers.filter_map(|it| seconds(&it["time"])).max();
    // Kubernetes omits `readyReplicas` if it is 0, and `None` also compares as less.
    let down_since = changed_at.filter(|_| status["readyReplicas"].as_u64() < Some(1));
    let was_never_ready = down_since
        .zip(seconds(&metadata["creationTimestamp"]))
        .is_some_and(|(down, created)| down <= created + CREATION_SECONDS);
    Workload {
        pods: text(&template["metadata"]["annotations"]["checksum/pod"]),
        network: text(&metadata["annotations"]["checksum/network"]),
        is_unfinished: was_never_ready || status["currentRevision"] != status["updateRevision"],
        down_seconds: down_since.map(|since| now.saturating_sub(since)),
        is_in_recovery: template["spec"]["containers"][0]["command"][0] == "/tools/sh",
        lacks_installer: !items(&template["spec"]["volumes"]).any(|it| it["name"] == "admin-token"),
    }
}

/// Reads a path below the StatefulSets of the release's namespace.
async fn read_stateful_sets(release: &Release, path: &str) -> anyhow::Result<Value> {
    let server = ApiServer::in_cluster()
        .map_err(anyhow::Error::msg)?
        .context("this is not a Pod")?;
    let path = format!(
        "apis/apps/v1/namespaces/{}/statefulsets{path}",
        release.namespace
    );
    server.call(Method::GET, &path, &Value::Null).await
}

/// Reads the region's StatefulSet. Returns `None` if it does not exist.
pub async fn workload(release: &Release, now: u64) -> anyhow::Result<Option<Workload>> {
    let set = read_stateful_sets(release, &format!("/{}", release.stateful_set)).await?;
    Ok((!set.is_null()).then(|| parse_workload(&set, now)))
}

/// Returns the name of a StatefulSet that this chart has created for the Helm release.
pub async fn owned_stateful_set(release: &Release) -> anyhow::Result<Option<String>> {
    let list = read_stateful_sets(release, "").await?;
    let owned = items(&list["items"]).find(|set| {
        // Argo CD can replace the instance label of an object, but not that of its selector.
        let instance = &set["spec"]["selector"]["matchLabels"]["app.kubernetes.io/instance"];
        let chart = set["metadata"]["labels"]["helm.sh/chart"].as_str();
        let version = chart.and_then(|it| it.strip_prefix(&release.chart)?.strip_prefix('-'));
        *instance == release.instance && version.is_some_and(|it| it.starts_with(char::is_numeric))
    });
    Ok(owned.and_then(|set| Some(set["metadata"]["name"].as_str()?.to_owned())))
}

/// Returns the headless Service, whose name and ports no value changes.
pub fn members(release: &Release) -> String {
    format!("{}-members.{}.svc", release.stateful_set, release.namespace)
}

/// Returns the reports of the nodes behind the Service `members` that respond and verify rollouts.
pub async fn nodes(members: &str) -> anyhow::Result<Vec<NodeReport>> {
    let http = &http_client::direct().timeout(REQUEST_TIMEOUT).build()?;
    let addresses = tokio::net::lookup_host((members, OPS_PORT)).await;
    let reports = addresses.into_iter().flatten().map(|address| async move {
        let response = http
            .get(format!("http://{address}/rollout"))
            .send()
            .await
            .ok()?;
        response.json::<NodeReport>().await.ok()
    });
    Ok(join_all(reports).await.into_iter().flatten().collect())
}

/// Reads the cluster's state, and returns the client that could. The configured server comes from the
/// new values, so it may not exist yet. The running nodes' addresses are the fallback.
pub async fn cluster(
    release: &Release,
    connector: &dyn Connector,
    nodes: &[NodeReport],
) -> anyhow::Result<(Cluster, Client)> {
    let read = async |client: Result<Client, Failure>| {
        let client = client?.with_timeout(REQUEST_TIMEOUT);
        let report = client.send(GetStatus {}).await?;
        // A broken arbiter is not released, and this change may be its repair.
        let arbiter = report.arbiter.filter(|arbiter| arbiter.problem.is_none());
        let cluster = Cluster {
            arbiter_holder: arbiter.and_then(|arbiter| arbiter.holder),
            has_leader: report.status.leader.is_some(),
            regions: report.status.regions,
            rollouts: report.rollouts,
            maintenance: client.send(GetMaintenance {}).await?,
        };
        Ok::<_, Failure>((cluster, client))
    };
    let result = read(connector.client()).await;
    let (Err(_), Some(node)) = (&result, nodes.first()) else {
        return result.map_err(reason);
    };
    // Call the region's own nodes if they serve the registry by plain HTTP. Otherwise use the
    // regions' URLs, but only with HTTPS, because the request carries the administrator token.
    let is_direct = !node.has_tls && node.regions.get(&release.region) != Some(&Endpoint::Witness);
    let mut servers =
        Vec::from_iter(is_direct.then(|| format!("http://{}:{REGISTRY_PORT}", members(release))));
    servers.extend(node.regions.values().filter_map(|endpoint| match endpoint {
        Endpoint::Url(url) if !is_direct && url.starts_with("https:") => Some(url.clone()),
        _ => None,
    }));
    if servers.is_empty() {
        return result.map_err(reason);
    }
    read(connector.client_for(servers))
        .await
        .or(result)
        .map_err(reason)
}

/// Fails unless every other data region serves pulls at its own URL.
pub async fn check_others_serve(
    region: &str,
    connector: &dyn Connector,
    node: &NodeReport,
) -> anyhow::Result<()> {
    let http = connector.runtime_http().map_err(reason)?;
    ensure!(
        node.regions.contains_key(region),
        "the regions are not known yet"
    );
    for (name, endpoint) in node.regions.iter().filter(|(name, _)| *name != region) {
        let url = match endpoint {
            Endpoint::Url(url) => url,
            Endpoint::Witness => continue,
            Endpoint::Unknown => bail!("the URL of region {name} is unknown"),
        };
        let failure =
            format!("region {name} does not serve pulls at {url}, or its rollout has failed");
        let request = http
            .get(format!("{url}/healthz?for=rollout"))
            .timeout(REQUEST_TIMEOUT);
        let response = request.send().await.context(failure.clone())?;
        // Any region can respond at a shared URL, which would prove nothing about this one.
        let is_own = response
            .headers()
            .get("roadstead-region")
            .is_some_and(|it| it == name);
        ensure!(is_own && response.status().is_success(), failure);
    }
    Ok(())
}

#[test]
fn an_eviction_is_not_an_unfinished_rollout() {
    // `changed` is the last status change as MM:SS, and the current time is 16:40. `expected` is
    // `is_unfinished` and `down_seconds`.
    for (case, ready, update, changed, expected) in [
        ("a Pod is ready", 1, "a", "00:02", (false, None)),
        ("the Pod was evicted", 0, "a", "15:00", (false, Some(100))),
        (
            "the Pod of a new revision is not ready",
            0,
            "b",
            "15:00",
            (true, Some(100)),
        ),
        (
            "no Pod has been ready since the creation",
            0,
            "a",
            "00:02",
            (true, Some(998)),
        ),
    ] {
        let set = serde_json::json!({
            "metadata": {"creationTimestamp": "1970-01-01T00:00:00Z", "managedFields": [
                {"time": "1970-01-01T00:16:00Z"},
                {"time": format!("1970-01-01T00:{changed}Z"), "subresource": "status"},
            ]},
            "status": {"readyReplicas": ready, "currentRevision": "a", "updateRevision": update},
        });
        let workload = parse_workload(&set, 1000);
        assert_eq!(
            (workload.is_unfinished, workload.down_seconds),
            expected,
            "{case}"
        );
    }
}
