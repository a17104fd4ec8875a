//! Tests real clients against three regions. Each client pushes to one region and pulls from
//! another, with various images and interrupted connections.
//!
//! `just long clients` publishes the results in the table of `docs/reference/clients.md`.

mod credentials;
mod other;
mod push_only;
mod redirects;
mod special;
mod table;

use std::path::Path;
use std::time::Instant;

use table::{Column, Row};

use crate::harness::cluster::Cluster;
use crate::harness::containerd::Containerd;
use crate::harness::daemons::Docker;
use crate::harness::layer_mib;
use crate::harness::layouts::Layout;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::oci_client::OciClient;
use crate::harness::proxy::Proxy;
use crate::harness::tools::{Crane, Engine, Oras, Regctl, Skopeo, Tool};

const MIB: usize = 1 << 20;

/// Returns the size of a large layer in bytes, capped at 100 MiB except for container engines.
fn large_layer_size(is_engine: bool) -> usize {
    let requested = layer_mib(8);
    MIB * if is_engine {
        requested
    } else {
        requested.min(100)
    }
}

/// Runs `attempt`, retrying once on failure. Returns the text for the table cell.
fn retry_once(mut attempt: impl FnMut() -> Result<(), String>) -> Result<String, String> {
    match attempt() {
        Ok(()) => Ok("ok".into()),
        Err(first) => {
            let last = first.lines().last().unwrap_or_default();
            println!("clients: once more after: {last}");
            attempt()?;
            Ok("at the second try".into())
        }
    }
}

/// The test run of one client, with its results so far.
struct Trial<'a> {
    cluster: &'a Cluster,
    tool: &'a dyn Tool,
    images: &'a Path,
    row: Row,
}

impl Trial<'_> {
    fn layout(&self, name: &str, architectures: &[&'static str], layers: &[usize]) -> Layout {
        Layout::new(self.images, name, architectures, layers)
    }

    /// Returns the reference `REGISTRY/TOOL/REPOSITORY:v1` for region `i`.
    fn reference(&self, i: usize, repository: &str) -> String {
        self.reference_via(&self.cluster.registry(i), repository)
    }

    fn reference_via(&self, registry: &str, repository: &str) -> String {
        format!("{registry}/{}/{repository}:v1", self.tool.name())
    }

    fn record(&mut self, column: Column, started: Instant, result: Result<String, String>) {
        let name = self.tool.name();
        println!(
            "clients: {name}: {column:?} {:?} {result:?}",
            started.elapsed()
        );
        self.row.record(column, result);
    }

    /// Pushes `image` to region `to`, pulls it from region `from`, and records the result.
    fn round_trip(
        &mut self,
        column: Column,
        repository: &str,
        image: &Layout,
        (to, from): (usize, usize),
    ) {
        let started = Instant::now();
        let result = self
            .tool
            .push(image, &self.reference(to, repository))
            .and_then(|()| self.tool.pull(&self.reference(from, repository), image));
        self.record(column, started, result.map(|()| "ok".into()));
    }

    /// Deletes a manifest in one region, and checks that no region serves it afterwards.
    async fn delete(&mut self, repository: &str, image: &Layout) {
        let started = Instant::now();
        let Some(deleted) = self.tool.delete(&self.reference(0, repository)) else {
            return;
        };
        let mut result = deleted.map(|()| "ok".into());
        for i in 0..self.cluster.len() {
            let repository = format!("{}/{repository}", self.tool.name());
            let response = self.cluster.client(i).manifest(&repository, "v1").await;
            let status = response.expect("request failed").status();
            if status != 404 {
                result = Err(format!("region {i} answers {status} after the delete"));
            }
        }
        if self
            .tool
            .pull(&self.reference(1, repository), image)
            .is_ok()
        {
            result = Err("pulled what was deleted".into());
        }
        self.record(Column::Delete, started, result);
    }

    /// Tests a push and a pull whose connection is closed halfway through the layer.
    async fn interrupt_transfers(&mut self, size: usize) {
        let half = size as u64 / 2;
        let image = self.layout("cut-push", &["amd64"], &[size]);
        let started = Instant::now();
        let proxy = Proxy::cutting(&self.cluster.registry(1), half).await;
        let through = self.reference_via(&proxy.registry(), "cut-push");
        let mut result = retry_once(|| self.tool.push(&image, &through));
        if result.is_ok()
            && let Err(error) = self.tool.pull(&self.reference(2, "cut-push"), &image)
        {
            result = Err(error);
        }
        self.record(Column::CutPush, started, result);
        assert!(proxy.has_cut(), "the push was not interrupted");

        let image = self.layout("cut-pull", &["amd64"], &[size]);
        let started = Instant::now();
        let proxy = Proxy::cutting(&self.cluster.registry(1), half).await;
        let through = self.reference_via(&proxy.registry(), "cut-pull");
        let result = self
            .tool
            .push(&image, &self.reference(0, "cut-pull"))
            .and_then(|()| retry_once(|| self.tool.pull(&through, &image)));
        self.record(Column::CutPull, started, result);
        assert!(proxy.has_cut(), "the pull was not interrupted");
    }
}

