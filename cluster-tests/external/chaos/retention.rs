//! Runs tag retention, and checks that it selects only tags that the rule does not keep.

use reqwest::{Method, StatusCode};
use roadstead::api::types::{Expire, ExpireTag, Expired, RetentionPlan};
use serde_json::json;

use super::images::{Class, Entry, Images, REPOSITORY, Retention};
use super::report::Report;
use super::requests::send;
use crate::harness::admin::put_policy;
use crate::harness::client::Client;

/// The number of pull-request images that the rule keeps.
pub const KEPT_PULL_REQUESTS: usize = 3;

pub async fn set_retention_rule(client: &Client) {
    let keep = format!("!pr-*,pr-*:newest={KEPT_PULL_REQUESTS}");
    // The recycle bin would keep the layers of deleted images from being collected.
    put_policy(client, REPOSITORY, json!({"keep": keep, "bin": "none"})).await;
}

/// Returns whether enough pull-request images may be newer than `entry` for the rule to delete it.
fn may_expire(ledger: &[Entry], entry: &Entry) -> bool {
    let may_be_newer = |other: &&Entry| {
        other.class == Class::PullRequest
            && other.tag != entry.tag
            && other.acknowledged.is_none_or(|time| time > entry.started)
    };
    entry.class == Class::PullRequest
        && ledger.iter().filter(may_be_newer).count() >= KEPT_PULL_REQUESTS
}

/// Plans and runs retention like `roadstead retention run`, and records the deletions in the ledger.
pub async fn run_retention(
    client: &Client,
    images: &Images,
    report: &Report,
) -> Result<(), String> {
    let path = format!("/api/v1/retention/{REPOSITORY}");
    let plan = send(client.get(&path)).await?.require(StatusCode::OK)?;
    let plan: RetentionPlan = serde_json::from_slice(&plan.body).unwrap();
    for repository in plan.repositories {
        let due = repository.tags.into_iter().filter(|tag| tag.rule.is_none());
        let due = due.map(|tag| ExpireTag {
            tag: tag.tag,
            index: tag.index,
            pulled_at_ms: tag.pulled_at_ms,
        });
        let request = Expire {
            keep: repository.keep,
            tags: due.collect(),
        };
        for due in &request.tags {
            let mut ledger = images.ledger.lock().unwrap();
            // A signature tag has no entry. If it is deleted too early, its image fails the audit.
            let Some(id) = ledger.iter().position(|entry| entry.tag == due.tag) else {
                continue;
            };
            if !may_expire(&ledger, &ledger[id]) {
                report.violation(format!(
                    "retention selected {}, which the rule keeps",
                    due.tag
                ));
            } else if ledger[id].retention == Retention::Kept {
                ledger[id].retention = Retention::MaybeDeleted;
            }
        }
        let run = client.request(Method::POST, &path).json(&request);
        let reply = send(run.send()).await?.require(StatusCode::OK)?;
        let expired: Expired = serde_json::from_slice(&reply.body).unwrap();
        let mut ledger = images.ledger.lock().unwrap();
        for entry in ledger
            .iter_mut()
            .filter(|entry| expired.tags.contains(&entry.tag))
        {
            entry.retention = Retention::Deleted;
        }
    }
    Ok(())
}
