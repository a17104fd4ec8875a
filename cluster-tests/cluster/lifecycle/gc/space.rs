//! Tests `gc run --now`, and the limits on unfinished pushes. `external/disks/disk_pressure.rs` fills real volumes.

use futures_util::stream;
use reqwest::{Body, Method};
use serde_json::json;

use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::commands::{output_text, roadstead};
use crate::harness::wait::eventually;
use crate::lifecycle::gc::{FAST_GC_ENV, TIMEOUT, blobs, plan, start};
use crate::lifecycle::policies::set;
use crate::operations::queries::run_json;

#[tokio::test(flavor = "multi_thread")]
async fn run_now_waives_only_the_grace_and_link_periods() {
    let cluster = start(2, &FAST_GC_ENV[1..]).await;
    set(&cluster, 0, &["set", "binned", "bin=7d"]);
    let names = ["kept", "binned", "deleted"];
    let images = names.map(Image::small);
    for (name, image) in names.iter().zip(&images) {
        assert_eq!(
            cluster.client(0).push(name, "v1", image).await.unwrap(),
            201
        );
    }
    for image in ["binned:v1", "deleted:v1"] {
        run_json(&cluster, 0, &["image", "delete", image, "--yes"]);
    }
    let stored = || {
        [0, 1].map(|i| {
            images
                .each_ref()
                .map(|it| blobs(&cluster, i).contains(it.blobs[1].0.hex()))
        })
    };
    eventually("the receipts expire", TIMEOUT, || async {
        let plan = cluster.client(0).json("/api/v1/garbage/now").await?;
        (0..2)
            .all(|i| plan["regions"][i]["goes"]["blobs"] == images[2].blobs.len())
            .then_some(())
    })
    .await;
    let preview = output_text(&roadstead(&cluster, &["gc", "run", "--now"]));
    assert!(
        preview.contains("running backup") && preview.contains("--yes"),
        "{preview}"
    );
    run_json(&cluster, 0, &["gc", "pause"]);
    assert!(
        !roadstead(&cluster, &["gc", "run", "--now", "--yes"])
            .status
            .success()
    );
    run_json(&cluster, 0, &["gc", "resume"]);
    run_json(&cluster, 0, &["gc", "run"]);
    assert_eq!(stored(), [[true; 3]; 2]);
    run_json(&cluster, 0, &["gc", "run", "--now", "--yes"]);
    assert_eq!(stored(), [[true, true, false]; 2]);
    assert!(
        run_json(&cluster, 0, &["audit"])
            .to_string()
            .contains("gc-run-now")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_has_an_owner_and_ends_once_it_exceeds_the_quota() {
    let mut cluster = start(1, &[]).await;
    set(&cluster, 0, &["set", "team", "quota=2MiB"]);
    let client = cluster.client(0);
    let started = client
        .request(Method::POST, "/v2/team/app/blobs/uploads/")
        .send()
        .await
        .unwrap();
    let location = started.headers()["location"].to_str().unwrap();
    // Like Docker, declares no length.
    let append = async |len| {
        let body = Body::wrap_stream(stream::iter([std::io::Result::Ok(random_bytes(1, len))]));
        client
            .request(Method::PATCH, location)
            .body(body)
            .send()
            .await
            .unwrap()
            .status()
    };
    assert_eq!(append(2 << 20).await, 202);
    cluster.stop(0);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let volume = || {
        plan(&cluster, &[])["volumes"]
            .as_object()
            .unwrap()
            .values()
            .next()
            .unwrap()
            .clone()
    };
    let upload = &volume()["uploads"][0];
    assert_eq!(
        json!([upload["repository"], upload["bytes"]]),
        json!(["team/app", 2 << 20])
    );
    assert_eq!(append(1000).await, 403);
    assert_eq!(client.get(location).await.unwrap().status(), 404);
    assert_eq!(volume()["incoming"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_far_above_its_quota_can_push_a_stored_image_again() {
    let cluster = start(1, &[]).await;
    let image = Image::new("stored", vec![random_bytes(1, 17 << 20)]);
    for quota in ["quota=1GB", "quota=1MB"] {
        set(&cluster, 0, &["set", "team", quota]);
        assert_eq!(
            cluster
                .client(0)
                .push("team/app", "v1", &image)
                .await
                .unwrap(),
            201
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_pushes_are_limited_and_give_way_to_an_image_that_fits() {
    let cluster = start(1, &FAST_GC_ENV[1..]).await;
    set(&cluster, 0, &["set", "team", "quota=6MiB"]);
    run_json(&cluster, 0, &["gc", "pause"]);
    let client = cluster.client(0);
    for (case, n, expected) in [
        ("within the quota", 0, 201),
        ("twice the quota", 1, 201),
        ("three times the quota", 2, 201),
        ("a small blob above the limit", 3, 429),
    ] {
        let layer = random_bytes(n, if n < 3 { 6 << 20 } else { 1000 });
        assert_eq!(
            client
                .push_blob("team/app", &sha256(&layer), layer)
                .await
                .unwrap(),
            expected,
            "{case}"
        );
    }
    assert_eq!(
        client
            .push("other", "v1", &Image::small("other"))
            .await
            .unwrap(),
        201
    );
    run_json(&cluster, 0, &["gc", "resume"]);
    let image = Image::new("fits", vec![random_bytes(9, 5 << 20)]);
    eventually("the image is accepted", TIMEOUT, || async {
        (client.push("team/app", "v1", &image).await.ok()? == 201).then_some(())
    })
    .await;
    let is_stored = |n| blobs(&cluster, 0).contains(sha256(&random_bytes(n, 6 << 20)).hex());
    assert_eq!((0..3).filter(|n| is_stored(*n)).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_reclaim_keeps_the_layers_of_a_sparse_push_or_its_manifest_is_refused() {
    let cluster = start(1, &FAST_GC_ENV[1..]).await;
    set(&cluster, 0, &["set", "sparse", "sparse=allow"]);
    let client = cluster.client(0);
    let [sparse, strict] = ["sparse", "strict"].map(Image::small);
    for (name, image) in [("sparse", &sparse), ("strict", &strict)] {
        for (digest, bytes) in &image.blobs {
            let pushed = client.push_blob(name, digest, bytes.clone()).await;
            assert_eq!(pushed.unwrap(), 201);
        }
    }
    eventually("the other layers are reclaimed", TIMEOUT, || async {
        roadstead(&cluster, &["gc", "run", "--now", "--yes"]);
        let stored = blobs(&cluster, 0);
        let mut layers = strict.blobs.iter();
        layers
            .all(|(it, _)| !stored.contains(it.hex()))
            .then_some(())
    })
    .await;
    for (name, image, status) in [("sparse", &sparse, 201), ("strict", &strict, 400)] {
        let pushed = client
            .put_manifest(name, "v1", image.manifest.clone())
            .await;
        assert_eq!(pushed.unwrap().status(), status, "{name}");
    }
    client.pull("sparse", "v1", &sparse).await.unwrap();
}
