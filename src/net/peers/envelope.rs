//! The identity headers that every gRPC call and blob transfer between nodes carries.
//!
//! The receiver checks them before it decodes the message, so a foreign, removed, cloned or
//! outdated process cannot change any state.
//!
//! Besides the node and cluster IDs, they carry two values. The lineage identifies the cluster's
//! history, and changes when the cluster is restored or recovered. The boot number increases with
//! each start of a node, which exposes an earlier process or a clone that is still running.
//!
//! Add no headers here. New data is a field in `proto/peer.proto`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use secrecy::ExposeSecret;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::model::lineage::Standing;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::model::wire::Wire;
use crate::net::certs::JoinToken;
use crate::net::peers::identity::{AdvertisedAddress, Identity};
use crate::util::locks::Locked;
use crate::util::request_id::RequestId;
use crate::util::traces;

/// The peer protocol version. Increment it when the meaning of a message changes.
const PROTOCOL_VERSION: &str = "1";
const PROTOCOL_HEADER: HeaderName = HeaderName::from_static("roadstead-protocol");
const CLUSTER_HEADER: HeaderName = HeaderName::from_static("roadstead-cluster");
const LINEAGE_HEADER: HeaderName = HeaderName::from_static("roadstead-lineage");
const TARGET_HEADER: HeaderName = HeaderName::from_static("roadstead-target");
const FROM_HEADER: HeaderName = HeaderName::from_static("roadstead-from");
const BOOT_HEADER: HeaderName = HeaderName::from_static("roadstead-boot");
/// The caller's advertised address.
const ADDRESS_HEADER: HeaderName = HeaderName::from_static("roadstead-address");
/// The ID of the client request that caused the call, if any.
const REQUEST_HEADER: HeaderName = HeaderName::from_static("roadstead-request");
/// This header and the next two authenticate a joining node, which has no certificate yet.
const TOKEN_HEADER: HeaderName = HeaderName::from_static("roadstead-join-token");
const SECRET_HEADER: HeaderName = HeaderName::from_static("roadstead-join-secret");
const REGION_HEADER: HeaderName = HeaderName::from_static("roadstead-join-region");
/// States that the caller's cluster lists the called address. The value is the caller's encoded
/// [`Standing`]. It is a header, because a call from another lineage is rejected undecoded.
const CLAIM_HEADER: &str = "roadstead-claim-bin";
/// The caller's count of reinstatements, unless it is 0.
const REINSTATED_HEADER: HeaderName = HeaderName::from_static("roadstead-reinstated");
/// Response header that tells the caller that it was removed from the cluster.
pub(crate) const REMOVED_HEADER: &str = "roadstead-removed";
/// The value of [`REMOVED_HEADER`] if a recovery excluded the caller. Otherwise, it is `1`.
pub(crate) const EXCLUDED: &str = "excluded";

/// The reason why a call's identity headers were rejected. `found` is the value that the caller
/// sent, and `me` is this node's own.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Mismatch {
    #[error(
        "protocol mismatch: the caller uses {found:?}, but this node uses {PROTOCOL_VERSION}; upgrade the older node"
    )]
    Protocol { found: String },
    #[error(
        "cluster mismatch: the caller belongs to cluster {found:?}, but this node belongs to {me}"
    )]
    Cluster { found: String, me: String },
    #[error(
        "lineage mismatch: the caller has lineage {found:?}, but this node has {me}; the cluster \
         was recovered without the caller, which must rejoin with a new node ID"
    )]
    Lineage { found: String, me: String },
    #[error("the request is addressed to node {found:?}, but this is node {me}")]
    Target { found: String, me: NodeId },
    #[error("the request is missing a valid node ID and boot number")]
    From,
    #[error("boot {boot} of node {node} is stale: the node has restarted since")]
    Boot { node: NodeId, boot: u64 },
    #[error("this node does not belong to a cluster yet")]
    NotYet,
}

