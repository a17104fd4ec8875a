//! Evaluates the state machine's rules for a *retag*, a push of a manifest that its repository
//! already has, against the applied state (A36).

use std::io;

use crate::state::machine::Retag;
use crate::state::query::view::View;

impl View {
    /// Returns whether the retag may be committed before the peers have issued their receipts.
    pub(crate) fn may_apply_retag(&self, retag: &Retag) -> io::Result<bool> {
        self.dry_run(|apply| apply.may_apply_retag(retag))
    }

    /// Returns whether the receipts confirm enough recorded replicas to acknowledge the retag.
    pub(crate) fn is_retag_confirmed(&self, retag: &Retag) -> io::Result<bool> {
        self.dry_run(|apply| apply.is_retag_confirmed(retag))
    }
}
