//! Tests what distance costs: a remote learner, an edge site, a witness, and early receipts.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{put_policy, token};
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, roadstead};
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, part: &str) {
    let output = roadstead(cluster, &Vec::from_iter(line.split(' ')));
    let text = output_text(&output);
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{line}: {text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_learner_caches_and_confirms_but_holds_no_replica() {
    let mut cluster = Cluster::start(3).await;
    let images =
        [1, 2, 3].map(|seed| Image::new(&seed.to_string(), vec![random_bytes(seed, 1000)]));
    let (near, far) = (cluster.client(0), cluster.client(2));
    put_policy(&near, "solo", json!({"ack": 1, "copies": 1})).await;
    assert_eq!(far.push("solo", "v1", &images[0]).await.unwrap(), 201);
    expect(&cluster, "region remote r3", 2, "not a learner");
    cluster.make_remote(2).await;
    expect(&cluster, "status --check", 0, "learner (remote)");
    expect(
        &cluster,
        "status --check --regions 9",
        1,
        "region(s) are up",
    );
    expect(&cluster, "region resume r3", 2, "remote --off");
    expect(&cluster, "region promote r3", 2, "cannot vote");
    expect(&cluster, "maintenance start r3", 0, "");
    expect(&cluster, "maintenance end", 0, "");

    assert_eq!(far.push("app", "v1", &images[1]).await.unwrap(), 201);
    let layer = images[1].blobs[1].0.hex();
    assert_eq!(
        [0, 1, 2].map(|i| blob_file(&cluster, i, layer).exists()),
        [true, true, false]
    );
    far.pull("app", "v1", &images[1]).await.unwrap();
    let leases = "roadstead_leader_questions_total{kind=\"lease\"}";
    let before = cluster.metric(2, leases).await;
    for image in images.iter().cycle().take(9) {
        assert_eq!(near.push("app", "latest", image).await.unwrap(), 201);
        let read = far.manifest("app", "latest").await.unwrap();
        let is_marked = read.headers().contains_key("warning");
        assert!(is_marked || read.bytes().await.unwrap() == image.manifest);
    }
    assert_eq!(cluster.metric(2, leases).await, before);

    let upstream = Cluster::start(1).await;
    let cached = Image::new("cached", vec![random_bytes(4, 1000)]);
    assert_eq!(
        upstream.client(0).push("app", "v1", &cached).await.unwrap(),
        201
    );
    expect(
        &cluster,
        &format!("upstream add up {}", upstream.servers()),
        0,
        "",
    );
    far.pull("up/app", "v1", &cached).await.unwrap();
    eventually("the cached copies are recorded", TIMEOUT, || async {
        let image = roadstead(&cluster, &["image", "where", "up/app:v1"]);
        let is_complete = |line: &str| line.starts_with("r3") && line.contains("2/2");
        output_text(&image).lines().any(is_complete).then_some(())
    })
    .await;

    // Cut off, it serves its cache and says so, and the others have its former replica.
    cluster.partition(2);
    assert_eq!(near.push("app", "latest", &images[0]).await.unwrap(), 201);
    let read = far.manifest("app", "latest").await.unwrap();
    assert!(read.headers().contains_key("warning"));
    far.pull("app", "v1", &images[1]).await.unwrap();
    near.pull("solo", "v1", &images[0]).await.unwrap();

    cluster.heal();
    expect(
        &cluster,
        "region remote r3 --off",
        0,
        "r3 is no longer remote",
    );
    eventually("the region stores replicas again", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        (status["regions"][2]["blobs_held"].as_u64()? >= 6).then_some(())
    })
    .await;
    cluster.kill(1);
    expect(&cluster, "region remote r3", 2, "would stop");
}

/// Runs the commands of `docs/install/edge-sites.md`.
#[tokio::test(flavor = "multi_thread")]
async fn an_edge_site_serves_its_images_without_the_center() {
    let (mut center, site) = tokio::join!(Cluster::start_with_accounts(1, &[]), Cluster::start(1));
    let images = [1, 2].map(|seed| Image::new(&seed.to_string(), vec![random_bytes(seed, 1000)]));
    for (repository, image) in ["shop/till", "tools/debug"].into_iter().zip(&images) {
        assert_eq!(
            center
                .client(0)
                .push(repository, "v1", image)
                .await
                .unwrap(),
            201
        );
    }
    let secret = token(
        &center.client(0),
        "shop-17",
        &["shop/*:pull,report", "tools/*:pull"],
    )
    .await;
    let url = format!("http://{}", center.registry(0));
    std::fs::write(site.dir().join("secret"), &secret).unwrap();
    std::fs::write(site.dir().join("pods"), "site.example/shop/till:v1").unwrap();
    let guide = include_str!("../../../docs/install/edge-sites.md").replace("\\\n", "");
    let lines = guide
        .lines()
        .filter_map(|line| line.strip_prefix("roadstead "));
    for line in lines.filter(|line| !line.starts_with("robot create")) {
        let line = line
            .replace("https://registry.example.com", &url)
            .replace('\'', "");
        let mut command = command(&Vec::from_iter(
            line.split_whitespace()
                .take_while(|word| !word.starts_with('<')),
        ));
        let stdin = std::fs::File::open(site.dir().join("secret")).unwrap();
        command
            .env("ROADSTEAD_SERVER", site.servers())
            .current_dir(site.dir())
            .stdin(stdin);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", output_text(&output));
    }
    let local = site.client(0);
    let pull_both = async || {
        local.pull("shop/till", "v1", &images[0]).await.ok()?;
        local
            .pull("central/tools/debug", "v1", &images[1])
            .await
            .ok()
    };
    eventually("the site has both images", TIMEOUT, &pull_both).await;
    let reports = center.client(0).json("/api/v1/in-use").await.unwrap();
    assert_eq!(reports["reports"][0]["references"], 1);
    center.kill(0);
    pull_both().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_hands_over_and_then_requests_no_lease() {
    let cluster =
        Cluster::start_with_witness_and(2, &[("ROADSTEAD_TEST__PREFER_AFTER", "200")]).await;
    for (line, should_lead) in [("region prefer r3", true), ("region prefer --none", false)] {
        expect(&cluster, line, 0, "");
        eventually("the leader moves", TIMEOUT * 2, || async {
            ((cluster.leader().await == 2) == should_lead).then_some(())
        })
        .await;
    }
    let asked = async |kind| {
        cluster
            .metric(
                2,
                &format!("roadstead_leader_questions_total{{kind=\"{kind}\"}}"),
            )
            .await
    };
    let mut leases = Vec::new();
    for _ in 0..2 {
        let before = asked("remote").await;
        eventually("the leader confirms the witness", TIMEOUT, || async {
            (asked("remote").await > before + 1.0).then_some(())
        })
        .await;
        leases.push(asked("lease").await);
    }
    assert_eq!(leases[0], leases[1]);
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn early_receipts_of_a_region_that_has_failed_do_not_count() {
    let mut cluster = Cluster::start_with_witness(2).await;
    let (client, image) = (cluster.client(0), Image::small("early"));
    assert_eq!(client.push("app", "v1", &image).await.unwrap(), 201);
    for (digest, _) in &image.blobs {
        assert_eq!(
            client
                .request(Method::HEAD, &format!("/v2/app/blobs/{digest}"))
                .send()
                .await
                .unwrap()
                .status(),
            200
        );
    }
    put_policy(&client, "app", json!({"on-unmet": "accept"})).await;
    cluster.kill(1);
    expect(&cluster, "policy set other on-unmet=accept", 0, "");
    eventually("the failure is noticed", TIMEOUT, || async {
        std::fs::read_to_string(cluster.log_file(0))
            .ok()?
            .contains("peer became unreachable")
            .then_some(())
    })
    .await;
    let pushed = client
        .put_manifest("app", "v2", image.manifest.clone())
        .await
        .unwrap();
    assert!(
        pushed.headers()["warning"]
            .to_str()
            .unwrap()
            .contains("under-replicated")
    );
}
