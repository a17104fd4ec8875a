//! Tests `import --link`, which shares files on the node's volume instead of copying them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, json};
use crate::harness::disks::{FileSystem, Host};
use crate::harness::distribution::Distribution;
use crate::harness::images::{run, run_checked};
use crate::harness::migration::{TRANSFER_TIMEOUT, assert_transferred, push};

const LAYER_SIZE: u64 = 20 << 20;

fn link(cluster: &Cluster, dir: &Path, only: &str) -> Output {
    let mut import = command(&["import", "--link", "--only", only, "-o", "json"]);
    run(import.arg(dir).arg("--data-dir").arg(cluster.data_dir(0)))
}

fn layer_path(dir: &Path, image: &Image) -> PathBuf {
    let hex = image.blobs[1].0.hex();
    dir.join(format!(
        "docker/registry/v2/blobs/sha256/{}/{hex}/data",
        &hex[..2]
    ))
}

fn free_bytes(dir: &Path) -> u64 {
    let stat = rustix::fs::statvfs(dir).unwrap();
    stat.f_bavail * stat.f_frsize
}

#[tokio::test(flavor = "multi_thread")]
async fn links_files_or_falls_back_to_copying() {
    let source = Distribution::start().await;
    let same_volume = Image::new("near", vec![random_bytes(1, LAYER_SIZE as usize)]);
    let [other_volume, bad] = ["far", "bad"].map(Image::small);
    for (name, image) in [
        ("near:v1", &same_volume),
        ("far:v1", &other_volume),
        ("bad:v1", &bad),
    ] {
        push(&Client::new(&source.host()), name, image).await;
    }
    std::fs::write(layer_path(&source.dir(), &bad), "layer of rot").unwrap();
    // A hard link (ext4) raises the link count, but a reflink (XFS) is a separate inode.
    for (file_system, link_count) in [(FileSystem::Ext4, 2), (FileSystem::Xfs, 1)] {
        let mut cluster = Cluster::start(2).await;
        cluster.stop(0);
        let _disk = Host::new(cluster.dir()).disk_of(file_system, &cluster.data_dir(0), 1024);
        cluster.run(0);
        cluster.wait_ready(TRANSFER_TIMEOUT).await;
        let old = cluster.data_dir(0).join("the old+one");
        run_checked(Command::new("cp").arg("-r").arg(source.dir()).arg(&old));
        let before = free_bytes(&old);
        let report = assert_transferred(&link(&cluster, &old, "near"), 0, 1);
        assert_eq!(report["linked"], report["bytes"], "{file_system:?}");
        assert!(
            free_bytes(&old) > before - LAYER_SIZE / 2,
            "{file_system:?}"
        );
        assert_eq!(
            layer_path(&old, &same_volume).metadata().unwrap().nlink(),
            link_count
        );

        assert_eq!(
            assert_transferred(&link(&cluster, &source.dir(), "far"), 0, 1)["linked"],
            0
        );
        assert_eq!(json(&link(&cluster, &old, "bad"))["different"], 1);
        assert_eq!(layer_path(&old, &bad).metadata().unwrap().nlink(), 1);

        std::fs::remove_dir_all(old).unwrap();
        cluster
            .client(0)
            .pull("near", "v1", &same_volume)
            .await
            .unwrap();
        cluster.wait_healthy(TRANSFER_TIMEOUT).await;
        cluster.kill(0);
        cluster
            .client(1)
            .pull("near", "v1", &same_volume)
            .await
            .unwrap();
    }
}
