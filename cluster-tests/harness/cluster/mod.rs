//! A test cluster of real `roadstead` processes on loopback, which tests can start, kill, pause,
//! partition and restart.
//!
//! Regions are addressed by index. Dropping the cluster kills its processes, and fails the test if
//! a log contains an unexpected error.

pub mod arbiter;
mod network;
mod volumes;
mod watch;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tempfile::TempDir;

use self::volumes::Volumes;
use super::client::Client;
use super::faults::Links;
use super::ports::free_port;
use super::timing;

/// The password of `admin` in clusters that have authentication enabled.
pub const ADMIN_PASSWORD: &str = "the-first-password";

/// Nodes run like those of `roadstead dev`, with plain peers and without a secrets key, unless this is
/// in their environment. Earlier releases ignore the variable.
pub const PRODUCTION: (&str, &str) = ("ROADSTEAD_DEV_NODE", "false");

/// The binary under test.
pub const ROADSTEAD: &str = env!("CARGO_BIN_EXE_roadstead");

/// Returns the binary that nodes run: `ROADSTEAD_BINARY`, such as an optimized build, or [`ROADSTEAD`].
pub fn node_binary() -> PathBuf {
    std::env::var_os("ROADSTEAD_BINARY").map_or(ROADSTEAD.into(), PathBuf::from)
}

/// The regions of one test, with their data directories and logs in a temporary directory.
pub struct Cluster {
    pub links: Links,
    nodes: Vec<Region>,
    env: Vec<(String, String)>,
    has_accounts: bool,
    /// Log lines at ERROR that contain one of these are expected.
    allowed_errors: Vec<&'static str>,
    enforces_permissions: bool,
    survives_file_size_limits: bool,
    dir: Option<TempDir>,
}

/// The configuration and process of one node.
struct Region {
    name: String,
    registry: SocketAddr,
    /// Whether the registry listens on every address, with the port of `registry`.
    is_exposed: bool,
    peer: SocketAddr,
    advertise: SocketAddr,
    ops: SocketAddr,
    role: &'static str,
    /// Replaces the default of bootstrapping node 0 and joining through all other nodes.
    join: Option<Vec<String>>,
    /// Environment variables for this region only.
    env: Vec<(String, String)>,
    binary: PathBuf,
    /// Present if the node stores its data on file systems that can be frozen.
    volumes: Option<Volumes>,
    child: Option<Child>,
}

/// Allocates addresses for region `i`. Each region has its own loopback IP for peer traffic, by
/// which the fault proxies identify it.
async fn new_region(
    links: &Links,
    i: usize,
    name: String,
    use_proxies: bool,
    role: &'static str,
) -> Region {
    let peer_ip = Ipv4Addr::new(127, 0, 0, 11 + i as u8);
    let peer = free_port(peer_ip);
    Region {
        name,
        registry: free_port(Ipv4Addr::LOCALHOST),
        is_exposed: false,
        peer,
        advertise: if use_proxies {
            links.proxy_to(peer).await
        } else {
            peer
        },
        ops: free_port(Ipv4Addr::LOCALHOST),
        role,
        join: None,
        env: Vec::new(),
        binary: node_binary(),
        volumes: None,
        child: None,
    }
}

impl Cluster {
    pub async fn start(regions: usize) -> Cluster {
        Cluster::start_with(regions, &[]).await
    }

    /// Starts a cluster with `env` in the environment of every node.
    pub async fn start_with(regions: usize, env: &[(&str, &str)]) -> Cluster {
        Cluster::start_with_options(Links::new(), regions, env, true, false, node_binary()).await
    }

    /// Starts one region for each entry of `region_envs`, with those variables plus `env`.
    pub async fn start_each(
        region_envs: &[Vec<(String, String)>],
        env: &[(&str, &str)],
    ) -> Cluster {
        let links = Links::new();
        let mut nodes = Cluster::allocate_regions(&links, region_envs.len(), true).await;
        for (node, region_envs) in nodes.iter_mut().zip(region_envs) {
            node.env.clone_from(region_envs);
        }
        Cluster::launch(links, nodes, env, false).await
    }

    /// Starts a cluster that runs `binary` instead of the binary under test.
    pub async fn start_with_binary(binary: PathBuf, regions: usize) -> Cluster {
        Cluster::start_with_options(Links::new(), regions, &[], true, false, binary).await
    }

