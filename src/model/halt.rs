//! A log entry at which a node has *halted*: it cannot apply the entry, and serves the state before it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Identifies the entry and the failure. It omits the entry's content, which may be secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("log entry {index} ({kind}) cannot be applied: {cause}")]
pub(crate) struct Halt {
    pub index: u64,
    pub kind: String,
    /// The kind of the error, or the location of the panic.
    pub cause: String,
}

pub(crate) const HALT_REMEDY: &str = "install a fixed release; see docs/operate/halted-log.md";

/// The log of a stopped node, from which a recovery plan lists what it drops.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct History {
    pub halt: Option<Halt>,
    /// The first retained entry.
    pub first: u64,
    /// The last entry that the node is known to have applied or committed.
    pub applied: u64,
    /// The pushes, deletions and changes of access, with their indexes.
    pub changes: Vec<(u64, String)>,
}

impl Halt {
    /// Describes what the `survivors` lose if they continue from before this entry.
    pub fn losses(&self, survivors: &[History]) -> Vec<String> {
        let mut lines = vec![format!(
            "{self}; the new lineage starts before that entry, whereas a fixed release would lose nothing"
        )];
        // A write is acknowledged only after it is applied, so the survivor that has applied the
        // most shows which of the dropped changes a client may rely on.
        let furthest = survivors.iter().max_by_key(|it| it.applied);
        let changes = survivors
            .iter()
            .flat_map(|it| &it.changes)
            .filter(|(index, _)| *index >= self.index);
        lines.extend(
            BTreeSet::from_iter(changes)
                .into_iter()
                .map(|(index, text)| {
                    let state = if furthest.is_some_and(|it| it.applied >= *index) {
                        "probably acknowledged"
                    } else {
                        "applied by no survivor"
                    };
                    format!("drops entry {index} ({state}): {text}")
                }),
        );
        if let Some(log) = furthest.filter(|it| it.applied >= self.index) {
            if log.first > self.index {
                lines.push(format!(
                    "also drops entries {} to {}, which are purged and may not be listed",
                    self.index,
                    log.first - 1
                ));
            }
            lines.push(
                "a survivor has applied that entry; to keep its changes, declare the halted \
                 regions lost instead"
                    .to_owned(),
            );
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_come_from_every_survivor() {
        let halt = Halt {
            index: 5,
            kind: "Tick".into(),
            cause: "bug".into(),
        };
        let log = |first, applied, changes: &[(u64, &str)]| History {
            halt: None,
            first,
            applied,
            changes: changes
                .iter()
                .map(|(index, text)| (*index, (*text).into()))
                .collect(),
        };
        let lines = halt.losses(&[
            log(0, 4, &[(4, "kept"), (7, "revocation")]),
            log(7, 7, &[(7, "revocation"), (8, "push")]),
        ]);
        assert_eq!(
            lines[1..4],
            [
                "drops entry 7 (probably acknowledged): revocation",
                "drops entry 8 (applied by no survivor): push",
                "also drops entries 5 to 6, which are purged and may not be listed"
            ]
        );
    }
}
