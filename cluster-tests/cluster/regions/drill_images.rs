//! Tests the reads of real images during a drill, which must find faults and change nothing.

use std::time::Duration;

use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::harness::admin::put_user;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{json, output_text, run_async, run_line};
use crate::harness::replicas::{REPOSITORY, blob_file};
use crate::harness::wait::eventually;
use crate::upstreams::{pull, push_to_origin, start_with_upstream};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn drill_read(client: &Client, path: &str) -> Response {
    let request = client.request(Method::GET, &format!("/v2/{path}"));
    let request = request.header("roadstead-drill", "true");
    request.send().await.unwrap()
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
    assert!(!files[0].exists() && !files[1].exists(), "not repaired");
    let pulls = client.json("/api/v1/pulls/team/app").await.unwrap();
    assert_eq!(pulls["pulls"], json!([]), "{pulls}");
    assert_eq!(pulls["refused"], json!([]), "{pulls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_read_needs_an_administrator_and_is_no_pull() {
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
    let pulls = admin.json(&format!("/api/v1/pulls/{REPOSITORY}")).await;
    let pulls = pulls.unwrap();
    assert_eq!(pulls["pulls"], json!([]), "{pulls}");
    assert_eq!(pulls["refused"], json!([]), "{pulls}");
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
