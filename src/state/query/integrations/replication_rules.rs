//! Reads replication rules, which are imports and exports that the cluster runs on a schedule.

use std::io;

use crate::model::proto::state::v1::ReplicationRuleRecord;
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    /// Returns all rules with their names, sorted by name.
    pub(crate) fn replication_rules(&self) -> io::Result<Vec<(String, ReplicationRuleRecord)>> {
        let records = self.records(keys::REPLICATION_RULES)?.into_iter();
        let decrypt = |(name, rule): (String, _)| {
            let rule = self.decrypted(keys::REPLICATION_RULES, &name, rule);
            (name, rule)
        };
        Ok(records.map(decrypt).collect())
    }

    pub(crate) fn replication_rule(&self, name: &str) -> io::Result<Option<ReplicationRuleRecord>> {
        let rule = self.get(keys::replication_rule(name))?;
        Ok(self.decrypted(keys::REPLICATION_RULES, name, rule))
    }
}
