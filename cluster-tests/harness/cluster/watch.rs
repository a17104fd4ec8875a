//! Reads the status, metrics and logs of a test cluster, and waits for it to reach a state.

use std::time::Duration;

use serde_json::Value;

use super::Cluster;
use crate::harness::client::Client;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::wait::{assert_running, eventually};

impl Cluster {
    /// Panics if node `i` has exited, unless the test stopped it.
    pub fn assert_alive(&self, i: usize) {
        if let Some(process) = &self.nodes[i].child {
            assert_running(process, self.name(i));
        }
    }

    /// Waits until each given region reports a leader and exactly these regions as members, all up.
    pub async fn wait_members(&self, members: &[usize], timeout: Duration) {
        let names: Vec<&str> = members.iter().map(|i| self.name(*i)).collect();
        for i in members {
            let description = format!("{} sees the members {names:?}", self.name(*i));
            eventually(&description, timeout, || async {
                members.iter().for_each(|member| self.assert_alive(*member));
                let status = self.status(*i).await?;
                let regions = status["regions"].as_array()?;
                let up = regions.iter().filter(|r| r["state"] == "up");
                let up: Vec<&str> = up.filter_map(|r| r["name"].as_str()).collect();
                let mut expected = names.clone();
                expected.sort_unstable();
                (regions.len() == names.len() && up == expected && status["leader"].is_string())
                    .then_some(())
            })
            .await;
        }
    }

    /// Returns the cluster status as seen by region `i`, or `None` if it does not respond.
    pub async fn status(&self, i: usize) -> Option<Value> {
        self.client(i).json("/api/v1/status").await
    }

    /// Returns the role that `status` reports for node `i`, or `None` unless the node is up.
    pub fn role_in(&self, status: &Value, i: usize) -> Option<String> {
        let regions = status["regions"].as_array()?.iter();
        let mut nodes = regions.flat_map(|region| region["nodes"].as_array().into_iter().flatten());
        let entry = nodes.find(|node| node["peer"] == self.advertised(i))?;
        (entry["state"] == "up").then(|| entry["role"].as_str().unwrap().to_owned())
    }

    /// Returns the total size of the uploads and replicas that region `i` is receiving.
    pub fn staged_bytes(&self, i: usize) -> u64 {
        let files = std::fs::read_dir(self.data_dir(i).join("blobs/staging")).unwrap();
        files
            .map(|file| file.unwrap().metadata().map_or(0, |m| m.len()))
            .sum()
    }

    /// Waits until a running region reports a running leader, and returns the leader's index.
    pub async fn leader(&self) -> usize {
        eventually(
            "a region reports a leader",
            Duration::from_secs(30),
            || async {
                for i in 0..self.nodes.len() {
                    if self.nodes[i].child.is_none() {
                        continue;
                    }
                    if let Some(status) = self.status(i).await
                        && let Some(leader) = status["leader"].as_str()
                        && let Some(index) = self.nodes.iter().position(|node| node.name == leader)
                        && self.nodes[index].child.is_some()
                    {
                        return Some(index);
                    }
                }
                None
            },
        )
        .await
    }

    /// Waits until every running data region reports full membership, a leader and no lag, and
    /// accepts pushes.
    pub async fn wait_ready(&self, timeout: Duration) {
        let n = self.nodes.len();
        for i in 0..n {
            if self.nodes[i].child.is_none() || self.nodes[i].role == "witness" {
                continue;
            }
            let description = format!(
                "{} is ready (log: {})",
                self.name(i),
                self.log_file(i).display()
            );
            let client = self.socket_client(i);
            eventually(&description, timeout, || async {
                (0..n).for_each(|node| self.assert_alive(node));
                let status = client.json("/api/v1/status").await?;
                let regions = status["regions"].as_array()?;
                let voters = regions.iter().filter(|r| r["role"] != "learner").count();
                let own_status = regions.iter().find(|r| r["name"] == self.name(i))?;
                let ready = status["leader"].is_string()
                    && regions.len() == n
                    && voters
                        >= self
                            .nodes
                            .iter()
                            .filter(|node| node.role != "learner")
                            .count()
                    && own_status["lag"] == 0
                    && own_status["state"] == "up";
                // A node accepts pushes only after its boot is announced.
                let anonymous = self.client(i).anonymous();
                let health = anonymous.get("/healthz?for=pushes").await.ok()?;
                (ready && health.status() == 200 && self.has_admin(&client).await).then_some(())
            })
            .await;
        }
    }

