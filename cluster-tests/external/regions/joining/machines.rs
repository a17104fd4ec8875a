//! Simulates several machines on one host. Requires root and `ip`.
//!
//! Each machine is a network namespace with a non-loopback address, bridged to the test process.
//! [`Machines::with_latency`] adds latency between machines, but not to the test.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::cluster::{ADMIN_PASSWORD, ROADSTEAD, node_binary};
use crate::harness::images::run_checked;
use crate::harness::wait::{assert_running, eventually};
use crate::regions::distance::wan::Wan;

/// The variables that let nodes run without TLS for clients, and without a secrets key.
pub const ALLOW_PLAIN_HTTP: &str = "ROADSTEAD_REGISTRY__ALLOW_PLAIN_HTTP";
pub const ALLOW_UNENCRYPTED: &str = "ROADSTEAD_SECRETS__ALLOW_UNENCRYPTED";

/// A set of simulated machines. Machine `i` runs region `r{i+1}`.
pub struct Machines {
    /// The name prefix of this test's namespaces and links.
    id: String,
    /// The first three octets of every address.
    net: String,
    count: usize,
    children: BTreeMap<usize, Child>,
    dir: Option<tempfile::TempDir>,
    env: Vec<(String, String)>,
    /// The variables that are `true` for every node and shell.
    opt_outs: Vec<&'static str>,
    profile: &'static str,
    /// Carries peer traffic instead of the bridge, if set.
    wan: Option<Wan>,
}

impl Machines {
    pub fn new(count: usize, env: &[(&str, &str)]) -> Machines {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let id = format!("rs{}{n}", std::process::id() % 100_000);
        let net = format!(
            "10.{}.{}",
            rand::random_range(64..128),
            rand::random_range(1..255)
        );
        let mut machines = Machines {
            id,
            net,
            count: 0,
            children: BTreeMap::new(),
            dir: Some(tempfile::tempdir().expect("temp dir")),
            env: env
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
            opt_outs: vec![ALLOW_PLAIN_HTTP, ALLOW_UNENCRYPTED],
            profile: "local",
            wan: None,
        };
        let bridge = machines.id.clone();
        ip(&format!("link add {bridge} type bridge"));
        ip(&format!("addr add {}.254/24 dev {bridge}", machines.net));
        ip(&format!("link set {bridge} up"));
        for i in 0..count {
            let (namespace, link) = (machines.namespace(i), format!("{bridge}l{i}"));
            ip(&format!("netns add {namespace}"));
            machines.count += 1;
            ip(&format!(
                "link add {link} type veth peer name eth0 netns {namespace}"
            ));
            ip(&format!("link set {link} master {bridge} up"));
            ip(&format!(
                "-n {namespace} addr add {}/24 dev eth0",
                machines.ip(i)
            ));
            ip(&format!("-n {namespace} link set eth0 up"));
            ip(&format!("-n {namespace} link set lo up"));
        }
        machines
    }

    /// Stops setting the variable `opt_out`, so that the nodes have the safe default.
    pub fn without(mut self, opt_out: &str) -> Machines {
        self.opt_outs.retain(|name| *name != opt_out);
        self
    }

    /// Creates machines whose peer traffic has the given round-trip time.
    pub fn with_latency(
        count: usize,
        env: &[(&str, &str)],
        round_trip: Duration,
        profile: &'static str,
    ) -> Machines {
        let mut machines = Machines::new(count, env);
        let namespaces: Vec<String> = (0..count).map(|i| machines.namespace(i)).collect();
        machines.profile = profile;
        machines.wan = Some(Wan::between(&namespaces, &machines.id, round_trip));
        machines
    }

    /// Partitions machine `i` from its peers. The test can still reach it.
    pub fn partition(&self, i: usize) {
        self.wan.as_ref().expect("apart").partition(i);
    }

    pub fn heal(&self) {
        self.wan.as_ref().expect("apart").heal();
    }

    fn namespace(&self, i: usize) -> String {
        format!("{}-{i}", self.id)
    }

    pub fn ip(&self, i: usize) -> String {
        format!("{}.{}", self.net, i + 1)
    }

    pub fn peer(&self, i: usize) -> String {
        let ip = self.wan.as_ref().map_or(self.ip(i), |wan| wan.ip(i));
        format!("{ip}:5010")
    }

