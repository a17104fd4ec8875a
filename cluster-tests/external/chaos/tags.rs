//! A tag that all regions move and read, with the history of those operations.

use std::sync::{Arc, Mutex};

use reqwest::StatusCode;
use serde_json::{Value, json};

use super::history::{Kind, Operation, p3_violations};
use super::linearizability::linearizability_violations;
use super::report::Report;
use super::requests::{push, send};
use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image};

const TAG: &str = "latest";

/// The `tag-reads` policy of a tag's repository.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TagReads {
    Local,
    Linearizable,
}

impl TagReads {
    /// Returns the policy value, which is also the name of the repository.
    fn name(self) -> &'static str {
        match self {
            TagReads::Local => "local",
            TagReads::Linearizable => "linearizable",
        }
    }

    /// Returns the subjects under which reads and writes are counted.
    fn subjects(self) -> (&'static str, &'static str) {
        match self {
            TagReads::Local => ("local tag reads", "local tag writes"),
            TagReads::Linearizable => ("linearizable tag reads", "linearizable tag writes"),
        }
    }
}

pub struct SharedTag {
    policy: TagReads,
    /// Each write stores this image with its value in an annotation.
    base: Image,
    history: Mutex<Vec<Operation>>,
    report: Arc<Report>,
}

impl SharedTag {
    pub async fn create(client: &Client, policy: TagReads, report: Arc<Report>) -> SharedTag {
        put_policy(client, policy.name(), json!({"tag-reads": policy.name()})).await;
        let base = Image::small(policy.name());
        push(client, policy.name(), "base", &base).await.unwrap();
        let tag = SharedTag {
            policy,
            base,
            history: Mutex::default(),
            report,
        };
        tag.write(client, 0).await.unwrap();
        tag
    }

    fn manifest(&self, value: usize) -> Vec<u8> {
        self.base.annotated("value", &value.to_string())
    }

    /// Moves the tag to a new manifest.
    pub async fn write(&self, client: &Client, region: usize) -> Result<(), String> {
        // The write is recorded first, so that it stays open if it fails or is canceled.
        let value = {
            let mut history = self.history.lock().unwrap();
            let (value, start) = (history.len() + 1, self.report.now());
            history.push(Operation {
                region,
                kind: Kind::Write,
                value,
                start,
                end: None,
            });
            value
        };
        let put = client.put_manifest(self.policy.name(), TAG, self.manifest(value).into());
        let result = send(put)
            .await
            .and_then(|reply| reply.require(StatusCode::CREATED));
        let (_, subject) = self.policy.subjects();
        if result.is_ok() {
            self.history.lock().unwrap()[value - 1].end = Some(self.report.now());
            self.report.count(subject, "acknowledged");
        } else {
            self.report.count(subject, "unknown outcome");
        }
        result.map(drop)
    }

    /// Reads the tag. Fails unless the response is current.
    pub async fn read(&self, client: &Client, region: usize) -> Result<(), String> {
        let (subject, _) = self.policy.subjects();
        let start = self.report.now();
        let reply = match send(client.manifest(self.policy.name(), TAG)).await {
            Ok(reply) if reply.status == StatusCode::NOT_FOUND => Ok(reply),
            reply => reply.and_then(|reply| reply.require(StatusCode::OK)),
        };
        let reply = reply.inspect_err(|_| self.report.count(subject, "unavailable"))?;
        let manifest: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        let value = manifest["annotations"]["value"].as_str();
        let value = value.and_then(|value| value.parse().ok()).unwrap_or(0);
        if reply.body != self.manifest(value) {
            let (tag, status, body) = (self.policy.name(), reply.status, &reply.body);
            self.report.violation(format!(
                "r{} responded to a read of {tag}:{TAG} with {status}: {body:?}",
                region + 1
            ));
            return Err("the response is not a pushed manifest".to_owned());
        }
        let (kind, outcome, result) = if reply.is_stale {
            (
                Kind::StaleRead,
                "marked as stale",
                Err("the response is stale".to_owned()),
            )
        } else {
            (Kind::Read, "current", Ok(()))
        };
        let end = Some(self.report.now());
        self.history.lock().unwrap().push(Operation {
            region,
            kind,
            value,
            start,
            end,
        });
        self.report.count(subject, outcome);
        result
    }

    /// Reports the reads that the policy forbids, and then writes the history to the journal.
    pub fn check_history(&self) {
        let history = self.history.lock().unwrap();
        let (guarantee, violations) = match self.policy {
            TagReads::Local => ("P3", p3_violations(&history).into_iter().cloned().collect()),
            TagReads::Linearizable => ("linearizability", linearizability_violations(&history)),
        };
        for op in &violations {
            let text = format!("{} violates {guarantee}", self.describe(op));
            self.report.violation_at(op.end.unwrap_or(op.start), text);
        }
        if !violations.is_empty() {
            history
                .iter()
                .for_each(|op| self.report.log(self.describe(op)));
        }
        let outcome = if violations.is_empty() {
            "accepted"
        } else {
            "rejected"
        };
        let subject = match self.policy {
            TagReads::Local => "histories checked against P3",
            TagReads::Linearizable => "histories checked by Porcupine",
        };
        self.report.count(subject, outcome);
    }

    fn describe(&self, op: &Operation) -> String {
        let start = self.report.time_of_day(op.start);
        let end = op
            .end
            .map_or("unknown".to_owned(), |end| self.report.time_of_day(end));
        let (tag, region) = (self.policy.name(), op.region + 1);
        format!(
            "{:?} of {tag}:{TAG} = {} in r{region} ({start} to {end})",
            op.kind, op.value
        )
    }
}
