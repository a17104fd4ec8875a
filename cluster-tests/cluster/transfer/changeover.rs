//! Migration cutover: after `import finish`, no image depends on the old registry.

use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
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
