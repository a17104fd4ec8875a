//! The scan queue: which images are scanned, in what order, and what happens when scans fail.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead, run_async};
use crate::harness::scanner::{Adapter, pull};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);
pub const FAST_PROBES: &[(&str, &str)] = &[("ROADSTEAD_TEST__SCANNERS_EVERY", "300")];
const REPORT: &str = "application/vnd.security.vulnerability.report+json";

pub async fn add_scanner(client: &Client, name: &str, adapter: &Adapter, prefix: &str) {
    let (path, body) = (
        format!("/api/v1/scanners/{name}"),
        json!({"url": adapter.url, "prefix": prefix}),
    );
    expect_ok(call(client, Method::PUT, &path, &body).await);
}

/// Pushes an image by digest, without a tag.
async fn push(client: &Client, repository: &str, image: &Image) {
    let pushed = client
        .push(repository, &image.digest.to_string(), image)
        .await;
    assert_eq!(pushed.unwrap(), 201);
}

/// Waits until the image has exactly `count` reports that are not in `except`, and returns their digests.
pub async fn wait_for_reports(
    client: &Client,
    repository: &str,
    image: &Image,
    count: usize,
    except: &[Value],
) -> Vec<Value> {
    eventually("the reports are attached", TIMEOUT, || async {
        let listed = client
            .json(&format!("/v2/{repository}/referrers/{}", image.digest))
            .await?;
        let referrers = listed["manifests"].as_array()?.iter();
        let matching = referrers.filter(|referrer| referrer["artifactType"] == REPORT);
        let digests: Vec<_> = matching.map(|report| report["digest"].clone()).collect();
        (digests.len() == count && !digests.iter().any(|item| except.contains(item)))
            .then_some(digests)
    })
    .await
}

async fn wait_for_scans(adapter: &Adapter, digest: &str, count: usize) {
    eventually("the scanner has received the scans", TIMEOUT, || async {
        let scanned = adapter.state().scanned.clone();
        (scanned.iter().filter(|item| *item == digest).count() >= count).then_some(())
    })
    .await;
}

async fn wait_until_pullable(client: &Client, repository: &str, reference: &str) {
    eventually("the image is pullable", TIMEOUT, || async {
        (pull(client, repository, reference).await.0 == 200).then_some(())
    })
    .await;
}

pub async fn next_event(client: &Client) -> u64 {
    let webhooks = client.json("/api/v1/webhooks").await.unwrap();
    webhooks["next_event"].as_u64().unwrap()
}

