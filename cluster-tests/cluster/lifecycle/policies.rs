//! Tests repository policies. A policy applies to its prefix in every region, and an invalid
//! policy change has no effect.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use roadstead::model::oci::Digest;
use serde_json::{Value, json};

use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::run;
use crate::harness::wait::eventually;

pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// Runs `roadstead policy` against region `i`.
pub fn policy(cluster: &Cluster, i: usize, args: &[&str]) -> Output {
    let mut command = Command::new(ROADSTEAD);
    command.arg("policy").args(args);
    command.args(["--server", &format!("http://{}", cluster.registry(i))]);
    run(&mut command)
}

/// Runs `roadstead policy`, asserts that it succeeds, and returns its stdout.
pub fn set(cluster: &Cluster, i: usize, args: &[&str]) -> String {
    let output = policy(cluster, i, args);
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(0), "{args:?}: {message}");
    String::from_utf8(output.stdout).unwrap()
}

pub async fn delete(client: &Client, repository: &str, reference: &str) -> (StatusCode, String) {
    let path = format!("/v2/{repository}/manifests/{reference}");
    let response = client.request(Method::DELETE, &path).send().await.unwrap();
    (response.status(), response.text().await.unwrap())
}

pub async fn digest_of(client: &Client, repository: &str, tag: &str) -> String {
    let response = client.manifest(repository, tag).await.unwrap();
    assert_eq!(response.status(), 200);
    let digest = &response.headers()["docker-content-digest"];
    digest.to_str().unwrap().to_owned()
}

/// Returns the digest and body of an index with one child. The child's media type is not checked.
fn index_of(digest: &str, size: usize) -> (String, String) {
    let descriptors = json!([{"mediaType": INDEX, "digest": digest, "size": size}]);
    let index =
        json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": descriptors}).to_string();
    (sha256(index.as_bytes()).to_string(), index)
}