/// Returns the identity headers for a call. `target` is `None` if only the address is known.
pub fn headers(identity: &Identity, target: Option<NodeId>) -> Vec<(HeaderName, HeaderValue)> {
    let mut headers = vec![(PROTOCOL_HEADER, HeaderValue::from_static(PROTOCOL_VERSION))];
    let mut push_header = |name: HeaderName, value: String| {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.push((name, value));
        }
    };
    push_header(FROM_HEADER, identity.node().to_string());
    push_header(BOOT_HEADER, identity.boot().to_string());
    push_header(ADDRESS_HEADER, identity.peer_address().to_owned());
    if let Some(cluster) = identity.cluster() {
        push_header(CLUSTER_HEADER, cluster.cluster_id);
        push_header(LINEAGE_HEADER, cluster.lineage);
    }
    let reinstated = identity.decisions().reinstated;
    if reinstated > 0 {
        push_header(REINSTATED_HEADER, reinstated.to_string());
    }
    if let Some(target) = target {
        push_header(TARGET_HEADER, target.to_string());
    }
    if let Some(request_id) = RequestId::current() {
        push_header(REQUEST_HEADER, request_id.to_string());
        headers.extend(traces::header());
    }
    headers
}

/// The join token that a caller presented, with its secret already hashed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub id: String,
    pub secret_hash: Vec<u8>,
    pub region: String,
}

/// Returns the headers that present a join token. They include the token's cluster and lineage,
/// because a node that has not joined has none of its own.
pub(crate) fn invitation_headers(token: &JoinToken) -> Vec<(HeaderName, HeaderValue)> {
    let pairs = [
        (TOKEN_HEADER, token.id.clone()),
        (SECRET_HEADER, hex::encode(token.secret.expose_secret())),
        (REGION_HEADER, token.region.to_string()),
        (CLUSTER_HEADER, token.cluster_id.clone()),
        (LINEAGE_HEADER, token.lineage.clone()),
    ];
    let pairs = pairs.into_iter().filter_map(|(name, value)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(name == SECRET_HEADER);
        Some((name, value))
    });
    pairs.collect()
}

/// Extracts the presented join token, if any.
pub fn invitation(headers: &HeaderMap) -> Option<Invitation> {
    let id = header_text(headers, &TOKEN_HEADER);
    let secret = hex::decode(header_text(headers, &SECRET_HEADER)).ok()?;
    (!id.is_empty() && !secret.is_empty()).then(|| Invitation {
        id,
        secret_hash: JoinToken::secret_hash(&secret),
        region: header_text(headers, &REGION_HEADER),
    })
}

/// Extracts the caller's advertised address. Release 0.1.0 does not send one.
pub(crate) fn advertised_address(headers: &HeaderMap) -> Option<AdvertisedAddress> {
    let address = header_text(headers, &ADDRESS_HEADER);
    let boot = header_text(headers, &BOOT_HEADER).parse().ok()?;
    (!address.is_empty()).then_some(AdvertisedAddress { boot, address })
}

pub(super) fn add_claim(headers: &mut MetadataMap, own: &Standing) {
    let message: pb::Standing = own.clone().to_wire();
    headers.insert_bin(
        CLAIM_HEADER,
        MetadataValue::from_bytes(&message.encode_to_vec()),
    );
}

/// Returns the standing that [`add_claim`] added, if the call is a claim.
pub(crate) fn claim(headers: &HeaderMap) -> Option<Standing> {
    let headers = MetadataMap::from_headers(headers.clone());
    let bytes = headers.get_bin(CLAIM_HEADER)?.to_bytes().ok()?;
    pb::Standing::decode(bytes).ok().map(Standing::from_wire)
}

pub(crate) fn reinstated(headers: &HeaderMap) -> u64 {
    header_text(headers, &REINSTATED_HEADER)
        .parse()
        .unwrap_or(0)
}

/// Returns the standing of a caller from another lineage. The identity headers take precedence over
/// its `claim`, and only a claim states a quorum.
pub(crate) fn standing(headers: &HeaderMap, claim: Option<Standing>) -> Standing {
    Standing {
        node: header_text(headers, &FROM_HEADER)
            .parse()
            .map_or(0, |node: NodeId| node.0),
        address: header_text(headers, &ADDRESS_HEADER),
        cluster_id: header_text(headers, &CLUSTER_HEADER),
        lineage: header_text(headers, &LINEAGE_HEADER),
        reinstated: reinstated(headers),
        ..claim.unwrap_or_default()
    }
}

