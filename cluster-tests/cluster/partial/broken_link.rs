//! Tests relaying: regions whose direct link is broken keep serving pushes and current pulls through
//! the other regions.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use roadstead::net::certs::{Authority, SubjectNames, certificate_pem};
use secrecy::ExposeSecret;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::replicas::blob_file;
use crate::harness::report_duration;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;

const TIMEOUT: Duration = Duration::from_secs(60);
const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Starts three regions that use mutual TLS, with their certificates in `dir`.
async fn start_with_tls(dir: &Path) -> Cluster {
    let authority = Authority::create("test").unwrap();
    let envs = ["r1", "r2", "r3"].map(|region| {
        let names = SubjectNames {
            region: region.parse().unwrap(),
            extra: Vec::new(),
            bound: None,
        };
        let lifetime = Duration::from_secs(365 * 24 * 3600);
        let (certificate, key) = authority.issue(&names, lifetime).unwrap();
        let files = [
            ("CA", certificate_pem(authority.certificate())),
            ("CERT", certificate_pem(&certificate)),
            ("KEY", key.expose_secret().to_owned()),
        ];
        Vec::from(files.map(|(name, content)| {
            let path = dir.join(format!("{region}-{name}.pem"));
            std::fs::write(&path, content).unwrap();
            (
                format!("ROADSTEAD_PEER__{name}"),
                path.display().to_string(),
            )
        }))
    });
    Cluster::start_each(&envs, &[]).await
}

/// Waits until each of `regions` has accepted a push, and then checks that all of them serve it.
async fn wait_until_serving(cluster: &Cluster, regions: &[usize], phase: &str) {
    let check = |i: usize| async move {
        let (tag, image) = (cluster.name(i), Image::small(&format!("{phase} {i}")));
        eventually(&format!("{tag} accepts a push"), TIMEOUT, || async {
            let status = cluster.client(i).push("app", tag, &image).await.ok()?;
            (status == 201).then_some(())
        })
        .await;
        for reader in regions {
            eventually(&format!("{tag} is current"), TIMEOUT, || async {
                cluster.client(*reader).pull("app", tag, &image).await.ok()
            })
            .await;
        }
    };
    join_all(regions.iter().copied().map(check)).await;
}

/// Waits until `status` reports relays from region `from` to region `to` that `accept` approves.
async fn wait_for_relays(
    cluster: &Cluster,
    (from, to): (usize, usize),
    accept: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    let (source, target) = (cluster.name(from), cluster.name(to));
    let description = format!("{source} reaches {target} through the expected relays");
    eventually(&description, TIMEOUT, || async {
        let status = cluster.status(from).await?;
        let mut links = status["broken_links"].as_array()?.iter();
        let link = links.find(|link| link["from"] == source && link["to"] == target)?;
        let relays = link["relays"].as_array()?.clone();
        accept(&relays).then_some(relays)
    })
    .await
}

fn count_log_lines(cluster: &Cluster, i: usize, message: &str) -> usize {
    let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
    log.matches(message).count()
}

