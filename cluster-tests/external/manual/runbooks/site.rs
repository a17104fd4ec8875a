//! A cluster that is built and operated through the CLI, with the built-in CA and join tokens.

use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::commands::{expect_success, json, output_text, run_async};
use crate::harness::damage::files_under;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

pub const TIMEOUT: Duration = Duration::from_secs(120);
/// A repository with the default policy: a replica in every region.
pub const REPLICATED: &str = "team/app";
/// A repository whose blobs are stored only in the region that received them.
pub const SINGLE_COPY: &str = "single/app";

const STANDBYS: usize = 2;
const OVERRIDES: [(&str, &str); 1] = [("ROADSTEAD_TEST__SETTLE_AFTER_TAKE_OVER", "1000")];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Disk,
    Bucket,
    /// Every region uses a bucket, and r2 has two standbys.
    Standbys,
}

pub struct Site {
    pub cluster: Cluster,
    pub layout: Layout,
    /// The binary of new nodes.
    pub binary: PathBuf,
    /// Appended to the region name to form the bucket prefix of new nodes.
    pub prefix_suffix: &'static str,
    objects: Option<TestObjectStore>,
    /// The bucket prefix of each node.
    prefixes: Vec<String>,
    /// The repository, tag and content of every acknowledged push.
    images: Vec<(&'static str, String, Image)>,
}

impl Site {
    /// Returns a site without nodes.
    pub async fn empty(layout: Layout) -> Site {
        Site {
            cluster: Cluster::start_with(0, &OVERRIDES).await,
            layout,
            binary: ROADSTEAD.into(),
            prefix_suffix: "",
            objects: match layout {
                Layout::Disk => None,
                _ => Some(TestObjectStore::s3().await),
            },
            prefixes: Vec::new(),
            images: Vec::new(),
        }
    }

    pub async fn start(layout: Layout) -> Site {
        let mut site = Site::empty(layout).await;
        site.populate().await;
        site
    }

    /// Starts three regions, and pushes an image through every node.
    pub async fn populate(&mut self) {
        self.bootstrap("r1").await;
        self.add_region("r2").await;
        self.add_region("r3").await;
        self.add_standbys("r2", &[]).await;
        self.wait_healthy().await;
        for i in self.running() {
            self.push(i, REPLICATED).await;
        }
        self.wait_healthy().await;
    }

    pub async fn bootstrap(&mut self, region: &str) {
        let i = self.new_node(region).await;
        // The flag skips the four seconds in which a new node listens for an existing cluster.
        self.cluster.run_with(i, &["--force-new-cluster"]);
        self.wait_for_pushes(i).await;
    }

    /// Configures a node without starting it.
    pub async fn new_node(&mut self, region: &str) -> usize {
        let i = self.cluster.add_stopped(region, "voter").await;
        let prefix = format!("{region}{}", self.prefix_suffix);
        let objects = self.objects.as_ref();
        let mut env = objects.map_or(Vec::new(), |objects| objects.settings(&prefix));
        self.prefixes.push(prefix);
        // With this key set, even nodes on loopback use the built-in CA.
        let token_file = self.token_file(i).display().to_string();
        env.push(("ROADSTEAD_CLUSTER__JOIN_TOKEN_FILE".to_owned(), token_file));
        self.cluster.set_region_env(i, env);
        self.cluster.set_binary(i, self.binary.clone());
        i
    }

    fn token_file(&self, i: usize) -> PathBuf {
        self.path(&format!("token-{i}"))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir().join(name)
    }

    /// Runs `region add` or `region add-node`, and returns its output.
    pub async fn invite(&self, command: &str, region: &str) -> Value {
        // A node that has just started may not have stored its CA or opened its bucket yet.
        let deadline = Instant::now() + TIMEOUT;
        let line = format!("region {command} {region} -o json");
        eventually("a join token is created", 2 * TIMEOUT, || async {
            let output = self.try_run(&line).await;
            (output.status.success() || Instant::now() > deadline).then(|| expect_success(&output))
        })
        .await
    }

    /// Starts node `i` with the role, addresses and token of `invitation`.
    pub fn start_invited(&mut self, i: usize, invitation: &Value, flags: &[&str]) {
        std::fs::write(self.token_file(i), invitation["token"].as_str().unwrap()).unwrap();
        let mut join: Vec<String> = serde_json::from_value(invitation["join"].clone()).unwrap();
        let mut role = "voter";
        if invitation["role"] == "standby" {
            // The Pods of the Helm chart share one list, which contains their own addresses.
            // Earlier releases cannot join with such a list.
            if self.binary.as_os_str() == ROADSTEAD {
                join.insert(0, self.cluster.advertised(i));
            }
            role = "standby";
        }
        self.cluster.set_join(i, role, join);
        self.cluster.run_with(i, flags);
    }

    /// Joins node `i` to the cluster with `region add` or `region add-node`.
    pub async fn join(&mut self, i: usize, command: &str, flags: &[&str]) {
        let invitation = self.invite(command, self.cluster.name(i)).await;
        self.start_invited(i, &invitation, flags);
        self.wait_for_pushes(i).await;
    }

    pub async fn add_region(&mut self, region: &str) {
        let i = self.new_node(region).await;
        self.join(i, "add", &[]).await;
    }

