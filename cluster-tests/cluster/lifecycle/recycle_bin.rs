//! Tests image lifecycle features: the recycle bin, tag history and rollback, retention rules,
//! quotas and holds.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::client::{Client, IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::run_line;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;
use crate::operations::queries::{INDEX, push, run_failing, run_json};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn status(client: &Client, repository: &str, reference: &str) -> StatusCode {
    client
        .manifest(repository, reference)
        .await
        .unwrap()
        .status()
}

/// Pushes an image, an index of it under `tag`, and a signature that refers to the index.
/// Returns the image, the index digest and the signature digest.
async fn push_signed_index(client: &Client, tag: &str) -> (Image, String, String) {
    let image = Image::small(&format!("part of {tag}"));
    client
        .push("team/app", &image.digest.to_string(), &image)
        .await
        .unwrap();
    let descriptor = json!({"mediaType": IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()});
    let index =
        json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [descriptor]}).to_string();
    let put = |reference: String, media_type: &'static str, body: String| {
        let request = client.request(Method::PUT, &format!("/v2/team/app/manifests/{reference}"));
        request.header("content-type", media_type).body(body).send()
    };
    assert_eq!(
        put(tag.to_owned(), INDEX, index.clone())
            .await
            .unwrap()
            .status(),
        201
    );
    let digest = sha256(index.as_bytes()).to_string();
    let mut signature: Value = serde_json::from_slice(&image.manifest).unwrap();
    signature["subject"] = json!({"mediaType": INDEX, "digest": digest, "size": index.len()});
    let signature = signature.to_string();
    let signature_digest = sha256(signature.as_bytes()).to_string();
    assert_eq!(
        put(signature_digest.clone(), IMAGE_MEDIA_TYPE, signature)
            .await
            .unwrap()
            .status(),
        201
    );
    (image, digest, signature_digest)
}

