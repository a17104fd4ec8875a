//! Runs a list of authentication scenarios with each real client, first on three regions and then
//! on the last surviving one.
//!
//! Accounts are created in the first region, pushes go to the second, and pulls use the third.

mod builders;
mod clients;
mod commands;
mod logins;
mod scenarios;
mod trial;

use std::time::{Duration, Instant};

use clients::{Client, Helm};
use logins::Logins;
use scenarios::ClusterState;
use trial::{Fixture, Trial};

use crate::harness::cluster::Cluster;
use crate::harness::containerd::Containerd;
use crate::harness::daemons::Docker;
use crate::harness::tools::{Crane, Engine, Oras, Regctl, Skopeo};

/// Runs the scenarios that apply to the given cluster state, and returns the failures.
fn run_scenarios(trial: &Trial<'_>, cluster_state: &ClusterState) -> Vec<String> {
    let mut failed = Vec::new();
    let name = trial.client.name();
    let suffix = match cluster_state {
        ClusterState::Isolated => ", one region left",
        _ => "",
    };
    for scenario in scenarios::SCENARIOS {
        if scenario.cluster_state != ClusterState::Any && scenario.cluster_state != *cluster_state {
            continue;
        }
        let started = Instant::now();
        let result = (scenario.check)(trial);
        let label = format!("{name}{suffix}: {}", scenario.name);
        let took = started.elapsed();
        match result {
            Ok(()) => println!("credentials: {label}: ok ({took:.1?})"),
            Err(error) => {
                println!("credentials: {label}: FAILED ({took:.1?})");
                failed.push(format!("{label}: {error}"));
            }
        }
    }
    failed
}

async fn check_all_scenarios(client: &dyn Client) {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let fixture = Fixture::make(&cluster);
    let initial_login = trial::login(client, &cluster.registry(1), &fixture.robot).expect("login");
    let healthy = Trial {
        cluster: &cluster,
        client,
        push_region: 1,
        pull_region: 2,
        fixture: &fixture,
        initial_login: &initial_login,
        initial_login_region: 1,
    };
    for repository in ["team/app", "pub/app"] {
        healthy
            .push(&initial_login, &fixture.app, repository)
            .expect("push");
    }
    let mut failed = run_scenarios(&healthy, &ClusterState::AllRegions);
    let logins = Logins::begin(&cluster, &fixture, client).await;
    cluster.wait_healthy(Duration::from_secs(60)).await;
    cluster.kill(0);
    failed.extend(logins.finish());
    cluster.kill(1);
    let isolated = Trial {
        cluster: &cluster,
        client,
        push_region: 2,
        pull_region: 2,
        fixture: &fixture,
        initial_login: &initial_login,
        initial_login_region: 1,
    };
    failed.extend(run_scenarios(&isolated, &ClusterState::Isolated));
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Tests every credential type across a failover, with a new cluster for each client.
async fn check_login_failover(clients: &[&dyn Client]) {
    let mut failed = Vec::new();
    for client in clients {
        let mut cluster = Cluster::start_with_accounts(3, &[]).await;
        let fixture = Fixture::make(&cluster);
        let logins = Logins::begin(&cluster, &fixture, *client).await;
        cluster.wait_healthy(Duration::from_secs(60)).await;
        cluster.kill(0);
        failed.extend(logins.finish());
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn buildah_and_regctl_logins_survive_failover() {
    check_login_failover(&[&Engine("buildah"), &Regctl]).await;
}

#[ignore = "they take minutes to build: just long clients"]
#[tokio::test(flavor = "multi_thread")]
async fn builder_signer_and_runtime_logins_survive_failover() {
    let clients = builders::start_all().await;
    let clients: Vec<&dyn Client> = clients.iter().map(AsRef::as_ref).collect();
    check_login_failover(&clients).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_passes_auth_scenarios() {
    check_all_scenarios(&Docker::start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_passes_auth_scenarios() {
    check_all_scenarios(&Engine("podman")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn skopeo_passes_auth_scenarios() {
    check_all_scenarios(&Skopeo).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containerd_passes_auth_scenarios() {
    check_all_scenarios(&Containerd::start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crane_passes_auth_scenarios() {
    check_all_scenarios(&Crane).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oras_passes_auth_scenarios() {
    check_all_scenarios(&Oras).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn helm_passes_auth_scenarios() {
    check_all_scenarios(&Helm::new()).await;
}
