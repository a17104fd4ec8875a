//! The ownership marker of a bucket prefix (`PREFIX/node`), and the rule for claiming it. This
//! module performs no I/O.
//!
//! The marker is an object that names the one node that may delete from the prefix. A process
//! claims the prefix by writing its own marker, and renews its lease by rewriting it. A claim
//! (`BucketClaim`) identifies a marker by its writer and generation. The replicated state covers a
//! marker if it has a claim by the same writer with at least that generation.
//!
//! A node records each marker in the replicated state before it writes the marker (A27). A marker
//! that the state does not cover was therefore written by another cluster, or by the cluster that
//! this one was copied from. A crash or a lost response between the two writes leaves the previous
//! marker, which the state still covers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::fault::Fault;
use crate::model::proto::state::v1::BucketClaim;
use crate::model::topology::NodeId;

/// The content of the object that names a prefix's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::blobs) enum Marker {
    /// The format below cluster version 13: only the ID under which the replicas are recorded.
    Legacy(NodeId),
    /// The format since cluster version 13, which supports leases.
    Fenced(Owner),
    /// Content that this release cannot parse.
    Unrecognized,
}

/// The content of a marker from cluster version 13, stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::blobs) struct Owner {
    pub cluster: String,
    /// Identifies the history of the cluster's log. A restore or recovery starts a new lineage.
    pub lineage: String,
    pub region: String,
    /// The ID under which the region's replicas are recorded. A failover does not change it.
    #[serde(with = "hex_id")]
    pub store: u64,
    /// A random ID of the process that wrote the marker.
    #[serde(with = "hex_id")]
    pub claim: u64,
    /// Increases with every claim and renewal.
    pub generation: u64,
}

/// Serializes an ID in the hexadecimal form of a node ID.
mod hex_id {
    use serde::{Deserialize, Deserializer, Serializer, de};

    use crate::model::topology::NodeId;

    pub fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&NodeId(*id))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let id = String::deserialize(deserializer)?.parse::<NodeId>();
        id.map(|id| id.0).map_err(de::Error::custom)
    }
}

impl Marker {
    pub fn parse(bytes: &[u8]) -> Marker {
        match String::from_utf8_lossy(bytes).trim().parse() {
            Ok(store) => Marker::Legacy(store),
            Err(_) => serde_json::from_slice(bytes).map_or(Marker::Unrecognized, Marker::Fenced),
        }
    }

    pub fn encode(&self) -> Bytes {
        let text = match self {
            Marker::Legacy(store) => store.to_string(),
            Marker::Fenced(owner) => serde_json::to_string(owner).expect("strings and numbers"),
            Marker::Unrecognized => String::new(),
        };
        format!("{text}\n").into()
    }

    pub fn store(&self) -> Option<NodeId> {
        match self {
            Marker::Legacy(store) => Some(*store),
            Marker::Fenced(owner) => Some(NodeId(owner.store)),
            Marker::Unrecognized => None,
        }
    }

    /// Returns the value that identifies this marker in the replicated state.
    pub fn claim(&self) -> BucketClaim {
        let (id, generation) = match self {
            Marker::Legacy(store) => (store.0, 0),
            Marker::Fenced(owner) => (owner.claim, owner.generation),
            Marker::Unrecognized => (0, 0),
        };
        BucketClaim { id, generation }
    }

    /// Names the marker's writer for an error message.
    pub fn writer(&self) -> String {
        match self {
            Marker::Legacy(store) => format!("node {store}"),
            Marker::Fenced(owner) => format!(
                "region {} (cluster {:.8}, lineage {:.8})",
                owner.region, owner.cluster, owner.lineage
            ),
            Marker::Unrecognized => "an unknown program or release".to_owned(),
        }
    }
}

/// What a region's active node knows when it evaluates the marker.
#[derive(Clone, Copy)]
pub(in crate::blobs) struct ClaimInputs<'a> {
    pub marker: Option<&'a Marker>,
    /// The ID under which this region's replicas are recorded.
    pub store: NodeId,
    /// The claim ID of this process.
    pub claim_id: u64,
    /// The replicated state names this prefix as the region's location.
    pub is_location_recorded: bool,
    /// The region's claims in the replicated state, as read after the marker.
    pub claims: &'a [BucketClaim],
    /// The marker names another region that is a member of this cluster.
    pub names_other_member: bool,
    /// This node created the marker, or an operator asked it to adopt or reclaim this exact marker.
    pub may_replace: bool,
    /// The marker has not changed for a full lease.
    pub is_unchanged_for_lease: bool,
}

/// The action that a node takes after reading the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// This process owns the prefix, and may extend its lease.
    Renew,
    /// This process may replace the marker with its own.
    Claim,
    /// The previous owner's lease may still be running.
    Wait,
    /// Another node or cluster owns the prefix.
    Conflict,
}

