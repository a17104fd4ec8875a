//! Regression tests for bugs that the seeded run in `store_faults/` has found.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::harness::catch_up::read_log;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::flaky::{Fault, Flaky, is_list};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn the_inventory_finishes_although_some_listings_fail() {
    let objects = TestObjectStore::s3().await;
    let flaky = Flaky::transparent(&objects).await;
    let listings = AtomicUsize::new(1);
    flaky.inject(Fault::Forbidden, move |method, uri| {
        is_list(method, uri) && listings.fetch_add(1, Ordering::Relaxed).is_multiple_of(50)
    });
    let cluster = Cluster::start_each(&[objects.settings_through("r1", flaky.address)], &[]).await;
    eventually("the inventory has finished", TIMEOUT, || async {
        let log = read_log(&cluster, 0);
        log.contains("compared local blob files").then_some(())
    })
    .await;
    assert!(flaky.faults() > 0);
    let (client, image) = (cluster.client(0), Image::small("listed"));
    eventually("a push is acknowledged", TIMEOUT, || async {
        let status = client.push("listed/app", "v1", &image).await.ok()?;
        (status == 201).then_some(())
    })
    .await;
}
