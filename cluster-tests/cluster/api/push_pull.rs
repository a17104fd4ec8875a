//! Tests that pushed content can be pulled immediately from another region.

use bytes::Bytes;

use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn push_is_immediately_readable_in_other_regions() {
    let cluster = Cluster::start(3).await;
    for i in 0..12 {
        let (writer, reader) = (i % 3, (i + 1) % 3);
        let image = Image::small(&format!("at once {i}"));
        assert_eq!(
            cluster
                .client(writer)
                .push("at/once", "latest", &image)
                .await
                .unwrap(),
            201
        );
        cluster
            .client(reader)
            .pull("at/once", "latest", &image)
            .await
            .unwrap();
    }
    // A blob is visible in every region even before a manifest references it.
    let bytes = Bytes::from_static(b"just uploaded");
    let digest = sha256(&bytes);
    assert_eq!(
        cluster
            .client(0)
            .push_blob("at/once", &digest, bytes.clone())
            .await
            .unwrap(),
        201
    );
    for i in 0..3 {
        let response = cluster.client(i).blob("at/once", &digest).await.unwrap();
        assert_eq!(response.status(), 200, "{}", cluster.name(i));
        assert!(response.bytes().await.unwrap() == bytes);
    }
}
