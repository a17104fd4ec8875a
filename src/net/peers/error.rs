//! The error type for calls to other nodes.

use crate::model::oci::Digest;
use crate::model::topology::NodeId;

/// A failed call to a peer. The variant shows whether the call may have taken effect.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The request was not sent: the address is unknown or no connection could be made.
    #[error("{peer} is unreachable: {1}", peer = describe(.0))]
    Unreachable(NodeId, String),
    /// The outcome is unknown: the call timed out or the connection broke.
    #[error("{peer} did not respond: {1}", peer = describe(.0))]
    Unclear(NodeId, String),
    /// The peer rejected the request.
    #[error("{peer} rejected the request: {1}", peer = describe(.0))]
    Refused(NodeId, String),
    /// The peer does not have the blob.
    #[error("peer {0} does not have {1}")]
    NotThere(NodeId, Digest),
}

/// Names a peer. A call by address has the ID 0, and its caller reports the address.
fn describe(node: &NodeId) -> String {
    match node.0 {
        0 => "the peer at that address".to_owned(),
        _ => format!("peer {node}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_an_unknown_id() {
        let text = |id| PeerError::Unclear(NodeId(id), "timed out".to_owned()).to_string();
        assert_eq!(
            text(0),
            "the peer at that address did not respond: timed out"
        );
        assert_eq!(text(1), "peer 0000000000000001 did not respond: timed out");
    }
}
