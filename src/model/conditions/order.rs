//! The order in which conditions are listed.

use crate::model::conditions::codes;
use crate::model::conditions::condition::Condition;

/// Sorts `conditions` by severity and then in the order of their codes, and merges those that
/// several nodes report in the same words.
pub(crate) fn normalize(conditions: &mut Vec<Condition>) {
    // The code of a later release comes last.
    let order = |code: &str| {
        codes::all()
            .position(|it| it.name == code)
            .unwrap_or(usize::MAX)
    };
    conditions.sort_by_cached_key(|it| (it.severity, order(&it.code)));
    let mut merged: Vec<Condition> = Vec::new();
    for condition in conditions.drain(..) {
        let mut same_code = merged
            .iter_mut()
            .rev()
            .take_while(|it| it.code == condition.code);
        match same_code.find(|it| it.message == condition.message) {
            Some(first) => {
                first.nodes = first
                    .nodes
                    .take()
                    .zip(condition.nodes)
                    .map(|(a, b)| &a | &b);
            }
            None => merged.push(condition),
        }
    }
    *conditions = merged;
}
