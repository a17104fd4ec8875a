//! Tests backups to S3, Google Cloud Storage and Azure buckets.

use std::process::Output;
use std::time::Duration;

use reqwest::Method;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, output_text};
use crate::harness::flaky::{Fault, Flaky};
use crate::harness::images::run;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `roadstead backup` on the location in `settings`, which come from [`TestObjectStore::settings`].
async fn backup(cluster: &Cluster, settings: &[(String, String)], args: &[&str]) -> Output {
    let setting = |name: &str| {
        settings
            .iter()
            .find(|entry| entry.0 == name)
            .unwrap()
            .1
            .clone()
    };
    let mut command = command(&["backup", "-o", "json"]);
    command.args(args).arg(setting("ROADSTEAD_BLOBS__STORE"));
    command.args(["--endpoint", &setting("ROADSTEAD_BLOBS__ENDPOINT")]);
    if args[0] == "create" {
        command.args(["--server", &cluster.servers()]);
    }
    command.envs(settings.iter().cloned());
    command.current_dir(cluster.dir());
    let output = tokio::task::spawn_blocking(move || run(&mut command));
    output.await.unwrap()
}

async fn push(cluster: &Cluster, tag: &str, image: &Image) {
    let pushed = cluster.client(0).push("team/app", tag, image).await;
    assert_eq!(pushed.unwrap(), 201);
}

/// Backs up a region on `objects`, and restores the older generation into another prefix.
async fn round_trip(objects: TestObjectStore) {
    let mut cluster = Cluster::start_each(&[objects.settings("r1")], &[]).await;
    // Large enough for a multipart upload.
    let image = Image::new("large", vec![random_bytes(1, 9 << 20)]);
    push(&cluster, "v1", &image).await;
    for prefix in ["r1", "r1/backups", ""] {
        let refused = backup(&cluster, &objects.settings(prefix), &["create"]).await;
        assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
    }

    let location = objects.settings("backups/registry");
    let create = || backup(&cluster, &location, &["create", "--keep", "2"]);
    let expired = expect_success(&create().await);
    assert!(expired["warnings"].to_string().contains("signing keys"));
    let chosen = expect_success(&create().await);
    push(&cluster, "v1", &Image::small("overwritten")).await;
    let newest = expect_success(&create().await);
    assert_eq!(newest["pruned"]["generations"][0], expired["generation"]);
    let listed = expect_success(&backup(&cluster, &location, &["list"]).await);
    assert_eq!(listed["generations"].as_array().unwrap().len(), 2);
    let verified = expect_success(&backup(&cluster, &location, &["verify"]).await);
    assert_eq!(verified["good"], verified["named"]);
    let names = std::fs::read_dir(cluster.dir()).unwrap();
    let mut names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert!(!names.any(|name| name.ends_with(':')));

    cluster.kill(0);
    let node = cluster.add_stopped("again", "voter").await;
    let (data_dir, peer) = (cluster.data_dir(node), cluster.advertised(node));
    let args = [
        ["restore", "--region=again"],
        ["--generation", chosen["generation"].as_str().unwrap()],
        ["--data-dir", data_dir.to_str().unwrap()],
        ["--peer-advertise", &peer],
    ];
    let restored = expect_success(&backup(&cluster, &location, &args.concat()).await);
    assert_eq!(restored["images"]["incomplete"], 0, "{restored}");
    cluster.set_region_env(node, objects.settings("again"));
    cluster.run(node);
    eventually("the restored region serves the image", TIMEOUT, || async {
        cluster
            .client(node)
            .pull("team/app", "v1", &image)
            .await
            .ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chosen_generation_is_restored_from_s3() {
    round_trip(TestObjectStore::s3().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chosen_generation_is_restored_from_google_cloud_storage() {
    round_trip(TestObjectStore::google().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chosen_generation_is_restored_from_azure() {
    round_trip(TestObjectStore::azure().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_errors_fail_the_command_and_preserve_earlier_generations() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let location = objects.settings_through("backups", flaky.address);
    let cluster = Cluster::start(1).await;
    push(&cluster, "v1", &Image::small("one")).await;
    let create = || backup(&cluster, &location, &["create", "--keep", "1"]);
    let first = expect_success(&create().await);
    push(&cluster, "v2", &Image::small("two")).await;
    for key in ["/blobs/", ".snap", "/backup.json"] {
        flaky.inject(Fault::Forbidden, move |method, uri| {
            method == Method::PUT && uri.path().contains(key)
        });
        let failed = create().await;
        assert_eq!(failed.status.code(), Some(1), "{}", output_text(&failed));
        flaky.heal();
        let verified = expect_success(&backup(&cluster, &location, &["verify"]).await);
        assert_eq!(verified["generation"], first["generation"]);
    }

    // A 404 for a listed blob does not mean that the backup lacks it.
    flaky.inject(Fault::NotFound, |_, uri| uri.path().contains("/blobs/"));
    let failed = output_text(&backup(&cluster, &location, &["verify"]).await);
    assert!(failed.contains("failed to read"), "{failed}");
    flaky.heal();
    let second = expect_success(&create().await);
    assert_eq!(second["pruned"]["generations"][0], first["generation"]);

    // A proxy's 404 does not mean that an expired generation was deleted.
    flaky.inject(Fault::NotFound, |method, uri| {
        method == Method::DELETE || uri.query().is_some_and(|query| query.starts_with("delete"))
    });
    let failed = create().await;
    assert_eq!(failed.status.code(), Some(1), "{}", output_text(&failed));
    let expired = second["generation"].as_str().unwrap();
    expect_success(&backup(&cluster, &location, &["verify", "--generation", expired]).await);
}
