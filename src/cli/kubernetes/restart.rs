//! The chart's jobs that restart regions one at a time. A region's *turn* is a maintenance, which
//! starts before its Pods are replaced and ends when they have caught up.
//!
//! The jobs run `roadstead version` with [`VARIABLE`] set, so that they succeed with an older image.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::agent::api_server::ApiServer;
use crate::api::types::{Maintenance, MaintenanceRequest, Region, State, Status};
use crate::cli::connection::{Client, Connection};
use crate::cli::output::{self, Failure};
use crate::util::terminal::escape_line;

pub const VARIABLE: &str = "RESTART_TURN";
const MAINTENANCE: &str = "/api/v1/maintenance";
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// With `DRAIN_TIME`, less than Helm's timeout, so that no turn starts after Helm has given up.
const MAX_WAIT: Duration = Duration::from_secs(200);
/// Load balancers and DNS caches need this long to move the clients.
const DRAIN_TIME: Duration = Duration::from_secs(60);
const TURN_LENGTH: Duration = Duration::from_secs(1800);
/// The number of consecutive observations that tell a lost quorum from a slow response.
const QUORUM_OBSERVATIONS: u32 = 5;

#[derive(Default, Deserialize)]
struct Turn {
    is_end: bool,
    region: String,
    namespace: String,
    stateful_set: String,
    /// The hash of the new Pod template.
    revision: String,
    /// Whether the job's token works only if the running Pods have mounted it.
    uses_installer: bool,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_back(region: &Region) -> bool {
    region.catching_up.is_none()
        && region
            .nodes
            .iter()
            .all(|node| node.state != State::Unreachable)
}

fn has_quorum(status: &Status) -> bool {
    let voters = status.regions.iter().filter(|region| region.role.votes());
    status.writable
        || 2 * voters
            .clone()
            .filter(|region| region.active_node_state() != State::Unreachable)
            .count()
            > voters.count()
}

fn reason(failure: Failure) -> anyhow::Error {
    anyhow!("{}", failure.message())
}

impl Turn {
    fn is_wanted(&self, set: &Value) -> bool {
        set["spec"]["template"]["metadata"]["annotations"]["checksum/pod"] == self.revision
    }

    /// Returns why a region with this StatefulSet and these ControllerRevisions needs no turn.
    fn exemption(&self, set: &Value, revisions: &Value) -> Option<&'static str> {
        let pod = &set["spec"]["template"]["spec"];
        let earlier = items(&revisions["items"]).filter(|it| {
            it["metadata"]["ownerReferences"][0]["name"] == self.stateful_set
                && it["metadata"]["name"] != set["status"]["updateRevision"]
        });
        let previous = earlier.max_by_key(|it| it["revision"].as_u64());
        let has_volume = |name: &str| items(&pod["volumes"]).any(|volume| volume["name"] == name);
        let exemptions = [
            (set.is_null(), "this is the first install"),
            (self.is_wanted(set), "the Pods are unchanged"),
            (
                set["status"]["readyReplicas"].as_u64() < Some(1),
                "the region is already down",
            ),
            (
                pod["containers"][0]["command"][0] == "/tools/sh",
                "the region is in recovery mode",
            ),
            (
                previous.is_some_and(|it| self.is_wanted(&it["data"])),
                "this is the previous configuration",
            ),
            (
                self.uses_installer && !has_volume("admin-token"),
                "the running Pods have no administrator token",
            ),
        ];
        exemptions
            .into_iter()
            .find(|(applies, _)| *applies)
            .map(|(_, reason)| reason)
    }
}

/// One of the two jobs. Each attempt returns its result, or fails with what it is waiting for.
struct Job {
    turn: Turn,
    connection: Connection,
    without_quorum: u32,
}

impl Job {
    async fn read(&self, resource: &str) -> anyhow::Result<Value> {
        let server = ApiServer::in_cluster()
            .map_err(anyhow::Error::msg)?
            .ok_or(anyhow!("this is not a Pod"))?;
        server
            .call(
                Method::GET,
                &format!("apis/apps/v1/namespaces/{}/{resource}", self.turn.namespace),
                &Value::Null,
            )
            .await
    }

