//! Tests when a blob counts as lost, and what the commands say before and after that.

use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, run_async, run_line};
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::upstreams::{TIMEOUT, add, pull, push_to_origin, start_with_upstream};

/// Waits until the status of r1 has the condition `code`, or does not have it.
async fn wait_for_condition(cluster: &Cluster, code: &str, is_expected: bool) {
    let what = format!("the presence of {code} is {is_expected}");
    eventually(&what, TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let mut conditions = status["conditions"].as_array()?.iter();
        (conditions.any(|it| it["code"] == json!(code)) == is_expected).then_some(())
    })
    .await;
}

#[track_caller]
fn assert_prints(cluster: &Cluster, line: &str, is_success: bool, part: &str) -> String {
    let output = run_line(cluster, line, is_success);
    assert!(output.contains(part), "{line}: {output}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_lost_only_after_its_region_is_given_up() {
    let (origin, _upstream, mut cluster) = start_with_upstream(2, &[]).await;
    let third = cluster.add_region("r3", "learner").await;
    cluster.wait_members(&[0, 1, third], TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    let [pushed, cached] = ["pushed", "cached"].map(Image::small);
    for prefix in ["only", "hub"] {
        let line = format!("policy set {prefix} regions=r3 ack=1 copies=1 bin=none");
        run_line(&cluster, &line, true);
    }
    let client = cluster.client(third);
    assert_eq!(client.push("only", "v1", &pushed).await.unwrap(), 201);
    push_to_origin(&origin, "app", "v1", &cached).await;
    pull(&client, "hub/app", "v1", &cached).await;
    run_line(&cluster, "image pin hub/app:v1 --regions r3", true);
    cluster.kill(third);
    wait_for_condition(&cluster, "region_unreachable", true).await;
    assert_prints(&cluster, "region replace r3 --yes", true, "only:v1");

    wait_for_condition(&cluster, "blobs_awaited", true).await;
    let backup = format!("backup create {}", cluster.dir().join("backup").display());
    let awaited = "unavailable until r3 has joined";
    for (line, is_success, part) in [
        ("status", true, awaited),
        ("risk", true, awaited),
        ("verify --blobs", false, "has not joined"),
        ("image delete --incomplete --yes", true, awaited),
        // The two blobs of the cached image do not count.
        (&backup, false, "failed to back up 2 blob(s)"),
    ] {
        let output = assert_prints(&cluster, line, is_success, part);
        assert!(!output.contains("--incomplete"), "{line}: {output}");
    }
    assert_eq!(
        cluster
            .client(0)
            .manifest("only", "v1")
            .await
            .unwrap()
            .status(),
        200
    );

    let at_stake = format!("only@{}", pushed.digest);
    assert_prints(&cluster, "region cancel-add r3", true, &at_stake);
    wait_for_condition(&cluster, "blobs_lost", true).await;
    assert_prints(&cluster, &backup, true, "the missing blobs are lost");
    let plan = "drill plan region-down --region r2 -o json";
    let plan = run_line(&cluster, plan, false).replace([' ', '\n'], "");
    let check = r#"{"what":"everyblobhasareplicainanotherregion","ok":true"#;
    assert!(plan.contains(check), "{plan}");
    let line = "image delete --incomplete --yes";
    let output = assert_prints(&cluster, line, true, "cannot be undeleted");
    assert!(!output.contains("undo:"), "{output}");
    wait_for_condition(&cluster, "blobs_lost", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_is_fetched_again_is_a_replica_and_a_pinned_one_needs_no_pull() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__PINS_EVERY", "300")]).await;
    // A region refuses a pin until it has listed its blobs.
    cluster.wait_healthy(TIMEOUT).await;
    add(&cluster, "hub", &upstream, &[]);
    let [pulled, pinned] = ["pulled", "pinned"].map(Image::small);
    for (tag, image) in [("pulled", &pulled), ("pinned", &pinned)] {
        push_to_origin(&origin, "app", tag, image).await;
        pull(&cluster.client(0), "hub/app", tag, image).await;
        run_line(
            &cluster,
            &format!("image pin hub/app:{tag} --regions r1"),
            true,
        );
    }
    run_line(&cluster, "upstream pin hub/app:pinned", true);
    cluster.stop(0);
    for (digest, _) in pulled.blobs.iter().chain(&pinned.blobs) {
        std::fs::remove_file(blob_file(&cluster, 0, digest.hex())).unwrap();
    }
    cluster.run(0);
    eventually("only the unpinned image is lost", TIMEOUT, || async {
        let risk = cluster.client(0).json("/api/v1/risk").await?;
        let expected = json!({format!("hub/app@{}", pulled.digest): ["pulled"]});
        (risk["now"]["incomplete_images"] == expected).then_some(())
    })
    .await;
    pull(&cluster.client(0), "hub/app", "pulled", &pulled).await;
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_brings_back_the_lost_blobs_of_images_that_match() {
    let (rescue, mut cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let [single, platform, intact] = ["single", "platform", "intact"].map(Image::small);
    let index = Image::index(&[("amd64", &platform)]);
    let attachment = intact.referrer("attachment");
    let images = [
        ("single".to_owned(), &single),
        (platform.digest.to_string(), &platform),
        ("index".to_owned(), &index),
        ("intact".to_owned(), &intact),
        (attachment.digest.to_string(), &attachment),
    ];
    for client in [rescue.client(0), cluster.client(0)] {
        for (reference, image) in &images {
            assert_eq!(client.push("app", reference, image).await.unwrap(), 201);
        }
    }
    cluster.stop(0);
    for image in [&single, &platform, &attachment] {
        let (digest, _) = image.blobs.last().unwrap();
        std::fs::remove_file(blob_file(&cluster, 0, digest.hex())).unwrap();
    }
    cluster.run(0);
    wait_for_condition(&cluster, "blobs_lost", true).await;

    let import = format!("import http://{} --only app", rescue.registry(0));
    let compare = format!("{import} --dry-run");
    assert_prints(&cluster, &compare, true, "1 up to date, 2 different");
    assert_prints(&cluster, &import, true, "1 up to date, 2 copied");
    for (reference, image) in &images {
        pull(&cluster.client(0), "app", reference, image).await;
    }
    cluster.wait_healthy(TIMEOUT).await;
    assert_prints(&cluster, &import, true, "3 up to date, 0 copied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_a_witness_adds_no_generation() {
    let mut cluster = Cluster::start(2).await;
    let image = Image::small("app");
    let pushed = cluster.client(0).push("app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    let witness = cluster.add_region("witness", "witness").await;
    eventually("the witness has joined", TIMEOUT, || async {
        (cluster.status(0).await?["regions"][2]["state"] == "up").then_some(())
    })
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    let (backup, data_dir) = (cluster.dir().join("backup"), cluster.data_dir(witness));
    let (location, data_dir) = (backup.to_str().unwrap(), data_dir.to_str().unwrap());
    let output = run_async(&["backup", "create", location, "--data-dir", data_dir]).await;
    let text = output_text(&output);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("a witness does not store"), "{text}");
    assert!(!backup.join("backup.json").exists());
}
