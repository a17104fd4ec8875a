//! Reports of images in use, through the CLI.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images;
use crate::harness::wait::eventually;
use crate::operations::queries::{push, run_json, start_with_one_replica};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command line against region `i`, and asserts its exit code and a part of its output.
#[track_caller]
fn expect(cluster: &Cluster, i: usize, line: &str, code: i32, part: &str) {
    let mut command = command(&line.split(' ').collect::<Vec<_>>());
    let output = images::run(
        command
            .args(["--server", &cluster.registry(i)])
            .current_dir(cluster.dir()),
    );
    let text = output_text(&output);
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{line}: {text}"
    );
}

fn save(cluster: &Cluster, images: &[String]) {
    std::fs::write(cluster.dir().join("images"), images.join("\n")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_stops_retention_but_not_a_user() {
    let cluster = Cluster::start(1).await;
    let (client, run) = (cluster.client(0), |line, code, part| {
        expect(&cluster, 0, line, code, part)
    });
    let running = push(&client, "team/app", "main").await;
    for tag in ["old", "v1", "v2"] {
        push(&client, "team/app", tag).await;
    }
    let images = [
        format!("@{}", running.digest),
        ":v1".to_owned(),
        ":v2".to_owned(),
    ];
    let images = images.map(|reference| format!("eu.example/team/app{reference}"));
    save(&cluster, &images);
    run(
        "in-use report prod -f images",
        0,
        "3 reference(s) protected (3 added",
    );
    run(
        "in-use report prod -f images --overdue-after 1s",
        0,
        "(0 added, 0 removed)",
    );
    for (partial, reason) in [(&images[..1], "may be partial"), (&[], "no images")] {
        save(&cluster, partial);
        run("in-use report prod -f images", 2, reason);
    }
    eventually("an overdue report", TIMEOUT, || async {
        let metrics = reqwest::get(format!("http://{}/metrics", cluster.ops(0)))
            .await
            .ok()?;
        metrics
            .text()
            .await
            .ok()?
            .contains("in_use_reports_overdue 1")
            .then_some(())
    })
    .await;
    run("status", 0, "1 report(s) of images in use are overdue");

    run("policy set team keep=none-*", 0, "1 of 4 tags");
    let results = run_json(&cluster, 0, &["retention", "run", "team", "--yes"]);
    assert_eq!(results[0]["tags"], json!(["old"]));
    run("image where team/app:main", 0, "in use in: prod");
    run("image find app:v1", 0, "prod");
    run("in-use list", 0, "no reported image is missing or blocked");
    let key = "MCowBQYDK2VwAyEAAeA4r/V01Ig5jqr9w1UK+T4i2ldFBvFH2sBNW6UeTY4=";
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{key}\n-----END PUBLIC KEY-----\n");
    std::fs::write(cluster.dir().join("key.pub"), pem).unwrap();
    run("policy set team signed-by=@key.pub unsigned=refuse", 0, "");
    run("in-use list", 0, " blocked  ");
    run("policy unset team signed-by unsigned", 0, "");

    run("image delete team/app:v1 --yes", 0, "in use in prod");
    let deleted = client
        .request(Method::DELETE, "/v2/team/app/manifests/v2")
        .send()
        .await
        .unwrap();
    assert_eq!(deleted.status(), 202);
    assert!(
        deleted.headers()["warning"]
            .to_str()
            .unwrap()
            .contains("prod")
    );
    run("in-use list prod", 0, "roadstead undelete team/app:v1");
    run("recycle-bin list", 0, "not while in use in prod");
    run(
        "recycle-bin empty team/app --yes",
        0,
        "warning: this is in use in prod",
    );
    run("in-use list", 0, "push it again");
    run(
        "in-use remove prod --yes",
        0,
        "3 reference(s) are no longer protected",
    );
    let results = run_json(&cluster, 0, &["retention", "run", "team", "--yes"]);
    assert_eq!(results[0]["tags"], json!(["main"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warm_region_removes_the_risk_for_a_running_image() {
    let mut cluster = start_with_one_replica(3).await;
    let image = push(&cluster.client(0), "team/app", "v1").await;
    let (name, idle) = (
        format!("team/app@{}", image.digest),
        push(&cluster.client(0), "team/app", "idle").await,
    );
    save(&cluster, std::slice::from_ref(&name));
    expect(
        &cluster,
        1,
        "in-use report prod -f images",
        0,
        "1 reference(s)",
    );
    let risk = run_json(&cluster, 1, &["risk"]);
    let in_use = [0, 1].map(|region| risk["regions"][region]["unpullable_in_use"].clone());
    assert_eq!(
        in_use,
        [
            json!({"count": 1, "images": {&name: ["prod"]}}),
            json!(null)
        ]
    );
    expect(&cluster, 1, "risk --lose r1", 0, &name);
    expect(
        &cluster,
        1,
        "drill plan region-down --region r1",
        2,
        &format!("{name} (in prod)"),
    );

    expect(
        &cluster,
        1,
        "in-use report prod -f images --warm r2,r9",
        0,
        "region r9 cannot be kept warm",
    );
    eventually("replicas in r2", TIMEOUT, || async {
        let list = cluster.client(1).json("/api/v1/in-use").await?;
        let detail = list["problems"][0]["detail"].as_str()?;
        detail
            .starts_with("not replicated to r9; r9 is not a member")
            .then_some(())
    })
    .await;
    assert!(run_json(&cluster, 1, &["risk", "--lose", "r1"])["unpullable_in_use"].is_null());
    cluster.kill(0);
    cluster
        .client(1)
        .pull("team/app", "v1", &image)
        .await
        .unwrap();
    let unreported = run_json(
        &cluster,
        1,
        &["image", "where", &format!("team/app@{}", idle.digest)],
    );
    assert_eq!(unreported["regions"][1]["blobs_held"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_path_of_a_cluster_is_protected_until_its_region_fails() {
    let (mut cluster, other) = tokio::join!(Cluster::start(3), Cluster::start(1));
    push(&cluster.client(0), "team/app", "v1").await;
    save(&cluster, &["eu.example/team/app:v1".to_owned()]);
    let run = |line: &str, code, part| expect(&cluster, 0, line, code, part);
    // A reporter of 0.4.0 sends no probes.
    let old = cluster
        .client(0)
        .request(Method::PUT, "/api/v1/in-use/prod");
    old.json(&json!({"images": ["eu.example/team/app:v1"]}))
        .send()
        .await
        .unwrap();
    run(
        "region remove r3 --dry-run",
        0,
        "unknown whether Kubernetes cluster prod",
    );

    let report = |flag: &str, url: String, part| {
        expect(
            &cluster,
            2,
            &format!("in-use report prod -f images --node-failover true {flag} {url}"),
            0,
            part,
        )
    };
    report("--server", cluster.registry(1), "1 reference(s)");
    let paths = &run_json(&cluster, 0, &["in-use", "list"])["reports"][0]["paths"];
    assert_eq!(
        paths["regions"],
        json!({"r1": "no address", "r2": "ok", "r3": "ok"})
    );
    assert_eq!(paths["fallback"], "direct");
    for (case, flags, part) in [
        (
            "failover is not declared",
            "",
            "unknown whether the nodes fail over",
        ),
        (
            "the nodes do not fail over",
            " --node-failover false",
            "not used",
        ),
    ] {
        expect(
            &cluster,
            2,
            &format!(
                "in-use report prod -f images --server {}{flags}",
                cluster.registry(1)
            ),
            0,
            "",
        );
        run("in-use list", 0, part);
        assert_eq!(
            run_json(&cluster, 0, &["in-use", "list"])["reports"][0]["paths"]["fallback"],
            "unknown",
            "{case}"
        );
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    report(
        "--server",
        silent.local_addr().unwrap().to_string(),
        "connection: no response within 5s",
    );
    report("--host", format!("{}/balanced", cluster.registry(1)), "");
    run(
        "region remove r3 --dry-run",
        0,
        "depend on a load balancer without r3",
    );

    report("--host", other.registry(0), "not a region of this registry");
    let cut_off = "prod cannot reach any region without r3";
    run("in-use list", 0, "NONE");
    run(
        "status",
        0,
        "prod cannot reach any region if one region fails",
    );
    run("drill plan region-down --region r3", 2, cut_off);
    run("region remove r3", 2, cut_off);
    for allowed in [
        "risk",
        "region remove r3 --force --dry-run",
        "maintenance start r3",
    ] {
        run(allowed, 0, cut_off);
    }
    run("maintenance end", 0, "");
    run("region drain r3", 0, cut_off);
    eventually("the metric", TIMEOUT, || async {
        let metrics = reqwest::get(format!("http://{}/metrics", cluster.ops(0)))
            .await
            .ok()?;
        metrics
            .text()
            .await
            .ok()?
            .contains("clusters_without_fallback 1")
            .then_some(())
    })
    .await;
    cluster.kill(2);
    expect(&cluster, 0, "region remove r3 --dry-run", 0, cut_off);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_probe_is_not_a_pull() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    push(&client, "probed", "v1").await;
    let image = push(&client, "pulled", "v1").await;
    save(&cluster, &["eu.example/probed:v1".to_owned()]);
    expect(
        &cluster,
        0,
        "in-use report prod -f images",
        0,
        "1 reference(s)",
    );
    client.pull("pulled", "v1", &image).await.unwrap();
    let list = eventually("the pull is recorded", 2 * TIMEOUT, || async {
        let list = client.json("/api/v1/repositories").await?["repositories"].take();
        list[1]["pulled_at_ms"].is_u64().then_some(list)
    })
    .await;
    assert!(list[0]["pulled_at_ms"].is_null(), "{list}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlisted_image_is_released_only_after_its_grace_period() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__TICK", "300")]).await;
    let (client, run) = (cluster.client(0), |line, part| {
        expect(&cluster, 0, line, 0, part)
    });
    for (tag, part) in [("v1", "0 more in"), ("v2", "1 more in")] {
        push(&client, "app", tag).await;
        save(&cluster, &[format!("app:{tag}")]);
        run("in-use report prod -f images", part);
    }
    run("policy set app keep=none-*", "0 of 2 tags");
    let report = async |query: &str, image: &str| {
        let body = json!({"images": [image], "grace_seconds": 1});
        expect_ok(
            call(
                &client,
                Method::PUT,
                &format!("/api/v1/in-use/prod{query}"),
                &body,
            )
            .await,
        )
    };
    assert_eq!(report("?partial=true", "other").await["references"], 1);
    push(&client, "app", "v3").await;
    assert_eq!(report("", "app:v3").await["in_grace"], 2);
    eventually("the end of the period", TIMEOUT, || async {
        (report("", "app:v3").await["in_grace"] == 1).then_some(())
    })
    .await;
    assert_eq!(
        run_json(&cluster, 0, &["retention", "run", "app", "--yes"])[0]["tags"],
        json!(["v2"]),
        "v1 keeps the day that it was given"
    );
}
