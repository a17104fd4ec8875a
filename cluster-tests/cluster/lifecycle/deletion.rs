//! Tests `image delete` and `repo delete`: previews, cascading deletion, undo and tag rollback.

use reqwest::Method;
use serde_json::json;

use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, run_line};
use crate::operations::queries::{INDEX, push, roadstead, run_failing, run_json};

#[tokio::test(flavor = "multi_thread")]
async fn delete_previews_and_removes_unreferenced_manifests() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let image = push(&client, "old/app", "v1").await;
    client.push("old/app", "latest", &image).await.unwrap();
    let digest = sha256(&image.manifest).to_string();
    let exists = |reference: &str| {
        let path = format!("/v2/old/app/manifests/{reference}");
        let client = client.clone();
        async move { client.get(&path).await.unwrap().status() == 200 }
    };
    let command = |args: &[&str]| roadstead(&cluster, 0, args);
    // Without a terminal, the command cannot prompt for confirmation.
    let stderr = run_failing(&cluster, 0, &["image", "delete", "old/app:v1"], 2);
    assert!(stderr.contains("--yes"), "{stderr}");
    let preview = command(&["image", "delete", "old/app:v1", "--dry-run"]);
    let preview = String::from_utf8_lossy(&preview.stdout).into_owned();
    assert!(preview.contains("it is also tagged latest"), "{preview}");
    assert!(exists("v1").await);
    let deleted = run_json(&cluster, 0, &["image", "delete", "old/app:v1", "--yes"]);
    assert_eq!(
        (&deleted["tags"], &deleted["manifests"]),
        (&json!(["v1"]), &json!([]))
    );
    assert!(!exists("v1").await && exists("latest").await);

    // An index references the image, so deleting the image's last tag keeps the manifest.
    let index = json!({
        "schemaVersion": 2,
        "mediaType": INDEX,
        "manifests": [{"mediaType": IMAGE_MEDIA_TYPE, "digest": digest, "size": image.manifest.len()}],
    });
    let put = client.request(Method::PUT, "/v2/old/app/manifests/all");
    let put = put.header("content-type", INDEX).body(index.to_string());
    assert_eq!(put.send().await.unwrap().status(), 201);
    let args = ["image", "delete", "old/app:latest", "--yes"];
    assert_eq!(run_json(&cluster, 0, &args)["manifests"], json!([]));
    assert!(!exists("latest").await && exists(&digest).await);
    let another = Image::small("another");
    client.push("old/app", "v2", &another).await.unwrap();
    let deleted = run_json(&cluster, 0, &["image", "delete", "old/app:all", "--yes"]);
    assert_eq!(
        deleted["manifests"].as_array().unwrap().len(),
        2,
        "{deleted}"
    );
    assert!(!exists(&digest).await && exists("v2").await);

    let deleted = run_json(&cluster, 0, &["repo", "delete", "old/app", "--yes"]);
    assert_eq!(deleted["tags"], json!(["v2"]));
    let remaining = run_json(&cluster, 0, &["repo", "list"]);
    assert_eq!(remaining["repositories"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_without_a_prompt_lists_its_items() {
    let cluster = Cluster::start(1).await;
    let image = push(&cluster.client(0), "app", "v1").await;
    let printed = run_line(&cluster, "repo delete app --yes", true);
    let listed = printed.find(&image.digest.to_string());
    let summary = printed.find("deleted: 1 tag(s), 1 manifest(s)");
    assert!(listed.is_some() && listed < summary, "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_build_leaves_nothing_and_a_shared_platform_stays() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let platform = Image::small("platform");
    assert_eq!(client.push("app", "amd64", &platform).await.unwrap(), 201);
    let [leaked, clean] = ["leaked", "clean"].map(|salt| platform.referrer(salt));
    for (tag, attestation) in [("v1", &leaked), ("v2", &clean)] {
        let index = Image::index(&[("amd64", &platform), ("unknown", attestation)]);
        for (reference, image) in [
            (attestation.digest.to_string(), attestation),
            (tag.to_owned(), &index),
        ] {
            assert_eq!(client.push("app", &reference, image).await.unwrap(), 201);
        }
    }
    let path = format!("/v2/app/manifests/{}", platform.digest);
    let refused = client.request(Method::DELETE, &path).send().await.unwrap();
    assert_eq!(refused.status(), 403);
    assert!(refused.text().await.unwrap().contains("is part of app:v"));

    // A hold on the platform keeps the attestation, but an export leaves it out.
    let run = |args: &[&str]| run_json(&cluster, 0, args);
    run(&["hold", "set", "app:amd64", "--until", "2999-01-01"]);
    let deleted = run(&["image", "delete", "app:v1", "--yes"]);
    assert_eq!(deleted["manifests"].as_array().unwrap().len(), 1);
    let layout = cluster.dir().join("exported");
    let exported = roadstead(
        &cluster,
        0,
        &["export", layout.to_str().unwrap(), "--only", "app:v2"],
    );
    assert!(exported.status.success(), "{}", output_text(&exported));
    let is_exported = |image: &Image| {
        layout
            .join("app/blobs/sha256")
            .join(image.digest.hex())
            .exists()
    };
    assert!(is_exported(&clean) && !is_exported(&leaked));
    run(&["undelete", "app:v1"]);
    run(&["hold", "end", "app:amd64"]);

    let deleted = run(&["image", "delete", "app:v1", "--yes"]);
    assert!(
        deleted["manifests"]
            .to_string()
            .contains(&leaked.digest.to_string())
    );
    run(&["recycle-bin", "empty", "app", "--yes"]);
    let path = format!("/v2/app/referrers/{}", platform.digest);
    let referrers = client.json(&path).await.unwrap();
    assert_eq!(referrers["manifests"].as_array().unwrap().len(), 1);
    for (digest, _) in &leaked.blobs {
        assert_eq!(client.blob("app", digest).await.unwrap().status(), 404);
    }
    client.pull("app", "amd64", &platform).await.unwrap();
    assert_eq!(client.push("app", "again", &leaked).await.unwrap(), 201);
    client.pull("app", "again", &leaked).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_and_rollback_affect_only_their_target() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let run = |line: &str| {
        let output = roadstead(&cluster, 0, &line.split_whitespace().collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", output_text(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let [leaked, good, broken, newer] = ["leaked", "good", "broken", "newer"].map(Image::small);
    for (tag, image) in [("leaked", &leaked), ("v1", &good), ("prod", &good)] {
        assert_eq!(client.push("app", tag, image).await.unwrap(), 201);
    }
    run("image delete app:leaked --yes");
    for delete in [
        "image delete app:prod",
        &format!("image delete app@{}", good.digest),
        "repo delete app",
    ] {
        let output = run(&format!("{delete} --yes"));
        run(output.split_once("undo: roadstead").unwrap().1);
        let tags = client.json("/v2/app/tags/list").await.unwrap();
        assert_eq!(tags["tags"], json!(["prod", "v1"]), "{delete}");
    }
    assert!(!run("recycle-bin empty app --yes").contains("undelete"));
    run_failing(&cluster, 0, &["tag", "history", "app:leaked"], 1);

    for image in [&broken, &newer] {
        assert_eq!(client.push("app", "prod", image).await.unwrap(), 201);
    }
    let expected = good.digest.to_string();
    run_failing(
        &cluster,
        0,
        &[
            "tag", "rollback", "app:prod", "--to=1", "--expect", &expected,
        ],
        2,
    );
    let output = run(&format!("tag rollback app:prod --to=2 --expect {expected}"));
    assert!(
        output.contains(&format!("from: {}\nto:   {expected}", newer.digest)),
        "{output}"
    );

    // The registry API deletes more tags than fit one log entry.
    for n in 0..101 {
        assert_eq!(
            client.push("many", &format!("t{n}"), &good).await.unwrap(),
            201
        );
    }
    let delete = client.request(Method::DELETE, &format!("/v2/many/manifests/{expected}"));
    assert_eq!(delete.send().await.unwrap().status(), 202);

    run("hold set app:v1 --until 2099-01-01");
    assert!(run_failing(&cluster, 0, &["repo", "delete", "app", "--yes"], 1).contains("hold list"));
    client
        .pull("app", &newer.digest.to_string(), &newer)
        .await
        .unwrap();

    let upstream = Cluster::start(1).await;
    assert_eq!(
        upstream
            .client(0)
            .push("app", "latest", &good)
            .await
            .unwrap(),
        201
    );
    run(&format!("upstream add hub http://{}", upstream.registry(0)));
    client.pull("hub/app", "latest", &good).await.unwrap();
    let refusal = run_failing(
        &cluster,
        0,
        &["tag", "rollback", "hub/app:latest", "--to=0"],
        2,
    );
    assert!(refusal.contains("cannot be rolled back"), "{refusal}");
    let new_tag = json!({"name": "hub/app:copy", "to": good.digest.to_string()});
    let restore = client.request(Method::POST, "/api/v1/restore");
    assert_eq!(restore.json(&new_tag).send().await.unwrap().status(), 409);
    let delete = client.request(Method::DELETE, "/v2/hub/app/manifests/latest");
    assert_eq!(delete.send().await.unwrap().status(), 202);
    let refusal = run_failing(&cluster, 0, &["undelete", "hub/app:latest"], 2);
    assert!(refusal.contains("pull-through cache"), "{refusal}");
}
