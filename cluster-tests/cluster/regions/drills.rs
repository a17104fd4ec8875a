//! Tests failure drills and maintenance mode. A drill takes a region offline and measures the
//! impact, and the region recovers even if the process that runs the drill dies.

use std::net::Ipv4Addr;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, expect_success, json, output_text, roadstead, run_async};
use crate::harness::images::run;
use crate::harness::ports::free_port;
use crate::harness::proxy::Proxy;
use crate::harness::short_drill;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn cluster() -> Cluster {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster
}

/// Runs a short `region-down` drill against `region`.
async fn run_drill(cluster: &Cluster, region: &str, extra_args: &[&str]) -> Output {
    let servers = cluster.servers();
    let args: [&[&str]; 3] = [
        &[
            "drill",
            "run",
            "region-down",
            "--region",
            region,
            "--confirm",
            region,
        ],
        &[short_drill(), "--server", &servers, "-o", "json"],
        extra_args,
    ];
    run_async(&args.concat()).await
}

/// Returns the state of `region` as reported by `observer`, or an empty string if it is unknown.
async fn state_of(cluster: &Cluster, observer: usize, region: usize) -> String {
    let status = cluster.status(observer).await.unwrap_or_default();
    let regions = status["regions"].as_array().cloned().unwrap_or_default();
    let found = regions
        .iter()
        .find(|entry| entry["name"] == cluster.name(region));
    found.map_or(String::new(), |entry| {
        entry["state"].as_str().unwrap().to_owned()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn drill_needs_a_login_at_every_server() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let (config, all) = (tempfile::tempdir().unwrap(), cluster.servers());
    let cli = |line: &str, servers: &str| {
        let mut command = command(&Vec::from_iter(line.split(' ')));
        command.env("DOCKER_CONFIG", config.path());
        run(command.args(["--server", servers]).args(
            line.starts_with("login")
                .then(|| format!("--user=admin:{ADMIN_PASSWORD}")),
        ))
    };
    let (first, _) = all.split_once(',').unwrap();
    assert!(cli("login", first).status.success());
    for line in ["drill plan leader-move", "drill run leader-move"] {
        let refused = cli(line, &all);
        assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
        assert!(output_text(&refused).contains("no valid login"));
    }
    let drills = cluster.client(0).json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["reports"].as_array().unwrap().len(), 1);
    assert_eq!(drills["reports"][0]["unfinished"], "refused");

    assert!(cli("login", &all).status.success());
    let plan = cli("drill plan leader-move", &all);
    assert!(plan.status.success(), "{}", output_text(&plan));
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_and_run_account_for_every_address() {
    let env = [("ROADSTEAD_DRILLS__ENABLED", "true")];
    let cluster = Cluster::start_with_witness_and(2, &env).await;
    cluster.wait_healthy(TIMEOUT).await;
    let drill = async |line: &str, first: &str| {
        let line = format!("drill {line} --server {first}{}", cluster.servers());
        run_async(&Vec::from_iter(line.split(' '))).await
    };
    let name = Proxy::failing_over(&[cluster.registry(0)]).await;
    let name = format!("http://{},", name.registry());
    let planned = drill(
        "plan region-down --region r1 --force --accept-single-copies",
        &name,
    )
    .await;
    assert_exit(&planned, 0, "r3 is a witness");

    let dead = format!("http://{}", free_port(Ipv4Addr::LOCALHOST));
    for command in ["plan leader-move", "run leader-move"] {
        assert_exit(&drill(command, &format!("{dead},")).await, 2, &dead);
    }
    // This name responds, but loses the connection in the middle of an upload.
    let cutting = Proxy::cutting(&cluster.registry(0), 16 << 10).await;
    let cutting = format!("http://{}", cutting.registry());
    let refused = drill("run leader-move", &format!("{cutting},")).await;
    assert_exit(&refused, 2, &format!("a push at {cutting} failed"));
    let drills = cluster.client(0).json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["running"], Value::Null);
    let reports = drills["reports"].as_array().unwrap().iter();
    let outcomes = Vec::from_iter(reports.map(|report| report["unfinished"].as_str()));
    assert_eq!(outcomes, [Some("refused"); 2]);

    let line = format!("run leader-move {} -o json", short_drill());
    let report = expect_success(&drill(&line, "").await);
    let timeline = report["timeline"].to_string();
    assert!(timeline.contains("because r3 is a witness"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn region_down_drill_loses_nothing() {
    let cluster = cluster().await;
    let (client, repository) = (cluster.client(0), "roadstead-selftest");
    let [deleted, untagged, tagged] = ["deleted", "untagged", "tagged"].map(Image::small);
    for image in [&deleted, &untagged, &tagged] {
        assert_eq!(client.push(repository, "d-user", image).await.unwrap(), 201);
    }
    let reference = format!("{repository}@{}", deleted.digest);
    expect_success(&roadstead(
        &cluster,
        &["image", "delete", &reference, "--yes", "-o", "json"],
    ));
    cluster.wait_healthy(TIMEOUT).await;
    let leader = cluster.leader().await;
    for region in [leader, (leader + 1) % 3] {
        let name = cluster.name(region);
        let report = expect_success(&run_drill(&cluster, name, &[]).await);
        println!("drills: {name} was gone: {report}");
        assert_eq!(report["passed"], true, "{report}");
        let timeline = report["timeline"].to_string();
        assert!(
            timeline.contains(&format!("{name} is unreachable")),
            "{timeline}"
        );
        let regions = report["regions"].as_array().unwrap();
        assert_eq!(regions.len(), 2, "only the remaining regions are measured");
        for region in regions {
            // The count depends on the machine's load, except in a long run.
            let minimum = if crate::harness::is_long_run() { 10 } else { 0 };
            assert!(region["pushes"].as_u64() > Some(minimum), "{region}");
            assert_eq!(
                (&region["failed_pulls"], &region["lost_pushes"]),
                (&0.into(), &0.into())
            );
        }
    }
    let strict = run_drill(
        &cluster,
        cluster.name(leader),
        &["--max-write-outage", "1ms"],
    )
    .await;
    assert_eq!(strict.status.code(), Some(1), "{}", output_text(&strict));
    let history = expect_success(&roadstead(&cluster, &["drill", "history", "-o", "json"]));
    let passed: Vec<&Value> = history["reports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["passed"])
        .collect();
    assert_eq!(passed, [&Value::Bool(false), &true.into(), &true.into()]);
    assert_eq!(history["running"], Value::Null);
    let junit = roadstead(&cluster, &["drill", "report", "--as", "junit"]);
    assert!(
        output_text(&junit).contains("failures=\"1\""),
        "{}",
        output_text(&junit)
    );

    // Drills and self-tests remove everything that they pushed, and nothing else.
    expect_success(&roadstead(&cluster, &["selftest", "-o", "json"]));
    let malformed = client.request(
        reqwest::Method::DELETE,
        &format!("/api/v1/bin/{repository}@"),
    );
    assert_eq!(malformed.send().await.unwrap().status(), 400);
    let bin = client.json("/api/v1/bin").await.unwrap();
    assert_eq!(bin["manifests"].as_array().unwrap().len(), 1, "{bin}");
    assert_eq!(bin["manifests"][0]["digest"], deleted.digest.to_string());
    let remaining = client
        .json(&format!("/api/v1/repositories/{repository}"))
        .await
        .unwrap();
    assert_eq!(remaining["manifests"], 2, "{remaining}");
}

#[tokio::test(flavor = "multi_thread")]
async fn region_recovers_when_drill_runner_dies() {
    let cluster = cluster().await;
    let target = (cluster.leader().await + 1) % 3;
    let (observer, name) = ((target + 1) % 3, cluster.name(target).to_owned());
    let mut running = command(&["drill", "run", "region-down", "--for", "5m"]);
    running.args([
        "--region",
        &name,
        "--confirm",
        &name,
        "--server",
        &cluster.servers(),
    ]);
    let mut running = running.stdout(Stdio::null()).spawn().unwrap();
    eventually(
        "peers report the region as unreachable",
        TIMEOUT,
        || async { (state_of(&cluster, observer, target).await == "unreachable").then_some(()) },
    )
    .await;
    let refused = cluster.client(target).get("/v2/").await.unwrap();
    assert_eq!(refused.status(), 503, "the region also rejects clients");
    let replace = roadstead(&cluster, &["region", "replace", &name, "--yes"]);
    assert_exit(&replace, 2, "(region-down, started by");
    running.kill().unwrap();
    running.wait().unwrap();
    eventually("the region is back", TIMEOUT, || async {
        (state_of(&cluster, observer, target).await == "up").then_some(())
    })
    .await;
    let second = cluster.name(observer);
    let refused = roadstead(&cluster, &["maintenance", "start", second]);
    assert_eq!(
        refused.status.code(),
        Some(2),
        "the drill is still registered: {}",
        output_text(&refused)
    );
    let plan = roadstead(&cluster, &["drill", "plan", "leader-move"]);
    for output in [refused, plan, roadstead(&cluster, &["status"])] {
        assert!(
            output_text(&output).contains("drill abort"),
            "{}",
            output_text(&output)
        );
    }
    expect_success(&roadstead(&cluster, &["drill", "abort", "-o", "json"]));
    expect_success(&roadstead(
        &cluster,
        &["maintenance", "start", second, "-o", "json"],
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn drill_is_rejected_when_disabled_or_a_region_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let name = cluster.name(2).to_owned();
    let not_allowed = run_drill(&cluster, &name, &[]).await;
    assert_eq!(
        not_allowed.status.code(),
        Some(2),
        "{}",
        output_text(&not_allowed)
    );
    assert!(
        output_text(&not_allowed).contains("allows a drill of this duration"),
        "{}",
        output_text(&not_allowed)
    );
    cluster.kill(1);
    eventually("r2 is reported as unreachable", TIMEOUT, || async {
        (state_of(&cluster, 0, 1).await == "unreachable").then_some(())
    })
    .await;
    let second = roadstead(&cluster, &["maintenance", "start", &name]);
    assert_eq!(second.status.code(), Some(2), "{}", output_text(&second));
    let reason = "region r2 is unreachable, and without r3 the other voters would have no quorum";
    assert!(
        output_text(&second).contains(reason),
        "{}",
        output_text(&second)
    );
    let planned = roadstead(&cluster, &["drill", "plan", "leader-move", "-o", "json"]);
    assert_eq!(planned.status.code(), Some(2), "{}", output_text(&planned));
    assert_eq!(json(&planned)["checks"][0]["ok"], false);
    let history = expect_success(&roadstead(&cluster, &["drill", "history", "-o", "json"]));
    assert_eq!(history["running"], Value::Null, "no drill was started");
}

/// Returns whether a drill of r1 passes the precondition on replicas.
async fn has_replicas_elsewhere(cluster: &Cluster) -> bool {
    let servers = cluster.servers();
    let line = format!("drill plan region-down --region r1 -o json --server {servers}");
    let plan = json(&run_async(&Vec::from_iter(line.split(' '))).await);
    let mut checks = plan["checks"].as_array().unwrap().iter();
    let found = checks.find(|check| check["what"] == "every blob has a replica in another region");
    found.unwrap()["ok"] == true
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn steady_pushes_block_no_drill_but_a_blob_that_stays_in_one_region_does() {
    let cluster = cluster().await;
    let client = cluster.client(0);
    put_policy(&client, "fast", serde_json::json!({"ack": 1})).await;
    let pushing = async {
        for number in 0..u32::MAX {
            let image = Image::small(&number.to_string());
            assert_eq!(client.push("fast/app", "v1", &image).await.unwrap(), 201);
        }
    };
    let planning = async {
        for _ in 0..3 {
            assert!(has_replicas_elsewhere(&cluster).await);
        }
    };
    tokio::select! {
        () = pushing => unreachable!("the pushes outlast the plans"),
        () = planning => {}
    }
    put_policy(
        &client,
        "single",
        serde_json::json!({"ack": 1, "copies": 1}),
    )
    .await;
    let image = Image::small("single");
    assert_eq!(client.push("single/app", "v1", &image).await.unwrap(), 201);
    assert!(!has_replicas_elsewhere(&cluster).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_transfers_leadership_and_fails_health_check() {
    let cluster = cluster().await;
    let leader = cluster.leader().await;
    let name = cluster.name(leader).to_owned();
    expect_success(&roadstead(
        &cluster,
        &["maintenance", "start", &name, "-o", "json"],
    ));
    eventually("another region leads", TIMEOUT, || async {
        (cluster.leader().await != leader).then_some(())
    })
    .await;
    let status_output = output_text(&roadstead(&cluster, &["status"]));
    assert!(status_output.contains("up, maintenance"), "{status_output}");
    assert!(
        status_output.contains("`roadstead maintenance end`"),
        "{status_output}"
    );
    let client = cluster.client(leader);
    assert_eq!(client.get("/healthz").await.unwrap().status(), 503);
    let ready = reqwest::get(format!("http://{}/readyz", cluster.ops(leader)));
    assert_eq!(
        ready.await.unwrap().status(),
        200,
        "the node stays ready in its own cluster"
    );
    assert_eq!(
        client.get("/v2/").await.unwrap().status(),
        200,
        "direct requests still succeed"
    );
    let second = roadstead(
        &cluster,
        &["maintenance", "start", cluster.name((leader + 1) % 3)],
    );
    assert_eq!(second.status.code(), Some(2), "{}", output_text(&second));
    assert!(
        output_text(&second).contains("only one region can be out of service at a time"),
        "{}",
        output_text(&second)
    );
    expect_success(&roadstead(&cluster, &["maintenance", "end", "-o", "json"]));
    eventually("the health check passes again", TIMEOUT, || async {
        (client.get("/healthz").await.unwrap().status() == 200).then_some(())
    })
    .await;
}

/// Runs a drill through a name that does not fail over, one that does, and one that never leads to
/// the target. Returns the command line with the regional URLs, and the first name.
async fn drill_three_names(cluster: &Cluster, scenario: &str, seconds: u64) -> (String, Proxy) {
    let target = (cluster.leader().await + 1) % 3;
    let registries = [target, (target + 1) % 3].map(|i| cluster.registry(i));
    let stuck = Proxy::failing_over(&registries[..1]).await;
    let moved = Proxy::health_checked(&registries).await;
    let elsewhere = Proxy::failing_over(&registries[1..]).await;
    let urls = [&stuck, &moved, &elsewhere].map(|proxy| format!("http://{}", proxy.registry()));
    let (region, servers) = (cluster.name(target), cluster.servers());
    let line = format!(
        "drill run {scenario} --region {region} --confirm {region} --for {seconds}s --max-write-outage 60s -o json --server"
    );
    let args = format!("{line} {},{servers}", urls.join(","));
    let output = run_async(&Vec::from_iter(args.split(' '))).await;
    assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
    let history = cluster.client(0).json("/api/v1/drills?scenarios=all").await;
    let report = json(&output);
    assert_eq!(history.unwrap()["reports"][0], report, "it is stored whole");
    let results = urls.map(|url| {
        let find = |list: &str| {
            let mut checks = report[list].as_array()?.iter();
            checks.find(|it| it["what"] == format!("{url} fails over pushes within 60.0 s"))
        };
        let reason = find("not_tested").map(|it| it["detail"].to_string());
        let place = format!("from a machine whose requests go to {region}");
        let is_untested = reason.is_some_and(|it| it.contains(&place));
        (find("checks").map(|it| it["ok"] == true), is_untested)
    });
    let expected = [(Some(false), false), (Some(true), false), (None, true)];
    assert_eq!(results, expected, "{scenario}: {report}");
    (line, stuck)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drill_fails_unless_the_shared_name_fails_over() {
    let cluster = cluster().await;
    let status = || output_text(&roadstead(&cluster, &["status"]));
    assert!(
        status().contains("last drill of r1, r2, r3: never"),
        "{}",
        status()
    );
    let (line, stuck) = drill_three_names(&cluster, "region-down", 15).await;
    let warning = format!("\"http://{} fails over pushes\"", stuck.registry());
    assert!(status().contains("region-down FAILED"), "{}", status());

    // A drill that passes without testing that name does not clear its failure.
    let region = line.split(' ').nth(4).unwrap();
    let other = (0..3).find(|i| cluster.name(*i) != region).unwrap();
    let line = format!("{line} http://{}", cluster.registry(other)).replace("15s", "3s");
    let report = expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
    assert_eq!(report["unmeasured_regions"].as_array().unwrap().len(), 2);
    for part in ["region-down passed with 3 check(s) not tested", &warning] {
        assert!(status().contains(part), "{part}: {}", status());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs three long drills: just long drills"]
async fn every_kind_of_drill_tells_three_shared_names_apart() {
    let cluster = cluster().await;
    for (scenario, seconds) in [
        ("region-drain", 20),
        ("partition", 25),
        ("stalled-disk", 40),
    ] {
        cluster.wait_healthy(TIMEOUT).await;
        drill_three_names(&cluster, scenario, seconds).await;
    }
}

/// Runs a `region-down` drill on r2 whose fault would outlast the test.
async fn run_long_drill(servers: &str, options: &str) -> Output {
    let line = format!(
        "drill run region-down --region r2 --confirm r2 --for 9m --server {servers} {options}"
    );
    run_async(&Vec::from_iter(line.split_whitespace())).await
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, part: &str) {
    let text = output_text(output);
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drill_that_stops_pushes_needs_force_ends_at_its_limit_and_cleans_up() {
    let cluster = cluster().await;
    let (servers, repository) = (cluster.servers(), "roadstead-selftest");
    assert_exit(
        &roadstead(&cluster, &["policy", "set", "*", "ack=3", "immutable=*"]),
        0,
        "",
    );
    assert_exit(
        &roadstead(&cluster, &["selftest"]),
        0,
        "test images get no tag",
    );
    cluster.wait_healthy(TIMEOUT).await;
    assert_exit(
        &run_long_drill(&servers, "").await,
        2,
        "pushes to * would fail",
    );
    let forced = run_long_drill(&servers, "--force --max-write-outage 10s").await;
    assert_exit(&forced, 1, "ending the fault early: pushes to");
    let usage = cluster.client(0).json("/api/v1/usage").await.unwrap();
    assert!(
        usage["prefixes"]
            .as_array()
            .unwrap()
            .iter()
            .all(|row| row["blobs"] == 0),
        "{usage}"
    );
    assert_exit(
        &roadstead(&cluster, &["policy", "set", repository, "quota=1KB"]),
        0,
        "",
    );
    assert_exit(
        &roadstead(&cluster, &["selftest"]),
        1,
        "a quota leaves only",
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drill_ends_when_another_region_really_fails() {
    let mut cluster = cluster().await;
    let servers = cluster.servers();
    let drill = run_long_drill(&servers, "--max-write-outage 1h --max-pull-errors 99999");
    let failure = async {
        eventually("the fault has started", TIMEOUT, || async {
            (cluster.client(1).get("/v2/").await.ok()?.status() == 503).then_some(())
        })
        .await;
        cluster.kill(2);
    };
    let (output, ()) = tokio::join!(drill, failure);
    assert_exit(&output, 1, "ending the fault early: r3 is unreachable");
    let image = Image::small("after");
    assert_eq!(
        cluster.client(0).push("app", "v1", &image).await.unwrap(),
        201
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_of_two_regions_with_an_arbiter_passes_a_drill() {
    let cluster = Cluster::start_with_arbiter(&[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let leader = cluster.leader().await;
    // The follower goes first, so that the second drill takes down the leader.
    for region in [1 - leader, leader] {
        let name = cluster.name(region);
        let servers = cluster.servers();
        let line = format!(
            "drill run region-down --region {name} --confirm {name} --for=20s --server {servers} -o json"
        );
        let report = expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
        assert_eq!(report["passed"], true, "{report}");
        assert_eq!(report["stops_pushes"], Value::Null, "{report}");
        let survivor = &report["regions"][0];
        assert_eq!(survivor["region"], cluster.name(1 - region), "{report}");
        assert!(survivor["pushes"].as_u64().unwrap() > 0, "{report}");
        let timeline = report["timeline"].to_string();
        assert!(timeline.contains("the arbiter is ready"), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_regions_without_an_arbiter_drill_only_pulls() {
    let cluster = Cluster::start_with(2, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let refused = run_drill(&cluster, "r1", &[]).await;
    assert_exit(&refused, 2, "to test only pulls");
    for name in ["r1", "r2"] {
        let report = expect_success(&run_drill(&cluster, name, &["--force"]).await);
        assert_eq!(report["passed"], true, "{report}");
        assert_eq!(report["stops_pushes"], true, "{report}");
        let results = report["results"].to_string();
        assert!(results.contains("pulls"), "{report}");
        let untested = report["not_tested"].to_string();
        assert!(untested.contains("pushes stop"), "{report}");
        cluster.wait_healthy(TIMEOUT).await;
    }
    let servers = cluster.servers();
    let line = format!("drill run leader-move {} --server {servers}", short_drill());
    let moved = run_async(&Vec::from_iter(line.split(' '))).await;
    assert_exit(&moved, 0, "passed");
}
