//! Builds and parses the keys whose table or parts are computed from other values.

use sha2::{Digest, Sha256};

use crate::model::oci::ImageName;
use crate::model::policy::ReplicaRequirements;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::keys::codec::{Number, Proto};
use crate::state::keys::parts::take_node;
use crate::state::keys::table::Key;
use crate::state::keys::tables::{
    EVENTS, PLACEMENTS, PLACEMENTS_WITHIN, REPOSITORY_MANIFESTS, hashed_sightings, reported_image,
    restricted_placement, unrestricted_placement,
};

/// Returns the key of a placement record. `nodes` must be sorted.
pub fn placement(
    nodes: &[NodeId],
    requirements: &ReplicaRequirements,
) -> Key<Proto<pb::PlacementRecord>> {
    if requirements.has_regions() {
        restricted_placement(nodes, requirements)
    } else {
        unrestricted_placement(nodes, requirements)
    }
}

/// Parses a key that was built with [`placement`].
pub(crate) fn take_placement(key: &[u8]) -> Option<(Vec<NodeId>, ReplicaRequirements)> {
    let mut nodes = Vec::new();
    if let Some(mut rest) = key.strip_prefix(PLACEMENTS.prefix()) {
        while let Some((node, tail)) = take_node(rest) {
            nodes.push(node);
            rest = tail;
        }
        let requirements = ReplicaRequirements::from_byte(rest.first().copied().unwrap_or(0));
        return Some((nodes, requirements));
    }
    let (count, mut rest) = key
        .strip_prefix(PLACEMENTS_WITHIN.prefix())?
        .split_first_chunk()?;
    for _ in 0..u16::from_be_bytes(*count) {
        let (node, tail) = take_node(rest)?;
        nodes.push(node);
        rest = tail;
    }
    Some((nodes, ReplicaRequirements::from_bytes(rest)?))
}

/// Returns two key prefixes in key order: the manifests of the repository `prefix` itself, and
/// those of the repositories below it.
pub(crate) fn manifests_under(prefix: &str) -> [Key<Proto<pb::RepositoryManifestRecord>>; 2] {
    [0, b'/'].map(|end| {
        REPOSITORY_MANIFESTS
            .key(prefix.as_bytes())
            .followed_by(&[end])
    })
}

/// Returns the key of `image` in the report `name`.
pub(crate) fn report_entry(name: &str, image: &ImageName) -> Key<Number<Option<u64>>> {
    reported_image(name, image.repository.as_str(), &image.reference)
}

/// Returns the key of the sightings under a tag or digest. The hash spreads the keys evenly, so that
/// the neighbors of a key are a fair sample to check for expiry.
pub(crate) fn sightings(repository: &str, reference: &str) -> Key<Proto<pb::SightingsRecord>> {
    hashed_sightings(&Sha256::digest(format!("{repository} {reference}")))
}

/// Returns the number in the key of an event.
pub(crate) fn take_event(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(EVENTS.prefix())?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}
