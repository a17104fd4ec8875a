//! Waits for the region's turn, and fails with the reason if it does not come.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::time::{Instant, sleep};

use crate::agent::connector::Connector;
use crate::agent::rollout_hook::facts::{self, reason};
use crate::agent::rollout_hook::rule::{self, Cluster, History, Release, TurnSeconds};
use crate::api::endpoints::{EndMaintenance, StartMaintenance};
use crate::api::types::{EndMaintenanceQuery, Maintenance, MaintenanceRequest, TurnQuery};
use crate::client::{Client, Failure, print};
use crate::model::rollout::{Endpoint, NodeReport, turn_revision};
use crate::util::clock::wall_ms;
use crate::util::terminal::escape_line;

/// The environment variable that contains the [`Release`] as JSON.
pub const VARIABLE: &str = "RESTART_TURN";
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long the hook tries to get a turn. Together with the drain, this is less than Helm's default
/// timeout of five minutes, so that no turn starts after Helm has given up.
const MAX_WAIT: Duration = Duration::from_secs(215);

enum Outcome {
    Proceed(&'static str),
    /// The reason, and the next step.
    Refuse(String, String),
    /// The running nodes belong to this region, and not to the release's.
    WrongRegion(String),
}

struct Hook<'a> {
    release: Release,
    connector: &'a dyn Connector,
    history: History,
    /// The value of `restarts.skipTurn` that would cover this change.
    skip_value: String,
}

impl Hook<'_> {
    /// Makes one attempt to get the turn. An error is a reason to wait and try again.
    async fn attempt(&mut self) -> anyhow::Result<Outcome> {
        let (release, region) = (&self.release, &self.release.region);
        let workload = facts::workload(release, wall_ms() / 1000).await?;
        if workload.is_none()
            && let Some(old) = facts::owned_stateful_set(release).await?
        {
            return Ok(refuse_rename(release, &old));
        }
        let mut nodes = facts::nodes(&facts::members(release)).await?;
        if let Some(actual) = rule::other_region(release, &nodes) {
            return Ok(Outcome::WrongRegion(actual.to_owned()));
        }
        if rule::is_skipped(release, workload.as_ref(), &nodes) {
            return Ok(Outcome::Proceed("restarts.skipTurn covers this change"));
        }
        self.skip_value = rule::skip_value(release, workload.as_ref(), &nodes);
        if let Some(exemption) = rule::exemption(release, workload.as_ref(), &nodes) {
            let is_change = workload.as_ref().is_some_and(|live| !live.has(release));
            let seen = if nodes.is_empty() {
                None
            } else {
                self.cluster(&nodes).await.ok()
            };
            // An exempt region proceeds even if it cannot read the cluster's status.
            let Some((cluster, client)) = seen else {
                return Ok(Outcome::Proceed(exemption));
            };
            // Several failed regions lose their exemption, and take turns below.
            if !is_change || !cluster.is_one_of_several_failed(region) {
                self.end_turn(&cluster, &client, |it| it != release.revision())
                    .await;
                return Ok(Outcome::Proceed(exemption));
            }
        }
        if rule::has_lost_writes(&nodes) {
            let slot = self.check_slot(&nodes[0]).await;
            slot.context("no write has been possible for ten minutes, or the log has halted")?;
            return Ok(Outcome::Proceed(
                "no write is possible, and this region is next in the fixed order",
            ));
        }
        let is_down = workload
            .as_ref()
            .is_some_and(|live| live.down_seconds.is_some());
        let failure = if is_down {
            "this region is down, and needs a turn until it has been down for ten minutes"
        } else {
            "failed to read the cluster's status with the token in cluster.adminTokenSecret or jobs.tokenSecret"
        };
        let (cluster, client) = self.cluster(&nodes).await.context(failure)?;
        if matches!(&cluster.regions[..], [only] if only.name == *region) {
            return Ok(Outcome::Proceed("there is no other region"));
        }
        // Deleting the StatefulSet is the remedy for a rejected change of an immutable field.
        for node in nodes.iter_mut().filter(|_| workload.is_none()) {
            node.rejected = None;
        }
        if let Some(refusal) = rule::refusal(release, &cluster, &nodes) {
            self.end_turn(&cluster, &client, |_| true).await;
            return Ok(Outcome::Refuse(
                refusal,
                self.or_skip("resolve that and sync again"),
            ));
        }
        self.history.see(&cluster);
        if let Some(obstacle) = rule::obstacle(region, &cluster) {
            bail!(obstacle);
        }
        if let Some(change) = self.history.newer_change(region, &cluster) {
            return Ok(Outcome::Refuse(
                format!("{change}, so this change may be outdated"),
                "repeat the command with the latest values".to_owned(),
            ));
        }
        let restarts = workload.is_none_or(|live| live.pods != release.pods);
        self.take_turn(cluster, &client, &nodes, restarts).await?;
        Ok(Outcome::Proceed("it is this region's turn"))
    }

    /// Adds the way to skip the turn to the `next_step` of a failure.
    fn or_skip(&self, next_step: &str) -> String {
        format!(
            "{next_step}; to change only this region without a turn, set the chart value restarts.skipTurn={}",
            self.skip_value
        )
    }

    async fn cluster(&self, nodes: &[NodeReport]) -> anyhow::Result<(Cluster, Client)> {
        facts::cluster(&self.release, self.connector, nodes).await
    }

    /// Fails unless the other regions serve pulls and this region's time slot is open.
    async fn check_slot(&self, node: &NodeReport) -> anyhow::Result<()> {
        facts::check_others_serve(&self.release.region, self.connector, node).await?;
        let minutes =
            rule::seconds_until_slot(&self.release.region, node, wall_ms() / 1000).div_ceil(60);
        ensure!(
            minutes == 0,
            "the regions go in a fixed order, and this one is next in {minutes} min"
        );
        Ok(())
    }

    /// Starts the turn, lets the clients move, and checks that nothing has gone wrong meanwhile.
    async fn take_turn(
        &self,
        cluster: Cluster,
        client: &Client,
        nodes: &[NodeReport],
        restarts: bool,
    ) -> anyhow::Result<()> {
        let region = &self.release.region;
        let TurnSeconds { wait, length } = rule::turn_seconds(restarts, nodes);
        let held: Option<Maintenance> = match cluster.maintenance {
            // An operator's maintenance keeps the other regions waiting too, and is left as it is.
            Some(own) if turn_revision(&own.id, region).is_none() => {
                ensure!(
                    own.seconds_left >= length,
                    "this region's maintenance is about to end"
                );
                Some(own)
            }
            _ => {
                let request = StartMaintenance {
                    query: TurnQuery {
                        turn: Some(self.release.revision()),
                        drain: Some(restarts),
                    },
                    body: MaintenanceRequest {
                        region: region.clone(),
                        seconds: Some(length),
                    },
                };
                let started = client.send(request).await.map_err(reason)?;
                started.map(|started| started.value)
            }
        };
        if nodes
            .iter()
            .any(|it| it.lacks_url && it.regions.get(region) != Some(&Endpoint::Witness))
        {
            print(
                "warning: the nodes cannot reach the region's own external URL, so a broken route \
                 will not stop this rollout\n",
            )
            .map_err(reason)?;
        }
        for check in BTreeSet::from_iter(nodes.iter().flat_map(|it| &it.rollout.not_tested)) {
            print(&format!("not tested: {}\n", escape_line(check))).map_err(reason)?;
        }
        print(&format!("waiting: the change starts in {wait} s\n")).map_err(reason)?;
        sleep(Duration::from_secs(wait)).await;
        let (cluster, client) = self.cluster(nodes).await?;
        let is_held = held
            .zip(cluster.maintenance.as_ref())
            .is_some_and(|(held, current)| held.id == current.id);
        ensure!(is_held, "the region's turn was ended");
        if let Some(obstacle) = rule::obstacle(region, &cluster) {
            self.end_turn(&cluster, &client, |_| true).await;
            bail!(obstacle);
        }
        Ok(())
    }

    /// Ends the region's turn if its revision is not going to be applied.
    async fn end_turn(
        &self,
        cluster: &Cluster,
        client: &Client,
        is_obsolete: impl Fn(&str) -> bool,
    ) {
        if let Some(Maintenance { id, .. }) = &cluster.maintenance
            && turn_revision(id, &self.release.region).is_some_and(is_obsolete)
        {
            let query = EndMaintenanceQuery {
                id: Some(id.clone()),
            };
            // A failure is ignored, because the turn then expires by itself.
            let _ = client.send(EndMaintenance { query }).await;
        }
    }
}

