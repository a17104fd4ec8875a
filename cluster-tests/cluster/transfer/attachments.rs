//! Transfers of signatures and other attachments, and of repositories that must stay behind.

use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::migration::TRANSFER_TIMEOUT;
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::wait::eventually;

async fn push(client: &Client, repository: &str, reference: &str, image: &Image) {
    assert_eq!(
        client.push(repository, reference, image).await.unwrap(),
        201
    );
}

async fn has(client: &Client, repository: &str, reference: &str) -> bool {
    client
        .manifest(repository, reference)
        .await
        .unwrap()
        .status()
        == 200
}

/// Returns a manifest like that of a cosign tag, with one layer per signature.
fn signatures(signers: &[&str]) -> Image {
    Image::new(
        "signatures",
        signers
            .iter()
            .map(|signer| signer.to_string().into())
            .collect(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn export_sends_later_attachments_of_a_platform_and_nothing_excluded() {
    let (cluster, partner) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (here, there, platform) = (
        cluster.client(0),
        partner.client(0),
        Image::small("platform"),
    );
    push(&here, "app", &platform.digest.to_string(), &platform).await;
    push(&here, "app", "v1", &Image::index(&[("amd64", &platform)])).await;
    let excluded = ["secret", "secret/a/b", "hidden", "hidden/a"];
    for repository in excluded.iter().chain(&["secrets"]) {
        push(&here, repository, "v1", &platform).await;
    }
    let (target, filters) = (
        partner.servers(),
        ["--only", "*:v1", "--except", "secret,hidden/*"],
    );
    let export = |more: &[&str]| {
        output_text(&roadstead(
            &cluster,
            &[&["export", &target], &filters[..], more].concat(),
        ))
    };
    let text = export(&[]);
    assert!(has(&there, "secrets", "v1").await, "{text}");
    for repository in excluded {
        assert!(!has(&there, repository, "v1").await, "{repository}");
    }

    let (sbom, tag) = (
        platform.referrer("sbom"),
        format!("sha256-{}.sig", platform.digest.hex()),
    );
    push(&here, "app", &sbom.digest.to_string(), &sbom).await;
    push(&here, "app", &tag, &signatures(&["ours"])).await;
    let text = export(&["--dry-run"]);
    assert!(text.contains("attachments are missing"), "{text}");
    export(&[]);
    assert!(has(&there, "app", &sbom.digest.to_string()).await && has(&there, "app", &tag).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_keeps_a_signature_that_was_added_here() {
    let (cluster, vendor) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (here, there, image) = (cluster.client(0), vendor.client(0), Image::small("vendor"));
    let (tag, source) = (
        format!("sha256-{}.sig", image.digest.hex()),
        vendor.servers(),
    );
    push(&there, "app", "v1", &image).await;
    push(&there, "app", &tag, &signatures(&["vendor"])).await;
    let import = |more: &[&str]| {
        roadstead(&cluster, &[&["import", &source], more].concat())
            .status
            .success()
    };
    assert!(import(&[]));
    let both = signatures(&["vendor", "ours"]);
    push(&here, "app", &tag, &both).await;
    assert!(import(&[]) && import(&["--overwrite"]));
    push(&there, "app", &tag, &signatures(&["vendor", "auditor"])).await;
    assert!(!import(&["--overwrite"]));
    here.pull("app", &tag, &both).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_that_reads_its_own_output_stops() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    push(&client, "me/me/app", "v1", &Image::small("nested")).await;
    let (path, rule) = (
        "/api/v1/replication-rules/loop",
        json!({"direction": "import", "remote": cluster.servers(), "prefix": "me", "every_seconds": 3600}),
    );
    expect_ok(call(&client, reqwest::Method::PUT, path, &rule).await);
    let is_reported = |rule: Value| rule.to_string().contains("their own output").then_some(());
    eventually("the cycle is reported", TRANSFER_TIMEOUT, || async {
        is_reported(client.json(path).await?)
    })
    .await;
    assert!(!has(&client, "me/me/me/app", "v1").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn push_cannot_shadow_an_immutable_tag_of_an_open_upstream() {
    let (cluster, old) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (client, release, other) = (
        cluster.client(0),
        Image::small("release"),
        Image::small("other"),
    );
    push(&old.client(0), "rel/a", "v1", &release).await;
    let upstream = json!({"registry": old.servers(), "open": true});
    expect_ok(
        call(
            &client,
            reqwest::Method::PUT,
            "/api/v1/upstreams/old",
            &upstream,
        )
        .await,
    );
    put_policy(&client, "old", json!({"immutable": "v*"})).await;
    assert_eq!(client.push("old/rel/a", "v1", &other).await.unwrap(), 403);
    push(&client, "free/x", "v1", &other).await;
    let copied = roadstead(&cluster, &["image", "copy", "free/x:v1", "old/rel/a:v1"]);
    assert!(
        output_text(&copied).contains("already exists at the upstream"),
        "{copied:?}"
    );
    push(&client, "old/rel/a", "v2", &other).await;
    let pulled = client
        .manifest("old/rel/a", "v1")
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap();
    assert_eq!(sha256(&pulled), release.digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_import_downloads_only_the_new_signature() {
    let (cluster, vendor) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (there, platform) = (vendor.client(0), Image::small("platform"));
    push(&there, "app", &platform.digest.to_string(), &platform).await;
    push(
        &there,
        "app",
        "multi",
        &Image::index(&[("amd64", &platform)]),
    )
    .await;
    for tag in (0..crate::harness::rounds(5)).map(|n| format!("v{n}")) {
        push(&there, "app", &tag, &Image::small(&tag)).await;
    }
    let source = MockUpstream::in_front_of(&vendor.registry(0)).await;
    let import = || {
        assert!(
            roadstead(&cluster, &["import", &source.url()])
                .status
                .success()
        );
        source.count_requests("GET /v2/app/manifests/")
    };
    let (first, signature) = (import(), platform.referrer("signature"));
    assert_eq!(import(), first);
    push(&there, "app", &signature.digest.to_string(), &signature).await;
    assert_eq!(
        import() - first,
        source.count_requests(&format!("GET /v2/app/manifests/{}", signature.digest))
    );
    assert!(has(&cluster.client(0), "app", &signature.digest.to_string()).await);
}
