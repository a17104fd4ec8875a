//! Nodes that form a cluster from `cluster.regions` and a join secret.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use super::client::Client;
use super::commands::{command, output_text, run_async};
use super::daemons::Daemon;
use super::images::run_checked;
use super::ports::free_port;
use super::wait::eventually;

pub const TIMEOUT: Duration = Duration::from_secs(90);
const SECRET: &str = "the-join-secret-of-32-characters";
pub const TOKEN: &str = "rst_the-first-token-of-32-characters";

/// The addresses of one node.
pub struct Ports {
    pub registry: SocketAddr,
    pub peer: SocketAddr,
    pub ops: SocketAddr,
}

/// Up to five nodes, by default of the regions `r0` to `r4`, that share one configuration file. Node `i` also uses the
/// files `token{i}` and `keys{i}`, if they exist.
pub struct Fleet {
    pub nodes: BTreeMap<usize, Daemon>,
    pub ports: [Ports; 5],
    /// The number of each node's region. The data directory keeps the node's own number.
    pub regions: [usize; 5],
    /// Further variables of each node.
    pub env: [Vec<(String, String)>; 5],
    dir: tempfile::TempDir,
    has_own_ca: bool,
}

impl Fleet {
    pub fn new(listed: &[usize], has_own_ca: bool) -> Fleet {
        let port = || free_port(Ipv4Addr::LOCALHOST);
        let fleet = Fleet {
            nodes: BTreeMap::new(),
            env: Default::default(),
            regions: [0, 1, 2, 3, 4],
            ports: [(); 5].map(|()| Ports {
                registry: port(),
                peer: port(),
                ops: port(),
            }),
            dir: tempfile::tempdir().unwrap(),
            has_own_ca,
        };
        if has_own_ca {
            run_checked(command(&["certs", "init-ca", "--out"]).arg(fleet.path("ca")));
        }
        fleet.write("token", TOKEN);
        fleet.list(listed);
        fleet
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces a file atomically, as the kubelet does.
    pub fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path("staged"), content).unwrap();
        std::fs::rename(self.path("staged"), self.path(name)).unwrap();
    }

    pub fn list(&self, listed: &[usize]) {
        let regions = Vec::from_iter(
            listed
                .iter()
                .map(|&i| format!("r{}={}", self.regions[i], self.ports[i].peer)),
        );
        let token = self.path("token");
        self.write("config", &format!("[cluster]\nregions = {regions:?}\nadmin_token_file = {token:?}\n[raft]\nprofile = \"local\""));
    }

    pub fn start(&mut self, i: usize) {
        self.start_with_secret(i, SECRET);
    }

    pub fn start_with_secret(&mut self, i: usize, secret: &str) {
        let (region, ports) = (format!("r{}", self.regions[i]), &self.ports[i]);
        let mut serve = command(&["serve", "--region", &region]);
        serve.arg("--config").arg(self.path("config"));
        // A test may point the name at another disk while this node runs.
        let dir = self.path(&format!("r{i}"));
        serve
            .arg("--data-dir")
            .arg(dir.canonicalize().unwrap_or(dir));
        serve.arg(format!("--registry-listen={}", ports.registry));
        serve.arg(format!("--peer-listen={}", ports.peer));
        serve.arg(format!("--ops-listen={}", ports.ops));
        for (file, key) in [
            ("token", "CLUSTER__ADMIN_TOKEN_FILE"),
            ("keys", "SECRETS__KEY_FILE"),
        ] {
            let own = self.path(&format!("{file}{i}"));
            if own.exists() {
                serve.env(format!("ROADSTEAD_{key}"), own);
            }
        }
        serve.env("ROADSTEAD_SECRETS__ALLOW_UNENCRYPTED", "true");
        serve.envs(self.env[i].clone());
        if self.has_own_ca {
            let out = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
            let mut issue = command(&["certs", "issue", "--region", &region]);
            run_checked(
                issue
                    .arg("--ca")
                    .arg(self.path("ca"))
                    .arg("--out")
                    .arg(&out),
            );
            for (key, file) in [("CA", "ca.pem"), ("CERT", "cert.pem"), ("KEY", "key.pem")] {
                serve.env(format!("ROADSTEAD_PEER__{key}"), out.join(file));
            }
        } else {
            self.write(&format!("secret{i}"), secret);
            serve.env(
                "ROADSTEAD_CLUSTER__JOIN_SECRET_FILE",
                self.path(&format!("secret{i}")),
            );
        }
        self.nodes
            .insert(i, Daemon::start(tempfile::tempdir().unwrap(), &mut serve));
    }

    pub fn lose_volume(&mut self, i: usize) {
        self.nodes.remove(&i);
        std::fs::remove_dir_all(self.path(&format!("r{i}"))).unwrap();
    }

    pub async fn logs(&self, i: usize, text: &str) {
        eventually(&format!("r{i} logs {text:?}"), TIMEOUT, || async {
            let log = std::fs::read_to_string(self.nodes[&i].path("log")).unwrap();
            log.contains(text).then_some(())
        })
        .await;
    }

    /// Waits until both the readiness and the log of a node contain `text`.
    pub async fn waits(&self, i: usize, text: &str) {
        let url = format!("http://{}/readyz", self.ports[i].ops);
        eventually(&format!("r{i} says {text:?}"), TIMEOUT, || async {
            let response = reqwest::get(&url).await.ok()?;
            let says = response.status() == 503 && response.text().await.ok()?.contains(text);
            says.then_some(())
        })
        .await;
        self.logs(i, text).await;
    }

    pub async fn run_as(&self, token: &str, i: usize, line: &str) -> Output {
        let server = format!("http://{}", self.ports[i].registry);
        run_async(&Vec::from_iter(
            line.split(' ')
                .chain(["--server", &server, "--token", token]),
        ))
        .await
    }

    /// Repeats a command until it succeeds.
    pub async fn run(&self, i: usize, line: &str) {
        eventually(line, TIMEOUT, || async {
            let output = self.run_as(TOKEN, i, line).await;
            println!("{line}: {}", output_text(&output));
            output.status.success().then_some(())
        })
        .await;
    }

    pub async fn has_regions(&self, i: usize, count: usize) {
        self.run(
            i,
            &format!("status --wait-healthy --timeout 5s --regions {count}"),
        )
        .await;
    }

    pub fn client(&self, i: usize) -> Client {
        Client::new(&self.ports[i].registry.to_string()).logged_in("installer", TOKEN)
    }
}

impl Drop for Fleet {
    /// Prints the end of each node's log if the test has failed.
    fn drop(&mut self) {
        for (i, node) in self.nodes.iter().filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(node.path("log")).unwrap_or_default();
            let mut lines = Vec::from_iter(log.lines().filter(|it| !it.contains("access_log")));
            let last = lines.split_off(lines.len().saturating_sub(8));
            println!("the end of the log of node {i}:\n{}", last.join("\n"));
        }
    }
}
