//! Tests that a rebuilt layer crosses between regions as a delta, and that a transfer falls back to
//! plain ranges and delivers the right bytes (P8) if it has no usable base.
//!
//! Unless a test says otherwise, blobs are pushed to r1 and transferred to r2.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy, put_user};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::deltas::{
    ALWAYS_DELTA, DELTA_MODE, corrupt_block, delta_transfers, platform_blob, rebuilt_blob,
    rebuilt_gzip_layer,
};
use crate::harness::replicas::{MIB, blob_file, corrupt_with_valid_checksums};
use crate::harness::wait::eventually;

const SENDER: usize = 0;
const RECEIVER: usize = 1;
const TIMEOUT: Duration = Duration::from_secs(60);
const NO_PREFETCH: (&str, &str) = ("ROADSTEAD_CACHE__PREFETCH", "false");
const NO_REPAIR: (&str, &str) = ("ROADSTEAD_TEST__REPAIR", "off");
/// The first chunk of a chunked upload, which is slightly longer than one segment.
const FIRST_CHUNK_BYTES: usize = MIB + MIB / 8;

/// Starts two regions that always use deltas, and transfer blobs only for pushes and pulls.
async fn start(env: &[(&str, &str)]) -> Cluster {
    let env = [&[ALWAYS_DELTA, NO_PREFETCH, NO_REPAIR], env].concat();
    let cluster = Cluster::start_with(2, &env).await;
    wait_for_all_pings(&cluster).await;
    cluster
}

/// Waits for the ping responses from which each region learns that its peers support deltas.
async fn wait_for_all_pings(cluster: &Cluster) {
    for i in 0..cluster.len() {
        cluster.wait_for_pings(i).await;
    }
}

fn image_of(layer: Bytes) -> Image {
    Image::new("delta", vec![layer])
}

fn layer_len(image: &Image) -> usize {
    image.blobs[1].1.len()
}

/// Returns a counter of the traffic from the sender to the receiver, whichever of them counts it.
async fn traffic(cluster: &Cluster, metric: &str, kind: &str) -> usize {
    let name = format!("roadstead_{metric}_total{{from=\"r1\",to=\"r2\",kind=\"{kind}\"}}");
    (cluster.metric(SENDER, &name).await + cluster.metric(RECEIVER, &name).await) as usize
}

/// Returns the bytes that transfers of `kind` send while `action` runs.
async fn sent_during(cluster: &Cluster, kind: &str, action: impl Future<Output = ()>) -> usize {
    let before = traffic(cluster, "region_bytes", kind).await;
    action.await;
    traffic(cluster, "region_bytes", kind).await - before
}

/// Pushes `image` by digest, and waits until every region has applied the push.
async fn push(cluster: &Cluster, repository: &str, image: &Image) {
    let (client, digest) = (cluster.client(SENDER), image.digest.to_string());
    assert_eq!(client.push(repository, &digest, image).await.unwrap(), 201);
    for i in 0..cluster.len() {
        let manifest = cluster.client(i).manifest(repository, &digest).await;
        assert_eq!(manifest.unwrap().status(), 200);
    }
}

/// Pushes `image` without waiting for a replica in the receiver.
async fn push_to_sender(cluster: &Cluster, repository: &str, image: &Image, copies: u32) {
    let policy = json!({"ack": 1, "copies": copies});
    put_policy(&cluster.client(SENDER), repository, policy).await;
    push(cluster, repository, image).await;
}

async fn pull(cluster: &Cluster, repository: &str, image: &Image) {
    let (client, digest) = (cluster.client(RECEIVER), image.digest.to_string());
    let pulled = client.pull(repository, &digest, image).await;
    pulled.unwrap_or_else(|error| panic!("{repository}: {error}"));
}

#[track_caller]
fn assert_stored(cluster: &Cluster, i: usize, image: &Image) {
    let (digest, bytes) = &image.blobs[1];
    let stored = std::fs::read(blob_file(cluster, i, digest.hex())).unwrap();
    assert!(stored == *bytes, "content mismatch");
}

/// Pushes `image`, checks the receiver's replica, and returns the bytes sent.
async fn measure_push(cluster: &Cluster, repository: &str, image: &Image) -> usize {
    let sent = sent_during(cluster, "push", push(cluster, repository, image)).await;
    assert_stored(cluster, RECEIVER, image);
    sent
}

