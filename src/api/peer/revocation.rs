//! Rejects the certificates of nodes that were removed, or whose join was canceled.
//!
//! A certificate stays cryptographically valid until it expires, so a caller that is not a member
//! needs more: a stored join token if the cluster issued its certificate, and otherwise a region
//! name that is not blocked.
//!
//! A node without contact to a quorum may have missed the join of the current leader. It therefore
//! accepts Raft calls from any caller with a valid certificate.

use std::io;

use crate::cluster::enrollment::SignError;
use crate::consensus::Metadata;
use crate::model::topology::NodeId;
use crate::net::certs::PeerCertificate;
use crate::state::View;

const RAFT_PREFIX: &str = "/roadstead.peer.v1.Raft/";
const JOIN_PATH: &str = "/roadstead.peer.v1.Cluster/Join";

/// Returns the reason if `certificate` no longer admits `node`.
fn revocation(
    view: &View,
    node: NodeId,
    certificate: &PeerCertificate,
) -> io::Result<Option<String>> {
    let region = certificate.region.as_str();
    Ok(if view.node(node)?.is_some() {
        None
    } else if certificate.bound.is_some() {
        (!view.has_join_token(node, region)?).then(|| {
            format!(
                "the join token of node {node} was revoked or has expired; create a new one with \
                 `roadstead region add {region}`, and use it with an empty data directory"
            )
        })
    } else {
        view.is_region_blocked(region)?.then(|| {
            format!(
                "region {region} was removed, or its join was canceled; to let it join again, run \
                 `roadstead region add {region}`"
            )
        })
    })
}

/// Checks a call to `path` from a node that is not a member in the local state.
pub(super) async fn check_non_member(
    metadata: &Metadata,
    path: &str,
    node: NodeId,
    certificate: &PeerCertificate,
) -> Result<(), SignError> {
    let view = metadata.view();
    // A node that is joining knows no member yet.
    let is_joining = view.node(metadata.identity().node())?.is_none();
    let may_be_leader = path.starts_with(RAFT_PREFIX) && !metadata.has_recent_quorum();
    // A join must see a revocation that was committed a moment ago.
    let is_admitted = path != JOIN_PATH && revocation(&view, node, certificate)?.is_none();
    if is_joining || may_be_leader || is_admitted {
        return Ok(());
    }
    let read = metadata.read(|view| revocation(view, node, certificate));
    let read = read.await;
    let read = read.map_err(|error| SignError::Unavailable(error.to_string()))?;
    match (read.value, read.staleness) {
        (None, _) => Ok(()),
        (Some(reason), None) => Err(SignError::Refused(reason)),
        (Some(_), Some(_)) => Err(SignError::Unavailable(
            "this node cannot verify the caller because it cannot reach the leader".to_owned(),
        )),
    }
}