    /// Adds the standbys that the layout calls for, with one token.
    pub async fn add_standbys(&mut self, region: &str, flags: &[&str]) {
        if self.layout != Layout::Standbys {
            return;
        }
        let invitation = self.invite("add-node", region).await;
        for _ in 0..STANDBYS {
            let i = self.new_node(region).await;
            self.start_invited(i, &invitation, flags);
        }
        for i in self.nodes_of(region) {
            self.wait_for_pushes(i).await;
        }
    }

    pub fn running(&self) -> Vec<usize> {
        let nodes = 0..self.cluster.len();
        nodes.filter(|i| self.cluster.is_running(*i)).collect()
    }

    /// Returns the region's running nodes, oldest first.
    pub fn nodes_of(&self, region: &str) -> Vec<usize> {
        let mut nodes = self.running();
        nodes.retain(|i| self.cluster.name(*i) == region);
        nodes
    }

    /// Kills the nodes. In a bucket layout, also evicts their cached bytes.
    pub fn kill(&mut self, nodes: &[usize]) {
        for &i in nodes {
            self.cluster.kill(i);
            if self.layout != Layout::Disk {
                self.evict_cache(i);
            }
        }
    }

    fn evict_cache(&self, i: usize) {
        let files = files_under(&self.cluster.data_dir(i).join("blobs/sha256")).into_iter();
        for path in files.filter(|path| path.extension().is_none()) {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            let len = file.metadata().unwrap().len();
            file.set_len(0).and_then(|()| file.set_len(len)).unwrap();
        }
    }

    /// Runs a command line against the running nodes.
    pub async fn try_run(&self, line: &str) -> Output {
        let servers = self.cluster.servers();
        let mut args: Vec<&str> = line.split(' ').collect();
        if !servers.is_empty() {
            args.extend(["--server", &servers]);
        }
        run_async(&args).await
    }

    /// Runs a command line that must succeed, and returns its text.
    pub async fn run(&self, line: &str) -> String {
        let output = self.try_run(line).await;
        assert!(output.status.success(), "{line}\n{}", output_text(&output));
        output_text(&output)
    }

    /// Returns the entry of node `i` in `status`, if it has one.
    pub async fn node_status(&self, i: usize) -> Option<Value> {
        let status = json(&self.try_run("status -o json").await);
        let regions = status["regions"].as_array()?.iter();
        let mut nodes = regions.flat_map(|region| region["nodes"].as_array().into_iter().flatten());
        let peer = self.cluster.advertised(i);
        nodes.find(|node| node["peer"] == peer).cloned()
    }

    pub async fn accepts_pushes(&self, i: usize) -> Option<bool> {
        let health = self.cluster.client(i).get("/healthz?for=pushes").await;
        Some(health.ok()?.status() == 200)
    }

    pub async fn wait_for_pushes(&self, i: usize) {
        let log = self.cluster.log_file(i);
        let what = format!("node {i} accepts pushes (log: {})", log.display());
        eventually(&what, TIMEOUT, || async {
            self.cluster.assert_alive(i);
            self.accepts_pushes(i).await?.then_some(())
        })
        .await;
    }

    /// Waits until every running node accepts pushes and the cluster consists of their regions.
    pub async fn wait_healthy(&self) {
        let mut regions = std::collections::BTreeSet::new();
        for i in self.running() {
            self.wait_for_pushes(i).await;
            regions.insert(self.cluster.name(i));
        }
        let count = regions.len();
        let wait = format!("status --wait-healthy --regions {count} --timeout 2m -o json");
        let status = expect_success(&self.try_run(&wait).await);
        assert_eq!(status["regions"].as_array().unwrap().len(), count);
    }

    /// Pushes a new image through node `i`.
    pub async fn push(&mut self, i: usize, repository: &'static str) {
        let number = self.images.len() as u64;
        let tag = format!("v{number}");
        let image = Image::new(&tag, vec![random_bytes(number, 100_000)]);
        let status = self.cluster.client(i).push(repository, &tag, &image).await;
        assert_eq!(status.unwrap(), 201, "push of {tag} through node {i}");
        self.images.push((repository, tag, image));
    }

    /// Pulls every image through node `i`, and compares every byte.
    pub async fn pull_all(&self, i: usize) {
        let client = self.cluster.client(i);
        for (repository, tag, image) in &self.images {
            let pulled = client.pull(repository, tag, image).await;
            pulled.unwrap_or_else(|error| panic!("{repository}:{tag} through node {i}: {error}"));
        }
    }

    /// Returns the ownership marker under the prefix of node `i`, if it has the current format.
    pub async fn marker(&self, i: usize) -> Option<Value> {
        let key = format!("{}/node", self.prefixes[i]);
        serde_json::from_slice(&self.objects.as_ref()?.get(&key).await?).ok()
    }

    /// Waits until every region renews the marker of its prefix, which it needs to delete blobs.
    async fn wait_for_ownership(&self) {
        let mut before = Vec::new();
        for i in self.running() {
            before.push((i, self.marker(i).await));
        }
        for (i, before) in before {
            let what = format!("the marker of {} is renewed", self.prefixes[i]);
            eventually(&what, TIMEOUT, || async {
                self.marker(i)
                    .await
                    .filter(|now| Some(now) != before.as_ref())
            })
            .await;
        }
    }

    /// Checks that the cluster is healthy, and that every node serves all images and accepts a new
    /// one.
    pub async fn verify(&mut self) {
        self.wait_healthy().await;
        for i in self.running() {
            self.pull_all(i).await;
            self.push(i, REPLICATED).await;
        }
        if self.layout != Layout::Disk {
            self.wait_for_ownership().await;
        }
        self.wait_healthy().await;
    }
}
