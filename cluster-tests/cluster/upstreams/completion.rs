//! A cached image is complete only if it can be pulled while its upstream is down.

use axum::extract::RawQuery;
use reqwest::Method;
use roadstead::model::oci::signature_tag;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::mock_upstream::Behavior;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::upstreams::{NO_COMPLETION, TIMEOUT, pull, push_to_origin, start_with_upstream_env};

const FAST_COMPLETION: (&str, &str) = (NO_COMPLETION.0, "200");

/// Runs a command, checks its exit code and returns its output.
#[track_caller]
fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    let output = roadstead(cluster, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(
        output.status.code(),
        Some(code),
        "{line}: {}",
        output_text(&output)
    );
    output_text(&output)
}

async fn head(client: &Client, path: &str) -> u16 {
    let response = client
        .request(Method::HEAD, &format!("/v2/{path}"))
        .send()
        .await;
    response.unwrap().status().as_u16()
}

/// Waits until some region has the whole image. This does not contact the upstream.
async fn wait_complete(client: &Client, image: &str) {
    eventually(&format!("{image} is complete"), TIMEOUT, || async {
        let found = client.json(&format!("/api/v1/images/{image}")).await?;
        let mut regions = found["regions"].as_array()?.iter();
        regions
            .any(|region| region["state"] == "complete")
            .then_some(())
    })
    .await;
}

/// Pushes `app:TAG` with two platforms, and returns the index followed by the platforms.
async fn push_index(origin: &Cluster, tag: &str) -> [Image; 3] {
    let [amd, arm] = ["amd64", "arm64"].map(|platform| Image::small(&format!("{tag} {platform}")));
    for image in [&amd, &arm] {
        push_to_origin(origin, "app", &image.digest.to_string(), image).await;
    }
    let index = Image::index(&[("amd64", &amd), ("arm64", &arm)]);
    push_to_origin(origin, "app", tag, &index).await;
    [index, amd, arm]
}

