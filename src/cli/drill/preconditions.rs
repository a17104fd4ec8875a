//! The checks that decide whether a drill can start. `drill plan` and `drill run` share them, and they
//! write nothing.

use crate::api::endpoints::GetStatus;
use crate::api::types::{ArbiterState, DrillCheck, DrillPlan, DrillRequest, StatusReport};
use crate::cli::drill::image_probe::Operation;
use crate::cli::drill::plan::{ScenarioArgs, plan};
use crate::cli::drill::probe::is_spared;
use crate::cli::drill::schedule;
use crate::cli::drill::servers::{Addresses, Server};
use crate::client::{Client, Failure};

/// Returns whether the cluster has an arbiter with which either region could take over.
pub fn has_ready_arbiter(report: &StatusReport) -> bool {
    let arbiter = report.arbiter.as_ref();
    arbiter.is_some_and(|arbiter| arbiter.state == ArbiterState::Ready)
}

/// A drill whose preconditions have been checked. They hold if no check of `plan` has failed.
pub struct Planned {
    pub plan: DrillPlan,
    /// The request that starts exactly this drill.
    pub request: DrillRequest,
    pub addresses: Addresses,
    /// One server in each region that the drill targets, except in a witness region.
    pub targets: Vec<Server>,
    /// A client for the servers through which the drill is controlled.
    pub control: Client,
    pub had_ready_arbiter: bool,
}

/// Checks the cluster, and the addresses of `client`.
pub async fn check(scope: &ScenarioArgs, client: &Client) -> Result<Planned, Failure> {
    let addresses = Addresses::find(client).await?;
    let servers = &addresses.regional;
    let regional = client.filter_servers(|url| servers.iter().any(|it| it.url == url));
    let initial = plan(&regional, &scope.request(), scope.force).await?;
    let mut survivors = servers.clone();
    survivors.retain(|it| is_spared(Operation::Push, it, &initial));
    let control = control_client(regional, &survivors, &initial);
    // The default region is the leader's, and leadership can move before the drill starts.
    let request = DrillRequest {
        region: Some(initial.region),
        ..scope.request()
    };
    let mut plan = plan(&control, &request, scope.force).await?;
    let report = control.send(GetStatus {}).await?;
    let had_ready_arbiter = has_ready_arbiter(&report);
    let status = report.status;
    if scope.interval_seconds.is_some() {
        plan.checks
            .extend(schedule::checks(&status, &report.rollouts));
    }
    let (mut targets, mut missing) = (Vec::new(), Vec::new());
    for name in [&plan.region].into_iter().chain(&plan.peer_region) {
        let mut regions = status.regions.iter();
        let has_registry = regions.any(|it| it.name == *name && it.role.serves_registry());
        match servers.iter().find(|server| server.region == *name) {
            Some(server) => targets.push(server.clone()),
            None if has_registry && plan.scenario.is_partial() => {
                missing.push(format!("the drill must measure {name}; add its URL"));
            }
            None => {}
        }
    }
    if survivors.is_empty() {
        let reason = match plan.stops_pushes {
            true => "it has only the target region; add the other region's URL",
            false => "no region in it accepts pushes during the fault; add the others' URLs",
        };
        missing.push(reason.to_owned());
    }
    let coverage = DrillCheck {
        what: "`--server` includes the regions to measure".to_owned(),
        ok: missing.is_empty(),
        detail: missing.join("; "),
    };
    plan.checks.extend([addresses.check(), coverage]);
    Ok(Planned {
        plan,
        request,
        addresses,
        targets,
        control,
        had_ready_arbiter,
    })
}

/// Narrows `client` to the `survivors`, if there are any. It prefers regions outside the target link,
/// whose calls to the link's ends are not affected by the fault.
fn control_client(client: Client, survivors: &[Server], plan: &DrillPlan) -> Client {
    if survivors.is_empty() {
        return client;
    }
    let is_on_link = |server: &Server| {
        let peer = plan.peer_region.as_ref();
        peer.is_some_and(|peer| server.region == *peer || server.region == plan.region)
    };
    let has_no_alternative = survivors.iter().all(is_on_link);
    client.filter_servers(|url| {
        let mut servers = survivors.iter();
        servers.any(|server| server.url == url && (has_no_alternative || !is_on_link(server)))
    })
}