/// Pushes `image` to the sender only, pulls it in the receiver, and returns the bytes sent.
async fn measure_cold_pull(cluster: &Cluster, repository: &str, image: &Image) -> usize {
    push_to_sender(cluster, repository, image, 1).await;
    sent_during(cluster, "fetch", pull(cluster, repository, image)).await
}

/// Returns the bytes sent until background replication has delivered the blobs of `image`.
async fn measure_repair(cluster: &Cluster, repository: &str, image: &Image) -> usize {
    let is_replicated = || async {
        let mut digests = image.blobs.iter().map(|(digest, _)| digest.hex());
        let is_complete = digests.all(|hex| blob_file(cluster, RECEIVER, hex).exists());
        is_complete.then_some(())
    };
    let replicate = async {
        push_to_sender(cluster, repository, image, 2).await;
        eventually("the image is replicated", TIMEOUT, is_replicated).await;
    };
    sent_during(cluster, "repair", replicate).await
}

/// Returns the row of the status for the traffic from the sender to the receiver.
async fn traffic_status(client: &Client) -> Value {
    let status = expect_ok(call(client, Method::GET, "/api/v1/status", &Value::Null).await);
    let mut rows = status["traffic"].as_array().unwrap().iter();
    rows.find(|row| row["from"] == "r1").unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuilt_layers_cross_at_a_fraction_of_their_size() {
    let mut cluster = Cluster::start_with_accounts(2, &[ALWAYS_DELTA, NO_PREFETCH]).await;
    wait_for_all_pings(&cluster).await;
    let gzip = [0, 1, 2, 3].map(|build| image_of(rebuilt_gzip_layer(1, build)));
    let raw = [0, 1, 2, 3].map(|build| image_of(rebuilt_blob(2, build, 5 * MIB / 2)));
    let repositories = [("team/gzip", gzip), ("team/raw", raw)];
    for (repository, [base, pushed, repaired, pulled]) in &repositories {
        let len = layer_len(base);
        assert!(measure_push(&cluster, repository, base).await >= len);
        let sent = [
            measure_push(&cluster, repository, pushed).await,
            measure_repair(&cluster, repository, repaired).await,
            measure_cold_pull(&cluster, repository, pulled).await,
        ];
        let is_fraction = sent.iter().all(|sent| (1..len / 5).contains(sent));
        assert!(is_fraction, "{repository}: {sent:?} of {len} bytes");
    }

    let admin = cluster.client(SENDER);
    let row = traffic_status(&admin).await;
    assert!(row["saved_bytes"].as_u64() > Some(0), "{row}");
    put_user(&admin, "dev", "the-second-password", &["team:pull"]).await;
    let row = traffic_status(&admin.logged_in("dev", "the-second-password")).await;
    assert!(row["saved_bytes"].is_null(), "{row}");

    cluster.kill(SENDER);
    for (repository, images) in &repositories {
        for image in images {
            pull(&cluster, repository, image).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deltas_skip_new_content_other_repositories_and_range_reads() {
    let cluster = start(&[]).await;
    let len = 3 * MIB;
    let build = |build| rebuilt_blob(1, build, len);
    let with_new_middle = |n: usize| {
        let (bytes, middle) = (build(n), random_bytes(100 + n as u64, MIB));
        let parts = [&bytes[..MIB], &middle[..], &bytes[2 * MIB..]];
        image_of(parts.concat().into())
    };
    push(&cluster, "team/app", &image_of(build(0))).await;
    for sent in [
        measure_push(&cluster, "team/app", &with_new_middle(1)).await,
        measure_cold_pull(&cluster, "team/app", &with_new_middle(2)).await,
    ] {
        assert!((MIB..len).contains(&sent), "{sent} bytes");
    }

    assert!(measure_push(&cluster, "team/pushed", &image_of(build(3))).await >= len);
    assert!(measure_cold_pull(&cluster, "team/pulled", &image_of(build(4))).await >= len);

    let image = image_of(build(5));
    push_to_sender(&cluster, "team/app", &image, 1).await;
    let read = async {
        let (digest, bytes) = &image.blobs[1];
        let path = format!("/v2/team/app/blobs/{digest}");
        let request = cluster.client(RECEIVER).request(Method::GET, &path);
        let response = request.header("range", "bytes=100-199").send().await;
        let received = response.unwrap().bytes().await.unwrap();
        assert_eq!(received, bytes.slice(100..200));
        // This pull joins the fetch that the range has started.
        pull(&cluster, "team/app", &image).await;
    };
    assert!(sent_during(&cluster, "fetch", read).await >= len);
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_with_off_and_sender_with_auto_use_plain_transfers() {
    let modes = ["always", "off", "auto"].map(|mode| vec![(DELTA_MODE.into(), mode.into())]);
    let cluster = Cluster::start_each(&modes, &[NO_PREFETCH, NO_REPAIR]).await;
    wait_for_all_pings(&cluster).await;
    for (repository, regions) in [("off/app", "r1,r2"), ("auto/app", "r1,r3")] {
        let policy = json!({"regions": regions, "copies": 2});
        put_policy(&cluster.client(SENDER), repository, policy).await;
    }
    let builds = |family| [0, 1].map(|build| image_of(rebuilt_blob(family, build, MIB / 2)));

    let [base, image] = builds(1);
    push(&cluster, "off/app", &base).await;
    assert!(measure_push(&cluster, "off/app", &image).await >= layer_len(&image));

    // r3 has sent no layer before, so even a busy machine cannot have made its link look slow.
    let [base, image] = builds(2);
    push(&cluster, "auto/app", &base).await;
    let pushed = cluster.client(2).push("auto/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    assert_stored(&cluster, 0, &image);
    for result in ["ok", "no_gain", "failed"] {
        assert_eq!(delta_transfers(&cluster, 2, result).await, 0, "{result}");
    }
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    /// A block checksum reveals this.
    CorruptBlock,
    /// The block checksums match, so the base can be read.
    OtherContent,
    Deleted,
}

const DAMAGES: [Damage; 3] = [Damage::CorruptBlock, Damage::OtherContent, Damage::Deleted];

/// A repository with a base that both regions hold, and the next build.
struct Case {
    repository: String,
    base: Image,
    image: Image,
}

impl Case {
    async fn new(cluster: &Cluster, name: &str, len: usize) -> Case {
        let family = crc32fast::hash(name.as_bytes()).into();
        let [base, image] = [0, 1].map(|build| image_of(rebuilt_blob(family, build, len)));
        let repository = name.to_lowercase();
        push(cluster, &repository, &base).await;
        Case {
            repository,
            base,
            image,
        }
    }

    fn damage_base(&self, cluster: &Cluster, i: usize, damage: Damage) {
        let file = blob_file(cluster, i, self.base.blobs[1].0.hex());
        match damage {
            Damage::CorruptBlock => assert!(corrupt_block(&file)),
            Damage::OtherContent => corrupt_with_valid_checksums(&file, layer_len(&self.base)),
            Damage::Deleted => std::fs::remove_file(file).unwrap(),
        }
    }

    /// Uploads the layer in two chunks, and runs `interruption` once the receiver has decoded a frame
    /// of the first. Asserts that the second chunk is sent plain.
    async fn push_interrupted(&self, cluster: &Cluster, interruption: impl Future<Output = ()>) {
        let (client, repository, image) = (cluster.client(SENDER), &self.repository, &self.image);
        let (digest, bytes) = &image.blobs[1];
        let location = |response: Response| {
            assert_eq!(response.status(), 202);
            response.headers()["location"].to_str().unwrap().to_owned()
        };
        let saved = || traffic(cluster, "region_saved_bytes", "push");
        let saved_before = saved().await;
        let post = client.request(Method::POST, &format!("/v2/{repository}/blobs/uploads/"));
        let patch = client.request(Method::PATCH, &location(post.send().await.unwrap()));
        let patched = patch.body(bytes.slice(..FIRST_CHUNK_BYTES)).send().await;
        let put = client.request(Method::PUT, &location(patched.unwrap()));
        let has_saved = || async { (saved().await > saved_before).then_some(()) };
        eventually("the first frame is decoded", TIMEOUT, has_saved).await;
        interruption.await;

        let finish = async {
            let put = put.query(&[("digest", digest.to_string())]);
            let finished = put.body(bytes.slice(FIRST_CHUNK_BYTES..)).send().await;
            assert_eq!(finished.unwrap().status(), 201);
            let mut without_layer = image.clone();
            without_layer.blobs.truncate(1);
            push(cluster, repository, &without_layer).await;
        };
        let sent = sent_during(cluster, "push", finish).await;
        let rest = bytes.len() - FIRST_CHUNK_BYTES;
        assert!(sent >= rest, "{repository}: {sent} bytes");
        assert_stored(cluster, RECEIVER, image);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn push_survives_damaged_base() {
    let cluster = start(&[]).await;
    for damage in DAMAGES {
        for i in [SENDER, RECEIVER] {
            let case = Case::new(&cluster, &format!("before/{damage:?}-{i}"), MIB / 2).await;
            case.damage_base(&cluster, i, damage);
            let sent = measure_push(&cluster, &case.repository, &case.image).await;
            assert!(sent >= MIB / 2, "{}: {sent} bytes", case.repository);

            let case = Case::new(&cluster, &format!("during/{damage:?}-{i}"), 2 * MIB).await;
            let interruption = async { case.damage_base(&cluster, i, damage) };
            case.push_interrupted(&cluster, interruption).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_survives_damaged_base() {
    let cluster = start(&[]).await;
    for damage in DAMAGES {
        for i in [SENDER, RECEIVER] {
            let case = Case::new(&cluster, &format!("before/{damage:?}-{i}"), MIB / 2).await;
            case.damage_base(&cluster, i, damage);
            let sent = measure_cold_pull(&cluster, &case.repository, &case.image).await;
            assert!(sent >= MIB / 2, "{}: {sent} bytes", case.repository);
        }

        let case = Case::new(&cluster, &format!("during/{damage:?}"), 2 * MIB).await;
        push_to_sender(&cluster, &case.repository, &case.image, 1).await;
        // Each of the two frames takes a second. Only the content is checked, because a busy machine
        // may deliver both before the damage.
        cluster.slow_link(SENDER, RECEIVER, 32 << 10);
        let (client, (digest, bytes)) = (cluster.client(RECEIVER), &case.image.blobs[1]);
        let mut response = client.blob(&case.repository, digest).await.unwrap();
        let first = response.chunk().await.unwrap().expect("a first chunk");
        case.damage_base(&cluster, RECEIVER, damage);
        cluster.heal();
        let received = [first, response.bytes().await.unwrap()].concat();
        assert!(received == *bytes, "{damage:?}: content mismatch");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn push_survives_collection_of_its_base() {
    let fast_gc = [
        ("ROADSTEAD_TEST__GC_GRACE", "3"),
        ("ROADSTEAD_TEST__RECEIPT_TTL", "4"),
        ("ROADSTEAD_TEST__TICK", "100"),
    ];
    let cluster = start(&fast_gc).await;
    let client = cluster.client(SENDER);
    put_policy(&client, "team", json!({"bin": "none"})).await;
    let case = Case::new(&cluster, "team/app", 2 * MIB).await;
    let is_collected = || async {
        let hex = case.base.blobs[1].0.hex();
        let is_stored = (0..2).any(|i| blob_file(&cluster, i, hex).exists());
        (!is_stored).then_some(())
    };
    let collect = async {
        let path = format!("/v2/team/app/manifests/{}", case.base.digest);
        let deleted = client.request(Method::DELETE, &path).send().await;
        assert_eq!(deleted.unwrap().status(), 202);
        eventually("the base is collected", TIMEOUT, is_collected).await;
    };
    case.push_interrupted(&cluster, collect).await;
}

#[tokio::test]
async fn push_prefers_the_region_that_holds_a_base() {
    let cluster = Cluster::start_with(3, &[ALWAYS_DELTA, NO_PREFETCH, NO_REPAIR]).await;
    wait_for_all_pings(&cluster).await;
    let client = cluster.client(SENDER);
    for holder in [1, 2] {
        let repository = format!("app{holder}");
        let build = |build| image_of(rebuilt_blob(holder as u64, build, MIB / 2));
        for (i, regions) in [format!("r1,r{}", holder + 1), "r1,r2,r3".to_owned()]
            .iter()
            .enumerate()
        {
            let policy = json!({"regions": regions, "copies": 2, "ack": 2});
            put_policy(&client, &repository, policy).await;
            push(&cluster, &repository, &build(i)).await;
            assert_stored(&cluster, holder, &build(i));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_base_is_the_previous_build_of_the_same_platform() {
    let cluster = start(&[]).await;
    let build = |platform, build| image_of(platform_blob(platform, build, MIB * 3 / 2, 4 * MIB));
    for platform in [1, 2, 3] {
        push(&cluster, "app", &build(platform, 0)).await;
    }
    for n in 0..33 {
        push(&cluster, "app", &Image::small(&format!("artifact {n}"))).await;
    }
    let pushed = measure_push(&cluster, "app", &build(1, 1)).await;
    assert!(pushed < MIB / 20, "{pushed}");
    // The platforms have the same size and no other layers, so the holder must change the base.
    let fetched = measure_cold_pull(&cluster, "app", &build(2, 1)).await;
    assert!(fetched < MIB / 20, "{fetched}");
    let without_base = "roadstead_plain_transfers_total{reason=\"no_base\"}";
    assert_eq!(cluster.metric(SENDER, without_base).await, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_layer_crosses_only_for_a_caller_who_may_not_pull_it() {
    let cluster = Cluster::start_with_accounts(2, &[NO_PREFETCH]).await;
    wait_for_all_pings(&cluster).await;
    let (admin, image) = (cluster.client(SENDER), image_of(random_bytes(1, MIB)));
    push(&cluster, "team/base", &image).await;
    assert!(measure_push(&cluster, "team/named", &image).await < 1000);

    // Docker checks for the blob, and names its digest only after the data.
    let (digest, bytes) = &image.blobs[1];
    let upload = async |client: &Client, repository: &str, bytes: Bytes| {
        let blobs = format!("/v2/{repository}/blobs");
        let check = client.request(Method::HEAD, &format!("{blobs}/{digest}"));
        assert_eq!(check.send().await.unwrap().status(), 404);
        let started = client.request(Method::POST, &format!("{blobs}/uploads/"));
        let started = started.send().await.unwrap();
        let session = started.headers()["location"].to_str().unwrap();
        client
            .request(Method::PATCH, session)
            .body(bytes)
            .send()
            .await
            .unwrap();
        let finish = client
            .request(Method::PUT, session)
            .query(&[("digest", digest.to_string())]);
        finish.send().await.unwrap().status()
    };
    let chunked = async { assert_eq!(upload(&admin, "team/chunked", bytes.clone()).await, 201) };
    assert_eq!(sent_during(&cluster, "push", chunked).await, 0);
    let receiver = cluster.client(RECEIVER);
    assert_eq!(
        receiver
            .blob("team/chunked", digest)
            .await
            .unwrap()
            .status(),
        200
    );
    assert_eq!(
        upload(&admin, "team/forged", bytes.slice(..1000)).await,
        400
    );
    assert_eq!(
        receiver.blob("team/forged", digest).await.unwrap().status(),
        404
    );

    put_user(&admin, "stranger", "a-long-password", &["other/*:push"]).await;
    let stranger = admin.logged_in("stranger", "a-long-password");
    let pushed = async { assert_eq!(stranger.push("other/app", "v1", &image).await.unwrap(), 201) };
    let pushed = sent_during(&cluster, "push", async {
        pushed.await;
        eventually("the transfer ends", TIMEOUT, || async {
            (traffic(&cluster, "region_bytes", "push").await >= 2 * MIB).then_some(())
        })
        .await;
    });
    assert!(pushed.await >= MIB);
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_rebuild_prefers_a_slow_link_to_an_unmeasured_one() {
    let cluster = Cluster::start_with(3, &[ALWAYS_DELTA, NO_PREFETCH, NO_REPAIR]).await;
    wait_for_all_pings(&cluster).await;
    cluster.slow_link(SENDER, RECEIVER, 500_000);
    for (regions, family, build, holder) in [
        ("r1,r2", 1, 0, 1),
        ("r1,r2,r3", 1, 1, 1),
        ("r1,r2,r3", 2, 0, 2),
    ] {
        let policy = json!({"regions": regions, "copies": 2, "ack": 2});
        put_policy(&cluster.client(SENDER), "app", policy).await;
        let image = image_of(rebuilt_blob(family, build, 4 * MIB));
        push(&cluster, "app", &image).await;
        assert_stored(&cluster, holder, &image);
    }
}
