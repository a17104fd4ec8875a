//! Tests many simultaneous clients of one node.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::admin::{put_policy, put_user};
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_downloads_in_an_excluded_region_fail_no_other_pull() {
    let mut cluster = Cluster::start_direct(3, &[]).await;
    put_policy(
        &cluster.client(0),
        "eu",
        json!({"copies": 2, "regions": "r1,r2"}),
    )
    .await;
    let image = Image::new("crowd", vec![random_bytes(1, (16 << 20) + 7)]);
    cluster
        .client(0)
        .push("eu/app", "v1", &image)
        .await
        .unwrap();
    let (client, (digest, bytes)) = (cluster.client(2), &image.blobs[1]);
    let mut stalled = Vec::new();
    for _ in 0..300 {
        stalled.push(
            client
                .blob("eu/app", digest)
                .await
                .unwrap()
                .error_for_status()
                .unwrap(),
        );
    }
    client.pull("eu/app", "v1", &image).await.unwrap();

    let last = stalled.pop().unwrap();
    let is_from_r2 = last.headers()["roadstead-source"]
        .to_str()
        .unwrap()
        .contains("r2");
    cluster.kill(is_from_r2.into());
    assert!(last.bytes().await.unwrap() == bytes);
    assert!(stalled.swap_remove(0).bytes().await.unwrap() == bytes);
}

/// Without a shared check, those beyond the 256 pending logins of one address get 429.
#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_logins_share_a_check_only_with_the_same_password() {
    let cluster = Cluster::start_with_roles(
        crate::harness::cluster::node_binary(),
        &["voter"],
        Duration::ZERO,
        &[],
    )
    .await;
    let admin = cluster.client(0);
    put_user(&admin, "ann", "the-right-password", &[]).await;
    let logins = (0..400).map(async |n| {
        let (password, status) = if n % 100 == 1 {
            ("a-wrong-password", 401)
        } else {
            ("the-right-password", 200)
        };
        assert_eq!(
            admin
                .logged_in("ann", password)
                .get("/v2/")
                .await
                .unwrap()
                .status(),
            status
        );
    });
    join_all(logins).await;
}
