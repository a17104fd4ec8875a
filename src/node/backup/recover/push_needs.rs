//! Tells a recovery plan which regions are awaited, and which pushes will wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};

use crate::model::conditions::abridged;
use crate::state::View;
use crate::state::machine::version::VERSION_WITH_AWAITED_REGIONS;

/// The file with the [`PushNeeds`] of a collected state. Releases up to 0.6.0 do not write it.
pub(super) const PUSH_NEEDS_FILE: &str = "push-needs.json";

/// The regions that the pushes of a cluster need.
#[derive(Serialize, Deserialize)]
pub(super) struct PushNeeds {
    /// Whether the cluster version can await a region.
    can_await: bool,
    /// The survivors of an earlier recovery that have not rejoined yet.
    pub awaited: BTreeSet<String>,
    /// The requirement of each prefix that has its own.
    prefixes: BTreeMap<String, Need>,
}

#[derive(Serialize, Deserialize)]
struct Need {
    /// The regions that must store a push, unless fewer are `allowed`.
    ack: usize,
    /// The regions whose replicas count.
    allowed: BTreeSet<String>,
}

impl PushNeeds {
    pub fn of(view: &View) -> io::Result<PushNeeds> {
        let mut nodes = [view.nodes()?, view.awaited_nodes()?].concat();
        // The placeholder of a remote region has never started.
        nodes.retain(|node| node.keeps_blobs() && !node.is_remote() && node.boot > 0);
        let mut prefixes = BTreeMap::new();
        for policy in view.ack_policies()? {
            let accepts_one = view.policy(&policy.prefix)?.accept_unmet.value;
            let allowed = nodes.iter().filter(|it| policy.regions.has(&it.region));
            let need = Need {
                ack: if accepts_one { 1 } else { policy.ack },
                allowed: allowed.map(|it| it.region.to_string()).collect(),
            };
            prefixes.insert(policy.prefix.as_str().to_owned(), need);
        }
        Ok(PushNeeds {
            can_await: view.supports(VERSION_WITH_AWAITED_REGIONS)?,
            awaited: view.awaited_survivors()?,
            prefixes,
        })
    }

    /// Describes the time in which only region `first` runs, and the `awaited` ones have yet to rejoin.
    pub fn warning(&self, first: &str, awaited: &BTreeSet<String>) -> Option<String> {
        let names = Vec::from_iter(awaited.iter().map(String::as_str)).join(", ");
        if awaited.is_empty() {
            return None;
        } else if !self.can_await {
            return Some(format!(
                "the upgrade is not finalized, so the cluster will not await {names}; until they \
                 rejoin, pushes are acknowledged with fewer replicas, and `status` calls their \
                 blobs lost; delete no incomplete image in that time"
            ));
        }
        let waits = |need: &Need| {
            let running = usize::from(need.allowed.contains(first));
            running
                < need
                    .ack
                    .min(running + need.allowed.intersection(awaited).count())
        };
        let waiting = self.prefixes.iter().filter(|(_, need)| waits(need));
        let pushes = match abridged(&Vec::from_iter(waiting.map(|(it, _)| it.as_str()))) {
            Some(prefixes) => {
                format!("pushes to {prefixes} wait until enough of them have rejoined")
            }
            None => "no push waits for them".to_owned(),
        };
        Some(format!("the cluster will await {names}; {pushes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_wait_only_for_regions_that_will_return() {
        let names = |text: &str| BTreeSet::from_iter(text.split_whitespace().map(str::to_owned));
        let prefixes = [
            ("*", 2, "r1 r2 r3"),
            ("elsewhere", 1, "r2"),
            ("lost", 2, "r1 r3"),
            ("one", 1, "r1 r2"),
        ];
        let prefixes = prefixes.map(|(prefix, ack, allowed)| {
            let allowed = names(allowed);
            (prefix.to_owned(), Need { ack, allowed })
        });
        let mut needs = PushNeeds {
            can_await: true,
            awaited: BTreeSet::new(),
            prefixes: prefixes.into(),
        };
        assert_eq!(needs.warning("r1", &names("")), None);
        assert_eq!(
            needs.warning("r1", &names("r2")).unwrap(),
            "the cluster will await r2; pushes to *, elsewhere wait until enough of them have rejoined"
        );
        let witness = needs.warning("r1", &names("w")).unwrap();
        assert!(witness.ends_with("no push waits for them"), "{witness}");
        needs.can_await = false;
        let unfinalized = needs.warning("r1", &names("r2")).unwrap();
        assert!(unfinalized.contains("will not await r2"), "{unfinalized}");
    }
}
