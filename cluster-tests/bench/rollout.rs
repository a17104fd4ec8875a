//! Benchmarks one node under a fleet of clients, with TLS and accounts.

use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;

use crate::baselines::{Baseline, NGINX};
use crate::connection::{Endpoint, blob_path};
use crate::fleet::{
    NODES, Node, count_failures, manifest_path, raise_file_limit, roll_out, rollout_image,
};
use crate::harness::admin::{fetch_bearer_token, put_policy, put_user, token};
use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::images::run_checked;
use crate::lineup::{REPOSITORY, secure_cluster_of, secure_endpoint};
use crate::load::{Until, run_clients};
use crate::usage::{cpu_seconds, family_mib, proc_status_mib};
use crate::{Testbed, median, pause, seconds};

/// Measures the memory of downloads whose clients have stopped reading.
pub fn slow_downloads(bed: &Testbed) {
    raise_file_limit();
    let bytes = random_bytes(1, 32 << 20);
    let path = blob_path(REPOSITORY, &sha256(&bytes));
    let kib_each = |endpoint: &Endpoint, pid: u32| {
        pause(Duration::from_secs(3));
        let (before, node) = (family_mib(pid), Node::new(bed, endpoint, "http/1.1"));
        let _held =
            Vec::from_iter((0..NODES).map(|_| bed.run(node.get(&path)).expect("a response")));
        pause(Duration::from_secs(4));
        (family_mib(pid) - before) * 1024.0 / f64::from(NODES)
    };
    let row = bed.beside_previous("Memory per slow download", "KiB", |binary| {
        let cluster = secure_cluster_of(bed, binary, 1);
        let endpoint = secure_endpoint(bed, &cluster, 0);
        endpoint
            .connect()
            .push_blob(REPOSITORY, &sha256(&bytes), bytes[..].into());
        (
            kib_each(&endpoint, cluster.pid(0)),
            format!("peak {:.0} MiB", proc_status_mib(cluster.pid(0), "VmHWM")),
        )
    });
    let nginx = Baseline::nginx(&bed.identity, &path, &bytes);
    bed.report(row.baseline(NGINX, kib_each(&nginx.address.into(), nginx.pid())));
}

/// Counts the failed pulls of a rollout from a node with 1 GiB of memory. Half of the clients use HTTP/2.
pub fn nodes(bed: &Testbed) {
    raise_file_limit();
    let image = rollout_image();
    let cases = [
        ("has the image", json!({"ack": 2})),
        ("lacks the image", json!({"ack": 1})),
        (
            "may not store the image",
            json!({"ack": 1, "copies": 1, "regions": "r1"}),
        ),
    ];
    for (case, policy) in cases {
        let row = bed.beside_previous(
            &format!("{NODES} nodes, in a region that {case}"),
            "failed",
            |binary| {
                let cluster = secure_cluster_of(bed, binary, 2);
                bed.run(put_policy(&cluster.client(0), "bench", policy.clone()));
                secure_endpoint(bed, &cluster, 0)
                    .connect()
                    .push(REPOSITORY, "v1", &image);
                let endpoint = secure_endpoint(bed, &cluster, 1);
                count_failures(cluster, 1, || roll_out(bed, &endpoint, &image))
            },
        );
        bed.report(row.target_no_failures());
    }
}

/// Compares the CPU time of simultaneous logins with one password to that of a single login.
pub fn logins(bed: &Testbed) {
    let row = bed.beside_previous("CPU time of 100 simultaneous logins", "x one", |binary| {
        let cluster = secure_cluster_of(bed, binary, 1);
        let [one, many] = [(1, 10), (100, 3)].map(|(clients, rounds): (u32, u32)| {
            let names = Vec::from_iter((0..rounds).map(|round| format!("user-{clients}-{round}")));
            for name in &names {
                bed.run(put_user(
                    &cluster.client(0),
                    name,
                    "a-pull-password",
                    &["*:pull"],
                ));
            }
            let before = cpu_seconds(cluster.pid(0));
            for name in &names {
                let clients = Vec::from_iter(
                    (0..clients).map(|_| cluster.client(0).logged_in(name, "a-pull-password")),
                );
                bed.run(join_all(clients.iter().map(|client| {
                    fetch_bearer_token(client, "repository:app:pull")
                })));
            }
            (cpu_seconds(cluster.pid(0)) - before) * 1e3 / f64::from(rounds)
        });
        (many / one, format!("{many:.0} and {one:.0} ms"))
    });
    bed.report(row);
}

