//! Tests the container image from `image/build`. It is pushed to one region, pulled from another
//! while the first is down, and started as Kubernetes would start it.
//!
//! The image contains the binary under test. `just long image` uses the release binary instead.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images::{podman, run, run_checked};
use crate::harness::ports::free_port;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const CONTAINER_NAME: &str = "roadstead-image-test";

/// Removes the container on drop.
struct Container<'a> {
    storage: &'a Path,
}

impl Drop for Container<'_> {
    fn drop(&mut self) {
        let mut remove = podman(self.storage);
        let _ = remove
            .args(["rm", "--force", "--time=5", CONTAINER_NAME])
            .output();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_image_is_pulled_and_runs() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let built = tempfile::tempdir().unwrap();
    let archive = match std::env::var_os("ROADSTEAD_IMAGE") {
        Some(archive) => source.join(archive),
        None => {
            let tested = ["--of", env!("CARGO_BIN_EXE_roadstead")];
            run_checked(
                Command::new(source.join("image/build"))
                    .args(tested)
                    .arg(built.path()),
            );
            built.path().join("roadstead.tar")
        }
    };
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let reference = |i: usize| format!("{}/roadstead/roadstead:test", cluster.registry(i));
    let (from, to) = (
        format!("oci-archive:{}", archive.display()),
        format!("docker://{}", reference(0)),
    );
    run_checked(Command::new("skopeo").args(["copy", "--dest-tls-verify=false", &from, &to]));
    let image = reference(2);
    cluster.kill(0);
    let storage = tempfile::tempdir().unwrap();
    run_checked(podman(storage.path()).args(["pull", "--quiet", "--tls-verify=false", &image]));

    let [registry, peer, ops] = [(); 3].map(|()| free_port(Ipv4Addr::LOCALHOST).to_string());
    let data = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(data.path(), Some(65532), Some(65532)).unwrap();
    let volume = format!("{}:/var/lib/roadstead", data.path().display());
    let started = podman(storage.path())
        .args([
            "--runtime=runc",
            "run",
            "--detach",
            "--name",
            CONTAINER_NAME,
            "--network=host",
            "--read-only",
            "--cap-drop=all",
            "--security-opt=no-new-privileges",
            "--ulimit=nofile=20000:20000",
            "--ulimit=nproc=10000:10000",
            "--volume",
            &volume,
            &image,
            "serve",
            "--no-auth",
            "--bootstrap",
            "--region=r1",
            "--data-dir=/var/lib/roadstead",
            "--registry-listen",
            &registry,
            "--peer-listen",
            &peer,
            "--ops-listen",
            &ops,
        ])
        .output()
        .unwrap();
    let _container = Container {
        storage: storage.path(),
    };
    assert!(started.status.success(), "{}", output_text(&started));
    let server = format!("http://{registry}");
    eventually("the container serves", TIMEOUT, || async {
        let tested = run(&mut command(&["selftest", "--server", &server]));
        tested.status.success().then_some(())
    })
    .await;
    let version = run_checked(podman(storage.path()).args([
        "exec",
        CONTAINER_NAME,
        "/usr/local/bin/roadstead",
        "version",
    ]));
    println!(
        "image: pushed to r1, pulled from r3 while r1 was lost, runs: {}",
        version.trim()
    );
    let size = std::fs::metadata(&archive).unwrap().len();
    println!("image: {} KiB", size / 1024);
}
