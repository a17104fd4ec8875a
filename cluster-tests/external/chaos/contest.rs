//! Conflicting writes: all regions keep trying to create the same immutable tag, each with its own
//! manifest. At most one of them may be acknowledged, and the tag must then keep that manifest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::StatusCode;
use serde_json::json;
use tokio::task::JoinSet;

use super::report::Report;
use super::requests::{push, send};
use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;

const REPOSITORY: &str = "contested";
/// The time between two tags. Requests do not wait for earlier ones, which a fault may hold up.
const TAG_INTERVAL: Duration = Duration::from_secs(1);

/// An acknowledged write.
#[derive(Clone, Copy)]
pub struct Win {
    pub region: usize,
    start: Duration,
    pub end: Duration,
}

pub struct Contest {
    base: Image,
    clients: Vec<Client>,
    /// The acknowledged write of each tag, by the tag's number.
    wins: Mutex<BTreeMap<usize, Win>>,
    report: Arc<Report>,
}

impl Contest {
    pub async fn create(cluster: &Cluster, report: &Arc<Report>) -> Arc<Contest> {
        let clients: Vec<Client> = (0..cluster.data_regions())
            .map(|i| cluster.client(i))
            .collect();
        put_policy(&clients[0], REPOSITORY, json!({"immutable": "v*"})).await;
        let base = Image::small(REPOSITORY);
        push(&clients[0], REPOSITORY, "base", &base).await.unwrap();
        Arc::new(Contest {
            base,
            clients,
            wins: Mutex::default(),
            report: report.clone(),
        })
    }

    /// Writes new tags in all regions until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(TAG_INTERVAL);
        let mut writes = JoinSet::new();
        for number in 0..usize::MAX {
            ticks.tick().await;
            while let Some(ended) = writes.try_join_next() {
                ended.unwrap();
            }
            for region in 0..self.clients.len() {
                writes.spawn(self.clone().write(number, region));
            }
        }
    }

    fn manifest(&self, number: usize, region: usize) -> Vec<u8> {
        self.base.annotated("write", &format!("{number}-{region}"))
    }

    async fn write(self: Arc<Self>, number: usize, region: usize) {
        let tag = format!("v{number}");
        let manifest = self.manifest(number, region).into();
        let start = self.report.now();
        let reply = send(self.clients[region].put_manifest(REPOSITORY, &tag, manifest)).await;
        let outcome = match reply.map(|reply| reply.status) {
            Ok(StatusCode::CREATED) => {
                let end = self.report.now();
                let win = Win { region, start, end };
                let rival = self.wins.lock().unwrap().insert(number, win);
                if rival.is_some() {
                    self.report
                        .violation(format!("two regions acknowledged {REPOSITORY}:{tag}"));
                }
                "acknowledged"
            }
            Ok(status) if status.is_client_error() => "rejected",
            _ => "unknown outcome",
        };
        self.report.count("conflicting writes", outcome);
    }

    /// Returns the first acknowledgment of a write that started after `time`.
    pub fn first_win_after(&self, time: Duration) -> Option<Win> {
        let wins = self.wins.lock().unwrap();
        let later = wins.values().filter(|win| win.start > time);
        later.min_by_key(|win| win.end).copied()
    }

    /// Checks that every region has each acknowledged tag. The cluster must be healthy.
    pub async fn audit(&self) {
        let wins = self.wins.lock().unwrap().clone();
        let audit = |(number, win): (usize, Win)| self.audit_tag(number, win);
        stream::iter(wins).for_each_concurrent(4, audit).await;
    }

    async fn audit_tag(&self, number: usize, win: Win) {
        let tag = format!("v{number}");
        let mut outcome = "intact";
        for (region, client) in self.clients.iter().enumerate() {
            let reply = send(client.manifest(REPOSITORY, &tag)).await;
            let problem = match reply.and_then(|reply| reply.require(StatusCode::OK)) {
                Ok(reply) if reply.body == self.manifest(number, win.region) => continue,
                Ok(_) => "it has another manifest".to_owned(),
                Err(error) => error,
            };
            let text = format!(
                "r{} acknowledged {REPOSITORY}:{tag}, but its final read in r{} failed: {problem}",
                win.region + 1,
                region + 1
            );
            self.report.violation_at(win.end, text);
            outcome = "lost or wrong";
        }
        self.report.count("contested tags at the end", outcome);
    }
}
