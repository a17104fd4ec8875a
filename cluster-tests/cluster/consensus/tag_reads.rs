//! Tests `tag-reads=linearizable`: every tag read is confirmed by the leader, or waits for one.

use std::time::Duration;

use reqwest::Method;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::set;

#[tokio::test(flavor = "multi_thread")]
async fn linearizable_read_waits_for_leader_and_is_never_stale() {
    let mut cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "exact", "tag-reads=linearizable"]);
    let (first, second) = (Image::small("first"), Image::small("second"));
    let reader = cluster.client(2);
    for repository in ["exact/app", "usual/app"] {
        assert_eq!(reader.push(repository, "v", &first).await.unwrap(), 201);
        reader.pull(repository, "v", &first).await.unwrap();
    }
    let leader_queries = "roadstead_leader_questions_total{kind=\"linearizable\"}";
    assert!(
        cluster.metric(2, leader_queries).await >= 1.0,
        "even a fresh region contacts the leader"
    );

    cluster.partition(2);
    let is_marked = || async {
        let read = reader.manifest("usual/app", "v").await.ok()?;
        read.headers()
            .contains_key("roadstead-staleness-ms")
            .then_some(())
    };
    eventually("other reads are marked", Duration::from_secs(20), is_marked).await;
    let by_digest = reader
        .manifest("exact/app", &first.digest.to_string())
        .await
        .unwrap();
    assert_eq!(by_digest.status(), 200, "a read by digest cannot be stale");
    let held =
        || async { (cluster.metric(2, "roadstead_held_requests").await > 0.0).then_some(()) };
    let move_tag = async {
        eventually("the read is held", Duration::from_secs(20), held).await;
        let writer = cluster.client(0);
        assert_eq!(writer.push("exact/app", "v", &second).await.unwrap(), 201);
        cluster.heal();
    };
    let (read, ()) = tokio::join!(reader.manifest("exact/app", "v"), move_tag);
    let read = read.unwrap();
    assert_eq!(read.status(), 200);
    assert!(!read.headers().contains_key("roadstead-staleness-ms"));
    assert_eq!(read.bytes().await.unwrap(), second.manifest);
    cluster.wait_ready(Duration::from_secs(60)).await;

    cluster.kill(0);
    cluster.kill(1);
    let head = reader
        .request(Method::HEAD, "/v2/exact/app/manifests/v")
        .send();
    let tags = reader.get("/v2/exact/app/tags/list");
    let (read, head, tags) = tokio::join!(reader.manifest("exact/app", "v"), head, tags);
    for response in [read, head, tags] {
        let response = response.unwrap();
        assert_eq!(response.status(), 503, "the read waits and then fails");
        assert!(response.headers().contains_key("retry-after"));
    }
    let usual = reader.manifest("usual/app", "v").await.unwrap();
    assert_eq!(usual.status(), 200);
}
