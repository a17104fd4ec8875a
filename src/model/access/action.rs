//! The repository actions that a registry request is authorized for.

use crate::model::access::effect::Effect;
use crate::model::access::rights::Rights;

/// The kind of access that a request needs. Whether a push creates or moves a tag is known only
/// when the state machine applies it, so that finer check happens there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Pull,
    Push,
    Delete,
}

impl Action {
    /// Returns the permissions that allow this action. The caller needs at least one of them.
    pub fn rights(self) -> Rights {
        match self {
            Action::Pull => Rights::PULL,
            Action::Push => Effect::AddManifest.permission(),
            Action::Delete => Effect::Delete.permission(),
        }
    }

    /// Returns the scope actions for a `WWW-Authenticate` challenge. A push also needs `pull`,
    /// because clients check which blobs already exist.
    pub(crate) fn scope_actions(self) -> &'static str {
        match self {
            Action::Pull => "pull",
            Action::Push => "pull,push",
            Action::Delete => "delete",
        }
    }
}
