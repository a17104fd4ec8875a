//! A region's bucket as part of its health, on the active node and on a standby.

use std::time::Duration;

use http::Method;

use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::flaky::{Fault, Flaky, is_delete};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts one region whose active node (0) reaches the store through `flaky`, and whose standby (1)
/// reaches it directly.
async fn region_with_standby(objects: &TestObjectStore, flaky: &Flaky) -> Cluster {
    let mut settings = objects.settings_through("r1", flaky.address);
    settings.push(("ROADSTEAD_BLOBS__REDIRECT".to_owned(), "true".to_owned()));
    let mut cluster = Cluster::start_each(&[settings], &[]).await;
    let standby = cluster.add_stopped("r1", "standby").await;
    cluster.set_region_env(standby, objects.settings("r1"));
    cluster.run(standby);
    wait_for_push_health(&cluster, 200).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster
}

async fn wait_for_push_health(cluster: &Cluster, expected: u16) {
    for i in 0..2 {
        let what = format!("node {i} responds to for=pushes with {expected}");
        eventually(&what, TIMEOUT, || async {
            let response = cluster.client(i).get("/healthz?for=pushes").await.ok()?;
            (response.status() == expected).then_some(())
        })
        .await;
    }
}

async fn wait_for_metric(cluster: &Cluster, name: &str, expected: f64) {
    for i in 0..2 {
        let what = format!("node {i} has {name} {expected}");
        eventually(&what, TIMEOUT, || async {
            (cluster.metric(i, name).await == expected).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_of_an_idle_region_reports_a_store_outage_and_its_end() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let cluster = region_with_standby(&objects, &flaky).await;
    let image = Image::new("cached", vec![random_bytes(1, 2 << 20)]);
    let pushed = cluster.client(0).push("health/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);

    flaky.inject(Fault::Forbidden, |_, _| true);
    wait_for_push_health(&cluster, 503).await;
    wait_for_metric(&cluster, "roadstead_store_failing{operation=\"read\"}", 1.0).await;
    wait_for_metric(&cluster, "roadstead_writable", 0.0).await;
    for i in 0..2 {
        eventually("the status has the store's error", TIMEOUT, || async {
            let status = cluster.status(i).await?;
            let has_error = status["reasons"].to_string().contains("AccessDenied");
            (has_error && status["healthy"] == false && status["writable"] == false).then_some(())
        })
        .await;
        let pulls = cluster.client(i).get("/healthz?for=pulls").await;
        assert_eq!(pulls.unwrap().status(), 200);
        for path in ["livez", "readyz"] {
            let response = reqwest::get(format!("http://{}/{path}", cluster.ops(i))).await;
            assert_eq!(response.unwrap().status(), 200, "{path}");
        }
    }
    let output = output_text(&roadstead(&cluster, &["region", "show", "r1"]));
    assert!(output.contains("bucket reads    failing"), "{output}");
    assert!(output.contains("AccessDenied: Access Denied"), "{output}");
    // A redirect would send this client to the failing store.
    let pulled = cluster.client(0).pull("health/app", "v1", &image).await;
    pulled.unwrap();

    flaky.heal();
    flaky.inject(Fault::Forbidden, is_delete);
    wait_for_push_health(&cluster, 200).await;
    wait_for_metric(
        &cluster,
        "roadstead_store_failing{operation=\"delete\"}",
        1.0,
    )
    .await;
    eventually("failing deletes are only a warning", TIMEOUT, || async {
        let status = cluster.status(1).await?;
        let is_shown = status["warnings"].to_string().contains("failing deletes");
        (is_shown && status["healthy"] == true).then_some(())
    })
    .await;
    let image = Image::small("deletes are denied");
    let pushed = cluster.client(1).push("health/app", "v2", &image).await;
    assert_eq!(pushed.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for a slow store; runs in `just long store-faults`"]
async fn a_standby_waits_for_a_slow_write_to_the_bucket() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let cluster = region_with_standby(&objects, &flaky).await;
    // Longer than a request's budget, and shorter than the deadline for a write of this size.
    flaky.inject(Fault::Delay(Duration::from_secs(17)), |method, uri| {
        method == Method::PUT && uri.path().contains("/sha256/")
    });
    let layer = random_bytes(2, 16 << 20);
    let (client, digest) = (cluster.client(1), sha256(&layer));
    let pushed = client.push_blob("health/app", &digest, layer).await;
    assert_eq!(pushed.unwrap(), 201);
}
