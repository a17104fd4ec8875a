//! Tests the diagnostic commands (`risk`, `image where`, `image pin`, `verify --blobs`), including
//! while the region that they report on is down. Also provides CLI helpers for other tests.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, StatusCode};
use roadstead::model::oci::Digest;
use serde_json::{Value, json};

use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::run;
use crate::harness::wait::eventually;

pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const NO_REPAIR: (&str, &str) = ("ROADSTEAD_TEST__REPAIR", "off");

/// Runs the CLI against region `i`.
pub fn roadstead(cluster: &Cluster, i: usize, args: &[&str]) -> Output {
    let mut command = Command::new(ROADSTEAD);
    command.args(args).env_remove("ROADSTEAD_SERVER");
    command.args(["--server", &format!("http://{}", cluster.registry(i))]);
    run(&mut command)
}

/// Runs the CLI with `-o json`. Returns the output (`Null` if it is not JSON) and the exit code.
fn try_run_json(cluster: &Cluster, i: usize, args: &[&str]) -> (Value, Option<i32>) {
    let output = roadstead(cluster, i, &[args, &["-o", "json"]].concat());
    let stdout = String::from_utf8_lossy(&output.stdout);
    let value = serde_json::from_str(stdout.trim()).unwrap_or(Value::Null);
    (value, output.status.code())
}

/// Runs the CLI against region `i`, asserts that it succeeds, and returns its JSON output.
#[track_caller]
pub fn run_json(cluster: &Cluster, i: usize, args: &[&str]) -> Value {
    let (value, code) = try_run_json(cluster, i, args);
    assert_eq!(code, Some(0), "{args:?}: {value}");
    value
}

/// Asserts that the CLI exits with `code` and suggests a next step. Returns its stderr.
#[track_caller]
pub fn run_failing(cluster: &Cluster, i: usize, args: &[&str], code: i32) -> String {
    let output = roadstead(cluster, i, args);
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {message}");
    assert!(message.contains("next: "), "{message}");
    message
}

/// Starts a cluster that stores one replica of each blob and has repair disabled.
pub async fn start_with_one_replica(regions: usize) -> Cluster {
    let cluster = Cluster::start_with(regions, &[NO_REPAIR]).await;
    // A region that has not discovered its peers yet would store a blob that a peer already has.
    cluster.wait_healthy(Duration::from_secs(60)).await;
    let args = ["policy", "set", "*", "ack=1", "copies=1"];
    assert_eq!(roadstead(&cluster, 0, &args).status.code(), Some(0));
    cluster
}

pub async fn push(client: &Client, repository: &str, tag: &str) -> Image {
    let image = Image::small(&format!("{repository} {tag}"));
    let status = client.push(repository, tag, &image).await.unwrap();
    assert_eq!(status, StatusCode::CREATED);
    image
}

/// Pushes an index that lists `images` as amd64 and arm64, and returns its digest.
async fn push_index(client: &Client, repository: &str, tag: &str, images: &[&Image]) -> Digest {
    let descriptors = images.iter().zip(["amd64", "arm64"]).map(|(image, architecture)| {
        json!({
            "mediaType": crate::harness::client::IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(),
            "size": image.manifest.len(), "platform": {"os": "linux", "architecture": architecture},
        })
    });
    let descriptors: Vec<Value> = descriptors.collect();
    let index =
        json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": descriptors}).to_string();
    let put = client.request(Method::PUT, &format!("/v2/{repository}/manifests/{tag}"));
    let put = put.header("content-type", INDEX).body(index.clone());
    assert_eq!(put.send().await.unwrap().status(), 201);
    sha256(index.as_bytes())
}

fn unpullable_tags(risk: &Value) -> Vec<String> {
    let entries = risk["unpullable_tags"].as_array().unwrap();
    entries
        .iter()
        .map(|tag| tag.as_str().unwrap().to_owned())
        .collect()
}

