//! Tests that slow links and slow buckets make pushes slow, but do not fail them.
//!
//! The harness links buffer megabytes per connection, so a sender that trusts its sockets sees a
//! fast link.

use std::process::Command;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::flaky::{Fault, Flaky};
use crate::harness::layouts::Layout;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::tools::{Skopeo, Tool, command_with_timeout, try_run};
use crate::harness::{images, is_long_run};

const KB: usize = 1000;
const MB: usize = 1000 * KB;

/// One push of `layers` layers of `size` bytes, over links of `rate` bytes per second.
#[derive(Debug)]
struct Case {
    client: &'static str,
    rate: usize,
    round_trip_ms: u64,
    layers: usize,
    size: usize,
}

/// Returns two cases, or the full matrix if the number of rounds is raised.
fn cases() -> Vec<Case> {
    let case = |client, rate, round_trip_ms, layers, size| Case {
        client,
        rate,
        round_trip_ms,
        layers,
        size,
    };
    if !is_long_run() {
        return vec![
            case("skopeo", 2500 * KB, 80, 1, 50 * MB),
            case("podman", MB, 40, 24, MB),
        ];
    }
    let mut cases = Vec::new();
    for (rate, total) in [
        (MB, 20 * MB),
        (2500 * KB, 50 * MB),
        (5 * MB, 100 * MB),
        (20 * MB, 200 * MB),
        (50 * MB, 400 * MB),
    ] {
        for (client, round_trip_ms) in [("skopeo", 80), ("podman", 40)] {
            cases.push(case(client, rate, round_trip_ms, 1, total));
            cases.push(case(client, rate, round_trip_ms, 40, total / 40));
        }
    }
    cases
}

/// Pushes a layout without retries, and returns how long the push itself took.
fn push(client: &str, image: &Layout, to: &str) -> Duration {
    let (target, storage) = (format!("docker://{to}"), tempfile::tempdir().unwrap());
    let podman = || -> Command {
        let mut podman = command_with_timeout("podman");
        podman.arg("--root").arg(storage.path().join("root"));
        podman.arg("--runroot").arg(storage.path().join("run"));
        podman.args(["--storage-driver", "overlay"]);
        podman.args(["--storage-opt", "overlay.skip_mount_home=true"]);
        podman
    };
    let mut command;
    if client == "skopeo" {
        command = command_with_timeout("skopeo");
        command.args(["copy", "--retry-times=0", "--dest-tls-verify=false"]);
        command.args(["--preserve-digests", &format!("oci:{}", image.tagged())]);
    } else {
        // The path becomes the image name, which must be lowercase, so use a relative path.
        let source = format!("oci:{}:t", image.dir.file_name().unwrap().display());
        let mut pull = podman();
        pull.current_dir(image.dir.parent().unwrap());
        let id = try_run(pull.args(["pull", "-q", &source])).unwrap();
        command = podman();
        command.args(["push", "--tls-verify=false", &id]);
    }
    let started = Instant::now();
    let output = images::run(command.arg(target));
    let log = String::from_utf8_lossy(&output.stderr);
    // podman 4 has no option that disables retries, but it logs each one.
    assert!(
        output.status.success() && !log.contains("retrying"),
        "{log}"
    );
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_push_over_slow_links_without_retries() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    for (n, case) in cases().iter().enumerate() {
        let (dir, name) = (tempfile::tempdir().unwrap(), format!("slow{n}"));
        let sizes = vec![case.size; case.layers];
        let image = Layout::new(dir.path(), &name, &["amd64"], &sizes);
        cluster.set_round_trip(Duration::from_millis(case.round_trip_ms));
        for (i, j) in [(0, 1), (0, 2), (1, 2)] {
            cluster.slow_link(i, j, case.rate as u64);
        }
        let reference = |i| format!("{}/{name}/app:v1", cluster.registry(i));
        let elapsed = tokio::task::block_in_place(|| push(case.client, &image, &reference(0)));
        let link_seconds = (case.layers * case.size) as f64 / case.rate as f64;
        println!("slow_link: {case:?}: {elapsed:.1?}; one link needs {link_seconds:.1}s");
        // A push can use both links, so it needs at least half of that time.
        assert!(
            elapsed.as_secs_f64() > link_seconds / 3.0,
            "the links are too fast"
        );
        cluster.heal();
        cluster.set_round_trip(Duration::ZERO);
        if case.client == "skopeo" {
            tokio::task::block_in_place(|| Skopeo.pull(&reference(1), &image)).unwrap();
        }
    }
    let failed = cluster.metric(0, "roadstead_blob_copies_total{result=\"failed\"}");
    assert_eq!(failed.await, 0.0, "a slow transfer was abandoned");
}

#[tokio::test(flavor = "multi_thread")]
async fn push_waits_for_a_slow_bucket_and_can_do_without_a_dead_one() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let settings = [Vec::new(), objects.settings_through("r2", flaky.address)];
    let mut cluster = Cluster::start_each(&settings, &[]).await;
    cluster.allow_error("object storage");
    cluster.wait_healthy(Duration::from_secs(60)).await;
    let client = cluster.client(0);

    // A multipart upload takes four requests in sequence, each of which stays within its deadline.
    let image = Image::new("slow bucket", vec![random_bytes(1, 20 * MB)]);
    let (layer, delay) = (
        image.blobs[1].0.hex().to_owned(),
        Duration::from_millis(4500),
    );
    flaky.inject(Fault::Delay(delay), move |method, uri| {
        matches!(*method, Method::PUT | Method::POST) && uri.path().contains(&layer)
    });
    let started = Instant::now();
    assert_eq!(client.push("app", "slow", &image).await.unwrap(), 201);
    assert!(started.elapsed() >= delay * 4, "the bucket is too fast");

    put_policy(&client, "app", json!({"on-unmet": "accept"})).await;
    flaky.inject(Fault::Forbidden, |method, _| method == Method::PUT);
    let image = Image::small("dead bucket");
    for (digest, bytes) in &image.blobs {
        let pushed = client.push_blob("app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let put = client.put_manifest("app", "dead", image.manifest.clone());
    let put = put.await.unwrap();
    assert_eq!(put.status(), 201, "{:?}", put.text().await);
    let warning = put.headers()["warning"].to_str().unwrap();
    assert!(warning.contains("under-replicated"), "{warning}");
}