/// Compares the CPU time of creating the last 200 of 2,000 robot accounts with that of the first 200.
pub fn accounts(bed: &Testbed) {
    let row = bed.beside_previous(
        "Creating the last 200 of 2,000 accounts",
        "x the first",
        |binary| {
            let cluster = secure_cluster_of(bed, binary, 1);
            let admin = cluster.client(0);
            let cpu_ms = Vec::from_iter((0..10).map(|batch| {
                let before = cpu_seconds(cluster.pid(0));
                for n in 0..200 {
                    bed.run(token(&admin, &format!("robot-{batch}-{n}"), &["app:pull"]));
                }
                (cpu_seconds(cluster.pid(0)) - before) * 1e3
            }));
            let (first, last) = (cpu_ms[0], cpu_ms[9]);
            (
                last / first,
                format!("{last:.0} and {first:.0} ms of CPU time"),
            )
        },
    );
    bed.report(row);
}

/// Moves all threads of a process to the listed cores.
fn pin(pid: u32, cores: &str) {
    run_checked(Command::new("taskset").args(["-apc", cores, &pid.to_string()]));
}

/// Measures a small pull on a new connection, while 24 clients push to a node that has one core.
pub fn pulls_under_pushes(bed: &Testbed) {
    let cores = std::thread::available_parallelism().expect("count the cores");
    let image = Image::new("small", vec![random_bytes(1, 256 << 10)]);
    let pushed =
        Vec::from_iter((0..48).map(|seed| Image::new("pushed", vec![random_bytes(seed, 8 << 20)])));
    let row = bed.beside_previous("Pull latency under saturating pushes", "x idle", |binary| {
        // The node inherits the first core, and the clients use the others.
        pin(std::process::id(), "0");
        let cluster = secure_cluster_of(bed, binary, 1);
        pin(std::process::id(), &format!("1-{}", cores.get() - 1));
        let endpoint = secure_endpoint(bed, &cluster, 0);
        endpoint.connect().push(REPOSITORY, "v1", &image);
        let pull_ms = || {
            pause(Duration::from_millis(20));
            1e3 * seconds(|| {
                let mut connection = endpoint.connect();
                connection.get(&manifest_path());
                for (digest, bytes) in &image.blobs {
                    connection.verify(&blob_path(REPOSITORY, digest), "", bytes);
                }
            })
        };
        let (idle, mut samples) = (median((0..50).map(|_| pull_ms()).collect()), Vec::new());
        let rate = std::thread::scope(|scope| {
            let pushes = scope.spawn(|| {
                run_clients(
                    &endpoint,
                    24,
                    Until::Elapsed(Duration::from_secs(6)),
                    |connection, n| {
                        connection.push(
                            REPOSITORY,
                            &format!("build-{n}"),
                            &pushed[n % pushed.len()],
                        );
                    },
                )
            });
            pause(Duration::from_secs(1));
            let started = Instant::now();
            while started.elapsed() < Duration::from_secs(5) {
                samples.push(pull_ms());
            }
            pushes.join().expect("the pushes succeed")
        });
        let loaded = median(samples);
        (
            loaded / idle,
            format!(
                "{loaded:.1} and {idle:.1} ms with pushes at {:.0} MiB/s",
                rate * 8.0
            ),
        )
    });
    pin(std::process::id(), &format!("0-{}", cores.get() - 1));
    bed.report(row);
}
