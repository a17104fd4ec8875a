//! Tests regions that store blobs in a bucket. To clients and peers, they must behave like regions
//! with local disks.

use std::time::Duration;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, roadstead, run_async, run_line};
use crate::harness::damage::files_under;
use crate::harness::flaky::Flaky;
use crate::harness::load::Load;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three regions: r1 on disk, and r2 and r3 with one bucket prefix each.
async fn cluster(objects: &TestObjectStore) -> Cluster {
    let region_settings = [Vec::new(), objects.settings("r2"), objects.settings("r3")];
    let cluster = Cluster::start_each(&region_settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn images_replicate_between_disk_gcs_and_s3() {
    let (google, s3) = (TestObjectStore::google().await, TestObjectStore::s3().await);
    let region_settings = [Vec::new(), google.settings("r2"), s3.settings("r3")];
    let mut cluster = Cluster::start_each(&region_settings, &[]).await;
    let mut images = Vec::new();
    for i in 0..3 {
        // Large enough for a multipart upload.
        let layer = random_bytes(i as u64, 20 << 20);
        let image = Image::new(&format!("from {i}"), vec![layer]);
        let tag = format!("v{i}");
        let pushed = cluster.client(i).push("mixed/app", &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);
        images.push((tag, image));
    }
    for i in 0..3 {
        for (tag, image) in &images {
            cluster
                .client(i)
                .pull("mixed/app", tag, image)
                .await
                .unwrap();
        }
    }
    cluster.wait_healthy(TIMEOUT).await;

    // The local disk of a bucket region is only a cache, so losing it loses no data.
    cluster.stop(1);
    delete_cache(&cluster, 1);
    cluster.run(1);
    cluster.kill(0);
    cluster.kill(2);
    eventually("r2 serves every image from its bucket", TIMEOUT, || async {
        for (tag, image) in &images {
            cluster.client(1).pull("mixed/app", tag, image).await.ok()?;
        }
        Some(())
    })
    .await;
}

/// During the outage, r2 serves pulls from its peers and rejects uploads with 503.
#[tokio::test(flavor = "multi_thread")]
async fn bucket_outage_fails_no_pull_and_loses_no_image() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = cluster(&objects).await;
    let mut images = Vec::new();
    for n in 0..2 {
        let (tag, image) = (format!("v{n}"), Image::small(&format!("away {n}")));
        let pushed = cluster.client(1).push("away/app", &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);
        images.push((tag, image));
    }
    cluster.wait_healthy(TIMEOUT).await;
    objects.pause();
    evict_cache(&cluster, 1);
    for (tag, image) in &images {
        let pulled = cluster.client(1).pull("away/app", tag, image).await;
        pulled.unwrap();
    }
    let image = Image::small("meanwhile");
    let (digest, bytes) = &image.blobs[1];
    let client = cluster.client(1);
    let pushed = client.push_blob("away/app", digest, bytes.clone());
    assert_eq!(
        pushed.await.unwrap(),
        503,
        "an outage is not an internal error"
    );
    objects.resume();
    eventually("pushes resume", TIMEOUT, || async {
        let pushed = cluster.client(1).push("away/app", "after", &image).await;
        (pushed.ok()? == 201).then_some(())
    })
    .await;
    cluster.kill(0);
    images.push(("after".to_owned(), image));
    for (tag, image) in &images {
        let pulled = cluster.client(2).pull("away/app", tag, image).await;
        pulled.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_to_bucket_for_large_layers() {
    let objects = TestObjectStore::s3().await;
    let mut settings = objects.settings("r2");
    settings.push(("ROADSTEAD_BLOBS__REDIRECT".to_owned(), "true".to_owned()));
    let cluster = Cluster::start_each(&[Vec::new(), settings], &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = Image::new("sent", vec![random_bytes(7, 3 << 20)]);
    let pushed = cluster.client(1).push("sent/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    // The client follows the redirect and verifies the content.
    cluster
        .client(1)
        .pull("sent/app", "v1", &image)
        .await
        .unwrap();
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let client = client.no_proxy().build().unwrap();
    for (digest, bytes) in &image.blobs {
        let url = format!("http://{}/v2/sent/app/blobs/{digest}", cluster.registry(1));
        let node = client.get(&url).basic_auth("oidc", Some("token"));
        let response = node
            .header("roadstead-names", "local")
            .send()
            .await
            .unwrap();
        assert_eq!(
            response.status(),
            200,
            "a node's token must not follow a redirect"
        );
        let proxied = client.get(&url).header("x-forwarded-proto", "https");
        let response = proxied.send().await.unwrap();
        assert_eq!(response.status(), 200, "redirected from HTTPS to HTTP");
        let response = client.get(url).send().await.unwrap();
        let is_redirect = response.status() == 307;
        assert_eq!(is_redirect, bytes.len() >= 1 << 20, "{digest}");
        let to = response
            .headers()
            .get("location")
            .map(|to| to.to_str().unwrap());
        assert!(to.is_none_or(|to| to.contains("X-Amz-Signature")), "{to:?}");
    }
    let unlinked_url = format!(
        "http://{}/v2/other/app/blobs/{}",
        cluster.registry(1),
        image.blobs[1].0
    );
    assert_eq!(client.get(unlinked_url).send().await.unwrap().status(), 404);
}

/// Replaces the cached blobs of running node `i` with sparse files, as eviction does.
fn evict_cache(cluster: &Cluster, i: usize) {
    let mut holes = 0;
    for path in files_under(&cluster.data_dir(i).join("blobs/sha256")) {
        if path.extension().is_none() {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            let len = file.metadata().unwrap().len();
            file.set_len(0).and_then(|()| file.set_len(len)).unwrap();
            holes += 1;
        }
    }
    assert!(holes > 0);
}

async fn wait_until_in_bucket(cluster: &Cluster, i: usize) {
    eventually("the region's blobs are in the bucket", TIMEOUT, || async {
        let status = cluster.status(i).await?;
        let regions = status["regions"].as_array()?;
        let own = regions
            .iter()
            .find(|region| region["name"] == cluster.name(i))?;
        (own["in_bucket"] == true && own["moving"].is_null()).then_some(())
    })
    .await;
}

/// Deletes the blob cache of node `i`, leaving the bucket as the region's only storage.
fn delete_cache(cluster: &Cluster, i: usize) {
    for part in ["sha256", "sha512"] {
        let cache = cluster.data_dir(i).join("blobs").join(part);
        std::fs::remove_dir_all(cache).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flaky_bucket_keeps_acknowledged_images() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::with_random_faults(objects.address, seed("buckets")).await;
    let region_settings = [Vec::new(), objects.settings_through("r2", flaky.address)];
    let mut cluster = Cluster::start_each(&region_settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let mut images = Vec::new();
    for n in 0..rounds(15) {
        // Every tenth layer needs a multipart upload.
        let size = [1000, 200_000, 20 << 20][usize::from(n % 3 == 1) + usize::from(n % 10 == 9)];
        let layer = random_bytes(n as u64, size);
        let (tag, image) = (
            format!("v{n}"),
            Image::new(&format!("flaky {n}"), vec![layer]),
        );
        let pushed = cluster.client(1).push("flaky/app", &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201, "{tag}");
        images.push((tag, image));
    }
    cluster.stop(1);
    delete_cache(&cluster, 1);
    cluster.run(1);
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(0);
    for (tag, image) in &images {
        cluster
            .client(1)
            .pull("flaky/app", tag, image)
            .await
            .unwrap();
    }
    let faults = flaky.faults();
    println!(
        "buckets: {} images and {faults} faults of the store, 0 lost",
        images.len()
    );
    assert!(faults > 0);
}

/// A configuration change starts the migration.
#[tokio::test(flavor = "multi_thread")]
async fn disk_region_migrates_to_configured_bucket() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = Cluster::start(2).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = Image::small("moves");
    let pushed = cluster.client(1).push("moves/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.stop(1);
    cluster.set_region_env(1, objects.settings("r2"));
    cluster.run(1);
    wait_until_in_bucket(&cluster, 1).await;
    // The disk is now only a cache.
    cluster.stop(1);
    delete_cache(&cluster, 1);
    cluster.run(1);
    cluster.kill(0);
    eventually("r2 serves the image from the bucket", TIMEOUT, || async {
        cluster.client(1).pull("moves/app", "v1", &image).await.ok()
    })
    .await;
}

/// Runs `region move-blobs` in both directions under load, and kills the node during each move.
#[tokio::test(flavor = "multi_thread")]
async fn blobs_move_to_bucket_and_back_under_load() {
    let objects = TestObjectStore::s3().await;
    let credentials = objects.settings("r2").into_iter();
    // The node gets the credentials, but starts with its blobs on disk.
    let access = credentials.filter(|(name, _)| name != "ROADSTEAD_BLOBS__STORE");
    let region_settings = [Vec::new(), access.collect()];
    let mut cluster = Cluster::start_each(&region_settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let mut images = Vec::new();
    for n in 0..30 {
        let image = Image::new(&format!("moved {n}"), vec![random_bytes(n, 5 << 20)]);
        let pushed = cluster
            .client(1)
            .push("moved/app", &format!("v{n}"), &image)
            .await;
        assert_eq!(pushed.unwrap(), 201);
        images.push((format!("v{n}"), image));
    }
    cluster.wait_healthy(TIMEOUT).await;
    let refused = roadstead(&cluster, &["region", "move-blobs", "r2", "elsewhere"]);
    assert!(
        output_text(&refused).contains("s3://"),
        "{}",
        output_text(&refused)
    );

    let load = Load::start(seed("moving blobs"));
    load.put_in_service(&cluster, 1);
    for to in ["s3://images/r2", "disk"] {
        let moved = roadstead(
            &cluster,
            &["region", "move-blobs", "r2", to, "--timeout", "0s"],
        );
        assert!(
            output_text(&moved).contains(") remaining"),
            "{}",
            output_text(&moved)
        );
        load.wait_for_pushes(5).await;
        load.take_out_of_service(1).await;
        cluster.kill(1);
        cluster.run(1);
        cluster.wait_healthy(TIMEOUT).await;
        load.put_in_service(&cluster, 1);
        eventually("the move has finished", TIMEOUT, || async {
            let status = cluster.status(1).await?;
            let own = &status["regions"][1];
            let is_moved = own["in_bucket"] == (to != "disk") && own["moving"].is_null();
            is_moved.then_some(())
        })
        .await;
        load.wait_for_pushes(5).await;
        if to != "disk" {
            evict_cache(&cluster, 1);
        }
    }
    let report = load.finish().await;
    assert!(report.failed.is_empty(), "{:?}", report.failed);
    cluster.wait_healthy(TIMEOUT).await;
    drop(objects);
    cluster.kill(0);
    for (tag, image) in &images {
        let pulled = cluster.client(1).pull("moved/app", tag, image).await;
        pulled.unwrap();
    }
    assert!(report.pull_all(&cluster.client(1)).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_node_adopts_bucket() {
    let objects = TestObjectStore::s3().await;
    let mut cluster = cluster(&objects).await;
    let image = Image::small("stays");
    let pushed = cluster.client(1).push("taken/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(1);
    let removed = roadstead(&cluster, &["region", "remove", "r2", "--force"]);
    assert!(removed.status.success(), "{}", output_text(&removed));
    let new = cluster.add_stopped("r2", "voter").await;
    cluster.set_region_env(new, objects.settings("r2"));
    cluster.run_with(new, &["--adopt-blobs"]);
    cluster.wait_members(&[0, 2, new], TIMEOUT).await;
    let (client, digest) = (cluster.client(new), &image.blobs[1].0);
    eventually("the new node serves the blob locally", TIMEOUT, || async {
        let response = client.blob("taken/app", digest).await.ok()?;
        (response.headers().get("roadstead-source")? == "local").then_some(())
    })
    .await;
    wait_until_in_bucket(&cluster, new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_reads_real_images_from_buckets() {
    let objects = TestObjectStore::s3().await;
    let mut redirecting = objects.settings("r2");
    redirecting.push(("ROADSTEAD_BLOBS__REDIRECT".to_owned(), "true".to_owned()));
    let settings = [Vec::new(), redirecting, objects.settings("r3")];
    let cluster = Cluster::start_each(&settings, &[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = Image::new("running", vec![random_bytes(7, 3 << 20)]);
    let pushed = cluster.client(1).push("team/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    let list = cluster.dir().join("images");
    std::fs::write(&list, "team/app:v1").unwrap();
    let line = format!("in-use report prod -f {}", list.display());
    run_line(&cluster, &line, true);
    cluster.wait_healthy(TIMEOUT).await;
    let servers = cluster.servers();
    let line = format!("drill run leader-move --for 12s -o json --server {servers}");
    let report = expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
    assert_eq!(report["images"]["pulled"], 1, "{report}");
}
