//! The encryption of the secrets, and each node's keys.

use crate::health::statuses::NodeStatuses;
use crate::health::types::{NodeKeys, Secrets};
use crate::model::proto::state::v1::EncryptionRecord;
use crate::state::query::NodeInfo;

pub fn describe(
    record: Option<&EncryptionRecord>,
    nodes: &[NodeInfo],
    statuses: &NodeStatuses,
) -> Secrets {
    let describe_node = |node: &NodeInfo| {
        let status = statuses.get(&node.id);
        let erased_up_to = status.map_or(0, |status| status.secrets_erased_up_to);
        NodeKeys {
            region: node.region.to_string(),
            node: node.id.to_string(),
            keys: status.map(|status| status.secrets_keys.clone()),
            is_erased: record.is_some_and(|record| erased_up_to >= record.erase_up_to),
        }
    };
    let mut nodes: Vec<NodeKeys> = nodes.iter().map(describe_node).collect();
    nodes.sort_by(|a, b| a.region.cmp(&b.region));
    let key = record.map(|record| record.key_id.clone());
    let previous = record
        .into_iter()
        .flat_map(|record| record.previous_keys.clone());
    Secrets {
        needed_keys: key.iter().cloned().chain(previous).collect(),
        key,
        is_finished: record.is_some_and(|record| record.erase_up_to == 0),
        nodes,
    }
}

pub(super) fn warning(secrets: &Secrets) -> Option<String> {
    let has_keys = |node: &NodeKeys| node.keys.as_ref().is_some_and(|keys| !keys.is_empty());
    let problem = match secrets.key {
        Some(_) if !secrets.is_finished => {
            "nodes may still have copies of the secrets in plain text or under an earlier key"
        }
        None if secrets.nodes.iter().any(has_keys) => {
            "secrets.key_file is set, but the secrets are not encrypted"
        }
        _ => return None,
    };
    Some(format!("{problem}; run `roadstead secrets encrypt`"))
}
