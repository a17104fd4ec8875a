//! The machines of an operator test, and what their operator knows about them.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::pushes::{Pushes, REPOSITORIES};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, run_async};
use crate::harness::wait::eventually;

pub const TIMEOUT: Duration = Duration::from_secs(90);

/// A machine is an index of `cluster`.
pub struct Site {
    pub pushes: Pushes,
    pub cluster: Cluster,
    pub rng: StdRng,
    /// The machines of the cluster that the operator considers the real one. Between steps, exactly
    /// these are running.
    pub members: Vec<usize>,
    pub learners: Vec<usize>,
    /// The regions that the residency policy names.
    pub policy: Vec<String>,
    /// Each data directory that ever belonged to a member, with its lineage. No disk is destroyed.
    pub disks: Vec<(PathBuf, String)>,
    pub backup: Option<PathBuf>,
    /// The lineage and members from before the last recovery.
    pub before_recovery: Option<(String, Vec<usize>)>,
    pub verified_pushes: usize,
    /// The operator's own CA, and the certificates that it has issued.
    certificates: TempDir,
}

/// Runs a command whose arguments are separated by spaces.
pub async fn offline(args: &str) -> Output {
    run_async(&format!("{args} -o json").split(' ').collect::<Vec<_>>()).await
}

/// Returns the settings of a region's certificate. A name that is used again gets the same one.
async fn certificate_env(certificates: &TempDir, region: &str) -> Vec<(String, String)> {
    let (ca, dir) = (
        certificates.path().join("ca"),
        certificates.path().join(region),
    );
    if !ca.exists() {
        expect_success(&offline(&format!("certs init-ca --out {}", ca.display())).await);
    }
    if !dir.exists() {
        let args = format!(
            "certs issue --ca {} --region {region} --out {}",
            ca.display(),
            dir.display()
        );
        expect_success(&offline(&args).await);
    }
    let setting = |name: &str| {
        let file = dir.join(format!("{name}.pem")).display().to_string();
        (format!("ROADSTEAD_PEER__{}", name.to_uppercase()), file)
    };
    ["ca", "cert", "key"].map(setting).to_vec()
}

impl Site {
    /// Starts three voters, of which r2 and r3 store the prefix `team`.
    pub async fn start(seed: u64) -> Site {
        let certificates = tempfile::tempdir().unwrap();
        let mut envs = Vec::new();
        for region in ["r1", "r2", "r3"] {
            envs.push(certificate_env(&certificates, region).await);
        }
        let mut cluster = Cluster::start_each(&envs, &[]).await;
        cluster.allow_error("removed");
        let mut site = Site {
            pushes: Pushes::default(),
            cluster,
            rng: StdRng::seed_from_u64(seed),
            members: vec![0, 1, 2],
            learners: Vec::new(),
            policy: vec!["r2".to_owned(), "r3".to_owned()],
            disks: Vec::new(),
            backup: None,
            before_recovery: None,
            verified_pushes: 0,
            certificates,
        };
        expect_success(&site.run("policy set team regions=r2,r3").await);
        (0..3).for_each(|i| site.pushes.add_client(site.cluster.client(i)));
        site.settle().await;
        site
    }

    /// Prepares a machine with an empty disk that joins the members, without starting it.
    pub async fn new_machine(&mut self, region: &str, role: &'static str) -> usize {
        let i = self.cluster.add_stopped(region, role).await;
        let members = self.members.iter().map(|i| self.cluster.advertised(*i));
        let (members, env) = (
            members.collect(),
            certificate_env(&self.certificates, region).await,
        );
        self.cluster.set_join(i, role, members);
        self.cluster.set_region_env(i, env);
        self.pushes.add_client(self.cluster.client(i));
        self.learners.extend((role == "learner").then_some(i));
        i
    }

    pub fn name(&self, i: usize) -> String {
        self.cluster.name(i).to_owned()
    }

    pub fn member_names(&self) -> Vec<String> {
        self.members.iter().map(|i| self.name(*i)).collect()
    }

    pub fn voters(&self) -> Vec<usize> {
        let members = self.members.iter().copied();
        members.filter(|i| !self.learners.contains(i)).collect()
    }

    pub fn any_of(&mut self, machines: &[usize]) -> usize {
        *machines.choose(&mut self.rng).unwrap()
    }

    pub fn any_member(&mut self) -> usize {
        self.any_of(&self.members.clone())
    }

    /// Returns a member that the policy names, or any member if there is none.
    pub fn any_policy_member(&mut self) -> usize {
        let mut named = self.members.clone();
        named.retain(|i| self.policy.contains(&self.name(*i)));
        if named.is_empty() {
            self.any_member()
        } else {
            self.any_of(&named)
        }
    }

    /// Returns a name that no machine has had.
    pub fn new_name(&self) -> String {
        format!("r{}", self.cluster.len() + 1)
    }

    /// Returns a new path in the test's directory.
    pub fn new_path(&self, kind: &str) -> PathBuf {
        self.cluster
            .dir()
            .join(format!("{kind}-{:08x}", rand::random::<u32>()))
    }

    /// Runs a command against the running machines.
    pub async fn run(&self, args: &str) -> Output {
        offline(&format!("{args} --server {}", self.cluster.servers())).await
    }

    /// Like [`Self::run`], but presses Ctrl-C after a random time in half of the calls.
    pub async fn run_impatiently(&mut self, args: &str) -> Output {
        let args = format!("{args} --server {}", self.cluster.servers());
        let mut command = command(&args.split(' ').collect::<Vec<_>>());
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        if self.rng.random() {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(100..2000))).await;
            kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        }
        tokio::task::spawn_blocking(|| child.wait_with_output().unwrap())
            .await
            .unwrap()
    }

    /// Kills those of the machines that are running.
    pub fn kill(&mut self, machines: &[usize]) {
        for i in machines {
            if self.cluster.is_running(*i) {
                self.cluster.kill(*i);
            }
        }
    }

    pub fn start_machines(&mut self, machines: &[usize]) {
        machines.iter().for_each(|i| self.cluster.run(*i));
    }

    /// Waits until the members agree on the membership and a leader, records their disks, and pushes
    /// to each repository that accepts it. Returns the status from before those pushes.
    pub async fn settle(&mut self) -> Value {
        let mut names = self.member_names();
        names.sort();
        let mut status = Value::Null;
        for i in &self.members {
            let what = format!("{} sees the members {names:?}", self.name(*i));
            status = eventually(&what, TIMEOUT, || async {
                self.members
                    .iter()
                    .for_each(|i| self.cluster.assert_alive(*i));
                let status = self.cluster.status(*i).await?;
                let regions = status["regions"].as_array()?;
                let is_settled = |(region, name): (&Value, &String)| {
                    region["name"] == *name
                        && (region["state"] == "up" || region["state"] == "draining")
                };
                let voters = regions
                    .iter()
                    .filter(|region| region["role"] == "voter")
                    .count();
                let has_members =
                    regions.len() == names.len() && regions.iter().zip(&names).all(is_settled);
                let health = self
                    .cluster
                    .client(*i)
                    .get("/healthz?for=fresh")
                    .await
                    .ok()?;
                (has_members && voters == self.voters().len() && health.status() == 200)
                    .then_some(status)
            })
            .await;
            let dir = self.cluster.data_dir(*i);
            self.disks.retain(|(known, _)| *known != dir);
            self.disks
                .push((dir, status["lineage"].as_str().unwrap().to_owned()));
        }
        let member = self.any_policy_member();
        for repository in REPOSITORIES {
            self.pushes
                .push_now(&self.cluster.client(member), repository)
                .await;
        }
        status
    }
}