/// Returns a region's row of `image where`: (state, blobs held, total blobs, replicas).
fn region_holdings(report: &Value, region: &str) -> (String, u64, u64, u64) {
    let regions = report["regions"].as_array().unwrap();
    let row = regions.iter().find(|r| r["name"] == region).unwrap();
    let number = |key: &str| row[key].as_u64().unwrap();
    let state = row["state"].as_str().unwrap().to_owned();
    (
        state,
        number("blobs_held"),
        number("blobs_total"),
        number("counted"),
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn risk_lists_exactly_the_tags_lost_with_a_region() {
    let mut cluster = start_with_one_replica(3).await;
    let mut images = Vec::new();
    for i in 0..3 {
        for n in 0..3 {
            let (repository, tag) = (format!("risk/r{i}"), format!("v{n}"));
            let image = push(&cluster.client(i), &repository, &tag).await;
            images.push((i, repository, tag, image));
        }
    }
    let children: Vec<&Image> = images[..2].iter().map(|image| &image.3).collect();
    push_index(&cluster.client(1), "risk/r0", "all", &children).await;
    // A pull through another region leaves a cached copy there, so that tag is no longer at risk.
    let (_, repository, tag, image) = &images[2];
    cluster
        .client(1)
        .pull(repository, tag, image)
        .await
        .unwrap();
    let expected = ["risk/r0:all", "risk/r0:v0", "risk/r0:v1"];
    eventually(
        "the cached copy is registered",
        Duration::from_secs(20),
        || async {
            (unpullable_tags(&run_json(&cluster, 1, &["risk", "--lose", "r1"])) == expected)
                .then_some(())
        },
    )
    .await;
    let before = run_json(&cluster, 1, &["risk", "--lose", "r1"]);
    assert_eq!(before["lose"], "r1");
    assert_eq!(before["truncated"], false);
    assert_eq!(
        before["single_copy_blobs"], 6,
        "three images of two blobs: {before}"
    );
    let bytes: usize = images[..3]
        .iter()
        .flat_map(|i| &i.3.blobs)
        .map(|b| b.1.len())
        .sum();
    assert_eq!(before["single_copy_bytes"], bytes, "{before}");
    let all_risks = run_json(&cluster, 2, &["risk"]);
    let lost: Vec<usize> = all_risks["regions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|r| unpullable_tags(r).len())
        .collect();
    assert_eq!(lost, [3, 3, 3], "{all_risks}");
    cluster.kill(0);
    assert_eq!(
        unpullable_tags(&run_json(&cluster, 1, &["risk", "--lose", "r1"])),
        expected
    );
    // The listed tags now fail with 503, never 404, and all other tags can be pulled.
    let pulls = images.iter().map(|(_, repository, tag, image)| {
        let client = cluster.client(1);
        async move {
            for (digest, _) in &image.blobs {
                let status = client.blob(repository, digest).await.unwrap().status();
                if status != 200 {
                    return (format!("{repository}:{tag}"), status);
                }
            }
            client.pull(repository, tag, image).await.unwrap();
            (format!("{repository}:{tag}"), StatusCode::OK)
        }
    });
    for (tag, status) in futures_util::future::join_all(pulls).await {
        let is_at_risk = expected.contains(&tag.as_str());
        assert_eq!(status == 503, is_at_risk, "{tag}: {status}");
        assert!(is_at_risk || status == 200, "{tag}: {status}");
    }
    assert!(before["unavailable"].is_null(), "{before}");
    let next = run_json(&cluster, 1, &["risk", "--lose", "r2"]);
    assert_eq!(next["unavailable"], serde_json::json!(["r1"]), "{next}");
    assert!(
        run_failing(&cluster, 1, &["risk", "--lose", "r9"], 1).contains("region r9 does not exist")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn where_distinguishes_partial_from_complete_index() {
    let cluster = start_with_one_replica(2).await;
    let (local, remote) = (cluster.client(0), cluster.client(1));
    let first = push(&local, "where/app", "amd64").await;
    let second = push(&local, "where/app", "arm64").await;
    let digest = push_index(&local, "where/app", "v1", &[&first, &second]).await;
    let locate = || run_json(&cluster, 1, &["image", "where", "where/app:v1"]);
    let report = locate();
    assert_eq!(report["digest"], digest.to_string());
    assert_eq!(report["repository"], "where/app");
    assert_eq!(report["reference"], "v1");
    assert_eq!(
        region_holdings(&report, "r1"),
        ("complete".to_owned(), 4, 4, 4)
    );
    assert_eq!(
        region_holdings(&report, "r2"),
        ("metadata".to_owned(), 0, 4, 0)
    );
    remote.pull("where/app", "amd64", &first).await.unwrap();
    eventually(
        "r2 has one of two images",
        Duration::from_secs(20),
        || async {
            (region_holdings(&locate(), "r2") == ("partial".to_owned(), 2, 4, 0)).then_some(())
        },
    )
    .await;
    let by_digest = format!("where/app@{}", first.digest);
    let report = run_json(&cluster, 0, &["image", "where", &by_digest]);
    assert_eq!(
        region_holdings(&report, "r2"),
        ("complete".to_owned(), 2, 2, 0)
    );
    let wait = [
        "image",
        "wait",
        "where/app:v1",
        "--timeout",
        "2s",
        "--regions",
    ];
    let message = run_failing(&cluster, 0, &[&wait[..], &["r1,r2"]].concat(), 1);
    assert!(
        message.contains("r2 has 2 of 4 blobs") && !message.contains("r1 has"),
        "{message}"
    );
    assert!(
        message.contains("the policy copies=1 puts no replica there"),
        "{message}"
    );
    let message = run_failing(&cluster, 0, &[&wait[..], &["r9"]].concat(), 2);
    assert!(message.contains("region r9 does not exist"), "{message}");
    remote.pull("where/app", "arm64", &second).await.unwrap();
    let wait = [
        "image",
        "wait",
        "where/app:v1",
        "--timeout",
        "30s",
        "--regions",
        "r1,r2",
    ];
    let report = run_json(&cluster, 0, &wait);
    assert_eq!(
        region_holdings(&report, "r2"),
        ("complete".to_owned(), 4, 4, 0)
    );
    // `repo show` reports the same locations.
    let details = run_json(&cluster, 1, &["repo", "show", "where/app"]);
    let rows = details["tags"].as_array().unwrap();
    let row = |tag: &str| rows.iter().find(|row| row["tag"] == tag).unwrap();
    assert_eq!(details["manifests"], 3);
    assert_eq!(
        row("v1")["platforms"],
        json!(["linux/amd64", "linux/arm64"])
    );
    assert_eq!(
        row("amd64")["platforms"],
        json!(["linux/amd64"]),
        "the platform comes from the image config"
    );
    assert_eq!(row("v1")["complete_in"], json!(["r1", "r2"]));
    assert_eq!(row("v1")["pushed_by"], "anonymous");
    let blobs = first
        .blobs
        .iter()
        .chain(&second.blobs)
        .map(|blob| blob.1.len());
    let index = local
        .manifest("where/app", "v1")
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap();
    let size = blobs.sum::<usize>() + first.manifest.len() + second.manifest.len() + index.len();
    assert_eq!(row("v1")["bytes"], size);
    let message = run_failing(&cluster, 0, &["image", "where", "where/app:v9"], 1);
    assert!(message.contains("where/app:v9 does not exist"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_lists_have_large_and_brief_pages_on_request() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let image = push(&client, "many/app", "first").await;
    for batch in 0..11 {
        let tags = Vec::from_iter((0..100).map(|number| format!("tag=t{batch}-{number}")));
        let reference = format!("{}?{}", image.digest, tags.join("&"));
        let put = client.request(Method::PUT, &format!("/v2/many/app/manifests/{reference}"));
        let put = put.header("content-type", crate::harness::client::IMAGE_MEDIA_TYPE);
        assert_eq!(
            put.body(image.manifest.clone())
                .send()
                .await
                .unwrap()
                .status(),
            201
        );
    }
    for (path, field) in [("images", "images"), ("repositories/many/app", "tags")] {
        let mut pages = Vec::new();
        for query in ["", "?limit=5000", "?limit=5000&brief=true"] {
            let page = client
                .json(&format!("/api/v1/{path}{query}"))
                .await
                .unwrap();
            pages.push(page[field].as_array().unwrap().clone());
        }
        assert_eq!(
            Vec::from_iter(pages.iter().map(Vec::len)),
            [100, 1000, 1000]
        );
        for (full, brief) in pages[1].iter().zip(&pages[2]) {
            assert_eq!(full["platforms"], json!(["linux/amd64"]));
            assert_eq!(full["complete_in"], json!(["r1"]));
            let mut expected = full.clone();
            expected["platforms"] = json!([]);
            expected.as_object_mut().unwrap().remove("artifact_type");
            assert_eq!(*brief, expected);
        }
    }
    let path = "/api/v1/repositories/many/app?limit=1000&badges=true";
    let with_badges = client.json(path).await.unwrap();
    assert_eq!(with_badges["tags"].as_array().unwrap().len(), 100);
    for args in [&["image", "list"][..], &["image", "list", "many/app"][..]] {
        let table = String::from_utf8(roadstead(&cluster, 0, args).stdout).unwrap();
        let rows = table.lines().filter(|line| line.ends_with("  r1"));
        assert_eq!(rows.count(), 1101, "{table}");
        let listed = run_json(&cluster, 0, args);
        assert_eq!(listed["images"][1100]["platforms"], json!(["linux/amd64"]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pin_replicates_image_to_new_region() {
    let mut cluster = start_with_one_replica(3).await;
    let layer = |n| crate::harness::client::random_bytes(n, 3 << 20);
    let image = Image::new(
        "pin",
        vec![layer(1), layer(2), Bytes::from_static(b"small")],
    );
    let local = cluster.client(0);
    assert_eq!(local.push("pin/app", "v1", &image).await.unwrap(), 201);
    let index = push_index(&local, "pin/app", "all", &[&image]).await;
    let pin = |i: usize, args: &[&str]| {
        try_run_json(
            &cluster,
            i,
            &[&["image", "pin", "pin/app:all"], args].concat(),
        )
    };
    // One unknown region fails the whole command.
    let args = ["image", "pin", "pin/app:all", "--regions", "r2,r9"];
    let message = run_failing(&cluster, 0, &args, 2);
    assert!(message.contains("region r9 does not exist"), "{message}");
    let report = run_json(&cluster, 0, &["image", "where", "pin/app:all"]);
    assert_eq!(
        region_holdings(&report, "r2"),
        ("metadata".to_owned(), 0, 4, 0)
    );
    let (message, code) = pin(1, &["--regions", "r3", "--no-wait"]);
    assert_eq!(code, Some(0), "{message}");
    assert_eq!(message["digest"], index.to_string());
    assert_eq!(message["regions"][0]["blobs"], 4, "{message}");
    let (report, code) = pin(0, &["--regions", "r1,r2,r3", "--timeout", "60s"]);
    assert_eq!(code, Some(0), "{report}");
    for region in ["r1", "r2", "r3"] {
        assert_eq!(
            region_holdings(&report, region),
            ("complete".to_owned(), 4, 4, 4)
        );
    }
    assert!(unpullable_tags(&run_json(&cluster, 1, &["risk", "--lose", "r1"])).is_empty());
    cluster.kill(0);
    for i in [1, 2] {
        cluster
            .client(i)
            .pull("pin/app", "v1", &image)
            .await
            .unwrap();
    }
    let args = ["image", "pin", "pin/app:v1", "--regions", "r1,r2"];
    let message = run_failing(&cluster, 1, &args, 2);
    assert!(message.contains("region r1 cannot be reached"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn diagnostics_work_while_region_is_down() {
    let mut cluster = start_with_one_replica(3).await;
    push(&cluster.client(2), "dead/app", "v1").await;
    push(&cluster.client(0), "dead/app", "v2").await;
    eventually("r1 lists both tags", Duration::from_secs(20), || async {
        let details = run_json(&cluster, 0, &["repo", "show", "dead/app"]);
        (details["tags"].as_array()?.len() == 2).then_some(())
    })
    .await;
    // The first round loses one region, and the second loses the quorum.
    for (dead, has_quorum) in [(2, true), (1, false)] {
        cluster.kill(dead);
        let report = run_json(&cluster, 0, &["image", "where", "dead/app:v1"]);
        assert_eq!(region_holdings(&report, "r3").0, "complete");
        assert_eq!(region_holdings(&report, "r1").0, "metadata");
        let risk = || run_json(&cluster, 0, &["risk", "--lose", "r3"]);
        assert_eq!(unpullable_tags(&risk()), ["dead/app:v1"]);
        if !has_quorum {
            // The freshness lease expires shortly after the quorum is lost.
            eventually(
                "r1 reports its staleness",
                Duration::from_secs(20),
                || async { risk()["staleness_ms"].is_u64().then_some(()) },
            )
            .await;
        }
        let listed = run_json(&cluster, 0, &["image", "list", "dead/app"]);
        assert_eq!(
            listed["images"][0]["complete_in"],
            json!(["r3"]),
            "{listed}"
        );
        assert_eq!(
            run_json(&cluster, 0, &["repo", "list"])["repositories"][0]["name"],
            "dead/app"
        );
        // An unreachable region must not be reported as verified.
        let (verified, code) = try_run_json(&cluster, 0, &["verify", "--blobs"]);
        assert_eq!(code, Some(1), "{verified}");
        assert_eq!(verified["verdict"], "unknown", "{verified}");
        let unreachable = &verified["regions"][dead];
        assert!(
            unreachable["counts"].is_null() && unreachable["error"].is_string(),
            "{verified}"
        );
    }
    // Without a quorum, a local miss cannot be confirmed, so the status is 503 instead of 404.
    let message = run_failing(&cluster, 0, &["image", "where", "dead/app:v3"], 1);
    assert!(message.contains("503"), "{message}");
}

/// Returns the path of a blob in region `i`.
fn blob_path(cluster: &Cluster, i: usize, digest: &Digest) -> PathBuf {
    let hex = digest.hex();
    let blobs = cluster.data_dir(i).join("blobs/sha256");
    blobs.join(&hex[..2]).join(hex)
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_blobs_detects_missing_and_altered_files() {
    let cluster = Cluster::start_with(3, &[NO_REPAIR]).await;
    let image = push(&cluster.client(0), "verify/app", "v1").await;
    let clean_report = run_json(&cluster, 0, &["verify", "--blobs"]);
    assert_eq!(clean_report["verdict"], "equal");
    assert_eq!(
        (
            &clean_report["total"]["files"],
            &clean_report["total"]["on_record"]
        ),
        (&json!(4), &json!(4)),
        "two blobs in two regions: {clean_report}"
    );
    let (missing, oversized) = (&image.blobs[0].0, &image.blobs[1].0);
    let other = (1..3)
        .find(|i| blob_path(&cluster, *i, missing).exists())
        .unwrap();
    let empty = 3 - other;
    // Create one unregistered file, one oversized file and one missing file.
    let (from, to) = (
        blob_path(&cluster, other, missing),
        blob_path(&cluster, empty, missing),
    );
    std::fs::create_dir_all(to.parent().unwrap()).unwrap();
    std::fs::copy(&from, &to).unwrap();
    let mut bytes = std::fs::read(blob_path(&cluster, 0, oversized)).unwrap();
    bytes.push(b'!');
    std::fs::write(blob_path(&cluster, 0, oversized), bytes).unwrap();
    std::fs::remove_file(from).unwrap();
    let (report, code) = try_run_json(&cluster, 0, &["verify", "--blobs"]);
    assert_eq!(code, Some(1), "{report}");
    assert_eq!(report["verdict"], "different");
    for (i, kind, count, digest) in [
        (0, "wrong-size", "wrong_size", oversized),
        (other, "missing", "missing", missing),
        (empty, "unrecorded", "unrecorded", missing),
    ] {
        let region = &report["regions"][i];
        assert_eq!(region["counts"][count], 1, "{report}");
        let anomalies = json!([{"digest": digest.to_string(), "what": kind}]);
        assert_eq!(region["odd"], anomalies, "{report}");
    }
    let message = run_failing(&cluster, 1, &["verify", "--blobs"], 1);
    assert!(
        message.contains("missing: 1, unregistered: 1, wrong size: 1"),
        "{message}"
    );
}