#[tokio::test(flavor = "multi_thread")]
async fn undelete_restores_index_and_referrers_in_every_region() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    let (image, index, signature) = push_signed_index(&client, "v1").await;
    let deleted = run_json(&cluster, 0, &["image", "delete", "team/app:v1", "--yes"]);
    assert_eq!(
        deleted["manifests"].as_array().unwrap().len(),
        3,
        "{deleted}"
    );
    for i in 0..3 {
        for reference in ["v1", &index, &signature] {
            assert_eq!(status(&cluster.client(i), "team/app", reference).await, 404);
        }
    }
    let bin = run_json(&cluster, 1, &["recycle-bin", "list"]);
    let rows = bin["manifests"].as_array().unwrap();
    assert_eq!(rows.len(), 3, "{bin}");
    let tagged = rows
        .iter()
        .find(|row| row["digest"] == index.as_str())
        .unwrap();
    assert_eq!(tagged["tags"], json!(["v1"]));
    assert!(
        tagged["seconds_left"].as_u64() > Some(6 * 24 * 3600),
        "{bin}"
    );

    let restored = run_json(&cluster, 1, &["undelete", "team/app:v1"]);
    assert_eq!(
        (
            &restored["tags"],
            restored["manifests"].as_array().unwrap().len()
        ),
        (&json!(["v1"]), 3)
    );
    for i in 0..3 {
        let client = cluster.client(i);
        client
            .pull("team/app", &image.digest.to_string(), &image)
            .await
            .unwrap();
        assert_eq!(status(&client, "team/app", "v1").await, 200);
        let referrers = client
            .json(&format!("/v2/team/app/referrers/{index}"))
            .await
            .unwrap();
        assert_eq!(referrers["manifests"][0]["digest"], signature.as_str());
    }
    run_failing(&cluster, 0, &["undelete", "team/app:v9"], 1);

    // Restoring a repository does not overwrite a tag that was pushed again.
    run_json(&cluster, 0, &["repo", "delete", "team/app", "--yes"]);
    let other = Image::small("pushed again");
    client.push("team/app", "v1", &other).await.unwrap();
    let restored = run_json(&cluster, 2, &["undelete", "team/app"]);
    assert_eq!(restored["tags"], json!([]));
    client.pull("team/app", "v1", &other).await.unwrap();
    assert_eq!(status(&client, "team/app", &index).await, 200);

    // Emptying the recycle bin deletes permanently.
    run_json(&cluster, 0, &["repo", "delete", "team/app", "--yes"]);
    let emptied = run_json(&cluster, 0, &["recycle-bin", "empty", "team/app", "--yes"]);
    assert_eq!(emptied["manifests"], 4, "{emptied}");
    assert!(emptied["bytes"].as_u64() > Some(0), "{emptied}");
    run_failing(&cluster, 0, &["undelete", "team/app"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_history_and_rollback() {
    let cluster = Cluster::start(3).await;
    let first = push(&cluster.client(0), "team/app", "main").await;
    let second = Image::small("second");
    cluster
        .client(1)
        .push("team/app", "main", &second)
        .await
        .unwrap();
    let moves = run_json(&cluster, 2, &["tag", "history", "team/app:main"])["moves"].clone();
    let digests: Vec<_> = moves
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["digest"])
        .collect();
    assert_eq!(
        digests,
        [
            &json!(second.digest.to_string()),
            &json!(first.digest.to_string())
        ]
    );
    assert_eq!(
        (&moves[0]["region"], &moves[1]["region"]),
        (&json!("r2"), &json!("r1"))
    );
    assert_eq!(moves[0]["how"], "push");
    run_failing(
        &cluster,
        0,
        &["tag", "rollback", "team/app:main", "--to", "7"],
        2,
    );
    let restored = run_json(
        &cluster,
        0,
        &["tag", "rollback", "team/app:main", "--to", "1"],
    );
    assert_eq!(restored["tags"], json!(["main"]));
    for i in 0..3 {
        let found = cluster
            .client(i)
            .manifest("team/app", "main")
            .await
            .unwrap();
        let digest = found.headers()["docker-content-digest"]
            .to_str()
            .unwrap()
            .to_owned();
        assert_eq!(digest, first.digest.to_string());
    }
    let moves = run_json(&cluster, 0, &["tag", "history", "team/app:main"])["moves"].clone();
    assert_eq!(moves[0]["how"], "rollback");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_run_matches_plan() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let client = cluster.client(0);
    for n in 0..20 {
        push(&client, "team/app", &format!("pr-{n}")).await;
    }
    push(&client, "team/app", "v1").await;
    let (_, index, signature) = push_signed_index(&client, "pr-old").await;
    set(
        &cluster,
        0,
        &["set", "team", "bin=3650d", "keep=!pr-*,pr-*:newest=1"],
    );
    let plan = run_json(&cluster, 0, &["retention", "plan", "team"]);
    assert_eq!(
        (&plan["tags"], &plan["going"], &plan["is_much"]),
        (&json!(22), &json!(20), &json!(true))
    );
    let tags = plan["repositories"][0]["tags"].as_array().unwrap();
    let kept: Vec<_> = tags.iter().filter(|tag| !tag["rule"].is_null()).collect();
    assert_eq!(kept.len(), 2, "{plan}");
    let rules: Vec<_> = kept.iter().map(|tag| (&tag["tag"], &tag["rule"])).collect();
    assert_eq!(
        rules,
        [
            (&json!("pr-old"), &json!("pr-*:newest=1")),
            (&json!("v1"), &json!("!pr-*"))
        ]
    );
    // One invalid tag fails the request without deleting the valid one.
    let due = &plan["repositories"][0]["tags"][1];
    assert!(due["rule"].is_null(), "{plan}");
    let due =
        json!({"tag": due["tag"], "index": due["index"], "pulled_at_ms": due["pulled_at_ms"]});
    let invalid = json!({"tag": "no tag", "index": 1, "pulled_at_ms": 0});
    let run = json!({"keep": "!pr-*,pr-*:newest=1", "tags": [due, invalid]});
    let run = client
        .request(Method::POST, "/api/v1/retention/team/app")
        .json(&run);
    assert_eq!(run.send().await.unwrap().status(), 400);
    let after = run_json(&cluster, 0, &["retention", "plan", "team"]);
    assert_eq!(after["tags"], 22);
    let results = run_json(&cluster, 1, &["retention", "run", "team", "--yes"]);
    let deleted: usize = results
        .as_array()
        .unwrap()
        .iter()
        .map(|result| result["tags"].as_array().unwrap().len())
        .sum();
    assert_eq!(deleted, 20, "{results}");
    for reference in ["v1", "pr-old", &index, &signature] {
        assert_eq!(
            status(&client, "team/app", reference).await,
            200,
            "{reference}"
        );
    }
    assert_eq!(status(&client, "team/app", "pr-3").await, 404);
    // The automatic run can delete the restored tag again before it is read.
    eventually("a retention deletion is undone", TIMEOUT, || async {
        run_json(&cluster, 2, &["undelete", "team/app:pr-3"]);
        (status(&client, "team/app", "pr-3").await == 200).then_some(())
    })
    .await;
    // Small deletions run automatically and include child manifests and signatures.
    push(&client, "team/app", "pr-new").await;
    eventually("retention deletes the unmatched tag", TIMEOUT, || async {
        (status(&client, "team/app", &index).await == 404
            && status(&client, "team/app", &signature).await == 404)
            .then_some(())
    })
    .await;
    assert_eq!(status(&client, "team/app", "pr-new").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_limits_pushes_and_hold_blocks_deletion() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let image = push(&client, "team/app", "v1").await;
    let usage = run_json(&cluster, 0, &["usage"]);
    let team = usage["prefixes"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["prefix"] == "team")
        .unwrap();
    let used = team["bytes"].as_u64().unwrap();
    assert!(used > 0 && team["tags"] == 1, "{usage}");
    set(
        &cluster,
        0,
        &["set", "team", &format!("quota={}B", used + 1000)],
    );
    let large = crate::harness::client::random_bytes(1, 2000);
    let upload_status = client
        .push_blob("team/other", &sha256(&large), large)
        .await
        .unwrap();
    assert_eq!(
        upload_status, 403,
        "the blob is rejected as soon as its size is known"
    );
    let shared = client.push("team/other", "v1", &image).await.unwrap();
    assert_eq!(shared, 201, "shared blobs are counted once");

    run_json(
        &cluster,
        0,
        &["hold", "set", "team/app:v1", "--until", "2999-12-31"],
    );
    let stderr = run_failing(&cluster, 0, &["image", "delete", "team/app:v1", "--yes"], 1);
    assert!(stderr.contains("on hold"), "{stderr}");
    let holds = run_json(&cluster, 0, &["hold", "list"]);
    assert_eq!(holds["holds"][0]["digest"], image.digest.to_string());
    run_json(&cluster, 0, &["hold", "end", "team/app:v1"]);
    run_json(&cluster, 0, &["image", "delete", "team/app:v1", "--yes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn untagged_image_on_hold_has_no_expiry() {
    let cluster = Cluster::start(1).await;
    let image = Image::small("held");
    let (client, digest) = (cluster.client(0), image.digest.to_string());
    assert_eq!(client.push("team/app", &digest, &image).await.unwrap(), 201);
    let run = |args: &[&str]| run_json(&cluster, 0, args);
    let expires =
        || run(&["repo", "untagged", "team/app"])["manifests"][0]["seconds_left"].is_u64();
    run(&["policy", "set", "team", "untagged=30d"]);
    assert!(expires());
    let reference = format!("team/app@{digest}");
    run(&["hold", "set", &reference, "--until", "2999-12-31"]);
    assert!(!expires());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_explicit_prefix_covers_several_bins() {
    let cluster = Cluster::start(1).await;
    for name in ["team/a", "team/b", "team/frozen", "teams"] {
        let pushed = cluster
            .client(0)
            .push(name, "v1", &Image::small(name))
            .await;
        assert_eq!(pushed.unwrap(), 201);
        run_line(&cluster, &format!("image delete {name}:v1 --yes"), true);
    }
    set(&cluster, 0, &["set", "team/frozen", "frozen=true"]);
    let binned = |pattern: &str| {
        let listed = run_json(&cluster, 0, &["recycle-bin", "list", pattern]);
        let rows = listed["manifests"].as_array().unwrap().iter();
        Vec::from_iter(rows.map(|row| row["repository"].as_str().unwrap())).join(" ")
    };
    for (line, is_success, part) in [
        ("empty team --yes", false, "recycle-bin empty 'team/*'"),
        ("list team", true, "recycle-bin list 'team/*'"),
        ("empty taem --yes", true, "repository taem does not exist"),
        ("empty taem/* --yes", true, "no repository in taem/*"),
        ("empty team/*", false, "--yes"),
    ] {
        let output = run_line(&cluster, &format!("recycle-bin {line}"), is_success);
        assert!(output.contains(part), "{line}: {output}");
    }
    assert_eq!(binned("team/*"), "team/a team/b team/frozen");
    let output = run_line(&cluster, "recycle-bin empty team/* --yes", false);
    assert!(
        output.contains("deleted 2 image(s)") && output.contains("not emptied: team/frozen"),
        "{output}"
    );
    assert_eq!(binned("*"), "team/frozen teams");
}
