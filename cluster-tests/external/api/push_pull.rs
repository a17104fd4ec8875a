//! skopeo pulls exactly the images that it pushed.

use crate::harness::cluster::Cluster;
use crate::harness::images;

#[tokio::test(flavor = "multi_thread")]
async fn real_clients_push_and_pull_real_images() {
    let cluster = Cluster::start(1).await;
    let registry = cluster.registry(0);
    for image in [images::busybox(), images::large_image()] {
        let name = format!("real/{}:v1", image.file_name().unwrap().to_str().unwrap());
        let pushed = images::skopeo_push(image, &registry, &name);
        assert!(
            pushed.status.success(),
            "{}",
            String::from_utf8_lossy(&pushed.stderr)
        );
        let (pulled, output) = images::skopeo_pull(&registry, &name);
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(images::same_image(image, pulled.path()));
    }
}
