//! Queries for declarative configuration: the objects that it manages, and dry runs.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::transaction::Pending;
use crate::state::query::view::View;

impl View {
    /// Returns whether `ApplyConfiguration` created the object that is stored at `key`.
    pub(crate) fn is_managed(&self, key: &[u8]) -> io::Result<bool> {
        self.has(keys::managed(key))
    }

    /// Returns the state as it would be after `command`, or else the refusal, with the position of
    /// the step at fault.
    pub(crate) fn after_configuration(
        &self,
        command: &pb::ApplyConfiguration,
    ) -> io::Result<Result<View, (Option<usize>, pb::Refused)>> {
        let before = Pending::new(&self.tree);
        let mut apply = Apply::new(&before, self.applied_index()? + 1);
        Ok(match apply.run_configuration_steps(command)? {
            Some((position, refusal)) => Err((position, refusal.shown())),
            None => Ok(View::with_keyring(
                self.tree.overlaid(apply.tx.finish()?)?,
                self.keyring.clone(),
            )),
        })
    }
}
