//! Reads replication rules, which are imports and exports that the cluster runs on a schedule.

use std::io;

use crate::db::decode::decode;
use crate::model::proto::state::v1::ReplicationRuleRecord;
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    /// Returns all rules with their names, sorted by name.
    pub fn replication_rules(&self) -> io::Result<Vec<(String, ReplicationRuleRecord)>> {
        let prefix = keys::REPLICATION_RULES;
        let stored = self.tree.prefix_page(prefix, None, usize::MAX)?;
        let rules = stored.iter().map(|(key, value)| {
            let name = String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
            Ok((name, decode("replication rule", value)?))
        });
        rules.collect()
    }

    pub fn replication_rule(&self, name: &str) -> io::Result<Option<ReplicationRuleRecord>> {
        self.message(&keys::replication_rule(name))
    }
}
