//! Tests the drills for partial failures through the CLI: a broken link, a slow link and a stalled
//! disk.

use std::process::{Output, Stdio};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, output_text, run_async};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const DRILLS_ENABLED: (&str, &str) = ("ROADSTEAD_DRILLS__ENABLED", "true");

/// Runs `roadstead drill` with the space-separated `args`.
async fn drill(servers: &str, args: &str) -> Output {
    let args = format!("drill {args} --server {servers}");
    run_async(&args.split(' ').collect::<Vec<_>>()).await
}

/// Runs a drill that must pass with exactly the `expected` checks, and returns its report.
async fn assert_passes(cluster: &Cluster, args: &str, expected: &[&str]) -> Value {
    cluster.wait_healthy(TIMEOUT).await;
    let report = expect_success(&drill(&cluster.servers(), &format!("run {args} -o json")).await);
    println!("{args}: {report}");
    assert_eq!(report["passed"], true, "{report}");
    let checks = report["checks"].as_array().unwrap().iter();
    let checks: Vec<&str> = checks
        .map(|check| check["what"].as_str().unwrap())
        .collect();
    let recovery = "every region serves pushes and pulls after the fault";
    assert_eq!(checks, [expected, &[recovery]].concat());
    report
}

async fn assert_refused(servers: &str, args: &str, reason: &str) {
    let output = drill(servers, &format!("run {args}")).await;
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(2), "{args}: {text}");
    assert!(text.contains(reason), "{args}: {text}");
}

