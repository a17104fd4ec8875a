//! Tests the reads of real images during a drill, which must find faults and repair nothing.

use std::time::Duration;

use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_user};
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{json, output_text, run_async, run_line};
use crate::harness::proxy::Proxy;
use crate::harness::replicas::{REPOSITORY, blob_file};
use crate::harness::wait::eventually;
use crate::upstreams::{pull, push_to_origin, start_with_upstream};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn drill_read(client: &Client, path: &str) -> Response {
    let request = client.request(Method::GET, &format!("/v2/{path}"));
    let request = request.header("roadstead-drill", "true");
    request.send().await.unwrap()
}

/// Requires records of served and of refused reads, all of which are marked as a drill's.
async fn assert_only_drill_reads_are_recorded(client: &Client, repository: &str) {
    let path = format!("/api/v1/pulls/{repository}");
    let pulls = client.json(&path).await.unwrap();
    for list in ["pulls", "refused"] {
        let rows = pulls[list].as_array().unwrap();
        let is_marked = |row: &Value| row["subject"].as_str().unwrap().ends_with("(drill)");
        assert!(!rows.is_empty() && rows.iter().all(is_marked), "{pulls}");
    }
}

/// Adds a layer that the registry does not store.
fn with_foreign_layer(mut image: Image) -> Image {
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    manifest["layers"].as_array_mut().unwrap().push(json!({
        "mediaType": "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
        "digest": sha256(b"foreign").to_string(), "size": 7,
    }));
    image.manifest = manifest.to_string().into();
    image.digest = sha256(&image.manifest);
    image
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drill_fails_if_the_survivors_lack_a_layer_of_a_running_image() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let client = cluster.client(0);
    let intact = with_foreign_layer(Image::new("intact", vec![random_bytes(1, 200 << 10)]));
    let damaged = Image::new("damaged", vec![random_bytes(2, 200 << 10)]);
    let blocked = Image::small("blocked");
    let index = Image::index(&[("amd64", &intact), ("arm64", &damaged)]);
    for (tag, image) in [
        ("intact", &intact),
        ("damaged", &damaged),
        ("blocked", &blocked),
        ("multi", &index),
    ] {
        assert_eq!(client.push("team/app", tag, image).await.unwrap(), 201);
    }
    let list = cluster.dir().join("images");
    std::fs::write(&list, "team/app:intact\nteam/app:blocked\nteam/app:multi").unwrap();
    let report = format!("in-use report prod -f {}", list.display());
    run_line(&cluster, &report, true);
    let block = format!("image block {} --reason test --yes", blocked.digest);
    run_line(&cluster, &block, true);
    let layer = damaged.blobs[1].0.hex();
    let files = [0, 1, 2].map(|region| blob_file(&cluster, region, layer));
    eventually("every region stores the layer", TIMEOUT, || async {
        files.iter().all(|file| file.exists()).then_some(())
    })
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    for file in &files[..2] {
        std::fs::remove_file(file).unwrap();
    }

    let line = format!(
        "drill run region-down --region r3 --confirm r3 --for 20s -o json --server {}",
        cluster.servers()
    );
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
    let report = json(&output);
    let images = &report["images"];
    for count in ["pulled", "failed", "already_broken"] {
        assert_eq!(images[count], 1, "{count}: {report}");
    }
    let failed = &images["failures"][0];
    assert_eq!(failed["image"], "team/app:multi", "{report}");
    assert_eq!(failed["digest"], index.digest.to_string());
    assert_eq!(failed["addresses"], json!(["r1", "r2"]));
    assert!(failed["error"].to_string().contains(layer), "{failed}");
    assert_eq!(images["failures"][1]["image"], "team/app:blocked");
    assert_eq!(images["unreadable"], 0, "a block is deliberate: {report}");
    assert!(output_text(&output).contains("`roadstead scrub run`"));
    assert!(!files[0].exists() && !files[1].exists(), "not repaired");
    assert_only_drill_reads_are_recorded(&client, "team/app").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_partition_drill_reads_real_images_at_the_isolated_region_and_the_shared_name() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let client = cluster.client(0);
    let intact = Image::new("intact", vec![random_bytes(1, 200 << 10)]);
    let damaged = Image::new("damaged", vec![random_bytes(2, 200 << 10)]);
    for (tag, image) in [("intact", &intact), ("damaged", &damaged)] {
        assert_eq!(client.push("team/app", tag, image).await.unwrap(), 201);
    }
    let list = cluster.dir().join("images");
    std::fs::write(&list, "team/app:intact\nteam/app:damaged").unwrap();
    let report = format!("in-use report prod -f {}", list.display());
    run_line(&cluster, &report, true);
    let blobs = intact.blobs.iter().chain(&damaged.blobs);
    let files = Vec::from_iter(blobs.map(|(digest, _)| blob_file(&cluster, 2, digest.hex())));
    let layer = blob_file(&cluster, 2, damaged.blobs[1].0.hex());
    eventually("r3 stores every blob", TIMEOUT, || async {
        files.iter().all(|file| file.exists()).then_some(())
    })
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    std::fs::remove_file(&layer).unwrap();

    // This name stays with r3, so the drill also fails because its pushes do not fail over.
    let name = Proxy::failing_over(&[cluster.registry(2)]).await;
    let name = format!("http://{}", name.registry());
    let line = format!(
        "drill run partition --region r3 --confirm r3 --for 30s --max-write-outage 60s -o json --server {name},{}",
        cluster.servers()
    );
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
    let report = json(&output);
    let images = &report["images"];
    assert_eq!(images["pulled"], 1, "{report}");
    assert_eq!(images["failed"], 1, "{report}");
    assert_eq!(images["failures"][0]["image"], "team/app:damaged");
    assert_eq!(images["failures"][0]["addresses"], json!(["r3"]));
    // The name may take the whole fault to fail over, so its failure is no result.
    let untested = report["not_tested"].to_string();
    let check = format!("{name} serves real images");
    assert!(untested.contains(&check), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_global_administrator_sees_the_images_of_a_report() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let admin = cluster.client(0);
    let request = json!({"scenario": "leader-move", "region": "r2", "seconds": 60});
    let started = expect_ok(call(&admin, Method::POST, "/api/v1/drills", &request).await);
    let id = started["id"].as_str().unwrap();
    let mut report = json!({
        "id": id, "scenario": "leader-move", "region": "r2", "began_ms": 0, "seconds": 60,
        "passed": false, "problems": ["an image failed"], "write_outage_ms": 0,
        "write_outage_limit_ms": 0, "timeline": [], "regions": [],
        "preconditions": [{"what": "accepted", "ok": true, "detail": "payroll/app:v1"}],
    });
    let failure = json!({
        "image": "payroll/app:v1", "digest": "", "addresses": ["r1"],
        "error": "404: payroll/app", "is_already_broken": false,
    });
    report["images"] = json!({
        "source": "in-use", "total": 1, "selected": 1, "pulled": 0, "failed": 1,
        "already_broken": 0, "not_tested": 0, "omitted_failures": 0, "failures": [failure],
    });
    let path = format!("/api/v1/drills/{id}/report");
    expect_ok(call(&admin, Method::POST, &path, &report).await);
    report["id"] = json!("d-refused");
    report["unfinished"] = json!("refused");
    report["problems"] = json!(["payroll/app:v1 could not be pulled"]);
    expect_ok(call(&admin, Method::POST, "/api/v1/drills/attempts", &report).await);

    let drills = admin.json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["reports"][1]["images"]["failures"][0], failure);
    let password = "a password that is long enough";
    put_user(&admin, "ann", password, &["shop:admin"]).await;
    let user = admin.logged_in("ann", password);
    let drills = user.json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["reports"][1]["images"]["omitted_failures"], 1);
    let status = user.json("/api/v1/status").await.unwrap();
    for response in [drills, status] {
        assert!(!response.to_string().contains("payroll"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_read_needs_an_administrator_and_leaves_only_a_marked_record() {
    let cluster = Cluster::start_with_accounts(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = Image::new("large", vec![random_bytes(1, 200 << 10)]);
    let (digest, content) = &image.blobs[1];
    let pusher = cluster.client(0);
    assert_eq!(pusher.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    let lacks_layer = |region: &usize| !blob_file(&cluster, *region, digest.hex()).exists();
    let region = (0..3).find(lacks_layer).unwrap();
    let admin = cluster.client(region);
    let manifest = format!("{REPOSITORY}/manifests/v1");
    let blob = format!("{REPOSITORY}/blobs/{digest}");

    assert_eq!(drill_read(&admin, &manifest).await.status(), 200);
    let response = drill_read(&admin, &blob).await;
    assert_eq!(response.status(), 206);
    let source = response.headers()["roadstead-source"].to_str().unwrap();
    assert!(source.starts_with("peer:"), "{source}");
    assert_eq!(response.bytes().await.unwrap(), content.slice(..512));

    let password = "a password that is long enough";
    put_user(&admin, "ann", password, &["lazy:admin"]).await;
    let user = admin.logged_in("ann", password);
    for path in [&manifest, &blob] {
        assert_eq!(drill_read(&user, path).await.status(), 403);
        assert_eq!(drill_read(&admin.anonymous(), path).await.status(), 401);
    }

    // An administrator's CLI is exempt from pull policies, but not in a drill.
    let key = "MCowBQYDK2VwAyEAAeA4r/V01Ig5jqr9w1UK+T4i2ldFBvFH2sBNW6UeTY4=";
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{key}\n-----END PUBLIC KEY-----\n");
    let key_file = cluster.dir().join("key.pub");
    std::fs::write(&key_file, pem).unwrap();
    let policy = format!(
        "policy set lazy signed-by=@{} unsigned=refuse --user admin:{ADMIN_PASSWORD}",
        key_file.display()
    );
    run_line(&cluster, &policy, true);
    eventually("the policy refuses the read", TIMEOUT, || async {
        let request = admin.request(Method::GET, &format!("/v2/{manifest}"));
        let request = request.header("roadstead-drill", "true");
        let response = request.header("user-agent", "roadstead-cli/1").send().await;
        (response.ok()?.status() == 403).then_some(())
    })
    .await;

    assert!(!blob_file(&cluster, region, digest.hex()).exists());
    assert_only_drill_reads_are_recorded(&admin, REPOSITORY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_read_fetches_nothing_from_an_upstream() {
    let (origin, _upstream, cluster) = start_with_upstream(1, &[]).await;
    let client = cluster.client(0);
    let image = Image::small("cached");
    push_to_origin(&origin, "app", "v1", &image).await;
    let paths = [
        "hub/app/manifests/v1".to_owned(),
        format!("hub/app/blobs/{}", image.blobs[1].0),
    ];
    for path in &paths {
        assert_eq!(drill_read(&client, path).await.status(), 404, "{path}");
    }
    pull(&client, "hub/app", "v1", &image).await;
    for path in &paths {
        eventually("the cached content is served", TIMEOUT, || async {
            let status = drill_read(&client, path).await.status();
            status.is_success().then_some(())
        })
        .await;
    }
}
