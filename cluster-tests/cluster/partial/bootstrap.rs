//! Tests that an empty node without certificates does not bootstrap a second cluster.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::commands::command;
use crate::harness::ports::free_port;
use crate::harness::wait::{assert_running, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);
const REFUSED: &str = "cannot bootstrap a new cluster on this empty node";
const WAITING: &str = "failed to reach these nodes in cluster.join";
const RUNNING: &str = "node is running as a cluster member";

fn free_address() -> SocketAddr {
    free_port(Ipv4Addr::LOCALHOST)
}

async fn wait_for_log(log: &Path, text: &str, times: usize) {
    let description = format!("{} contains {text:?} {times} time(s)", log.display());
    eventually(&description, TIMEOUT, || async {
        let log = std::fs::read_to_string(log).ok()?;
        (log.matches(text).count() >= times).then_some(())
    })
    .await;
}

/// A process that was started with `--bootstrap` on an empty directory. Killed on drop.
struct Founder {
    process: Child,
    log: PathBuf,
    _dir: tempfile::TempDir,
}

impl Founder {
    fn start(peer: SocketAddr, args: &[&str]) -> Founder {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let output = File::create(&log).unwrap();
        let process = command(&["serve", "--bootstrap", "--region", "r1", "--no-auth"])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .args(["--peer-listen", &peer.to_string()])
            .args(["--registry-listen", &free_address().to_string()])
            .args(["--ops-listen", &free_address().to_string()])
            .args(args)
            .env("ROADSTEAD_RAFT__PROFILE", "local")
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        Founder {
            process,
            log,
            _dir: dir,
        }
    }

    async fn assert_refused(mut self, evidence: &str) {
        wait_for_log(&self.log, REFUSED, 1).await;
        assert!(!self.process.wait().unwrap().success());
        let log = std::fs::read_to_string(&self.log).unwrap();
        assert!(log.contains(evidence), "{log}");
        assert!(log.contains("drop `--bootstrap`"), "{log}");
    }
}

impl Drop for Founder {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_a_plaintext_cluster_but_not_nodes_that_wait_to_join() {
    let mut cluster = Cluster::start(2).await;
    cluster.allow_error(REFUSED);
    let (first, second) = (cluster.advertised(0), cluster.advertised(1));

    // The only member that the node knows is down at first.
    cluster.kill(1);
    let founder = Founder::start(free_address(), &["--join", &second]);
    wait_for_log(&founder.log, WAITING, 1).await;
    cluster.run(1);
    let evidence = format!("the node at {second} belongs to cluster");
    founder.assert_refused(&evidence).await;

    // A member that is not listed calls the node.
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.run_with(0, &["--join", &free_address().to_string()]);
    assert!(!cluster.wait_for_exit(0, TIMEOUT).await.success());
    wait_for_log(&cluster.log_file(0), "already exists: a peer at", 1).await;

    // A first installation, in which all nodes have the same join list.
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.run_with(0, &["--join", &first, "--join", &second]);
    cluster.run(1);
    cluster.wait_ready(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_a_cluster_with_its_own_ca() {
    // A node creates a CA if it advertises an address other than loopback.
    let peer = free_address();
    let member = Founder::start(peer, &["--peer-advertise", "r1.invalid:5010"]);
    wait_for_log(&member.log, "created the cluster CA", 1).await;
    wait_for_log(&member.log, RUNNING, 1).await;

    let (silent, peer) = (free_address().to_string(), peer.to_string());
    let founder = Founder::start(free_address(), &["--join", &silent, "--join", &peer]);
    let evidence = format!("region r1 at {peer} is a cluster member");
    founder.assert_refused(&evidence).await;

    let forced = Founder::start(free_address(), &["--join", &peer, "--force-new-cluster"]);
    wait_for_log(&forced.log, RUNNING, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_its_own_address_but_waits_for_another_founder() {
    let own = free_address();
    let alone = Founder::start(own, &["--join", &format!("localhost:{}", own.port())]);
    wait_for_log(&alone.log, RUNNING, 1).await;

    let (a, b) = (free_address(), free_address());
    let founders =
        [(a, b), (b, a)].map(|(own, other)| Founder::start(own, &["--join", &other.to_string()]));
    for founder in &founders {
        // The second warning comes after the period for which the node listens.
        wait_for_log(&founder.log, WAITING, 2).await;
        assert_running(&founder.process, "a founder");
    }
}
