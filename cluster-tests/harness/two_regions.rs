//! The setup and the steps that tests of two regions with an arbiter share.

use std::time::Duration;

use super::bucket_arbiter::wait_for_ready_arbiter;
use super::client::Image;
use super::cluster::Cluster;
use super::recovery::REPOSITORY;

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts two regions that both store the image `before`, and of which either one can fail.
pub async fn start_with_image() -> Cluster {
    let cluster = Cluster::start_with_arbiter(&[]).await;
    push(&cluster, 0, "before").await;
    wait_until_redundant(&cluster).await;
    cluster
}

/// Pushes the image of `tag` to region `i`, without a retry.
pub async fn push(cluster: &Cluster, i: usize, tag: &str) {
    let (client, image) = (cluster.client(i), Image::small(tag));
    let status = client.push(REPOSITORY, tag, &image).await.unwrap();
    assert_eq!(status, 201, "the push of {tag} to {}", cluster.name(i));
}

/// Pulls the image that [`push`] pushed as `tag` from region `i`.
pub async fn pull(cluster: &Cluster, i: usize, tag: &str) {
    let (client, image) = (cluster.client(i), Image::small(tag));
    client.pull(REPOSITORY, tag, &image).await.unwrap();
}

/// Waits until every blob is in both of the first two regions, and either one can fail.
pub async fn wait_until_redundant(cluster: &Cluster) {
    cluster.wait_healthy(TIMEOUT).await;
    wait_for_ready_arbiter(cluster).await;
}