#[tokio::test(flavor = "multi_thread")]
async fn immutable_tag_cannot_be_moved_or_deleted() {
    let cluster = Cluster::start(3).await;
    let message = set(&cluster, 1, &["set", "team", "immutable=v*"]);
    assert!(message.contains("team: immutable=v*"), "{message}");
    assert!(
        message.contains("undo: roadstead policy unset team immutable"),
        "{message}"
    );
    let (first, second) = (Image::small("first"), Image::small("second"));
    let local = cluster.client(0);
    assert_eq!(local.push("team/app", "v1", &first).await.unwrap(), 201);
    for i in 0..3 {
        let client = cluster.client(i);
        assert_eq!(
            client.push("team/app", "v1", &first).await.unwrap(),
            201,
            "pushing the same image again is allowed"
        );
        for (digest, bytes) in &second.blobs {
            client
                .push_blob("team/app", digest, bytes.clone())
                .await
                .unwrap();
        }
        let refused = client
            .put_manifest("team/app", "v1", second.manifest.clone())
            .await
            .unwrap();
        assert_eq!(refused.status(), 403);
        let body: Value = refused.json().await.unwrap();
        assert_eq!(body["errors"][0]["code"], "DENIED");
        let message = body["errors"][0]["message"].as_str().unwrap();
        for part in [
            "v1",
            "immutable=v*",
            "roadstead policy unset 'team' immutable",
        ] {
            assert!(message.contains(part), "{message}");
        }
        // A push with several tags is atomic, so none of them is set.
        let path = format!("/v2/team/app/manifests/{}?tag=other&tag=v1", second.digest);
        let multi_tag_put = client
            .request(Method::PUT, &path)
            .body(second.manifest.clone());
        let multi_tag_put =
            multi_tag_put.header("content-type", crate::harness::client::IMAGE_MEDIA_TYPE);
        assert_eq!(multi_tag_put.send().await.unwrap().status(), 403);
        assert_eq!(
            client.manifest("team/app", "other").await.unwrap().status(),
            404
        );
        for reference in ["v1", &first.digest.to_string()] {
            let (status, body) = delete(&client, "team/app", reference).await;
            assert_eq!(status, 403, "{reference}: {body}");
            assert!(body.contains("DENIED"), "{body}");
        }
        // A failed precondition takes precedence over the policy.
        let path = "/v2/team/app/manifests/v1";
        let put = client
            .request(Method::PUT, path)
            .header("if-none-match", "*");
        let put = put.header("content-type", crate::harness::client::IMAGE_MEDIA_TYPE);
        let put = put.body(second.manifest.clone()).send().await.unwrap();
        assert_eq!(put.status(), 412);
        client.pull("team/app", "v1", &first).await.unwrap();
    }
    assert_eq!(local.push("team/app", "latest", &first).await.unwrap(), 201);
    assert_eq!(
        local.push("team/app", "latest", &second).await.unwrap(),
        201,
        "a tag outside the pattern can move"
    );
    // Manifests under an immutable index are protected at any nesting depth.
    let third = Image::small("third");
    assert_eq!(local.push("team/app", "tmp", &third).await.unwrap(), 201);
    let (inner, inner_bytes) = index_of(&third.digest.to_string(), third.manifest.len());
    let (outer, outer_bytes) = index_of(&inner, inner_bytes.len());
    for (reference, bytes) in [(inner.as_str(), inner_bytes), ("v2", outer_bytes)] {
        let path = format!("/v2/team/app/manifests/{reference}");
        let put = local
            .request(Method::PUT, &path)
            .header("content-type", INDEX);
        assert_eq!(put.body(bytes).send().await.unwrap().status(), 201);
    }
    let remote = cluster.client(1);
    for needed in [&outer, &inner, &third.digest.to_string()] {
        let (status, body) = delete(&remote, "team/app", needed).await;
        assert_eq!(status, 403, "{needed}: {body}");
        assert!(body.contains("DENIED") && body.contains("tag v2"), "{body}");
    }
    local.pull("team/app", "tmp", &third).await.unwrap();
    assert_eq!(local.push("teams", "v1", &first).await.unwrap(), 201);
    assert_eq!(
        local.push("teams", "v1", &second).await.unwrap(),
        201,
        "another prefix"
    );
    let message = set(&cluster, 2, &["unset", "team", "immutable"]);
    assert!(
        message.contains("the effective value is immutable=false (source: default)"),
        "{message}"
    );
    assert_eq!(local.push("team/app", "v1", &second).await.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_to_immutable_tag_have_one_winner() {
    let cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "*", "immutable=true"]);
    let images = if crate::harness::is_long_run() { 20 } else { 4 };
    for round in 0..crate::harness::rounds(1) {
        let tag = format!("v{round}");
        let writes = (0..5 * images).map(|n| {
            let (client, tag) = (cluster.client(n % 3), tag.clone());
            async move {
                // Each image is written five times, and through every region.
                let image = Image::small(&format!("race {round} {}", n % images));
                let status = client.push("race/app", &tag, &image).await.unwrap();
                (status, image)
            }
        });
        let results = futures_util::future::join_all(writes).await;
        let won: Vec<_> = results
            .iter()
            .filter(|(status, _)| *status == 201)
            .collect();
        assert!(!won.is_empty());
        let winner = &won[0].1;
        assert!(
            won.iter().all(|(_, image)| image.digest == winner.digest),
            "two winners"
        );
        for (status, image) in &results {
            let expected = if image.digest == winner.digest {
                201
            } else {
                403
            };
            assert_eq!(status.as_u16(), expected, "{}", image.digest);
        }
        for i in 0..3 {
            let client = cluster.client(i);
            assert_eq!(
                digest_of(&client, "race/app", &tag).await,
                winner.digest.to_string()
            );
            client.pull("race/app", &tag, winner).await.unwrap();
        }
        println!(
            "race: {} won with one digest, {} refused",
            won.len(),
            results.len() - won.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_replicate_and_survive_full_restart() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    set(
        &cluster,
        follower,
        &["set", "team", "ack=1", "copies=2", "immutable=v*"],
    );
    set(&cluster, leader, &["set", "*", "sparse=refuse"]);
    set(&cluster, follower, &["set", "team/app", "sparse=allow"]);
    let expected = json!({
        "ack": {"value": 1, "from": "team"},
        "copies": {"value": 2, "from": "team"},
        "sparse": {"value": "allow", "from": "team/app"},
        "immutable": {"value": "v*", "from": "team"},
        "visibility": {"value": "private", "from": null},
        "regions": {"value": "*", "from": null},
        "on-unmet": {"value": "hold", "from": null},
        "tag-reads": {"value": "local", "from": null},
        "untagged": {"value": "keep", "from": null},
        "min-age": {"value": "none", "from": null},
        "signed-by": {"value": "anyone", "from": null},
        "keep": {"value": "all", "from": null},
        "bin": {"value": "7d", "from": null},
        "quota": {"value": "none", "from": null},
        "quota-tags": {"value": "none", "from": null},
        "scanners": {"value": "none", "from": null},
        "findings": {"value": "any", "from": null},
        "excepted": {"value": "none", "from": null},
        "unsigned": {"value": "allow", "from": null},
        "delegate": {"value": "none", "from": null},
        "anonymous-from": {"value": "none", "from": null},
        "frozen": {"value": "false", "from": null},
    });
    let assert_policies_everywhere = |cluster: &Cluster| {
        for i in 0..3 {
            let listing = policy(cluster, i, &["show", "team/app/x", "-o", "json"]);
            let listing: Value = serde_json::from_slice(&listing.stdout).unwrap();
            assert_eq!(listing["effective"], expected, "{}", cluster.name(i));
            let overview = policy(cluster, i, &["show", "-o", "json"]);
            let overview: Value = serde_json::from_slice(&overview.stdout).unwrap();
            let prefixes: Vec<_> = overview["policies"]
                .as_array()
                .unwrap()
                .iter()
                .map(|p| p["prefix"].clone())
                .collect();
            assert_eq!(prefixes, ["*", "team", "team/app"]);
            assert_eq!(overview["defaults"]["ack"], 2);
        }
    };
    assert_policies_everywhere(&cluster);
    for i in 0..3 {
        cluster.kill(i);
    }
    for i in 0..3 {
        cluster.run(i);
    }
    cluster.wait_ready(Duration::from_secs(60)).await;
    assert_policies_everywhere(&cluster);
    let mut verify = Command::new(ROADSTEAD);
    verify.args([
        "verify",
        "--metadata",
        "--server",
        &format!("http://{}", cluster.registry(0)),
    ]);
    assert_eq!(run(&mut verify).status.code(), Some(0));
    let listing = set(&cluster, follower, &["show", "team/app"]);
    assert!(
        listing.contains("sparse          allow    team/app"),
        "{listing}"
    );
    let listing = set(&cluster, follower, &["show"]);
    assert!(
        listing.contains("team       ack=1 copies=2 immutable=v*"),
        "{listing}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_policy_is_rejected_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    set(&cluster, 0, &["set", "team", "sparse=allow"]);
    let before = cluster.client(0).json("/api/v1/policies").await.unwrap();
    for (args, message) in [
        (
            vec!["set", "team", "imutable=true"],
            "did you mean immutable?",
        ),
        (vec!["set", "team", "ack=8"], "from 1 to 7"),
        (vec!["set", "team", "ack=two"], "from 1 to 7"),
        (
            vec!["set", "team", "copies=0", "sparse=refuse"],
            "from 1 to 7",
        ),
        (vec!["set", "team", "sparse=yes"], "refuse or allow"),
        (vec!["set", "team", "immutable=^v.*$"], "pattern"),
        (vec!["set", "team", "immutable="], "pattern"),
        (vec!["set", "team", "ack"], "KEY=VALUE"),
        (vec!["set", "team"], "KEY=VALUE"),
        (vec!["set", "Team", "ack=1"], "prefix"),
        (vec!["set", "team/", "ack=1"], "prefix"),
        (vec!["set", "team*", "ack=1"], "prefix"),
        (vec!["unset", "team", "sparce"], "did you mean sparse?"),
        (vec!["unset", "team"], "KEY"),
        (vec!["show", "a//b"], "prefix"),
    ] {
        let refused = policy(&cluster, 0, &args);
        let error = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(2), "{args:?}: {error}");
        assert!(error.contains(message), "{args:?}: {error}");
    }
    let client = cluster.client(0);
    for (method, path, body) in [
        (Method::PUT, "team", "{\"ack\": 9}"),
        (Method::PUT, "team", "{\"ack\": 1, \"acks\": 1}"),
        (Method::PUT, "team", "{}"),
        (Method::PUT, "team", "not json"),
        (Method::PUT, "team", ""),
        (Method::PUT, "team%2f", "{\"ack\": 1}"),
        (Method::PUT, "%ff", "{\"ack\": 1}"),
        (Method::PUT, "Team", "{\"ack\": 1}"),
        (Method::DELETE, "team", ""),
        (Method::DELETE, "team?key=acks", ""),
        (Method::DELETE, "team?keys=ack", ""),
        (Method::GET, "te am", ""),
    ] {
        let path = format!("/api/v1/policies/{path}");
        let response = client
            .request(method.clone(), &path)
            .body(body)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 400, "{method} {path} {body}");
        let message: Value = response.json().await.unwrap();
        for field in ["code", "message", "next"] {
            assert!(message["error"][field].is_string(), "{message}");
        }
    }
    // The client receives the error for any body size, whether or not the server reads the body.
    for (path, status) in [
        ("policies/team", 400),
        ("policies/Team", 400),
        ("none", 404),
    ] {
        for size in [100 << 10, 32 << 20] {
            let path = format!("/api/v1/{path}");
            let huge = client.request(Method::PUT, &path).body(vec![b' '; size]);
            assert_eq!(huge.send().await.unwrap().status(), status, "{path} {size}");
        }
    }
    assert_eq!(client.json("/api/v1/policies").await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ack_policy_sets_required_regions_per_prefix() {
    let mut cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    let message = set(&cluster, 0, &["set", "scratch", "ack=1", "copies=1"]);
    assert!(message.contains("warning: with ack=1"), "{message}");
    let message = set(&cluster, 0, &["set", "careful", "ack=3", "copies=2"]);
    assert!(
        message.contains("warning: copies=2 is below ack=3"),
        "{message}"
    );
    let client = cluster.client(0);
    for (repository, regions) in [("scratch/app", 1), ("usual/app", 2), ("careful/app", 3)] {
        let image = Image::small(repository);
        assert_eq!(client.push(repository, "v1", &image).await.unwrap(), 201);
        for (digest, _) in &image.blobs {
            assert_eq!(holder_count(&cluster, digest), regions, "{repository}");
        }
    }
    // With one region down, pushes that need all three fail with 503, and the others succeed.
    let lost = (cluster.leader().await + 1) % 3;
    let up = (lost + 1) % 3;
    cluster.kill(lost);
    let client = cluster.client(up);
    eventually(
        "a push succeeds with one region down",
        Duration::from_secs(40),
        || async {
            let image = Image::small("with two");
            (client.push("scratch/app", "v2", &image).await.ok()? == 201).then_some(())
        },
    )
    .await;
    let image = Image::small("needs three");
    assert_eq!(client.push("careful/app", "v2", &image).await.unwrap(), 503);
    // An index has no blobs to replicate, and must not move a tag either.
    let stored = Image::small("careful/app");
    let index = Image::index(&[("amd64", &stored)]);
    let refused = client.put_manifest("careful/app", "v1", index.manifest);
    let refused = refused.await.unwrap();
    assert_eq!(refused.status(), 503);
    let message = refused.text().await.unwrap();
    assert!(message.contains("set 'careful' on-unmet"), "{message}");
    client.pull("careful/app", "v1", &stored).await.unwrap();
    let message = set(&cluster, up, &["set", "careful", "ack=2"]);
    assert!(
        message.contains("undo: roadstead policy set careful ack=3"),
        "{message}"
    );
    assert_eq!(client.push("careful/app", "v2", &image).await.unwrap(), 201);
}

/// Returns the number of regions that have the blob's file.
fn holder_count(cluster: &Cluster, digest: &Digest) -> usize {
    let text = digest.to_string();
    let (algorithm, hex) = text.split_once(':').unwrap();
    let path = Path::new("blobs").join(algorithm).join(&hex[..2]).join(hex);
    let has_blob = |i: &usize| cluster.data_dir(*i).join(&path).exists();
    (0..cluster.len()).filter(has_blob).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_policy_applies_to_existing_blobs() {
    let cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "*", "ack=1", "copies=1"]);
    let client = cluster.client(0);
    let images = ["prod/app", "products", "scratch"].map(|name| (name, Image::small(name)));
    for (name, image) in &images {
        assert_eq!(client.push(name, "v1", image).await.unwrap(), 201);
    }
    let status = cluster.status(1).await.unwrap();
    assert_eq!(
        status["under_replicated_blobs"], 0,
        "the policy requires only one replica"
    );
    set(&cluster, 1, &["set", "prod", "copies=3"]);
    let config = &images[0].1.blobs[0].0;
    eventually(
        "the existing blob has three replicas",
        Duration::from_secs(40),
        || async { (holder_count(&cluster, config) == 3).then_some(()) },
    )
    .await;
    cluster.wait_healthy(Duration::from_secs(30)).await;
    let later = Image::small("later");
    assert_eq!(client.push("prod/other", "v1", &later).await.unwrap(), 201);
    eventually(
        "the new blob has three replicas",
        Duration::from_secs(40),
        || async { (holder_count(&cluster, &later.blobs[1].0) == 3).then_some(()) },
    )
    .await;
    cluster.wait_healthy(Duration::from_secs(30)).await;
    for (_, image) in &images[1..] {
        for (digest, _) in &image.blobs {
            assert_eq!(holder_count(&cluster, digest), 1, "another prefix");
        }
    }
}
