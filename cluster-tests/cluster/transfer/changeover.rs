//! Migration cutover: after `import finish`, no image depends on the old registry.

use serde_json::{Value, json};

use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead, run_line};
use crate::harness::migration::{admin, assert_differs, export, import, push};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_depends_on_the_upstream_after_a_move() {
    let (source, cluster) = (Cluster::start(1).await, Cluster::start(1).await);
    let (host, client, source_client) = (source.registry(0), cluster.client(0), source.client(0));
    let [pulled, amd64, arm64] = ["pulled", "amd64", "arm64"].map(Image::small);
    let signature = pulled.referrer("signature");
    for (name, image) in [
        ("app:v1", &pulled),
        ("app", &signature),
        ("multi", &amd64),
        ("multi", &arm64),
    ] {
        push(&source_client, name, image).await;
    }
    // A tag that exists only here, and one of whose platforms exists only there.
    push(&client, "multi", &amd64).await;
    push(
        &client,
        "multi:v1",
        &Image::index(&[("amd64", &amd64), ("arm64", &arm64)]),
    )
    .await;
    admin(
        &cluster,
        &format!("upstream add old http://{host} --prefix= --open=true"),
    );
    client.pull("app", "v1", &pulled).await.unwrap();
    client
        .pull("app", &signature.digest.to_string(), &signature)
        .await
        .unwrap();
    let state = || async { client.json("/api/v1/sync/app:v1").await.unwrap() };
    assert_eq!(state().await["origin"], "cached");
    expect_success(&import(&cluster, &[&host]));
    let promoted = state().await;
    assert_eq!(
        (&promoted["origin"], &promoted["cached"]),
        (&json!("imported"), &json!([]))
    );

    assert_differs(&export(&cluster, &[&host]), "multi:v1", "incomplete here");
    let dry_run = roadstead(
        &cluster,
        &["import", "finish", &host, "--dry-run", "-o", "json"],
    );
    assert_differs(&dry_run, "multi:v1", "still needs the upstream");
    assert_eq!(
        admin(&cluster, &format!("import finish {host}"))["removed"],
        json!(["old"])
    );
    client
        .pull("multi", &arm64.digest.to_string(), &arm64)
        .await
        .unwrap();
    admin(&cluster, "image delete app:v1 --yes");
    admin(&cluster, "undelete app:v1");
    client.pull("app", "v1", &pulled).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_cache_does_not_block_the_next_import() {
    let (hub, old) = (Cluster::start(1).await, Cluster::start(1).await);
    let (cluster, image) = (Cluster::start(1).await, Image::small("cached"));
    assert_eq!(hub.client(0).push("app", "v1", &image).await.unwrap(), 201);
    admin(&cluster, &format!("upstream add hub {}", hub.servers()));
    admin(&cluster, "upstream pin hub/app:v1");
    let exported = admin(&cluster, &format!("export {}", old.servers()));
    assert_eq!(exported["copied"], 1, "{exported}");
    let finished = admin(&cluster, &format!("import finish {}", old.servers()));
    assert_eq!(finished["same"], 1, "{finished}");
}

/// Returns an image whose only layer is foreign.
fn with_foreign_layer(seed: u64) -> Image {
    let mut image = Image::new("windows", vec![random_bytes(seed, 1000)]);
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    manifest["layers"][0]["urls"] = json!(["https://elsewhere.example/layer"]);
    image.manifest = manifest.to_string().into();
    image.digest = sha256(&image.manifest);
    image
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_layer_that_the_source_stores_is_copied_or_keeps_the_upstream() {
    let (source, cluster) = (Cluster::start(1).await, Cluster::start(1).await);
    let (host, client) = (source.registry(0), cluster.client(0));
    let [stored, cached, mut external] = [1, 2, 3].map(with_foreign_layer);
    external.blobs.pop();
    push(&source.client(0), "win:stored", &stored).await;
    push(&source.client(0), "win:cached", &cached).await;
    push(&source.client(0), "win:external", &external).await;
    admin(
        &cluster,
        &format!("upstream add old http://{host} --prefix= --open=true"),
    );
    let manifest = client.manifest("win", "cached").await.unwrap();
    assert_eq!(manifest.status(), 200);

    let finish = ["import", "finish", &host, "-o", "json"];
    assert_differs(&roadstead(&cluster, &finish), "win:cached", "foreign layer");
    admin(&cluster, "image delete win:cached --yes");
    admin(&cluster, "recycle-bin empty win --yes");
    let finished = admin(&cluster, &format!("import finish {host} --overwrite"));
    assert_eq!(finished["removed"], json!(["old"]));

    // Docker omits the layer when it pushes the same image. Deleting that copy must not release it.
    let mut copy = with_foreign_layer(1);
    copy.blobs.pop();
    push(&client, "copy:v1", &copy).await;
    admin(&cluster, "image delete copy:v1 --yes");
    admin(&cluster, "recycle-bin empty copy --yes");

    let archive = cluster.dir().join("archive").display().to_string();
    expect_success(&export(&cluster, &[&archive]));
    expect_success(&import(&source, &[&archive, "back"]));
    for (tag, image) in [("stored", &stored), ("cached", &cached)] {
        client.pull("win", tag, image).await.unwrap();
        let back = source.client(0);
        back.pull("back/win", tag, image).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_that_the_source_lacks_is_named() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let [amd64, arm64] = ["amd64", "arm64"].map(Image::small);
    let index = Image::index(&[("amd64", &amd64), ("arm64", &arm64)]);
    for (name, image) in [("app", &amd64), ("app", &arm64), ("app:v1", &index)] {
        push(&client, name, image).await;
    }
    let archive = cluster.dir().join("archive");
    let path = archive.display().to_string();
    expect_success(&export(&cluster, &[&path]));
    let blob = arm64.digest.to_string().replace(':', "/");
    std::fs::remove_file(archive.join("app/blobs").join(blob)).unwrap();

    // The second run finds the image up to date.
    for _ in 0..2 {
        let text = run_line(&cluster, &format!("import {path} site"), true);
        assert!(text.contains("site/app:v1 lacks linux/arm64,"), "{text}");
    }
    let text = run_line(&cluster, "image where site/app:v1", true);
    assert!(text.contains("no region has linux/arm64;"), "{text}");
    let text = run_line(&cluster, "repo show site/app", true);
    assert!(text.contains("amd64") && !text.contains("arm64"), "{text}");
    let text = run_line(&cluster, "image where app:v1", true);
    assert!(!text.contains("linux/arm64"), "{text}");
}

/// k3s and Talos add `ns` to each request, and no header that says whether the name has the prefix.
#[tokio::test(flavor = "multi_thread")]
async fn a_generated_mirror_endpoint_never_serves_a_name_with_the_prefix_instead() {
    let (source, cluster) = (Cluster::start(1).await, Cluster::start(1).await);
    let (host, client) = (source.registry(0), cluster.client(0));
    push(&source.client(0), "acme/api:v1", &Image::small("api")).await;
    admin(&cluster, &format!("upstream add acme http://{host}"));
    for kind in ["k3s", "talos"] {
        let config = run_line(&cluster, &format!("upstream client {kind} acme"), true);
        assert!(!config.contains("rewrite"), "{config}");
        let (_, rest) = config.split_once(&cluster.registry(0)).unwrap();
        let (path, _) = rest.split_once('"').unwrap();
        for (name, status) in [("api", 404), ("acme/api", 200)] {
            let url = format!("{path}/{name}/manifests/v1?ns={host}");
            assert_eq!(client.get(&url).await.unwrap().status(), status, "{url}");
        }
    }
}
