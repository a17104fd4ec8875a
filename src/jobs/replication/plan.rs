//! Decides when a replication rule is due, and which node runs it. Performs no I/O.
//!
//! Invariants:
//! - Any number of missed runs results in one run.
//! - A node has at most [`MAX_RUNS_PER_NODE`] runs. Other due rules wait, oldest first.

use crate::model::policy::Regions;
use crate::model::proto::state::v1 as pb;
use crate::model::timestamp;
use crate::state::query::NodeInfo;
use crate::transfer::parse_cron;

/// A run uses up to about 35 connections of the admin socket, which must stay available.
const MAX_RUNS_PER_NODE: usize = 2;
/// A run that has not reported for this long is assigned again, even if its node is reachable.
const SILENCE_TIMEOUT_MS: u64 = 10 * 60_000;

/// Returns the time at which the next run is or was due, or `None` if none is scheduled.
pub fn due_ms(rule: &pb::ReplicationRuleRecord) -> Option<u64> {
    let settings = rule.settings.as_ref()?;
    let scheduled = if settings.paused {
        None
    } else if settings.every_seconds > 0 && rule.finished_at_ms == 0 {
        Some(rule.changed_at_ms)
    } else if settings.every_seconds > 0 {
        let interval_ms = settings.every_seconds.saturating_mul(1000);
        Some(rule.finished_at_ms.saturating_add(interval_ms))
    } else {
        next_occurrence(&settings.cron, rule.finished_at_ms.max(rule.cron_from_ms))
    };
    let requested = (rule.requested_at_ms > 0).then_some(rule.requested_at_ms);
    scheduled.into_iter().chain(requested).min()
}

fn next_occurrence(cron: &str, after_ms: u64) -> Option<u64> {
    if cron.is_empty() {
        return None;
    }
    // Whole seconds keep the fraction of `after_ms` out of the result.
    let after = timestamp::to_utc(after_ms / 1000 * 1000)?;
    let next = parse_cron(cron).ok()?.find_next_occurrence(&after, false);
    timestamp::from_utc(next.ok()?)
}

/// Returns the assignments for the due rules, and for the runs that their node has abandoned.
///
/// `nodes` are the data nodes that are up. A rule runs in its region if that is among them.
/// Otherwise it runs on the least busy node, preferably in a region that `residency` allows.
pub fn plan(
    rules: &[(String, pb::ReplicationRuleRecord)],
    nodes: &[NodeInfo],
    residency: impl Fn(&pb::ReplicationSettings) -> Regions,
    now_ms: u64,
) -> Vec<pb::AssignReplicationRun> {
    let (mut load, mut waiting) = (vec![0; nodes.len()], Vec::new());
    for (name, rule) in rules {
        let Some(run) = &rule.run else {
            let due = due_ms(rule).filter(|due_ms| *due_ms <= now_ms);
            waiting.extend(due.map(|due_ms| (due_ms, name, rule)));
            continue;
        };
        let is_reporting = now_ms.saturating_sub(rule.reported_at_ms) < SILENCE_TIMEOUT_MS;
        match nodes.iter().position(|node| node.id.0 == run.node) {
            Some(node) if is_reporting => load[node] += 1,
            _ => waiting.push((0, name, rule)),
        }
    }
    waiting.sort_by_key(|(due_ms, ..)| *due_ms);
    let mut assignments = Vec::new();
    for (_, name, rule) in waiting {
        let settings = rule.settings.clone().unwrap_or_default();
        let allowed = residency(&settings);
        let preference = |node: usize| {
            let region = &nodes[node].region;
            (region.as_str() == settings.region, allowed.has(region))
        };
        let best = (0..nodes.len()).map(preference).max();
        let chosen = (0..nodes.len())
            .filter(|node| Some(preference(*node)) == best && load[*node] < MAX_RUNS_PER_NODE)
            .min_by_key(|node| (load[*node], &nodes[*node].region));
        if let Some(node) = chosen {
            load[node] += 1;
            assignments.push(pb::AssignReplicationRun {
                name: name.clone(),
                revision: rule.revision,
                run: Some(pb::ReplicationRun {
                    node: nodes[node].id.0,
                    region: nodes[node].region.to_string(),
                    started_at_ms: now_ms,
                }),
            });
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::{NodeId, Role};

    const HOUR_MS: u64 = 3_600_000;

    /// Returns an hourly rule whose last run ended at `finished_at_ms`.
    fn hourly(region: &str, finished_at_ms: u64) -> pb::ReplicationRuleRecord {
        let settings = pb::ReplicationSettings {
            cron: "0 * * * *".to_owned(),
            region: region.to_owned(),
            ..Default::default()
        };
        pb::ReplicationRuleRecord {
            settings: Some(settings),
            finished_at_ms,
            ..Default::default()
        }
    }

    /// Returns `INDEX:REGION` for each assignment at 10:00, if only the nodes in `up` are up.
    fn assigned(rules: &[pb::ReplicationRuleRecord], up: &[u64], allowed: &[&str]) -> Vec<String> {
        let names = (0..rules.len()).map(|index| index.to_string());
        let rules: Vec<_> = names.zip(rules.iter().cloned()).collect();
        let node = |n: &u64| {
            let region = format!("r{n}").parse().unwrap();
            NodeInfo::new(NodeId(*n), region, "", Role::Voter)
        };
        let nodes: Vec<_> = up.iter().map(node).collect();
        let allowed: Vec<String> = allowed.iter().map(ToString::to_string).collect();
        let allowed = Regions::from_names(&allowed).unwrap();
        let allowed = allowed.unwrap_or(Regions::Any);
        let assignments = plan(&rules, &nodes, |_| allowed.clone(), 10 * HOUR_MS).into_iter();
        assignments
            .map(|assign| format!("{}:{}", assign.name, assign.run.unwrap().region))
            .collect()
    }

    #[test]
    fn schedule_continues_from_last_run() {
        let mut rule = hourly("", HOUR_MS + 5);
        assert_eq!(due_ms(&rule), Some(2 * HOUR_MS));
        rule.settings.as_mut().unwrap().every_seconds = 60;
        assert_eq!(due_ms(&rule), Some(HOUR_MS + 60_005));
        rule.settings.as_mut().unwrap().paused = true;
        assert_eq!(due_ms(&rule), None);
        rule.requested_at_ms = 7;
        assert_eq!(due_ms(&rule), Some(7));
    }

    #[test]
    fn missed_runs_start_once_and_oldest_first() {
        let rules = [5, 1, 10, 3].map(|hour| hourly("r2", hour * HOUR_MS));
        assert_eq!(assigned(&rules, &[1, 2], &[]), ["1:r2", "3:r2"]);
        assert_eq!(assigned(&rules, &[1, 3], &[]), ["1:r1", "3:r3", "0:r1"]);
        assert_eq!(assigned(&rules, &[1, 3], &["r2", "r3"]), ["1:r3", "3:r3"]);
        assert!(assigned(&rules, &[], &[]).is_empty());
    }

    #[test]
    fn run_moves_only_if_its_node_is_down_or_silent() {
        let running = |reported_at_ms| pb::ReplicationRuleRecord {
            run: Some(pb::ReplicationRun {
                node: 1,
                ..Default::default()
            }),
            reported_at_ms,
            ..hourly("r2", 0)
        };
        assert!(assigned(&[running(10 * HOUR_MS)], &[1, 2], &[]).is_empty());
        assert_eq!(assigned(&[running(10 * HOUR_MS)], &[3], &[]), ["0:r3"]);
        assert_eq!(assigned(&[running(9 * HOUR_MS)], &[1, 2], &[]), ["0:r2"]);
    }
}