pub async fn wait_for_status(
    client: &Client,
    scanner: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    eventually("the scanner has the expected status", TIMEOUT, || async {
        let details = client.json(&format!("/api/v1/scanners/{scanner}")).await?;
        Some(details["status"].clone()).filter(&condition)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_image_is_scanned_and_reports_are_replaced_silently() {
    let cluster = Cluster::start_with(1, FAST_PROBES).await;
    let (client, one, two) = (
        cluster.client(0),
        Adapter::start().await,
        Adapter::start().await,
    );
    let (untagged, other) = (Image::small("untagged"), Image::small("other"));
    let inner = Image::index(&[("amd64", &untagged)]);
    for image in [&untagged, &inner, &Image::index(&[("amd64", &inner)])] {
        push(&client, "team/app", image).await;
    }
    push(&client, "other/app", &other).await;
    let webhook = json!({"url": one.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/webhooks/ci", &webhook).await);
    let events = next_event(&client).await;

    add_scanner(&client, "one", &one, "team").await;
    add_scanner(&client, "two", &two, "team").await;
    let first = wait_for_reports(&client, "team/app", &untagged, 2, &[]).await;
    assert_eq!(one.state().scanned, [untagged.digest.to_string()]);

    add_scanner(&client, "one", &one, "*").await;
    wait_for_reports(&client, "other/app", &other, 1, &[]).await;

    let slow = Image::small("slow");
    let slow_digest = slow.digest.to_string();
    one.state().hanging.push(slow_digest.clone());
    push(&client, "other/slow", &slow).await;
    wait_for_scans(&one, &slow_digest, 1).await;

    // One scanner rescans because of a new database, and the other because of a new URL.
    let moved = Adapter::start().await;
    for adapter in [&one, &moved] {
        let finding = json!({"id": "CVE-1", "severity": "Low"});
        adapter.state().findings = vec![("layer", finding)];
    }
    one.state().updated = "today";
    add_scanner(&client, "two", &moved, "team").await;
    wait_for_reports(&client, "team/app", &untagged, 2, &first).await;
    assert_eq!(next_event(&client).await, events);
    let bin = output_text(&roadstead(&cluster, &["recycle-bin", "list"]));
    assert!(!bin.contains("team/app"), "{bin}");

    // A scan that started before the database update is repeated.
    one.state().hanging.clear();
    for (_, remaining_polls) in one.state().scans.values_mut() {
        *remaining_polls = 0;
    }
    wait_for_scans(&one, &slow_digest, 2).await;

    let name = format!("other/app@{}", other.digest);
    wait_for_status(&client, "one", |status| status["queued"] == 0).await;
    for args in [
        &["image", "delete", &name, "--yes"][..],
        &["undelete", &name],
    ] {
        let output = roadstead(&cluster, args);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    wait_for_reports(&client, "other/app", &other, 1, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_push_is_scanned_despite_hanging_scans_and_a_dead_scanner() {
    let cluster = Cluster::start_with(1, FAST_PROBES).await;
    let (client, busy, dead) = (
        cluster.client(0),
        Adapter::start().await,
        Adapter::start().await,
    );
    add_scanner(&client, "busy", &busy, "*").await;
    let old = [0, 1, 2, 3, 4].map(|n| Image::small(&format!("old {n}")));
    for image in &old {
        push(&client, "old/app", image).await;
    }
    for image in &old {
        wait_for_reports(&client, "old/app", image, 1, &[]).await;
    }
    wait_for_status(&client, "busy", |status| status["queued"] == 0).await;
    busy.state().hanging = old.iter().map(|item| item.digest.to_string()).collect();
    busy.state().updated = "today";
    dead.state().is_down = true;
    add_scanner(&client, "dead", &dead, "new").await;
    wait_for_status(&client, "busy", |status| status["queued"] == 5).await;

    busy.state().fails_sboms = true;
    let new = Image::small("new");
    push(&client, "new/app", &new).await;
    wait_for_reports(&client, "new/app", &new, 1, &[]).await;
    wait_for_status(&client, "busy", |status| {
        status["last_error"].to_string().contains("SBOM") && status["failed"] == 0
    })
    .await;

    let scans = busy.state().scanned.len();
    assert!(scans <= 5 + 4 + 1, "more than four rescans are running");

    let status = wait_for_status(&client, "dead", |status| status["failed"] == 1).await;
    assert_eq!(status["reachable"], false);
    let list = output_text(&roadstead(&cluster, &["scanner", "list"]));
    assert!(
        list.contains("unreachable") && list.contains("503"),
        "{list}"
    );
    let failed = r#"roadstead_scanner_failed_images{scanner="dead"}"#;
    assert_eq!(cluster.metric(0, failed).await, 1.0);
    eventually("the job reports the failure", TIMEOUT, || async {
        let jobs = client.json("/api/v1/jobs").await?.to_string();
        jobs.contains("scanner dead").then_some(())
    })
    .await;

    dead.state().is_down = false;
    wait_for_reports(&client, "new/app", &new, 2, &[]).await;
    wait_for_status(&client, "dead", |item| {
        item["queued"] == 0 && item["failing"] == false
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scanning_survives_the_loss_of_the_leader_that_the_scanner_pulled_from() {
    let mut cluster = Cluster::start(3).await;
    let (adapter, leader) = (Adapter::start().await, cluster.leader().await);
    let survivors = [1, 2].map(|n| cluster.client((leader + n) % 3));
    add_scanner(&cluster.client(leader), "trivy", &adapter, "*").await;
    let (before, after) = (Image::small("before"), Image::small("after"));
    adapter.state().hanging.push(before.digest.to_string());
    push(&survivors[0], "app", &before).await;
    eventually("the first scan has started", TIMEOUT, || async {
        (!adapter.state().scanned.is_empty()).then_some(())
    })
    .await;
    cluster.kill(leader);
    adapter.state().hanging.clear();
    eventually("pushes succeed again", TIMEOUT, || async {
        (survivors[0].push("app", "v1", &after).await.ok()? == 201).then_some(())
    })
    .await;
    for (client, image) in survivors.iter().zip([&before, &after]) {
        wait_for_reports(client, "app", image, 1, &[]).await;
        wait_for_status(client, "trivy", |status| status["queued"] == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_can_be_rolled_back_to_an_image_that_predates_the_scanner() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let [deleted, untagged, current] = ["deleted", "untagged", "current"].map(Image::small);
    for image in [&deleted, &untagged, &current] {
        assert_eq!(admin.push("team/app", "v1", image).await.unwrap(), 201);
    }
    let path = format!("/v2/team/app/manifests/{}", deleted.digest);
    let response = admin.request(Method::DELETE, &path).send().await;
    assert_eq!(response.unwrap().status(), 202);
    put_policy(&admin, "team", json!({"findings": "high"})).await;
    assert_eq!(pull(&admin, "team/app", "v1").await.0, 403);
    add_scanner(&admin, "trivy", &adapter, "team").await;
    wait_until_pullable(&admin, "team/app", "v1").await;

    for (from, to) in [(&current, &untagged), (&untagged, &deleted)] {
        let (from, to) = (from.digest.to_string(), to.digest.to_string());
        let rollback = json!({"name": "team/app:v1", "from": from, "to": to});
        expect_ok(call(&admin, Method::POST, "/api/v1/restore", &rollback).await);
        wait_until_pullable(&admin, "team/app", "v1").await;
        assert!(adapter.state().scanned.contains(&to), "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_widened_prefix_covers_images_that_are_cached_by_digest() {
    let upstream = Cluster::start(1).await;
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let [good, bad] = ["good", "bad"].map(Image::small);
    for image in [&good, &bad] {
        push(&upstream.client(0), "app", image).await;
    }
    let finding =
        json!({"id": "CVE-2026-7", "package": "ssl", "version": "1", "severity": "Critical"});
    let config: &'static str = bad.blobs[0].0.to_string().leak();
    adapter.state().findings = vec![(config, finding)];
    let (good, bad) = (good.digest.to_string(), bad.digest.to_string());
    let url = format!("http://{}", upstream.registry(0));
    let data_dir = cluster.data_dir(0).display().to_string();
    let added = run_async(&["upstream", "add", "hub", &url, "--data-dir", &data_dir]).await;
    assert!(added.status.success(), "{}", output_text(&added));
    put_policy(&admin, "hub", json!({"findings": "high"})).await;

    // Removing the scanner undoes only the first command, so the second must not suggest it.
    let registry = format!("http://{}", cluster.registry(0));
    let add = ["scanner", "add", "trivy", adapter.url.as_str()];
    let options = ["--registry", &registry, "--data-dir", &data_dir];
    for (prefix, is_new) in [("team", true), ("*", false)] {
        eventually("the unscanned image is denied", TIMEOUT, || async {
            let status = pull(&admin, "hub/app", &good).await.0;
            assert_ne!(status, 200);
            (status == 403).then_some(())
        })
        .await;
        let args = [&add[..], &options[..], &["--prefix", prefix][..]].concat();
        let added = run_async(&args).await;
        let output = output_text(&added);
        assert!(added.status.success(), "{output}");
        assert_eq!(output.contains("scanner remove"), is_new, "{output}");
    }
    wait_until_pullable(&admin, "hub/app", &good).await;

    // This image is first cached while the scanner already covers it.
    eventually("the vulnerability is reported", TIMEOUT, || async {
        let (status, _, body) = pull(&admin, "hub/app", &bad).await;
        assert_ne!(status, 200);
        body.contains("CVE-2026-7").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_logs_escape_control_characters_from_a_scanner() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_LOG__FORMAT", "json")]).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    adapter.state().fails_sboms = true;
    add_scanner(&client, "trivy", &adapter, "*").await;
    push(&client, "app", &Image::small("app")).await;
    let line = eventually("the failure is logged", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(0)).ok()?;
        let mut lines = log.lines();
        let line = lines.find(|line| line.contains("out of order") && line.ends_with('}'));
        line.map(str::to_owned)
    })
    .await;
    assert!(!line.contains('\u{202e}'), "{line:?}");
    let entry: Value = serde_json::from_str(&line).unwrap();
    assert!(entry.to_string().contains('\u{202e}'), "{line:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_image_is_scanned_once_its_block_is_lifted() {
    let (cluster, adapter) = (Cluster::start(1).await, Adapter::start().await);
    let (client, [blocked, other]) = (cluster.client(0), ["blocked", "other"].map(Image::small));
    let path = format!("/api/v1/blocks/{}", blocked.digest);
    expect_ok(call(&client, Method::PUT, &path, &json!({"reason": "test"})).await);
    add_scanner(&client, "mock", &adapter, "team").await;
    for image in [&blocked, &other] {
        push(&client, "team/app", image).await;
    }
    wait_for_reports(&client, "team/app", &other, 1, &[]).await;
    assert!(
        !adapter
            .state()
            .scanned
            .contains(&blocked.digest.to_string())
    );
    expect_ok(call(&client, Method::DELETE, &path, &Value::Null).await);
    wait_for_reports(&client, "team/app", &blocked, 1, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_scanner_is_made_to_refresh_its_database_or_causes_a_warning() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__SCANNERS_EVERY", "100")]).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    adapter.state().updated = "2020-01-01T00:00:00Z";
    adapter.state().next_update = "2020-01-02T00:00:00Z";
    let image = Image::small("app");
    push(&client, "team/app", &image).await;
    add_scanner(&client, "trivy", &adapter, "*").await;
    let first = wait_for_reports(&client, "team/app", &image, 1, &[]).await;
    let wait_for_warning = async |expected: bool| {
        eventually("the status follows the database", TIMEOUT, || async {
            let status = cluster.status(0).await?.to_string();
            (status.contains("scanner_database_old") == expected).then_some(())
        })
        .await;
    };
    wait_for_warning(true).await;
    let list = output_text(&roadstead(&cluster, &["scanner", "list"]));
    assert!(
        list.contains("outdated") && list.contains("2020-01-01"),
        "{list}"
    );

    // Nothing is pushed, so only a refresh can make the scanner download this database.
    let now: &'static str = jiff::Timestamp::now().to_string().leak();
    adapter.state().findings = vec![("layer", json!({"id": "CVE-1", "severity": "Critical"}))];
    adapter.state().published = Some((now, "2200-01-01T00:00:00Z"));
    wait_for_reports(&client, "team/app", &image, 1, &first).await;
    wait_for_warning(false).await;
}