/// A StatefulSet's name is part of the names of its volumes, so a renamed one starts with empty ones.
fn refuse_rename(release: &Release, old: &str) -> Outcome {
    let Release {
        namespace,
        stateful_set,
        ..
    } = release;
    Outcome::Refuse(
        format!(
            "the new values rename the StatefulSet {old} to {stateful_set}, which would abandon its volumes"
        ),
        format!(
            "restore nameOverride and fullnameOverride; to rename it deliberately, run `kubectl -n {namespace} delete \
             statefulset {old}` in one region at a time, sync again, and replace that region with `roadstead region replace`"
        ),
    )
}

fn wrong_region(release: &Release, actual: &str) -> Failure {
    let Release {
        namespace, region, ..
    } = release;
    Failure::other(
        format!(
            "the values set cluster.region={region}, but the nodes in namespace {namespace} belong \
             to region {actual}; nothing was changed"
        ),
        format!("use the Kubernetes context of {region}, or set cluster.region={actual}"),
    )
}

/// Runs the hook. Success tells Helm to apply `release` to this region.
pub async fn run(release: String, connector: &dyn Connector) -> Result<(), Failure> {
    let release: Release = serde_json::from_str(&release)
        .map_err(|error| Failure::failed(&format!("parse {VARIABLE}"), &error))?;
    let mut hook = Hook {
        history: History::new(wall_ms() / 1000),
        skip_value: rule::skip_value(&release, None, &[]),
        release,
        connector,
    };
    let (deadline, mut last) = (Instant::now() + MAX_WAIT, String::new());
    let (reason, next_step) = loop {
        let obstacle = match hook.attempt().await {
            Ok(Outcome::Proceed(result)) => return print(&format!("done: {result}\n")),
            Ok(Outcome::Refuse(reason, next_step)) => break (reason, next_step),
            Ok(Outcome::WrongRegion(actual)) => return Err(wrong_region(&hook.release, &actual)),
            Err(obstacle) => format!("{obstacle:#}"),
        };
        if obstacle != last {
            print(&format!("waiting: {}\n", escape_line(&obstacle)))?;
        }
        last = obstacle;
        sleep(POLL_INTERVAL).await;
        if Instant::now() >= deadline {
            let next_step = "repeat the command, and check `roadstead status` if the reason stays the same for ten minutes";
            break (
                format!("its turn has not come yet: {last}"),
                hook.or_skip(next_step),
            );
        }
    };
    let region = &hook.release.region;
    Err(Failure::other(
        format!("region {region} keeps its old version: {reason}"),
        next_step,
    ))
}