    /// Makes region `i` a remote learner, and waits until it has handed over its replicas.
    pub async fn make_remote(&mut self, i: usize) {
        self.nodes[i].role = "learner";
        let (name, timeout) = (self.name(i), Duration::from_secs(60));
        expect_success(&roadstead(self, &["region", "demote", name, "-o", "json"]));
        eventually("the region is remote", timeout, || async {
            // This is refused until the demotion is complete.
            roadstead(self, &["region", "remote", name]);
            (self.status(i).await?["remote_regions"][name] == 0).then_some(())
        })
        .await;
    }

    /// Returns a client for the admin socket of region `i`, which needs no password. A login before
    /// the admin account exists would fail, and later logins would then be throttled.
    pub fn socket_client(&self, i: usize) -> Client {
        if !self.has_accounts {
            return self.client(i);
        }
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let http = http.unix_socket(self.data_dir(i).join("admin.sock"));
        let base = format!("http://{}", self.registry(i));
        Client::with_http_client(base, http.build().expect("build client"))
    }

    async fn has_admin(&self, client: &Client) -> bool {
        if !self.has_accounts {
            return true;
        }
        let accounts = client.json("/api/v1/accounts").await.unwrap_or_default();
        let accounts = accounts["accounts"].as_array().into_iter().flatten();
        accounts
            .into_iter()
            .any(|account| account["name"] == "admin")
    }

    /// Waits until every other region has responded to a ping from region `i`.
    pub async fn wait_for_pings(&self, i: usize) {
        eventually("pings succeed", Duration::from_secs(60), || async {
            let status = self.status(i).await?;
            let mut regions = status["regions"].as_array()?.iter();
            let own_status = regions.find(|region| region["name"] == self.name(i))?;
            let peers = own_status["round_trips_ms"].as_object()?.len();
            (peers + 1 == self.nodes.len()).then_some(())
        })
        .await;
    }

    /// Waits until `roadstead status` reports a healthy cluster in which every region is up and
    /// past its first fill, and every blob is fully replicated.
    pub async fn wait_healthy(&self, timeout: Duration) {
        eventually("the cluster is healthy", timeout, || async {
            self.assert_alive(0);
            let status = self.status(0).await?;
            for member in status["regions"].as_array()? {
                // A removed region exits by itself, and a new node may have taken its name.
                let is_member = |node: &super::Region| member["name"] == *node.name;
                if let Some(i) = self.nodes.iter().rposition(is_member) {
                    self.assert_alive(i);
                }
            }
            let is_up = |region: &Value| region["state"] == "up" && region["first_fill"].is_null();
            let is_complete = status["under_replicated_blobs"] == 0
                && status["regions"].as_array()?.iter().all(is_up);
            (status["healthy"] == true && is_complete).then_some(())
        })
        .await;
    }

    /// Returns a metric of region `i`, or 0 if it is absent. `name` includes the labels in
    /// Prometheus text format.
    pub async fn metric(&self, i: usize, name: &str) -> f64 {
        let client = Client::new(&self.nodes[i].ops.to_string());
        let text = client
            .get("/metrics")
            .await
            .expect("scrape")
            .text()
            .await
            .expect("metrics text");
        text.lines()
            .find_map(|line| {
                line.strip_prefix(name)?
                    .strip_prefix(' ')?
                    .trim()
                    .parse()
                    .ok()
            })
            .unwrap_or(0.0)
    }

    /// Returns how often region `i` has asked the leader to confirm a client's read.
    pub async fn leader_questions(&self, i: usize) -> f64 {
        let mut count = 0.0;
        for kind in ["read", "miss", "linearizable"] {
            let name = format!("roadstead_leader_questions_total{{kind=\"{kind}\"}}");
            count += self.metric(i, &name).await;
        }
        count
    }

    /// Returns the logged errors and panics that the test has not allowed.
    pub fn unexpected_errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for i in 0..self.nodes.len() {
            let log = std::fs::read_to_string(self.log_file(i)).unwrap_or_default();
            for line in log.lines() {
                let is_error = line.contains(" ERROR ") || line.contains("panicked at");
                if is_error
                    && !self
                        .allowed_errors
                        .iter()
                        .any(|allowed| line.contains(allowed))
                {
                    errors.push(format!("{}: {line}", self.nodes[i].name));
                }
            }
        }
        errors
    }
}
