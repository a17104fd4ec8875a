//! Tells a recovery plan which regions are awaited, and which pushes will wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};

use crate::model::conditions::abridged;
use crate::state::View;

/// The file with the [`PushNeeds`] of a collected state. Releases up to 0.6.0 do not write it.
pub(super) const PUSH_NEEDS_FILE: &str = "push-needs.json";

/// The regions that the pushes of a cluster need.
#[derive(Serialize, Deserialize)]
pub(super) struct PushNeeds {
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
            awaited: view.awaited_survivors()?,
            prefixes,
        })
    }

    /// Describes the time in which only region `first` runs. The `survivors` and the lost regions
    /// that counted toward `ack` have yet to join.
    pub fn warning(&self, first: &str, survivors: &BTreeSet<String>) -> Option<String> {
        let counted = self.prefixes.values().flat_map(|need| &need.allowed);
        let mut awaited = BTreeSet::from_iter(counted.chain(survivors).map(String::as_str));
        awaited.remove(first);
        awaited.first()?;
        let names = Vec::from_iter(awaited).join(", ");
        let waits = |need: &Need| {
            usize::from(need.allowed.contains(first)) < need.ack.min(need.allowed.len())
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
    fn pushes_wait_for_survivors_and_lost_regions() {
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
            awaited: BTreeSet::new(),
            prefixes: prefixes.into(),
        };
        assert_eq!(
            needs.warning("r1", &names("r2")).unwrap(),
            "the cluster will await r2, r3; pushes to *, elsewhere, lost wait until enough of them have rejoined"
        );
        needs.prefixes.retain(|prefix, _| prefix == "one");
        assert_eq!(
            needs.warning("r1", &names("w")).unwrap(),
            "the cluster will await r2, w; no push waits for them"
        );
        needs.prefixes.clear();
        assert_eq!(needs.warning("r1", &names("")), None);
    }
}
