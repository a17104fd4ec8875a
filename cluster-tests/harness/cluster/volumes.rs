//! Runs the regions of a test cluster on loop-mounted volumes, and freezes them. Requires root.
//!
//! The logs stay outside the volumes.

use std::path::Path;

use super::Cluster;
use crate::harness::disks::Disk;
use crate::harness::faults::Links;
use crate::harness::freeze::{Freezer, Frozen};

/// The images are sparse, so this much space is not allocated.
const VOLUME_MIB: u64 = 2048;

/// The file systems of one node: its data directory, and the `blobs` directory inside it.
pub(super) struct Volumes {
    metadata: Freezer,
    blobs: Freezer,
}

impl Volumes {
    fn mount(data_dir: &Path) -> Volumes {
        let mount = |extension: &str, mount_point: &Path| {
            let image = data_dir.with_extension(extension);
            Freezer::new(Disk::empty(image, mount_point, VOLUME_MIB))
        };
        Volumes {
            metadata: mount("metadata.img", data_dir),
            blobs: mount("blobs.img", &data_dir.join("blobs")),
        }
    }
}

impl Cluster {
    /// Starts a cluster in which each node has its own metadata volume and blob volume.
    /// Authentication is enabled if `env` sets the admin password.
    pub async fn start_on_volumes(regions: usize, env: &[(&str, &str)]) -> Cluster {
        Cluster::start_on_volumes_with(regions, "voter", env).await
    }

    pub async fn start_on_volumes_with(
        regions: usize,
        last_role: &'static str,
        env: &[(&str, &str)],
    ) -> Cluster {
        let links = Links::new();
        let mut nodes = Cluster::allocate_regions(&links, regions, true).await;
        nodes[regions - 1].role = last_role;
        let has_accounts = env
            .iter()
            .any(|(name, _)| *name == "ROADSTEAD_ADMIN_PASSWORD");
        let mut cluster = Cluster::stopped(links, nodes, env, has_accounts);
        for i in 0..regions {
            cluster.nodes[i].volumes = Some(Volumes::mount(&cluster.data_dir(i)));
        }
        cluster.run_all().await;
        cluster
    }

    /// Blocks all writes to the blob volume of region `i`.
    pub fn freeze_blobs(&self, i: usize) -> Frozen {
        Frozen::new(&[&self.volumes(i).blobs])
    }

    /// Blocks all writes to both volumes of region `i`.
    pub fn freeze_all(&self, i: usize) -> Frozen {
        let volumes = self.volumes(i);
        Frozen::new(&[&volumes.metadata, &volumes.blobs])
    }

    /// Thaws the volumes of region `i`, if it has any. A process cannot exit while it is blocked on
    /// a frozen file system.
    pub(super) fn thaw(&self, i: usize) {
        if let Some(volumes) = &self.nodes[i].volumes {
            volumes.metadata.thaw();
            volumes.blobs.thaw();
        }
    }

    fn volumes(&self, i: usize) -> &Volumes {
        let volumes = self.nodes[i].volumes.as_ref();
        volumes.expect("the cluster was started on volumes")
    }
}