/// Extracts the ID of the client request that caused the call.
pub fn request_id(headers: &HeaderMap) -> Option<RequestId> {
    header_text(headers, &REQUEST_HEADER).parse().ok()
}

/// Returns the caller's ID if it addressed this node and cluster but has a different lineage, which
/// means that the cluster was recovered without one of the two.
pub(crate) fn caller_from_other_lineage(
    headers: &HeaderMap,
    identity: &Identity,
) -> Option<NodeId> {
    let cluster = identity.cluster()?;
    let is_target = header_text(headers, &TARGET_HEADER) == identity.node().to_string()
        && header_text(headers, &CLUSTER_HEADER) == cluster.cluster_id;
    let lineage = header_text(headers, &LINEAGE_HEADER);
    let lineage_differs = !lineage.is_empty() && lineage != cluster.lineage;
    if is_target && lineage_differs {
        header_text(headers, &FROM_HEADER).parse().ok()
    } else {
        None
    }
}

/// Validates the identity headers for one listener, and tracks each caller's latest boot number.
#[derive(Default)]
pub struct Guard {
    boots: Mutex<BTreeMap<NodeId, u64>>,
}

impl Guard {
    /// Validates `headers` and returns the caller's ID. `pre_join` marks calls that a node may make
    /// before it knows the cluster.
    pub fn check(
        &self,
        headers: &HeaderMap,
        identity: &Identity,
        pre_join: bool,
    ) -> Result<NodeId, Mismatch> {
        let protocol = header_text(headers, &PROTOCOL_HEADER);
        if protocol != PROTOCOL_VERSION {
            return Err(Mismatch::Protocol { found: protocol });
        }
        self.check_destination(headers, identity, pre_join)?;
        let node: NodeId = header_text(headers, &FROM_HEADER)
            .parse()
            .map_err(|_| Mismatch::From)?;
        let boot: u64 = header_text(headers, &BOOT_HEADER)
            .parse()
            .map_err(|_| Mismatch::From)?;
        if !pre_join {
            let mut boots = self.boots.locked();
            let latest = boots.entry(node).or_default();
            if boot < *latest {
                return Err(Mismatch::Boot { node, boot });
            }
            *latest = boot;
        }
        Ok(node)
    }

    /// Checks the cluster, lineage and target node. A pre-join call may omit these headers, but any
    /// that it sends must match.
    fn check_destination(
        &self,
        headers: &HeaderMap,
        identity: &Identity,
        pre_join: bool,
    ) -> Result<(), Mismatch> {
        let mismatch = |name: &HeaderName, expected: &str| {
            let found = header_text(headers, name);
            let is_omitted = pre_join && found.is_empty();
            (!is_omitted && found != expected).then_some(found)
        };
        match identity.cluster() {
            Some(cluster) => {
                if let Some(found) = mismatch(&CLUSTER_HEADER, &cluster.cluster_id) {
                    let me = cluster.cluster_id;
                    return Err(Mismatch::Cluster { found, me });
                }
                if let Some(found) = mismatch(&LINEAGE_HEADER, &cluster.lineage) {
                    let me = cluster.lineage;
                    return Err(Mismatch::Lineage { found, me });
                }
            }
            None if pre_join => {}
            None => return Err(Mismatch::NotYet),
        }
        let me = identity.node();
        match mismatch(&TARGET_HEADER, &me.to_string()) {
            Some(found) => Err(Mismatch::Target { found, me }),
            None => Ok(()),
        }
    }
}

