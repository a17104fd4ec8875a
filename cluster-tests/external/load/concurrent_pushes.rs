//! Tests ten concurrent pushes of identical images or shared layers. All must succeed, and each
//! region must store each blob once.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;
use crate::harness::layouts::Layout;
use crate::harness::tools::{Skopeo, Tool};
use crate::harness::wait::eventually;

const CLIENTS: usize = 10;
const MIB: usize = 1 << 20;

/// Pushes the images concurrently, spread over the regions, then pulls each from another region.
fn push_all(cluster: &Cluster, images: &[&Layout], name: impl Fn(usize) -> String + Sync) {
    std::thread::scope(|scope| {
        let pushes: Vec<_> = images
            .iter()
            .enumerate()
            .map(|(i, image)| {
                let to = format!("{}/{}", cluster.registry(i % 3), name(i));
                scope.spawn(move || Skopeo.push(image, &to))
            })
            .collect();
        for push in pushes {
            push.join().unwrap().unwrap();
        }
    });
    for (i, image) in images.iter().enumerate() {
        let from = format!("{}/{}", cluster.registry((i + 1) % 3), name(i));
        Skopeo.pull(&from, image).unwrap();
    }
}

/// Waits until each region's `blobs/` holds only the node marker, plus one data file and one
/// checksum file per blob of several blocks. Duplicates and leftover staging files fail the check.
async fn assert_stored_once(cluster: &Cluster, images: &[&Layout]) {
    let blobs: HashSet<&str> = images
        .iter()
        .flat_map(|image| &image.images[0].blobs)
        .map(|blob| blob.digest.strip_prefix("sha256:").unwrap())
        .collect();
    for i in 0..cluster.len() {
        let dir = cluster.data_dir(i).join("blobs");
        let what = format!("{} has one copy of each blob", cluster.name(i));
        eventually(&what, Duration::from_secs(60), || async {
            let found = files_under(&dir);
            let unexpected = found.iter().find(|path| {
                let name = path.file_name().unwrap().to_str().unwrap();
                let blob = name.strip_suffix(".crc").unwrap_or(name);
                let expected_path = dir
                    .join("sha256")
                    .join(blob.get(..2).unwrap_or(""))
                    .join(name);
                name != "node" && (!blobs.contains(blob) || **path != expected_path)
            });
            // Every blob was pushed to or pulled from this region, so all must be present.
            let has_blocks = |path: &&PathBuf| path.metadata().is_ok_and(|it| it.len() > 64 << 10);
            let checksums = found.iter().filter(has_blocks).count();
            (unexpected.is_none() && found.len() == blobs.len() + checksums + 1).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_pushes_of_one_image_all_succeed_and_leave_one_copy() {
    let cluster = Cluster::start(3).await;
    let dir = tempfile::tempdir().expect("temp dir");
    let image = Layout::new(dir.path(), "same", &["amd64"], &[8 * MIB, MIB, 1000]);
    let same = [&image; CLIENTS];
    push_all(&cluster, &same, |_| "many/app:v1".to_owned());
    assert_stored_once(&cluster, &same).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_pushes_of_images_that_share_layers_all_succeed_and_leave_one_copy_of_each() {
    let cluster = Cluster::start(3).await;
    let dir = tempfile::tempdir().expect("temp dir");
    let images: Vec<Layout> = (0..CLIENTS)
        .map(|i| {
            let own = format!("own-{i}");
            let layers = [("base", 8 * MIB), ("base", MIB), (&own, MIB)];
            Layout::with_layers(dir.path(), &own, &["amd64"], &layers)
        })
        .collect();
    let images: Vec<&Layout> = images.iter().collect();
    push_all(&cluster, &images, |i| format!("many/app{i}:v1"));
    assert_stored_once(&cluster, &images).await;
}