    /// Sets the binary of region `i`, from its next start on.
    pub fn set_binary(&mut self, i: usize, binary: PathBuf) {
        self.nodes[i].binary = binary;
    }

    /// Starts `data_regions` regions that store blobs, and a witness as the last region.
    pub async fn start_with_witness(data_regions: usize) -> Cluster {
        Cluster::start_with_witness_and(data_regions, &[]).await
    }

    pub async fn start_with_witness_and(data_regions: usize, env: &[(&str, &str)]) -> Cluster {
        let links = Links::new();
        let mut nodes = Cluster::allocate_regions(&links, data_regions + 1, true).await;
        nodes[data_regions].role = "witness";
        Cluster::launch(links, nodes, env, false).await
    }

    /// Starts a cluster with authentication. The first account is `admin`, with [`ADMIN_PASSWORD`].
    pub async fn start_with_accounts(regions: usize, env: &[(&str, &str)]) -> Cluster {
        let mut full_env = vec![("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD)];
        full_env.extend(env);
        Cluster::start_with_options(Links::new(), regions, &full_env, true, true, node_binary())
            .await
    }

    /// Starts regions with accounts from any binary, without proxies.
    pub async fn start_with_accounts_and_binary(
        binary: PathBuf,
        regions: usize,
        env: &[(&str, &str)],
    ) -> Cluster {
        let env = [&[("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD)], env].concat();
        Cluster::start_with_options(Links::new(), regions, &env, false, true, binary).await
    }

    /// Starts regions that connect without proxies, so links cannot be partitioned or throttled.
    pub async fn start_direct(regions: usize, env: &[(&str, &str)]) -> Cluster {
        Cluster::start_with_options(Links::new(), regions, env, false, false, node_binary()).await
    }

    /// Starts a cluster that runs `binary`. With a `round_trip`, proxies connect the regions and
    /// delay them from the start, because a node remembers its shortest round trip for minutes.
    #[allow(dead_code, reason = "the bench uses it")]
    pub async fn start_for_bench(
        regions: usize,
        env: &[(&str, &str)],
        round_trip: Option<Duration>,
        binary: PathBuf,
    ) -> Cluster {
        let links = Links::new();
        links.set_round_trip(round_trip.unwrap_or_default());
        Cluster::start_with_options(links, regions, env, round_trip.is_some(), false, binary).await
    }

    /// Starts one region for each role, with accounts, behind links with the given round-trip time.
    pub async fn start_with_roles(
        binary: PathBuf,
        roles: &[&'static str],
        round_trip: Duration,
        env: &[(&str, &str)],
    ) -> Cluster {
        let links = Links::new();
        links.set_round_trip(round_trip);
        let mut nodes = Cluster::allocate_regions(&links, roles.len(), true).await;
        for (node, role) in nodes.iter_mut().zip(roles) {
            (node.role, node.binary) = (role, binary.clone());
        }
        let env = [&[("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD)], env].concat();
        Cluster::launch(links, nodes, &env, true).await
    }

    /// Prepares one region for each role, with accounts, for [`Self::run_all`].
    pub async fn allocate(roles: &[&'static str], env: &[(&str, &str)]) -> Cluster {
        let links = Links::new();
        let mut nodes = Cluster::allocate_regions(&links, roles.len(), true).await;
        for (node, role) in nodes.iter_mut().zip(roles) {
            node.role = role;
        }
        Cluster::stopped(links, nodes, env, true)
    }

    async fn start_with_options(
        links: Links,
        regions: usize,
        env: &[(&str, &str)],
        use_proxies: bool,
        has_accounts: bool,
        binary: PathBuf,
    ) -> Cluster {
        let mut nodes = Cluster::allocate_regions(&links, regions, use_proxies).await;
        for node in &mut nodes {
            node.binary.clone_from(&binary);
        }
        Cluster::launch(links, nodes, env, has_accounts).await
    }

    async fn allocate_regions(links: &Links, regions: usize, use_proxies: bool) -> Vec<Region> {
        let mut nodes = Vec::new();
        for i in 0..regions {
            let name = format!("r{}", i + 1);
            nodes.push(new_region(links, i, name, use_proxies, "voter").await);
        }
        nodes
    }

    async fn launch(
        links: Links,
        nodes: Vec<Region>,
        env: &[(&str, &str)],
        has_accounts: bool,
    ) -> Cluster {
        let mut cluster = Cluster::stopped(links, nodes, env, has_accounts);
        cluster.run_all().await;
        cluster
    }

    fn stopped(
        links: Links,
        nodes: Vec<Region>,
        env: &[(&str, &str)],
        has_accounts: bool,
    ) -> Cluster {
        let elections = timing::election_override().filter(|_| nodes.len() > 1);
        let env = elections
            .iter()
            .chain(env)
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let dir = Some(tempfile::tempdir().expect("temp dir"));
        Cluster {
            links,
            nodes,
            env,
            has_accounts,
            allowed_errors: Vec::new(),
            enforces_permissions: false,
            survives_file_size_limits: false,
            dir,
        }
    }

    /// Starts every region, and waits until the cluster is ready.
    pub async fn run_all(&mut self) {
        for i in 0..self.len() {
            self.run(i);
        }
        self.wait_ready(Duration::from_secs(60)).await;
    }

    /// Adds and starts a region without waiting for it, and returns its index. Reusing the name of
    /// a removed region creates a new node with its own data directory.
    pub async fn add_region(&mut self, name: &str, role: &'static str) -> usize {
        let index = self.add_stopped(name, role).await;
        self.run(index);
        index
    }

    /// Adds a region without starting it, and returns its index.
    pub async fn add_stopped(&mut self, name: &str, role: &'static str) -> usize {
        let index = self.nodes.len();
        let node = new_region(&self.links, index, name.to_owned(), true, role).await;
        self.nodes.push(node);
        index
    }

    /// Returns the exit status of region `i` if its process has exited.
    pub fn try_wait(&mut self, i: usize) -> Option<std::process::ExitStatus> {
        let child = self.nodes[i].child.as_mut().expect("is running");
        let status = child.try_wait().expect("poll own child")?;
        self.nodes[i].child = None;
        Some(status)
    }

    /// Waits for the process of region `i` to exit by itself.
    pub async fn wait_for_exit(&mut self, i: usize, timeout: Duration) -> std::process::ExitStatus {
        let timeout = timing::deadline(timeout);
        let deadline = std::time::Instant::now() + timeout;
        loop {
            if let Some(status) = self.try_wait(i) {
                return status;
            }
            let is_late = std::time::Instant::now() > deadline;
            assert!(!is_late, "{} did not exit within {timeout:?}", self.name(i));
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    }

    /// Returns the URLs of all running regions, in the format of `--server`.
    pub fn servers(&self) -> String {
        let running = (0..self.nodes.len()).filter(|i| self.is_running(*i));
        let urls: Vec<String> = running
            .map(|i| format!("http://{}", self.registry(i)))
            .collect();
        urls.join(",")
    }

    /// Sets an environment variable for every process that is started from now on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Replaces the environment variables specific to region `i`, from its next start on.
    pub fn set_region_env(&mut self, i: usize, env: Vec<(String, String)>) {
        self.nodes[i].env = env;
    }

    /// Sets the `--role` and `--join` options of node `i`, from its next start on.
    pub fn set_join(&mut self, i: usize, role: &'static str, addresses: Vec<String>) {
        (self.nodes[i].role, self.nodes[i].join) = (role, Some(addresses));
    }

    /// Allows error log lines that contain the given text. Any other error fails the test.
    pub fn allow_error(&mut self, containing: &'static str) {
        self.allowed_errors.push(containing);
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number of regions that serve clients. Witnesses come after them.
    pub fn data_regions(&self) -> usize {
        self.nodes
            .iter()
            .filter(|node| node.role != "witness")
            .count()
    }

    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("kept until drop").path()
    }

    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.dir().join(self.file_name(i))
    }

    /// Returns the base name of the data directory and log of region `i`: the region's name, with
    /// the index appended if an earlier region had the same name.
    fn file_name(&self, i: usize) -> String {
        let name = &self.nodes[i].name;
        if self.nodes[..i].iter().any(|node| node.name == *name) {
            format!("{name}-{i}")
        } else {
            name.clone()
        }
    }

    pub fn log_file(&self, i: usize) -> PathBuf {
        self.dir().join(format!("{}.log", self.file_name(i)))
    }

    pub fn name(&self, i: usize) -> &str {
        &self.nodes[i].name
    }

    pub fn is_running(&self, i: usize) -> bool {
        self.nodes[i].child.is_some()
    }

    /// Returns the `host:port` of the registry listener.
    pub fn registry(&self, i: usize) -> String {
        self.nodes[i].registry.to_string()
    }

    /// Returns the `host:port` at which other regions reach region `i`.
    pub fn advertised(&self, i: usize) -> String {
        self.nodes[i].advertise.to_string()
    }

    /// Returns the `host:port` of the listener for metrics and probes.
    pub fn ops(&self, i: usize) -> String {
        self.nodes[i].ops.to_string()
    }

    /// Returns a client with full access to region `i`.
    pub fn client(&self, i: usize) -> Client {
        let mut env = self.env.iter();
        let client = match env.find(|(name, _)| name == "ROADSTEAD_REGISTRY__CERT") {
            Some((_, certificate)) => Client::over_tls(&self.registry(i), Path::new(certificate)),
            None => Client::new(&self.registry(i)),
        };
        if self.has_accounts {
            client.logged_in("admin", &self.admin_password())
        } else {
            client
        }
    }

    /// Returns the password that the first region generated, or else the configured one.
    fn admin_password(&self) -> String {
        let generated = std::fs::read_to_string(self.data_dir(0).join("admin-password"));
        generated.map_or(ADMIN_PASSWORD.to_owned(), |generated| {
            generated.trim().to_owned()
        })
    }

    /// Makes the nodes of a cluster that has not started yet run without authentication.
    pub fn without_accounts(mut self) -> Cluster {
        self.has_accounts = false;
        self
    }

    /// Makes the nodes that start from now on require authentication.
    pub fn enable_accounts(&mut self) {
        self.has_accounts = true;
    }

    /// Makes the registry of region `i` listen on every address, from its next start on.
    pub fn expose_registry(&mut self, i: usize) {
        self.nodes[i].is_exposed = true;
    }

    /// Makes the nodes that start from now on obey file permissions, although they run as root.
    pub fn enforce_permissions(&mut self) {
        self.enforces_permissions = true;
    }

    /// Makes the nodes that start from now on ignore `SIGXFSZ`, which would end a node that exceeds
    /// the limit of [`Self::limit_file_size`].
    pub fn survive_file_size_limits(&mut self) {
        self.survives_file_size_limits = true;
    }

    /// Makes every write of the running region `i` fail beyond `bytes` of a file. `None` ends that.
    pub fn limit_file_size(&self, i: usize, bytes: Option<u64>) {
        assert!(self.survives_file_size_limits);
        let pid = Pid::from_raw(i32::try_from(self.pid(i)).expect("a pid")).expect("not zero");
        let limit = Rlimit {
            current: bytes,
            ..getrlimit(Resource::Fsize)
        };
        prlimit(Some(pid), Resource::Fsize, limit).expect("limit own child");
    }

    /// Returns the `roadstead serve` command of region `i`.
    pub fn command(&self, i: usize) -> Command {
        let node = &self.nodes[i];
        let mut command = Command::new(&node.binary);
        if self.enforces_permissions {
            command = Command::new("setpriv");
            command.arg("--bounding-set=-dac_override,-dac_read_search");
            command.arg(&node.binary);
        }
        if self.survives_file_size_limits {
            let inner = std::mem::replace(&mut command, Command::new("sh"));
            command.args(["-c", r#"trap '' XFSZ; exec "$@""#, "sh"]);
            command.arg(inner.get_program()).args(inner.get_args());
        }
        let mut registry = node.registry;
        if node.is_exposed {
            registry.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        command
            .args(["serve", "--region", &node.name])
            .arg("--data-dir")
            .arg(self.data_dir(i))
            .args(["--registry-listen", &registry.to_string()])
            .args(["--peer-listen", &node.peer.to_string()])
            .args(["--peer-advertise", &node.advertise.to_string()])
            .args(["--ops-listen", &node.ops.to_string()])
            .env(PRODUCTION.0, "true")
            .env("ROADSTEAD_RAFT__PROFILE", "local")
            .env("ROADSTEAD_TEST__BUCKET_LEASE", "3000")
            .envs(self.env.iter().chain(&node.env).map(|(k, v)| (k, v)));
        if !self.has_accounts {
            command.arg("--no-auth");
        }
        command.args(["--role", node.role]);
        if let Some(addresses) = &node.join {
            command.args(addresses.iter().flat_map(|address| ["--join", address]));
        } else if i == 0 {
            command.arg("--bootstrap");
        } else {
            for other in (0..self.nodes.len()).filter(|other| *other != i) {
                command.args(["--join", &self.nodes[other].advertise.to_string()]);
            }
        }
        command
    }

    /// Assigns new peer addresses to the stopped region `i`.
    pub async fn move_peer(&mut self, i: usize) {
        let moved = new_region(&self.links, i, String::new(), true, "voter").await;
        (self.nodes[i].peer, self.nodes[i].advertise) = (moved.peer, moved.advertise);
    }

    /// Starts the process of region `i`; does not wait for it.
    pub fn run(&mut self, i: usize) {
        self.run_with(i, &[]);
    }

    pub fn run_with(&mut self, i: usize, extra_args: &[&str]) {
        assert!(
            self.nodes[i].child.is_none(),
            "{} is already running",
            self.nodes[i].name
        );
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file(i))
            .expect("open log file");
        let child = self
            .command(i)
            .args(extra_args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("clone log file"))
            .stderr(log)
            .spawn()
            .expect("start roadstead");
        self.nodes[i].child = Some(child);
    }

    fn signal(&self, i: usize, signal: Signal) {
        let child = self.nodes[i].child.as_ref().expect("is running");
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid")).expect("not zero");
        kill_process(pid, signal).expect("signal own child");
    }

    pub fn pid(&self, i: usize) -> u32 {
        self.nodes[i].child.as_ref().expect("is running").id()
    }

    /// Kills region `i` with SIGKILL, after thawing its volumes.
    pub fn kill(&mut self, i: usize) {
        self.thaw(i);
        let mut child = self.nodes[i].child.take().expect("is running");
        child.kill().expect("kill own child");
        child.wait().expect("reap own child");
    }

    /// Thaws the volumes of region `i`, sends it SIGTERM and waits for it to exit.
    pub fn stop(&mut self, i: usize) -> std::process::ExitStatus {
        self.thaw(i);
        self.signal(i, Signal::TERM);
        let mut child = self.nodes[i].child.take().expect("is running");
        child.wait().expect("reap own child")
    }

    /// Sends region `i` SIGTERM, without waiting for it to exit.
    pub fn begin_stop(&self, i: usize) {
        self.signal(i, Signal::TERM);
    }

    pub fn pause(&self, i: usize) {
        self.signal(i, Signal::STOP);
    }

    pub fn resume(&self, i: usize) {
        self.signal(i, Signal::CONT);
    }
}

/// Unmounts everything that a test mounted under `dir`, newest mount first.
fn unmount_all_in(dir: &Path) {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mount_points = mounts
        .lines()
        .rev()
        .filter_map(|line| line.split(' ').nth(4));
    for mount_point in mount_points.filter(|mount_point| Path::new(mount_point).starts_with(dir)) {
        let _ = Command::new("umount")
            .args(["--no-canonicalize", "--lazy", mount_point])
            .status();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.len()).for_each(|i| self.thaw(i));
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                // A node that a signal has ended logs nothing, so only its status shows the cause.
                if std::thread::panicking()
                    && let Ok(Some(status)) = child.try_wait()
                {
                    eprintln!("{} ended before the test failed ({status})", node.name);
                }
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        unmount_all_in(self.dir());
        let errors = self.unexpected_errors();
        let has_failed = std::thread::panicking();
        if !has_failed && errors.is_empty() {
            return;
        }
        let preserved_dir = self.dir.take().expect("kept until drop").keep();
        eprintln!(
            "data and logs of the failed test: {}",
            preserved_dir.display()
        );
        assert!(
            has_failed,
            "unexpected errors in the logs:\n{}",
            errors.join("\n")
        );
        for line in errors.iter().take(20) {
            eprintln!("{line}");
        }
        for i in 0..self.nodes.len() {
            let log =
                std::fs::read_to_string(preserved_dir.join(format!("{}.log", self.file_name(i))))
                    .unwrap_or_default();
            let (lines, warnings): (Vec<&str>, Vec<&str>) =
                log.lines().partition(|line| !line.contains(" WARN "));
            eprintln!(
                "the last warnings of {}, and the end of its log:",
                self.nodes[i].name
            );
            for lines in [warnings, lines] {
                eprintln!("{}", lines[lines.len().saturating_sub(12)..].join("\n"));
            }
        }
    }
}
