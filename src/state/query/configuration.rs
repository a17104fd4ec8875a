//! Queries for declarative configuration: the objects that it manages, and dry runs.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    /// Returns whether `ApplyConfiguration` created the object that is stored at `key`.
    pub(crate) fn is_managed(&self, key: &[u8]) -> io::Result<bool> {
        Ok(self.tree.get(&keys::managed(key))?.is_some())
    }

    /// Returns the reason why `command` would be refused, with the position of the step at fault.
    pub(crate) fn check_configuration(
        &self,
        command: &pb::ApplyConfiguration,
    ) -> io::Result<Option<(Option<usize>, String)>> {
        let refusal = self.dry_run(|apply| apply.run_configuration_steps(command))?;
        Ok(refusal.map(|(position, refusal)| (position, refusal.shown().message)))
    }
}