    async fn attempt(&mut self) -> anyhow::Result<&'static str> {
        let without_quorum = std::mem::take(&mut self.without_quorum);
        let set = self
            .read(&format!("statefulsets/{}", self.turn.stateful_set))
            .await?;
        let client = self.connection.clone().open().map_err(reason)?;
        if self.turn.is_end {
            return self.end(&set, &client).await;
        }
        if let Some(exemption) = self
            .turn
            .exemption(&set, &self.read("controllerrevisions").await?)
        {
            return Ok(exemption);
        }
        let status: Status = client.get("/api/v1/status").await.map_err(reason)?;
        if !has_quorum(&status) {
            self.without_quorum = without_quorum + 1;
            ensure!(
                self.without_quorum >= QUORUM_OBSERVATIONS,
                "most voters do not respond"
            );
            return Ok("the cluster has no quorum");
        }
        self.start(&status, &client).await
    }

    async fn start(&self, status: &Status, client: &Client) -> anyhow::Result<&'static str> {
        let (own, others): (Vec<&Region>, Vec<&Region>) = status
            .regions
            .iter()
            .partition(|region| region.name == self.turn.region);
        if others.is_empty() {
            return Ok("there is no other region");
        }
        if own.iter().all(|region| region.state == State::Unreachable) {
            return Ok("the region is already down");
        }
        if let Some(other) = others.iter().find(|region| !is_back(region)) {
            bail!("region {} is down or has not caught up", other.name);
        }
        let current: Option<Maintenance> = client.get(MAINTENANCE).await.map_err(reason)?;
        // An operator's longer maintenance is left as it is.
        if current.is_none_or(|it| {
            it.region != self.turn.region || it.seconds_left <= TURN_LENGTH.as_secs()
        }) {
            let request = MaintenanceRequest {
                region: self.turn.region.clone(),
                seconds: Some(TURN_LENGTH.as_secs()),
            };
            client
                .send::<Value>(Method::PUT, MAINTENANCE, &request)
                .await
                .map_err(reason)?;
            output::print("waiting: clients are moving to other regions\n").map_err(reason)?;
            tokio::time::sleep(DRAIN_TIME).await;
            self.confirm(client).await?;
        }
        Ok("it is this region's turn")
    }

    /// Fails if the turn has been ended, and gives it up if another region has gone down.
    async fn confirm(&self, client: &Client) -> anyhow::Result<()> {
        let status: Status = client.get("/api/v1/status").await.map_err(reason)?;
        let current: Option<Maintenance> = client.get(MAINTENANCE).await.map_err(reason)?;
        ensure!(
            current.is_some_and(|it| it.region == self.turn.region),
            "the region's maintenance was ended"
        );
        if let Some(other) = status
            .regions
            .iter()
            .find(|it| it.name != self.turn.region && !is_back(it))
        {
            client
                .call::<Value>(Method::DELETE, MAINTENANCE)
                .await
                .map_err(reason)?;
            bail!("region {} went down during the drain", other.name);
        }
        Ok(())
    }

    async fn end(&self, set: &Value, client: &Client) -> anyhow::Result<&'static str> {
        let (state, generation) = (&set["status"], &set["metadata"]["generation"]);
        ensure!(
            self.turn.is_wanted(set),
            "the StatefulSet has another version"
        );
        if *generation == 1 {
            return Ok("this is the first install");
        }
        let is_rolled_out = state["observedGeneration"] == *generation
            && state["currentRevision"] == state["updateRevision"];
        ensure!(
            is_rolled_out && state["readyReplicas"] == set["spec"]["replicas"],
            "the new Pods are not ready"
        );
        let status: Status = client.get("/api/v1/status").await.map_err(reason)?;
        ensure!(
            status
                .regions
                .iter()
                .any(|region| region.name == self.turn.region && is_back(region)),
            "the region has not caught up"
        );
        let account: Value = client.get("/api/v1/whoami").await.map_err(reason)?;
        let current: Option<Maintenance> = client.get(MAINTENANCE).await.map_err(reason)?;
        if current.is_some_and(|it| {
            it.region == self.turn.region
                && account["name"] == it.by
                && it.seconds_left <= TURN_LENGTH.as_secs()
        }) {
            client
                .call::<Value>(Method::DELETE, MAINTENANCE)
                .await
                .map_err(reason)?;
        }
        Ok("the region is back")
    }
}

pub async fn run(turn: String, connection: Connection) -> Result<(), Failure> {
    let turn: Turn = serde_json::from_str(&turn)
        .map_err(|error| Failure::failed(&format!("parse {VARIABLE}"), &error))?;
    let (limit, consequence, next_step) = if turn.is_end {
        (
            TURN_LENGTH,
            "has not finished its restart",
            "repair this region, or revert the change",
        )
    } else {
        (
            MAX_WAIT,
            "keeps its old version",
            "resolve that and sync again, or set the chart value restarts.takeTurns=false to skip the wait",
        )
    };
    let mut job = Job {
        turn,
        connection,
        without_quorum: 0,
    };
    let deadline = Instant::now() + limit;
    let mut last = String::new();
    while Instant::now() < deadline {
        let obstacle = match job.attempt().await {
            Ok(result) => return output::print(&format!("done: {result}\n")),
            Err(obstacle) => format!("{obstacle:#}"),
        };
        if obstacle != last {
            output::print(&format!("waiting: {}\n", escape_line(&obstacle)))?;
        }
        last = obstacle;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::other(
        format!("region {} {consequence}: {last}", job.turn.region),
        next_step,
    ))
}

#[test]
fn only_a_change_of_a_running_region_waits() {
    use serde_json::json;
    let set = |revision: &str, ready: u32| {
        json!({
            "spec": {"template": {"metadata": {"annotations": {"checksum/pod": revision}}}},
            "status": {"readyReplicas": ready, "updateRevision": revision},
        })
    };
    let history = [("a", "own", 1), ("b", "own", 2), ("c", "own", 3), ("a", "other", 9)].map(|(name, owner, number)| json!({"metadata": {"name": name, "ownerReferences": [{"name": owner}]}, "revision": number, "data": set(name, 0)}));
    for (wanted, live, expected) in [
        ("d", set("c", 1), None),
        ("a", set("c", 1), None),
        ("b", set("c", 1), Some("this is the previous configuration")),
        ("c", set("c", 1), Some("the Pods are unchanged")),
        ("d", set("c", 0), Some("the region is already down")),
        ("d", Value::Null, Some("this is the first install")),
    ] {
        let turn = Turn {
            revision: wanted.into(),
            stateful_set: "own".into(),
            ..Turn::default()
        };
        assert_eq!(turn.exemption(&live, &json!({"items": history})), expected);
    }
}
