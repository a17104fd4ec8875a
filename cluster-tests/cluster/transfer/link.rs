//! `import --link` shares files on the node's volume, and must be unavailable to network clients.

use reqwest::Method;

use crate::harness::client::sha256;
use crate::harness::cluster::Cluster;
use crate::harness::commands::output_text;
use crate::harness::migration::import;

#[tokio::test(flavor = "multi_thread")]
async fn rejects_file_links_over_network() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, file, digest) = (
        cluster.client(0),
        cluster.dir().join("file"),
        sha256(b"private"),
    );
    std::fs::write(&file, "private").unwrap();
    let path = format!(
        "/v2/app/blobs/uploads/?mount={digest}&file={}",
        file.display()
    );
    assert_eq!(
        admin
            .request(Method::POST, &path)
            .send()
            .await
            .unwrap()
            .status(),
        202
    );
    assert_eq!(admin.blob("app", &digest).await.unwrap().status(), 404);
    let refused = import(&cluster, &[cluster.dir().to_str().unwrap(), "--link"]);
    assert!(
        output_text(&refused).contains("--data-dir"),
        "{}",
        output_text(&refused)
    );
}
