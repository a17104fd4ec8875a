//! Conditions of restores and recoveries.

use std::io;

use crate::model::conditions::{Condition, abridged, codes};
use crate::state::query::View;

pub(super) fn check(view: &View, all: &mut Vec<Condition>) -> io::Result<()> {
    let paused = [
        (
            "replication rules",
            view.rules_paused_by_restore()?,
            "replication set NAME --paused=false",
        ),
        ("webhooks", view.paused_webhooks()?, "webhook resume NAME"),
    ];
    for (kind, names, command) in paused {
        if let Some(names) = abridged(&Vec::from_iter(names.iter().map(String::as_str))) {
            let condition = codes::PAUSED_BY_RESTORE.of_cluster(format!(
                "a restore or recovery has paused these {kind}: {names}; resume each with \
                 `roadstead {command}`"
            ));
            all.push(condition.about(kind.to_owned()));
        }
    }
    Ok(())
}
