//! Replication rules: imports and exports that run inside the cluster.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, roadstead};
use crate::harness::migration::{TRANSFER_TIMEOUT, admin, push};
use crate::harness::mock_upstream::{MockUpstream, PASSWORD, USER};
use crate::harness::wait::eventually;

/// Waits until the status of the rule `name` meets `condition`, and returns the status.
async fn wait_for(cluster: &Cluster, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let path = format!("/api/v1/replication-rules/{name}");
    eventually(
        &format!("rule {name} advances"),
        TRANSFER_TIMEOUT,
        || async {
            let status = cluster.client(0).json(&path).await?["status"].clone();
            condition(&status).then_some(status)
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_fails_over_and_obeys_policies() {
    let (mut cluster, remote) = tokio::join!(Cluster::start(3), Cluster::start(1));
    cluster.wait_healthy(TRANSFER_TIMEOUT).await;
    let image = Image::new("first", vec![random_bytes(1, 1 << 20)]);
    push(&remote.client(0), "app:v1", &image).await;
    let mock = MockUpstream::in_front_of(&remote.registry(0)).await;
    mock.require_tokens();
    for path in ["/var/lib/registry", "./images", "s3://bucket/images"] {
        let refused = roadstead(&cluster, &["replication", "add", "in", "import", path]);
        assert!(
            output_text(&refused).contains("must be a registry"),
            "{path}"
        );
    }
    let url = mock.url();
    let empty_list = ["--repositories", "/dev/null"];
    let add = ["replication", "add", "in", "import", url.as_str()];
    let refused = roadstead(&cluster, &[&add[..], &empty_list[..]].concat());
    assert!(output_text(&refused).contains("no repository names"));
    for filter in ["--only=", "--except=", "--label=", "--platform="] {
        let refused = roadstead(&cluster, &[&add[..], &[filter]].concat());
        assert!(
            output_text(&refused).contains("pattern is empty"),
            "{filter}"
        );
    }

    // The bandwidth limit keeps the first run from ending.
    let (client, region) = (cluster.client(0), cluster.name(2).to_owned());
    let rule = json!({
        "direction": "import", "remote": format!("{}/app:v1", mock.url()), "prefix": "vendor", "region": region,
        "every_seconds": 3600, "bytes_per_second": 1000, "user": USER, "password": PASSWORD,
    });
    let put = client.request(Method::PUT, "/api/v1/replication-rules/in");
    let response = put.json(&rule).send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert!(!response.text().await.unwrap().contains(PASSWORD));
    wait_for(&cluster, "in", |status| status["region"] == region).await;
    let set = ["replication", "set", "in"];
    let refused = roadstead(&cluster, &[&set[..], &empty_list[..]].concat());
    assert!(output_text(&refused).contains("no repository names"));
    cluster.kill(2);
    let has_moved = |status: &Value| status["region"].is_string() && status["region"] != region;
    wait_for(&cluster, "in", has_moved).await;

    admin(
        &cluster,
        "replication set in --rate 0B --overwrite --repositories=",
    );
    let has_succeeded = |status: &Value| status["last_success_ms"].is_u64();
    let status = wait_for(&cluster, "in", has_succeeded).await;
    let next_run_ms = status["last_success_ms"].as_u64().unwrap() + 3_600_000;
    assert_eq!(status["next_run_ms"], next_run_ms, "{status}");
    client.pull("vendor/app", "v1", &image).await.unwrap();
    eventually("the push is audited", TRANSFER_TIMEOUT, || async {
        let log = |i| std::fs::read_to_string(cluster.data_dir(i).join("audit/push.log"));
        let mut logs = (0..2).flat_map(log);
        logs.any(|log| log.contains("replication:in")).then_some(())
    })
    .await;

    admin(&cluster, "policy set vendor immutable=true");
    push(&remote.client(0), "app:v1", &Image::small("second")).await;
    admin(&cluster, "replication run in");
    wait_for(&cluster, "in", |status| status["has_failed"] == true).await;
    client.pull("vendor/app", "v1", &image).await.unwrap();
    eventually("the failure is exported", TRANSFER_TIMEOUT, || async {
        let scraped = reqwest::get(format!("http://{}/metrics", cluster.ops(1)));
        let text = scraped.await.ok()?.text().await.ok()?;
        let series = r#"roadstead_transfer_failed{name="rule in"} 1"#;
        text.contains(series).then_some(())
    })
    .await;

    let target = format!("http://{}/copy", remote.registry(0));
    let add = format!("replication add out export {target} --only vendor/* --every 1h");
    admin(&cluster, &add);
    wait_for(&cluster, "out", has_succeeded).await;
    let partner = remote.client(0);
    partner.pull("copy/vendor/app", "v1", &image).await.unwrap();
    admin(&cluster, "replication remove in");
    let listed = admin(&cluster, "transfers")["transfers"].clone();
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed[0]["name"], "rule out");
    assert_eq!(listed[0]["is_overdue"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_and_import_fail_with_a_wrong_password() {
    let (cluster, remote) = tokio::join!(Cluster::start(1), Cluster::start_with_accounts(1, &[]));
    push(
        &remote.client(0),
        "private/app:v1",
        &Image::small("private"),
    )
    .await;
    let run = |line: &str| {
        let mut command = command(&Vec::from_iter(line.split(' ')));
        command.args([
            &remote.servers(),
            "--registry-user",
            "admin",
            "--server",
            &cluster.servers(),
        ]);
        command
            .env("ROADSTEAD_REGISTRY_PASSWORD", "an outdated password")
            .output()
            .unwrap()
    };
    let imported = run("import");
    assert_eq!(
        imported.status.code(),
        Some(1),
        "{}",
        output_text(&imported)
    );
    let added = run("replication add dr --every 1h import");
    assert!(added.status.success(), "{}", output_text(&added));
    let status = wait_for(&cluster, "dr", |status| status["has_failed"] == true).await;
    assert!(status["last_success_ms"].is_null(), "{status}");
}