async fn wait_for_broken_links(cluster: &Cluster, count: usize) {
    eventually(&format!("{count} links are broken"), TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let links = status["broken_links"].as_array()?;
        (status["healthy"] == true && links.len() == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_drill_checks_its_guarantees_and_cleans_up() {
    let cluster = Cluster::start_with(3, &[DRILLS_ENABLED]).await;
    let slow = assert_passes(
        &cluster,
        "slow-link --region r1 --peer-region r3 --rate 256KiB --for 15s --confirm r1",
        &[
            "a push across the link to r1 is slow but succeeds",
            "a large push to r1 succeeds",
            "a push across the link to r3 is slow but succeeds",
            "a large push to r3 succeeds",
            "small pushes and pulls succeed in every region",
        ],
    )
    .await;
    assert_eq!(slow["bytes_per_second"], 256 << 10);
    assert_passes(
        &cluster,
        "stalled-disk --region r2 --for 20s --confirm r2",
        &[
            "the status reports the stalled disk within 20.0 s",
            "/healthz?for=pushes fails in r2 within 20.0 s",
            "r2 serves pulls of new images",
            "pushes to r1 are not delayed",
            "pushes to r3 are not delayed",
            "r2 serves pulls",
        ],
    )
    .await;
    let broken = assert_passes(
        &cluster,
        "broken-link --region r1 --peer-region r3 --for 20s --confirm r1",
        &[
            "the status reports the broken link",
            "r1 serves pushes within 15.0 s",
            "r1 serves current pulls within 15.0 s",
            "r2 serves pushes within 15.0 s",
            "r2 serves current pulls within 15.0 s",
            "r3 serves pushes within 15.0 s",
            "r3 serves current pulls within 15.0 s",
        ],
    )
    .await;
    let timeline = broken["timeline"].to_string();
    for event in ["r1 reaches r3 through r2", "r3 reaches r1 through r2"] {
        assert!(timeline.contains(event), "{timeline}");
    }

    // A drill that ends before the stall is detected has not shown that the guarantees hold.
    let servers = cluster.servers();
    let short = drill(
        &servers,
        "run stalled-disk --region r2 --for 1s --confirm r2",
    )
    .await;
    assert_eq!(short.status.code(), Some(1), "{}", output_text(&short));
    assert!(output_text(&short).contains("increase `--for`"));

    let history = output_text(&drill(&servers, "history").await);
    for text in ["broken-link", "r1 to r3 at 256", "stalled-disk", "FAILED"] {
        assert!(history.contains(text), "{history}");
    }
    let client = cluster.client(0);
    let stored = client.json("/api/v1/drills?scenarios=all").await.unwrap();
    assert_eq!(stored["reports"][1], broken);
    // The CLI of an earlier release cannot parse reports of these scenarios. Like this client, it
    // sends no `User-Agent`.
    let listed = client.json("/api/v1/drills").await.unwrap();
    assert_eq!(listed["reports"], json!([]));

    let catalog = client.json("/v2/_catalog").await.unwrap();
    assert_eq!(
        catalog["repositories"],
        json!([]),
        "test images are deleted"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn mistakes_change_nothing_and_a_fault_expires_without_its_client() {
    let mut cluster = Cluster::start_with(2, &[DRILLS_ENABLED]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let servers = cluster.servers();
    let link = "--region r1 --peer-region r2";
    let mistakes = [
        ("broken-link --region r1".to_owned(), "add `--peer-region"),
        (
            "broken-link --region r1 --peer-region r1".to_owned(),
            "both ends",
        ),
        (
            "broken-link --region r1 --peer-region r9".to_owned(),
            "\"r9\" does not exist",
        ),
        (
            "stalled-disk --region r9".to_owned(),
            "\"r9\" does not exist",
        ),
        (
            "stalled-disk --region r1".to_owned(),
            "the `ack` policy requires 2",
        ),
        (format!("broken-link {link}"), "only two regions"),
        (format!("broken-link {link} --rate 1MB"), "takes no rate"),
        (format!("region-down {link}"), "takes no peer region"),
        (format!("slow-link {link}"), "requires a rate"),
        (format!("slow-link {link} --rate 0B"), "below the minimum"),
        (
            format!("slow-link {link} --rate 63KiB"),
            "below the minimum",
        ),
        (
            format!("slow-link {link} --rate 1MB --for 11m"),
            "max_seconds",
        ),
    ];
    for (args, reason) in mistakes {
        assert_refused(&servers, &format!("{args} --confirm r1"), reason).await;
    }
    let slow = format!("slow-link {link} --rate 1MB");
    assert_refused(&servers, &slow, "add `--confirm r1`").await;
    let only_r1 = format!("http://{}", cluster.registry(0));
    assert_refused(&only_r1, &format!("{slow} --confirm r1"), "must measure r2").await;
    let planned = drill(&only_r1, &format!("plan {slow}")).await;
    let text = output_text(&planned);
    assert_eq!(planned.status.code(), Some(2), "{text}");
    assert!(text.contains("must measure r2"), "{text}");
    let client = cluster.client(0);
    let no_rate =
        json!({"scenario": "slow-link", "region": "r1", "peer_region": "r2", "seconds": 5});
    let start = client
        .request(Method::POST, "/api/v1/drills")
        .json(&no_rate);
    assert_eq!(start.send().await.unwrap().status(), 400);

    cluster.add_region("r3", "witness").await;
    eventually("the witness has joined", TIMEOUT, || async {
        (cluster.status(0).await?["regions"][2]["state"] == "up").then_some(())
    })
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    for args in [
        "stalled-disk --region r3 --confirm r3",
        "slow-link --region r1 --peer-region r3 --rate 1MB --confirm r1",
    ] {
        assert_refused(&servers, args, "r3 is a witness and stores no blobs").await;
    }
    let drills = client.json("/api/v1/drills?scenarios=all").await.unwrap();
    assert_eq!(drills["running"], Value::Null);
    for report in drills["reports"].as_array().unwrap() {
        assert_eq!(report["unfinished"], "refused", "{report}");
    }

    // Only the ends of the link serve clients, so the drill is controlled through the witness's relay.
    let args = format!("drill run broken-link {link} --for 5m --confirm r1 --server {servers}");
    let mut running = command(&args.split(' ').collect::<Vec<_>>());
    let mut running = running.stdout(Stdio::null()).spawn().unwrap();
    wait_for_broken_links(&cluster, 2).await;
    assert_eq!(running.try_wait().unwrap(), None);
    running.kill().unwrap();
    running.wait().unwrap();
    wait_for_broken_links(&cluster, 0).await;
    let current = &client.json("/api/v1/drills").await.unwrap()["running"];
    assert_eq!(current["what"], "broken-link");
    assert_eq!(current["peer_region"], "r2");
    let second = format!("{slow} --confirm r1");
    assert_refused(&servers, &second, "no other region is out of service").await;
    let aborted = expect_success(&drill(&servers, "abort -o json").await);
    assert_eq!(aborted["running"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_of_a_broken_link_ends_the_fault_without_a_relay() {
    let mut cluster = Cluster::start_with(3, &[DRILLS_ENABLED]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let servers = cluster.servers();
    let set = run_async(&["policy", "set", "eu", "regions=r1,r3", "--server", &servers]).await;
    assert!(set.status.success(), "{}", output_text(&set));
    let stall = "stalled-disk --region r3 --confirm r3";
    assert_refused(&servers, stall, "prefix eu: 1 of 2 allowed regions").await;
    let unaffected = drill(&servers, "plan stalled-disk --region r2").await;
    assert!(unaffected.status.success(), "{}", output_text(&unaffected));

    let client = cluster.client(0);
    let request =
        json!({"scenario": "broken-link", "region": "r1", "peer_region": "r2", "seconds": 60});
    let started = expect_ok(call(&client, Method::POST, "/api/v1/drills", &request).await);
    let path = format!("/api/v1/drills/{}", started["id"].as_str().unwrap());
    cluster.kill(2);
    for away in [true, false] {
        expect_ok(call(&client, Method::PUT, &path, &json!({"away": away})).await);
    }
}
