//! Decides whether an import from or an export to another registry may move a tag. The server
//! reports the tag's digest and history in a [`SyncState`], and the CLI makes the decision.

mod decision;
mod endpoints;
mod rule_name;
mod state;

pub use decision::{Action, Comparison, Direction};
pub(crate) use endpoints::{
    GetSyncState, ImageDetails, PeerQuery, RecordSync, SyncResponse, SyncedDigest,
};
pub use rule_name::check_rule_name;
pub use state::{Origin, SyncState, peer_name};
