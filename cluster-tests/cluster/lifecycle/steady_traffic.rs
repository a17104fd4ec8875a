//! Tests retention and quotas under the traffic of a CI system.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;
use crate::operations::queries::run_json;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_rule_keeps_up_until_it_changes() {
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let (client, image) = (cluster.client(0), Image::small("matrix"));
    assert_eq!(client.push("team/app", "ci-0", &image).await.unwrap(), 201);
    // The pause makes the tags of one CI run due together.
    let matrix = async |cluster: &Cluster, run: u32| {
        run_json(cluster, 0, &["gc", "pause"]);
        for job in 0..12 {
            let tag = format!("ci-{run}-{job}");
            assert_eq!(
                client
                    .push("team/app", &tag, &Image::small(&tag))
                    .await
                    .unwrap(),
                201
            );
        }
    };
    let plan = |cluster: &Cluster| run_json(cluster, 0, &["retention", "plan", "team"]);
    matrix(&cluster, 1).await;
    set(&cluster, 0, &["set", "team", "keep=ci-*:newest=2"]);
    run_json(&cluster, 0, &["gc", "resume"]);
    assert_eq!(plan(&cluster)["is_much"], true, "a backlog");
    run_json(&cluster, 0, &["retention", "run", "team", "--yes"]);
    for run in 2..4 {
        matrix(&cluster, run).await;
        cluster.stop(0);
        cluster.run(0);
        cluster.wait_ready(TIMEOUT).await;
        assert_eq!(plan(&cluster)["is_much"], false);
        run_json(&cluster, 0, &["gc", "resume"]);
        eventually("retention keeps up", TIMEOUT, || async {
            (plan(&cluster)["tags"] == 2).then_some(())
        })
        .await;
    }
    matrix(&cluster, 4).await;
    set(&cluster, 0, &["set", "team", "keep=ci-*:newest=1"]);
    run_json(&cluster, 0, &["gc", "resume"]);
    eventually("the guard stops the new rule", TIMEOUT, || async {
        client
            .json("/api/v1/jobs")
            .await?
            .to_string()
            .contains("too many tags")
            .then_some(())
    })
    .await;
    assert_eq!(plan(&cluster)["tags"], 14);
}

#[tokio::test(flavor = "multi_thread")]
async fn untagged_images_are_shown_and_kept_until_they_are_due() {
    let cluster = Cluster::start(1).await;
    set(&cluster, 0, &["set", "cache", "quota=450KB", "untagged=1d"]);
    let client = cluster.client(0);
    let images = [1, 2, 3].map(|n| {
        Image::new(
            "cache",
            [0, n].map(|seed| random_bytes(seed, 100_000)).into(),
        )
    });
    for image in &images {
        assert_eq!(client.push("cache", "build", image).await.unwrap(), 201);
    }
    let untagged = &run_json(&cluster, 0, &["usage"])["untagged"]["cache"];
    assert_eq!(
        json!([
            untagged["images"],
            untagged["bytes"].as_u64().unwrap() / 10_000
        ]),
        json!([2, 20])
    );
    let mut expected = client.json("/api/v1/usage").await.unwrap();
    expected["untagged"] = json!({});
    assert_eq!(
        client.json("/api/v1/usage?brief=true").await.unwrap(),
        expected
    );
    let layer = random_bytes(4, 100_000);
    let path = format!("/v2/cache/blobs/uploads/?digest={}", sha256(&layer));
    let refused = client
        .request(Method::POST, &path)
        .body(layer)
        .send()
        .await
        .unwrap();
    assert!(
        refused
            .text()
            .await
            .unwrap()
            .contains("2 untagged image(s) use")
    );
    assert!(
        cluster.status(0).await.unwrap()["warnings"]
            .to_string()
            .contains("cache is at 8")
    );
    let request = json!({"digests": [images[0].digest.to_string(), images[2].digest.to_string()]});
    assert_eq!(
        expect_ok(call(&client, Method::POST, "/api/v1/untagged/cache", &request).await)["manifests"],
        0
    );
    let plan = run_json(&cluster, 0, &["retention", "plan", "cache"]);
    assert_eq!(plan["untagged"].as_array().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_keeps_nothing_runs_only_after_a_confirmation() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let client = cluster.client(0);
    let push = async |tag: &str| {
        assert_eq!(
            client
                .push("team/app", tag, &Image::small(tag))
                .await
                .unwrap(),
            201
        );
    };
    let tags = || run_json(&cluster, 0, &["retention", "plan", "team"])["tags"].clone();
    assert!(!set(&cluster, 0, &["set", "team", "keep=*:newest=10"]).contains("warning"));
    assert!(set(&cluster, 0, &["set", "team", "keep=10"]).contains("'*:newest=10'"));
    push("v1").await;
    eventually("the job reports the rule", TIMEOUT, || async {
        let jobs = client.json("/api/v1/jobs").await?.to_string();
        jobs.contains("the rule matches no tag").then_some(())
    })
    .await;
    assert_eq!(tags(), 1);
    run_json(&cluster, 0, &["retention", "run", "team", "--yes"]);
    push("v2").await;
    eventually("the confirmed rule runs", TIMEOUT, || async {
        (tags() == 0).then_some(())
    })
    .await;
}