    pub fn registry(&self, i: usize) -> String {
        format!("{}:5000", self.ip(i))
    }

    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("kept until drop").path()
    }

    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.dir().join(format!("r{}", i + 1))
    }

    fn log_file(&self, i: usize) -> PathBuf {
        self.dir().join(format!("r{}.log", i + 1))
    }

    pub fn log(&self, i: usize) -> String {
        std::fs::read_to_string(self.log_file(i)).unwrap_or_default()
    }

    fn command(&self, i: usize, args: &[String]) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace(i)])
            .arg(node_binary());
        command.args(args);
        if args.first().is_some_and(|arg| arg == "region") {
            command.args(["--user", &format!("admin:{ADMIN_PASSWORD}")]);
        }
        command.env("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD);
        command.envs(self.opt_outs.iter().map(|name| (name, "true")));
        command.envs(self.env.iter().map(|(k, v)| (k, v)));
        command
    }

    /// Returns a command that runs `line` in a shell on machine `i`.
    pub fn shell(&self, i: usize, line: &str) -> Command {
        let binaries = Path::new(ROADSTEAD).parent().expect("a directory");
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(i), "bash", "-ec", line]);
        command.env("PATH", format!("{}:{path}", binaries.display()));
        command.env("HOME", self.dir().join("home"));
        command.envs(self.opt_outs.iter().map(|name| (name, "true")));
        command.env("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD);
        command
    }

    /// Runs `roadstead` on machine `i` and waits for it to exit.
    pub fn run(&self, i: usize, args: &[&str]) -> Output {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        self.command(i, &args).output().expect("run roadstead")
    }

    /// Like [`Self::run`], but asserts success and returns the standard output.
    pub fn must(&self, i: usize, args: &[&str]) -> String {
        let output = self.run(i, args);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{args:?}: {text}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Starts `roadstead` on machine `i` in the background.
    pub fn start(&mut self, i: usize, args: &[String]) {
        self.start_with(i, args, &[]);
    }

    /// Like [`Self::start`], with `env` in this node's environment.
    pub fn start_with(&mut self, i: usize, args: &[String], env: &[(&str, &str)]) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file(i))
            .expect("open log file");
        let child = self
            .command(i, args)
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("clone log file"))
            .stderr(log)
            .spawn()
            .expect("start roadstead");
        assert!(self.children.insert(i, child).is_none(), "r{} runs", i + 1);
    }

    pub fn stop(&mut self, i: usize) {
        let mut child = self.children.remove(&i).expect("is running");
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid")).expect("not zero");
        kill_process(pid, Signal::TERM).expect("signal own child");
        child.wait().expect("reap own child");
    }

    /// Kills the node on machine `i` with SIGKILL.
    pub fn kill(&mut self, i: usize) {
        let mut child = self.children.remove(&i).expect("is running");
        child.kill().expect("kill own child");
        child.wait().expect("reap own child");
    }

    /// Waits for the node on machine `i` to exit, if it has not already, and clears its log.
    pub fn reset(&mut self, i: usize) {
        if let Some(mut child) = self.children.remove(&i) {
            child.wait().expect("reap own child");
        }
        std::fs::write(self.log_file(i), "").expect("empty a log");
    }

    /// Starts the first region, which creates the CA, and returns its arguments.
    pub fn bootstrap(&mut self) -> Vec<String> {
        let (peer, dir) = (self.peer(0), self.data_dir(0).display().to_string());
        let args = [
            "serve",
            "--bootstrap",
            "--region",
            "r1",
            "--raft-profile",
            self.profile,
            "--registry-listen",
            "0.0.0.0:5000",
            "--data-dir",
            &dir,
            "--peer-listen",
            &peer,
        ];
        let args = args.map(str::to_owned).to_vec();
        self.start(0, &args);
        args
    }

    /// Runs `region add` on machine `at`, and returns the printed arguments for starting machine
    /// `i`.
    pub fn join_command(&self, at: usize, i: usize) -> Vec<String> {
        let (name, peer) = (format!("r{}", i + 1), self.peer(i));
        let dir = self.data_dir(i).display().to_string();
        let text = self.must(
            at,
            &[
                "region",
                "add",
                &name,
                "--peer-advertise",
                &peer,
                "--node-data-dir",
                &dir,
            ],
        );
        let line = text.lines().last().expect("a command");
        let mut args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(args.remove(0), "roadstead", "{text}");
        args.insert(1, "--registry-listen=0.0.0.0:5000".to_owned());
        args
    }

    pub async fn status(&self, i: usize) -> Option<Value> {
        let url = format!("http://{}/api/v1/status", self.registry(i));
        let client = reqwest::Client::builder()
            .no_proxy()
            .build()
            .expect("a client");
        let response = client
            .get(url)
            .basic_auth("admin", Some(ADMIN_PASSWORD))
            .timeout(Duration::from_secs(5))
            .send()
            .await
            .ok()?;
        response.json().await.ok()
    }

    /// Waits until region `i` reports a leader and exactly `voters` voters that are up.
    pub async fn wait_voters(&self, i: usize, voters: usize) {
        let what = format!("r{} sees {voters} voters; its log:\n{}", i + 1, self.log(i));
        eventually(&what, Duration::from_secs(40), || async {
            assert_running(&self.children[&i], &what);
            let status = self.status(i).await?;
            let up = status["regions"].as_array()?.iter();
            let up = up
                .filter(|r| r["role"] == "voter" && r["state"] == "up")
                .count();
            (status["leader"].is_string() && up == voters).then_some(())
        })
        .await;
    }
}

fn ip(args: &str) {
    run_checked(Command::new("ip").args(args.split(' ')));
}

impl Drop for Machines {
    fn drop(&mut self) {
        for child in self.children.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        for i in 0..self.count {
            let _ = Command::new("ip")
                .args(["netns", "del", &self.namespace(i)])
                .output();
        }
        let _ = Command::new("ip").args(["link", "del", &self.id]).output();
        let logs: Vec<String> = (0..self.count).map(|i| self.log(i)).collect();
        if std::thread::panicking() {
            let kept = self.dir.take().expect("kept until drop").keep();
            eprintln!("data and logs of the failed test: {}", kept.display());
            for (i, log) in logs.iter().enumerate() {
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(20)..].join("\n");
                eprintln!("the end of the log of r{}:\n{end}", i + 1);
            }
            return;
        }
        for log in logs {
            let bad = log
                .lines()
                .find(|line| line.contains(" ERROR ") || line.contains("panicked at"));
            assert_eq!(bad, None, "unexpected in a log");
        }
    }
}