async fn term(cluster: &Cluster, i: usize) -> u64 {
    cluster.status(i).await.unwrap()["term"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn third_region_relays_broken_link_to_leader() {
    const RELAYED: &str = "relaying connections";
    const RESTORED: &str = "direct link to peer restored";
    let certificates = tempfile::tempdir().unwrap();
    let cluster = start_with_tls(certificates.path()).await;
    cluster.set_round_trip(ROUND_TRIP);
    let leader = cluster.leader().await;
    let (relay, far) = ((leader + 1) % 3, (leader + 2) % 3);
    let allowed = format!("regions={},{}", cluster.name(leader), cluster.name(far));
    set(&cluster, leader, &["set", "eu", &allowed]);
    wait_until_serving(&cluster, &[0, 1, 2], "healthy").await;
    let first_term = term(&cluster, relay).await;

    cluster.break_link(leader, far);
    let broken_at = Instant::now();
    wait_until_serving(&cluster, &[0, 1, 2], "broken").await;
    let description = "all regions served pushes and current pulls";
    report_duration(description, broken_at.elapsed(), Duration::from_secs(15));

    // Both replicas must be at the ends of the broken link, so the blobs cross the relay.
    for (from, to) in [(leader, far), (far, leader)] {
        let relays = wait_for_relays(&cluster, (from, to), |_| true).await;
        assert_eq!(relays, [cluster.name(relay)]);
        let image = Image::new(cluster.name(from), vec![random_bytes(from as u64, 6 << 20)]);
        let pushed = cluster.client(from).push("eu/app", "v1", &image).await;
        assert_eq!(pushed.unwrap(), 201);
        for (digest, _) in &image.blobs {
            assert!(blob_file(&cluster, to, digest.hex()).exists());
            assert!(!blob_file(&cluster, relay, digest.hex()).exists());
        }
        cluster
            .client(to)
            .pull("eu/app", "v1", &image)
            .await
            .unwrap();
    }

    cluster.heal();
    let healed_at = Instant::now();
    for i in [leader, far] {
        eventually("the direct link is in use again", TIMEOUT, || async {
            (count_log_lines(&cluster, i, RESTORED) > 0).then_some(())
        })
        .await;
        let held = healed_at.elapsed();
        println!("returned to the direct link after {held:?}");
        assert!(held >= Duration::from_secs(9), "{held:?}");
    }
    wait_until_serving(&cluster, &[0, 1, 2], "healed").await;
    let status = cluster.status(leader).await.unwrap();
    assert_eq!(status["broken_links"], json!([]));
    for (i, changes) in [(leader, 1), (far, 1), (relay, 0)] {
        let logged = [RELAYED, RESTORED].map(|message| count_log_lines(&cluster, i, message));
        assert_eq!(logged, [changes; 2], "{}", cluster.name(i));
    }
    // Leader placement may move the leadership to the relay, which is now the best connected.
    let elections = term(&cluster, relay).await - first_term;
    assert!(elections <= 1, "{elections} elections");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn five_regions_survive_one_way_loss_and_loss_of_a_relay() {
    let mut cluster = Cluster::start(5).await;
    // Through two relays, the round trip exceeds the 200 ms timeout of a Raft heartbeat.
    cluster.set_round_trip(Duration::from_millis(70));
    // r1 can dial only r2 and r5, and only r3 can dial r4.
    cluster.drop_data(0, 2);
    cluster.break_link(0, 3);
    cluster.drop_data(3, 1);
    cluster.break_link_one_way(4, 3);
    let broken_at = Instant::now();
    wait_until_serving(&cluster, &[0, 1, 2, 3, 4], "broken").await;
    let relays = wait_for_relays(&cluster, (0, 3), |_| true).await;
    report_duration(
        "five regions served",
        broken_at.elapsed(),
        Duration::from_secs(20),
    );
    assert_eq!(relays[1..], ["r3"]);
    wait_for_relays(&cluster, (3, 0), |relays| relays == ["r5"]).await;

    let (dead, spare) = if relays[0] == "r2" { (1, 4) } else { (4, 1) };
    cluster.kill(dead);
    let killed_at = Instant::now();
    let expected = [cluster.name(spare), "r3"];
    wait_for_relays(&cluster, (0, 3), |relays| relays == expected).await;
    wait_until_serving(&cluster, &[0, 2, 3, spare], "relay lost").await;
    let description = "four regions served after the relay died";
    report_duration(description, killed_at.elapsed(), Duration::from_secs(20));

    // The blobs cross both relays.
    set(&cluster, 0, &["set", "ends", "regions=r1,r4"]);
    let image = Image::new("two relays", vec![random_bytes(1, 3 << 20)]);
    let pushed = cluster.client(0).push("ends/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    for (digest, _) in &image.blobs {
        let stored = [3, 2, spare].map(|i| blob_file(&cluster, i, digest.hex()).exists());
        assert_eq!(stored, [true, false, false]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_nobody_can_call_is_replaced() {
    let cluster = Cluster::start(3).await;
    wait_until_serving(&cluster, &[0, 1, 2], "healthy").await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    // The leader's own connections keep carrying heartbeats.
    for other in others {
        cluster.break_link_one_way(other, leader);
    }
    wait_until_serving(&cluster, &others, "unreachable").await;
    cluster.heal();
    wait_until_serving(&cluster, &[0, 1, 2], "healed").await;
}