fn header_text(headers: &HeaderMap, name: &HeaderName) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;
    use crate::net::peers::ClusterIdentity;

    #[test]
    fn claim_cannot_override_the_identity_headers() {
        let sent = sent_headers(&identity(1, 5, "l"), 2);
        assert_eq!(claim(&sent), None);
        let claimed = Standing {
            node: 9,
            lineage: "another".to_owned(),
            has_quorum: true,
            members: 3,
            ..Standing::default()
        };
        let mut sent = MetadataMap::from_headers(sent);
        add_claim(&mut sent, &claimed);
        let sent = sent.into_headers();
        let expected = Standing {
            node: 1,
            cluster_id: "c".to_owned(),
            lineage: "l".to_owned(),
            ..claimed
        };
        assert_eq!(standing(&sent, claim(&sent)), expected);
    }

    /// Returns the identity of a node that has not joined a cluster.
    fn unjoined(node: u64, boot: u64) -> Identity {
        let region = "r1".parse().unwrap();
        Identity::new(NodeId(node), region, Role::Voter, boot, String::new(), None)
    }

    fn identity(node: u64, boot: u64, lineage: &str) -> Identity {
        let identity = unjoined(node, boot);
        identity.set_cluster(ClusterIdentity {
            cluster_id: "c".to_owned(),
            lineage: lineage.to_owned(),
        });
        identity
    }

    fn sent_headers(from: &Identity, to: u64) -> HeaderMap {
        headers(from, Some(NodeId(to))).into_iter().collect()
    }

    #[test]
    fn accepts_only_matching_protocol_lineage_and_target() {
        let (me, guard) = (identity(2, 1, "l"), Guard::default());
        let peer = identity(1, 5, "l");
        let check = |from: &Identity, to| guard.check(&sent_headers(from, to), &me, false);
        assert_eq!(check(&peer, 2), Ok(NodeId(1)));
        assert!(matches!(check(&peer, 3), Err(Mismatch::Target { .. })));
        let other = identity(1, 5, "another");
        assert!(matches!(check(&other, 2), Err(Mismatch::Lineage { .. })));
        let mut foreign = sent_headers(&peer, 2);
        foreign.insert(PROTOCOL_HEADER, HeaderValue::from_static("9"));
        let result = guard.check(&foreign, &me, false);
        assert!(matches!(result, Err(Mismatch::Protocol { .. })));
        let result = guard.check(&HeaderMap::new(), &me, true);
        assert!(matches!(result, Err(Mismatch::Protocol { found }) if found.is_empty()));
    }

    #[test]
    fn joining_node_may_omit_cluster_but_not_name_another() {
        let guard = Guard::default();
        let (me, other_node) = (identity(2, 1, "l"), identity(1, 1, "l"));
        let joining = unjoined(1, 1);
        let check = |from: &Identity, to: Option<NodeId>, receiver: &Identity, pre_join: bool| {
            let sent: HeaderMap = headers(from, to).into_iter().collect();
            guard.check(&sent, receiver, pre_join)
        };
        assert_eq!(check(&joining, None, &me, true), Ok(NodeId(1)));
        assert_eq!(check(&other_node, None, &joining, true), Ok(NodeId(1)));
        let result = check(&joining, None, &me, false);
        assert!(matches!(result, Err(Mismatch::Cluster { .. })));
        let result = check(&identity(1, 1, "another"), None, &me, true);
        assert!(matches!(result, Err(Mismatch::Lineage { .. })));
        let result = check(&other_node, Some(NodeId(9)), &me, true);
        assert!(matches!(result, Err(Mismatch::Target { .. })));
    }

    /// A cluster restored at the old cluster's address has a different node ID, and must not make
    /// the old cluster's nodes stop.
    #[test]
    fn detects_other_lineage_only_when_target_matches() {
        let (me, stale) = (identity(2, 1, "after"), identity(1, 5, "before"));
        let detect = |from: &Identity, to| caller_from_other_lineage(&sent_headers(from, to), &me);
        assert_eq!(detect(&stale, 2), Some(NodeId(1)));
        assert_eq!(detect(&stale, 3), None);
        assert_eq!(detect(&identity(1, 5, "after"), 2), None);
        let mut other_node = sent_headers(&stale, 2);
        other_node.insert(CLUSTER_HEADER, HeaderValue::from_static("another"));
        assert_eq!(caller_from_other_lineage(&other_node, &me), None);
    }

    #[test]
    fn rejects_stale_boot() {
        let (me, guard) = (identity(2, 1, "l"), Guard::default());
        let check = |boot| guard.check(&sent_headers(&identity(1, boot, "l"), 2), &me, false);
        assert!(check(5).is_ok());
        assert!(check(6).is_ok());
        assert!(matches!(check(5), Err(Mismatch::Boot { .. })));
    }
}