#[tokio::test(flavor = "multi_thread")]
async fn completion_resumes_after_restart_and_outage() {
    let (origin, upstream, mut cluster) = start_with_upstream_env(1, &[], &[NO_COMPLETION]).await;
    let [index, amd, arm] = push_index(&origin, "v1").await;
    let (sbom, signature) = (amd.referrer("sbom"), Image::small("signature"));
    let (sbom_signature, cosign_tag) = (sbom.referrer("signed sbom"), signature_tag(&index.digest));
    for image in [&sbom, &sbom_signature] {
        push_to_origin(&origin, "app", &image.digest.to_string(), image).await;
    }
    push_to_origin(&origin, "app", &cosign_tag, &signature).await;
    let base = Image::new("base", vec![amd.blobs[1].1.clone()]);
    push_to_origin(&origin, "base", "v1", &base).await;
    let client = cluster.client(0);
    pull(&client, "hub/base", "v1", &base).await;
    pull(&client, "hub/app", "v1", &index).await;
    assert_eq!(
        head(&client, &format!("hub/app/manifests/{}", amd.digest)).await,
        200
    );

    upstream.set_behavior(Behavior::ServerError);
    cluster.kill(0);
    cluster.set_env(FAST_COMPLETION.0, FAST_COMPLETION.1);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    eventually("an attempt has failed", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(0)).ok()?;
        log.contains("failed to complete a cached image; will retry job=blobs hub/app@")
            .then_some(())
    })
    .await;
    // A failed HEAD is repeated as a GET, which the outage has refused too.
    let base_layer = format!("GET /v2/app/blobs/{}", amd.blobs[1].0);
    let refused = upstream.count_requests(&base_layer);
    upstream.set_behavior(Behavior::Healthy);
    let (client, images) = (
        cluster.client(0),
        [&index, &amd, &sbom, &sbom_signature, &signature],
    );
    for image in images {
        wait_complete(&client, &format!("hub/app@{}", image.digest)).await;
    }
    upstream.set_behavior(Behavior::ServerError);
    for image in images {
        pull(&client, "hub/app", &image.digest.to_string(), image).await;
    }
    pull(&client, "hub/app", &cosign_tag, &signature).await;
    assert_eq!(
        upstream.count_requests(arm.digest.hex()),
        0,
        "nobody pulled this platform"
    );
    assert_eq!(
        upstream.count_requests(&base_layer),
        refused,
        "the base layer was here"
    );
    let referrers = async |image: &Image| {
        client
            .get(&format!("/v2/hub/app/referrers/{}", image.digest))
            .await
            .unwrap()
    };
    let listed = referrers(&amd).await;
    assert!(listed.headers().contains_key("warning"));
    assert!(listed.text().await.unwrap().contains(sbom.digest.hex()));
    assert_eq!(referrers(&arm).await.status(), 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_and_holds_fetch_absent_layers_or_fail() {
    let (origin, upstream, cluster) = start_with_upstream_env(1, &[], &[NO_COMPLETION]).await;
    // A region refuses a pin until it has listed its blobs.
    cluster.wait_healthy(TIMEOUT).await;
    let client = cluster.client(0);
    let [_, amd, arm] = push_index(&origin, "multi").await;
    let (large, private) = (
        Image::new("large", vec![random_bytes(1, 200_000)]),
        Image::small("private"),
    );
    push_to_origin(&origin, "app", "large", &large).await;
    push_to_origin(&origin, "app", "private", &private).await;
    for tag in ["multi", "large", "private"] {
        assert_eq!(
            head(&client, &format!("hub/app/manifests/{tag}")).await,
            200
        );
        run(
            &cluster,
            &format!("image wait hub/app:{tag} --regions r1 --timeout 1s"),
            1,
        );
    }
    assert!(run(&cluster, "image where hub/app:large", 0).contains("metadata  0/2"));
    assert!(!run(&cluster, "image list", 0).contains("r1"));
    let pin = |tag, code| {
        run(
            &cluster,
            &format!("image pin hub/app:{tag} --regions r1"),
            code,
        )
    };
    let hold = |tag, code| {
        run(
            &cluster,
            &format!("hold set hub/app:{tag} --until 2099-01-01"),
            code,
        )
    };

    // Referencing a private blob does not give an upstream image access to it.
    assert_eq!(
        client.push("team/private", "v1", &private).await.unwrap(),
        201
    );
    upstream.set_behavior(Behavior::NoBlobs);
    assert!(pin("private", 2).contains("incomplete"));
    assert_eq!(
        client
            .blob("hub/app", &private.blobs[1].0)
            .await
            .unwrap()
            .status(),
        404
    );
    let failed = client.blob("hub/app", &large.blobs[1].0).await.unwrap();
    assert_eq!(failed.status(), 503);
    assert!(failed.text().await.unwrap().contains(&upstream.host()));
    upstream.set_behavior(Behavior::Healthy);

    run(&cluster, "policy set hub quota=100kB", 0);
    pull(&client, "hub/app", "large", &large).await;
    assert!(!blob_file(&cluster, 0, large.blobs[1].0.hex()).exists());
    assert!(pin("large", 2).contains("quota") && hold("large", 2).contains("quota"));
    run(&cluster, "policy unset hub quota", 0);
    pin("large", 0);
    hold("multi", 0);
    assert!(run(&cluster, "hold end hub/app:large", 1).contains("is not on hold"));
    assert!(run(&cluster, "hold set hub/app:large --until 2001-01-01", 2).contains("future date"));

    upstream.set_behavior(Behavior::ServerError);
    for image in [&large, &amd, &arm] {
        pull(&client, "hub/app", &image.digest.to_string(), image).await;
    }
    hold("large", 0);
    assert!(hold("private", 1).contains("incomplete"));
    assert!(!run(&cluster, "hold list", 0).contains(private.digest.hex()));
}

#[tokio::test(flavor = "multi_thread")]
async fn pushes_during_a_migration_outlive_the_old_registry() {
    let (origin, upstream, cluster) =
        start_with_upstream_env(2, &["--prefix", "", "--open", "true"], &[NO_COMPLETION]).await;
    let client = cluster.client(0);
    let [index, amd, arm] = push_index(&origin, "main").await;
    let [late, ..] = push_index(&origin, "late").await;
    let (single, new) = (Image::small("single"), Image::small("new"));
    push_to_origin(&origin, "app", "single", &single).await;
    let tag = async |tag, image: &Image| {
        client
            .put_manifest("app", tag, image.manifest.clone())
            .await
            .unwrap()
            .status()
    };
    for (from, to, image) in [("main", "v1", &index), ("single", "v2", &single)] {
        assert_eq!(head(&client, &format!("app/manifests/{from}")).await, 200);
        assert_eq!(tag(to, image).await, 201);
    }
    for image in [&amd, &arm, &single] {
        assert!(
            blob_file(&cluster, 1, image.blobs[1].0.hex()).exists(),
            "`ack` applies"
        );
    }
    assert_eq!(tag("v3", &new).await, 400, "nobody has its blobs");

    upstream.set_behavior(Behavior::ServerError);
    assert_eq!(tag("v3", &late).await, 503);
    assert_eq!(
        head(&client, &format!("new/blobs/{}", new.blobs[1].0)).await,
        404
    );
    assert_eq!(head(&client, "new/manifests/v1").await, 503);
    assert_eq!(client.push("new", "v1", &new).await.unwrap(), 201);
    assert!(output_text(&roadstead(&cluster, &["status"])).contains("pushes fail if"));
    run(&cluster, "upstream remove hub", 0);
    assert_eq!(head(&client, "app/manifests/v3").await, 404);
    for image in [&index, &amd, &arm, &single] {
        pull(&client, "app", &image.digest.to_string(), image).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn first_pulls_work_through_an_excluded_region_and_while_regions_are_down() {
    let (origin, _upstream, mut cluster) =
        start_with_upstream_env(3, &["--tag-age", "1s"], &[FAST_COMPLETION]).await;
    run(&cluster, "policy set hub regions=r1,r2", 0);
    let [first, moved, second, third] = [1, 2, 3, 4].map(|n| {
        Image::new(
            &n.to_string(),
            vec![random_bytes(0, 1000), random_bytes(n, 1000)],
        )
    });
    let (client, excluded) = (cluster.client(1), cluster.client(2));
    for image in [&first, &moved] {
        push_to_origin(&origin, "app", "v1", image).await;
        eventually("the tag is current", TIMEOUT, || async {
            excluded.pull("hub/app", "v1", image).await.ok()
        })
        .await;
        run(
            &cluster,
            "image wait hub/app:v1 --regions r1,r2 --timeout 1m",
            0,
        );
        assert!(!blob_file(&cluster, 2, image.blobs[2].0.hex()).exists());
    }
    push_to_origin(&origin, "app", "v2", &second).await;
    push_to_origin(&origin, "app", "v3", &third).await;
    cluster.stop(0);
    pull(&client, "hub/app", "v2", &second).await;
    wait_complete(&client, "hub/app:v2").await;

    cluster.kill(2);
    pull(&client, "hub/app", "v3", &third).await;
    eventually("recording has failed", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(1)).ok()?;
        log.contains("failed to record an upstream manifest")
            .then_some(())
    })
    .await;
    cluster.run(0);
    wait_complete(&client, "hub/app:v3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_tag_list_is_never_presented_as_complete() {
    let (origin, upstream, cluster) = start_with_upstream_env(1, &[], &[]).await;
    let (client, image) = (cluster.client(0), Image::small("listed"));
    let list = async |name: &str| {
        let response = client.get(&format!("/v2/{name}/tags/list")).await.unwrap();
        let (status, warned) = (
            response.status().as_u16(),
            response.headers().contains_key("warning"),
        );
        let body: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
        (status, body["tags"].as_array().map_or(0, Vec::len), warned)
    };
    for (name, tag) in [
        ("listed", "v1"),
        ("listed", "v2"),
        ("pulled", "v1"),
        ("pulled", "v2"),
    ] {
        push_to_origin(&origin, name, tag, &image).await;
    }
    pull(&client, "hub/pulled", "v1", &image).await;
    assert_eq!(list("hub/listed").await, (200, 2, false));
    assert_eq!(list("hub/unknown").await, (404, 0, false));
    upstream.set_behavior(Behavior::ServerError);
    assert_eq!(list("hub/listed").await, (200, 2, true));
    assert_eq!(list("hub/pulled").await, (200, 1, true));
    assert_eq!(list("hub/unknown").await, (503, 0, false));

    // An upstream whose last page arrives after the first client has given up.
    let (released, requests) = (watch::Sender::new(false), watch::Sender::new(0));
    let (mut gate, counter) = (released.subscribe(), requests.clone());
    let page = move |RawQuery(query): RawQuery| async move {
        counter.send_modify(|count| *count += 1);
        if query.as_deref() != Some("last=a") {
            return (
                [("link", "</v2/app/tags/list?last=a>; rel=\"next\"")],
                json!({"tags": ["a"]}).to_string(),
            );
        }
        gate.wait_for(|released| *released).await.unwrap();
        ([("link", "")], json!({"tags": ["b"]}).to_string())
    };
    let router = axum::Router::new().route("/v2/app/tags/list", axum::routing::get(page));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut server = tokio::task::JoinSet::new();
    server.spawn(axum::serve(listener, router).into_future());
    run(&cluster, &format!("upstream add slow http://{address}"), 0);
    assert_eq!(list("slow/app").await, (503, 0, false));
    released.send_replace(true);
    for _ in 0..2 {
        assert_eq!(list("slow/app").await, (200, 2, false));
    }
    assert_eq!(*requests.borrow(), 2, "one listing of two pages");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upstream_pin_succeeds_only_when_its_platforms_are_cached() {
    let (origin, upstream, cluster) = start_with_upstream_env(1, &[], &[NO_COMPLETION]).await;
    let [_, amd, arm] = push_index(&origin, "v1").await;
    let pin = |rest: &str, code| run(&cluster, &format!("upstream pin hub/app:{rest}"), code);
    assert!(pin("typo", 2).contains("no such tag"));
    assert!(pin("v1 --platform linux/amd64,linux/amd46", 2).contains("no platform"));
    assert!(!run(&cluster, "upstream list", 0).contains("PINNED"));
    pin("v1 --platform linux/amd64", 0);
    assert_eq!(upstream.count_requests(arm.digest.hex()), 0);

    upstream.set_behavior(Behavior::ServerError);
    pull(&cluster.client(0), "hub/app", &amd.digest.to_string(), &amd).await;
    assert!(pin("v2", 1).contains("the pin was not saved"));
    for _ in 0..2 {
        assert!(pin("v1", 1).contains("the pin is saved"));
    }
    run(&cluster, "upstream unpin hub/app:v1", 0);
    pin("v1 --platform linux/amd64", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_never_moves_to_an_index_without_its_cached_platforms() {
    let (origin, upstream, cluster) = start_with_upstream_env(1, &[], &[NO_COMPLETION]).await;
    let (client, single) = (cluster.client(0), Image::small("single"));
    push_to_origin(&origin, "app", "grows", &single).await;
    pull(&client, "hub/app", "grows", &single).await;
    let [pinned, amd, arm] = push_index(&origin, "pinned").await;
    run(
        &cluster,
        "upstream pin hub/app:pinned --platform linux/arm64",
        0,
    );
    run(&cluster, "upstream set hub --tag-age 1s", 0);

    let without_arm = Image::index(&[("amd64", &amd)]);
    push_to_origin(&origin, "app", "pinned", &without_arm).await;
    eventually("the update is refused", TIMEOUT, || async {
        let response = client.manifest("hub/app", "pinned").await.ok()?;
        let warning = response.headers().get("warning")?.to_str().ok()?;
        warning
            .contains("pinned platform linux/arm64")
            .then_some(())
    })
    .await;
    let [grown, grown_amd, _] = push_index(&origin, "grows").await;
    eventually("the tag has moved", TIMEOUT, || async {
        let response = client.manifest("hub/app", "grows").await.ok()?;
        (response.bytes().await.ok()? == grown.manifest).then_some(())
    })
    .await;

    upstream.set_behavior(Behavior::ServerError);
    pull(&client, "hub/app", "pinned", &pinned).await;
    for platform in [&arm, &grown_amd] {
        pull(&client, "hub/app", &platform.digest.to_string(), platform).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_without_a_manifest_outlives_its_upstream_and_region() {
    let (origin, upstream, mut cluster) =
        start_with_upstream_env(3, &["--keep", "30d"], &[FAST_COMPLETION]).await;
    let image = Image::new("bottle", vec![random_bytes(1, 100_000)]);
    push_to_origin(&origin, "brew/jq", "v1", &image).await;
    let (digest, bytes) = image
        .blobs
        .iter()
        .max_by_key(|(_, bytes)| bytes.len())
        .unwrap();
    let read = async |client: Client| {
        client
            .blob("hub/brew/jq", digest)
            .await
            .unwrap()
            .bytes()
            .await
            .unwrap()
    };
    assert_eq!(read(cluster.client(0)).await, bytes);
    drop(upstream);
    let entry = eventually("the entry", TIMEOUT, || async {
        Some(
            cluster
                .client(1)
                .json("/api/v1/untagged/hub/brew/jq")
                .await?["manifests"][0]["digest"]
                .as_str()?
                .to_owned(),
        )
    })
    .await;
    super::wait_replicated(&cluster, &format!("hub/brew/jq@{entry}"), 1).await;
    cluster.kill(0);
    assert_eq!(read(cluster.client(1)).await, bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_do_not_wait_for_the_layer_but_a_resumed_download_does() {
    let (origin, upstream, cluster) = start_with_upstream_env(1, &[], &[NO_COMPLETION]).await;
    let image = Image::new("lazy", vec![random_bytes(1, 2_000_000)]);
    push_to_origin(&origin, "team/app", "v1", &image).await;
    let (digest, bytes) = image
        .blobs
        .iter()
        .max_by_key(|(_, bytes)| bytes.len())
        .unwrap();
    upstream.set_behavior(Behavior::StallHalfway);
    let get = async |ranges: &str| {
        cluster
            .client(0)
            .request(Method::GET, &format!("/v2/hub/team/app/blobs/{digest}"))
            .header("range", format!("bytes={ranges}"))
            .send()
            .await
            .unwrap()
    };
    assert_eq!(
        get("-51").await.bytes().await.unwrap(),
        bytes[bytes.len() - 51..]
    );
    let parts = get("1500000-1500099,1500200-1500299,1900000-1900099")
        .await
        .bytes()
        .await
        .unwrap();
    for at in [1_500_000, 1_500_200, 1_900_000] {
        assert!(parts.windows(100).any(|part| *part == bytes[at..at + 100]));
    }
    let resumed = get("1900000-").await;
    assert_eq!(upstream.count_requests("GET /v2/team/app/blobs/"), 4);
    upstream.set_behavior(Behavior::Healthy);
    assert_eq!(resumed.bytes().await.unwrap(), bytes[1_900_000..]);
}
