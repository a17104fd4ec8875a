//! Grows a cluster from two regions to five and shrinks it again, under load through HAProxy.

use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{Balancer, TIMEOUT, TRUSTED, uploads_go_to};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, run_async};
use crate::harness::load::Load;
use crate::harness::wait::eventually;

/// The newest region is the nearest one, so it gets all requests as soon as its health checks pass.
const NEAREST_FIRST: [usize; 5] = [4, 3, 2, 0, 1];
const BACKENDS: [&str; 4] = ["fresh", "serving", "pulls", "pushes"];
/// Placement ranks the regions by repository, so one repository could hide an omitted region.
const REPOSITORIES: usize = 8;

/// Extends the manual's configuration to five regions, and adds a socket for HAProxy's commands.
fn with_five_regions(config: &str, cluster: &Cluster, socket: &Path) -> String {
    let mut edited = format!("global\n stats socket {} level admin\n", socket.display());
    for line in config.lines() {
        let words = Vec::from_iter(line.split_whitespace());
        let (template, regions) = match words[..] {
            ["server" | "use-server", "r1", ..] => (0, &NEAREST_FIRST[..1]),
            ["server" | "use-server", "r2", ..] => (1, &NEAREST_FIRST[1..]),
            ["server" | "use-server", "r3", ..] => continue,
            _ => {
                edited += &format!("{line}\n");
                continue;
            }
        };
        for &i in regions {
            let line = line.replace(cluster.name(template), cluster.name(i));
            edited += &line.replace(&cluster.registry(template), &cluster.registry(i));
            edited += "\n";
        }
    }
    edited
}

async fn haproxy_command(socket: &Path, command: &str) -> String {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    let line = format!("{command}\n");
    stream.write_all(line.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Sends no new requests to `region`, and lets those in progress finish.
async fn take_out(socket: &Path, region: &str) {
    for (backend, state) in BACKENDS
        .into_iter()
        .zip(["maint", "maint", "drain", "drain"])
    {
        let command = format!("set server {backend}/{region} state {state}");
        assert_eq!(haproxy_command(socket, &command).await.trim(), "");
    }
}

async fn run(cluster: &Cluster, line: &str) {
    let line = format!("{line} --server {}", cluster.registry(0));
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert!(output.status.success(), "{line}: {}", output_text(&output));
}

/// Waits until `status` says that region `i` has everything, and pulls all of it there while the
/// region is cut off and the load continues through `balancer`.
async fn serves_everything_alone(
    cluster: &Cluster,
    i: usize,
    load: &Load,
    balancer: &Balancer,
    earlier: &[(String, Image)],
) {
    // No region has everything while pushes keep arriving.
    load.take_out_of_service(0).await;
    let pushed = load.acknowledged();
    let name = cluster.name(i);
    eventually(&format!("{name} has everything"), TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let mut regions = status["regions"].as_array()?.iter();
        let region = regions.find(|region| region["name"] == name)?;
        (region["share"]["ratio"] == 1.0).then_some(())
    })
    .await;
    cluster.partition(i);
    send_through(load, balancer);
    let client = cluster.client(i);
    assert_eq!(pushed.pull_all(&client).await, [""; 0], "{name}");
    for (repository, image) in earlier {
        client.pull(repository, "v1", image).await.unwrap();
    }
    load.wait_for_pushes(3).await;
    cluster.heal();
    cluster.wait_ready(TIMEOUT).await;
}

fn send_through(load: &Load, balancer: &Balancer) {
    let address = balancer.address.to_string();
    load.send_to(0, Client::new(&address), address);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_regions_become_five_and_two_again_without_a_failed_request() {
    let mut cluster = Cluster::start_with(2, &TRUSTED).await;
    cluster.allow_error("permanently removed");
    let mut earlier = Vec::new();
    for n in 0..REPOSITORIES {
        let repository = format!("team{n}/app");
        let image = Image::small(&repository);
        let pushed = cluster.client(0).push(&repository, "v1", &image).await;
        assert_eq!(pushed.unwrap(), 201);
        earlier.push((repository, image));
    }
    for (name, role) in [("r3", "voter"), ("r4", "learner"), ("r5", "learner")] {
        cluster.add_stopped(name, role).await;
    }
    let socket = cluster.dir().join("haproxy.sock");
    let edit = |config: String| with_five_regions(&config, &cluster, &socket);
    let balancer = Balancer::edited_haproxy(&cluster, edit).await;
    eventually("HAProxy has checked each region", TIMEOUT, || async {
        let servers = haproxy_command(&socket, "show stat -1 4 -1").await;
        (servers.matches(",DOWN,").count() == 3 * BACKENDS.len()).then_some(())
    })
    .await;
    let shared = Client::new(&balancer.address.to_string());
    let load = Load::start(1);
    send_through(&load, &balancer);
    load.wait_for_pushes(10).await;

    for i in 2..5 {
        cluster.run(i);
        let wait = format!("status --wait-healthy --regions {} --timeout 2m", i + 1);
        run(&cluster, &wait).await;
        uploads_go_to(&shared, cluster.name(i)).await;
        load.wait_for_pushes(10).await;
    }

    // A client's request in a region that is being cut off would fail, so r5 serves them meanwhile.
    serves_everything_alone(&cluster, 3, &load, &balancer, &earlier).await;
    for (i, next) in [(4, "r4"), (3, "r3"), (2, "r1")] {
        let name = cluster.name(i).to_owned();
        // The next region may have just returned from its partition.
        eventually("the other regions pass their checks", TIMEOUT, || async {
            let servers = haproxy_command(&socket, "show stat -1 4 -1").await;
            let mut lines = servers.lines();
            let is_next = |line: &str| line.split(',').nth(1) == Some(next);
            lines
                .all(|line| !is_next(line) || line.contains(",UP,"))
                .then_some(())
        })
        .await;
        take_out(&socket, &name).await;
        uploads_go_to(&shared, next).await;
        if i == 4 {
            serves_everything_alone(&cluster, i, &load, &balancer, &earlier).await;
        }
        let remove = format!("region remove {name} --grace 5s --timeout 2m");
        run(&cluster, &remove).await;
        cluster.wait_for_exit(i, Duration::from_secs(30)).await;
        load.wait_for_pushes(10).await;
    }

    let report = load.finish().await;
    assert_eq!(report.failed, [""; 0]);
    assert!(report.pulls > 0);
    cluster.wait_members(&[0, 1], TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.partition(1);
    for i in 0..2 {
        assert_eq!(report.pull_all(&cluster.client(i)).await, [""; 0]);
    }
}