/// Starts three regions that store blobs on disk, in S3 and in Azure.
///
/// In CI only skopeo gets buckets, because the in-memory stores use more CPU than the regions. The
/// cluster is last in the tuple so that its binding is dropped first.
async fn start_regions(tool: &dyn Tool) -> (Vec<TestObjectStore>, Cluster) {
    if tool.name() != "skopeo" && std::env::var_os("ROADSTEAD_TABLE").is_none() {
        return (Vec::new(), Cluster::start(3).await);
    }
    let (s3, azure) = (TestObjectStore::s3().await, TestObjectStore::azure().await);
    let region_settings = [Vec::new(), s3.settings("r2"), azure.settings("r3")];
    let cluster = Cluster::start_each(&region_settings, &[]).await;
    (vec![s3, azure], cluster)
}

/// Returns the layer sizes of the many-layer image: ten in CI, and 100 for the published table.
fn many_layer_sizes() -> &'static [usize] {
    let is_short = std::env::var_os("ROADSTEAD_TABLE").is_none();
    if is_short { &[1000; 10] } else { &[1000; 100] }
}

async fn check_client(tool: &dyn Tool, layer_size: usize) {
    let (_objects, cluster) = start_regions(tool).await;
    run_operations(&cluster, tool, layer_size).await.finish();
}

/// Runs every operation with `tool`, and returns its table row.
async fn run_operations(cluster: &Cluster, tool: &dyn Tool, layer_size: usize) -> Row {
    let images = tempfile::tempdir().expect("temp dir");
    let mut trial = Trial {
        cluster,
        tool,
        images: images.path(),
        row: Row::new(tool.name(), &tool.version()),
    };
    let small = trial.layout("small", &["amd64"], &[2000, 3000]);
    trial.round_trip(Column::Image, "app", &small, (0, 1));
    trial.round_trip(Column::Again, "app", &small, (0, 2));
    let other = trial.layout("other", &["amd64"], &[2000, 4000]);
    trial.round_trip(Column::Move, "app", &other, (0, 1));
    trial.delete("app", &other).await;
    let index = trial.layout("index", &["amd64", "arm64"], &[2000, 3000]);
    trial.round_trip(Column::Index, "index", &index, (1, 2));
    let many_layers = trial.layout("many", &["amd64"], many_layer_sizes());
    trial.round_trip(Column::Layers, "many", &many_layers, (2, 0));
    let big = trial.layout("large", &["amd64"], &[layer_size]);
    trial.round_trip(Column::Large, "large", &big, (2, 0));
    trial.interrupt_transfers(layer_size.min(32 * MIB)).await;
    trial.row
}

#[tokio::test(flavor = "multi_thread")]
async fn skopeo_works() {
    check_client(&Skopeo, large_layer_size(false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_works() {
    check_client(&Engine("podman"), large_layer_size(true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buildah_works() {
    check_client(&Engine("buildah"), large_layer_size(false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_works() {
    check_client(&Docker::start().await, large_layer_size(true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containerd_works() {
    check_client(&Containerd::start().await, large_layer_size(true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crane_works() {
    check_client(&Crane, large_layer_size(false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oras_works() {
    let (_objects, cluster) = start_regions(&Oras).await;
    let mut row = run_operations(&cluster, &Oras, large_layer_size(false)).await;
    row.record(Column::Also, special::artifacts(&cluster));
    row.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn regctl_works() {
    check_client(&Regctl, large_layer_size(false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oci_client_crate_works() {
    check_client(&OciClient, large_layer_size(false)).await;
}