/// Decides whether this process may renew or claim the prefix.
pub(super) fn decide(evidence: &ClaimInputs) -> Decision {
    let after_watch = if evidence.is_unchanged_for_lease {
        Decision::Claim
    } else {
        Decision::Wait
    };
    let Some(marker) = evidence.marker else {
        return after_watch;
    };
    let seen = marker.claim();
    let covers = |claim: &BucketClaim| {
        claim.id == seen.id
            && (claim.generation >= seen.generation || Fault::ClaimsAdvancedMarkers.is_injected())
    };
    let is_recorded = evidence.claims.iter().any(covers);
    let is_own_legacy = *marker == Marker::Legacy(evidence.store);
    // After the migration, a legacy marker comes from a copy of this cluster below version 13.
    let needs_migration = is_own_legacy && !evidence.is_location_recorded;
    if evidence.names_other_member {
        Decision::Conflict
    } else if is_recorded && seen.id == evidence.claim_id {
        Decision::Renew
    } else if is_recorded || needs_migration || evidence.may_replace {
        after_watch
    } else {
        Decision::Conflict
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Claim, Conflict, Renew, Wait};
    use super::*;

    fn fenced(claim: u64, generation: u64) -> Marker {
        Marker::Fenced(Owner {
            cluster: "c".to_owned(),
            lineage: "l".to_owned(),
            region: "r1".to_owned(),
            store: 1,
            claim,
            generation,
        })
    }

    #[test]
    fn both_formats_are_stable() {
        let json = r#"{"cluster":"c","lineage":"l","region":"r1","store":"0000000000000001","claim":"00000000000000ff","generation":7}"#;
        for (marker, text) in [
            (Marker::Legacy(NodeId(0xab)), "00000000000000ab"),
            (fenced(0xff, 7), json),
        ] {
            assert_eq!(marker.encode(), format!("{text}\n"));
            assert_eq!(Marker::parse(&marker.encode()), marker);
        }
        for invalid in [&b""[..], b"ab", b"{}", b"\xff", b"<html>"] {
            assert_eq!(Marker::parse(invalid), Marker::Unrecognized);
        }
    }

    #[test]
    fn claims_only_recorded_markers() {
        type Change = fn(&mut ClaimInputs);
        let same: Change = |_| {};
        let replace: Change = |e| e.may_replace = true;
        let member: Change = |e| (e.may_replace, e.names_other_member) = (true, true);
        let unmigrated: Change = |e| (e.claims, e.is_location_recorded) = (&[], false);
        let (own, other) = (Marker::Legacy(NodeId(1)), Marker::Legacy(NodeId(2)));
        // This process has claim 20, and an earlier one had claim 10.
        let claims = [(20, 9), (10, 5)].map(|(id, generation)| BucketClaim { id, generation });
        // The decisions before and after the watch.
        #[rustfmt::skip]
        let cases = [
            ("own marker", Some(fenced(20, 9)), same, [Renew, Renew]),
            ("own write was lost", Some(fenced(20, 8)), same, [Renew, Renew]),
            ("restart or failover", Some(fenced(10, 5)), same, [Wait, Claim]),
            ("crash before the write", Some(fenced(10, 4)), same, [Wait, Claim]),
            ("no marker", None, same, [Wait, Claim]),
            ("the original renewed", Some(fenced(10, 6)), same, [Conflict, Conflict]),
            ("memory snapshot", Some(fenced(20, 10)), same, [Conflict, Conflict]),
            ("a copy claimed first", Some(fenced(30, 1)), same, [Conflict, Conflict]),
            ("reclaim", Some(fenced(30, 1)), replace, [Wait, Claim]),
            ("adopting from a member", Some(fenced(30, 1)), member, [Conflict, Conflict]),
            ("unrecognized", Some(Marker::Unrecognized), same, [Conflict, Conflict]),
            ("migration", Some(own.clone()), unmigrated, [Wait, Claim]),
            ("legacy after migration", Some(own), same, [Conflict, Conflict]),
            ("adopted before the migration", Some(other), unmigrated, [Conflict, Conflict]),
            ("copy from before the migration", Some(fenced(10, 1)), unmigrated, [Conflict, Conflict]),
        ];
        for (name, marker, change, expected) in cases {
            let decisions = [false, true].map(|is_unchanged_for_lease| {
                let mut evidence = ClaimInputs {
                    marker: marker.as_ref(),
                    store: NodeId(1),
                    claim_id: 20,
                    is_location_recorded: true,
                    claims: &claims,
                    names_other_member: false,
                    may_replace: false,
                    is_unchanged_for_lease,
                };
                change(&mut evidence);
                decide(&evidence)
            });
            assert_eq!(decisions, expected, "{name}");
        }
    }
}
