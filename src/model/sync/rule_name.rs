//! Validates the names of replication rules.

use crate::model::validation::check_name;

const MAX_NAME_BYTES: usize = 63;

/// Fails with a message for the user unless `name` can name a replication rule. The state machine
/// stores the message, so its wording must not change.
pub fn check_rule_name(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!(
            "the name of a replication rule must have at most {MAX_NAME_BYTES} characters"
        ));
    }
    check_name(name)
}
