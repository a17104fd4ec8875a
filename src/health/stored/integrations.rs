//! Conditions of webhooks and replication rules.

use std::io;

use crate::model::conditions::{Condition, codes};
use crate::state::query::View;

pub(super) fn check(view: &View, all: &mut Vec<Condition>) -> io::Result<()> {
    if view.has_safe_defaults()? {
        return Ok(());
    }
    for webhook in view.webhooks()? {
        if webhook.repeats_pushes_by_default() {
            let message = format!(
                "webhook {} gets `whole` events that look like late pushes, so a deployer can roll \
                 back; after `upgrade finalize`, it gets only `push` and `delete`; if its receiver \
                 needs `whole`, set its events to `push,delete,whole`",
                webhook.name
            );
            let condition = codes::UNSAFE_UNTIL_FINALIZED.of_cluster(message);
            all.push(condition.about(format!("webhook {}", webhook.name)));
        }
    }
    Ok(())
}
