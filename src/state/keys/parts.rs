//! Encodes and parses the parts of keys. Numbers are big-endian, so that keys sort by them.

use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Algorithm, Digest, Reference};
use crate::model::policy::ReplicaRequirements;
use crate::model::topology::NodeId;

/// The length of the longest encoded digest.
const MAX_DIGEST_BYTES: usize = 65;

/// One part of a key.
pub trait Part {
    /// The argument of the function that builds the key.
    type Argument<'a>: Copy;

    /// The notation on the format page, where `{}` stands for the part's name.
    #[cfg(test)]
    const NOTATION: &'static str = "{}";

    /// Returns the number of bytes to reserve, so that building a key allocates once.
    fn capacity(argument: Self::Argument<'_>) -> usize;

    fn push(argument: Self::Argument<'_>, key: &mut Vec<u8>);
}

/// A name and a zero byte, which no name contains.
pub struct Name;

impl Part for Name {
    type Argument<'a> = &'a str;
    #[cfg(test)]
    const NOTATION: &'static str = "{} 0";

    fn capacity(name: &str) -> usize {
        name.len() + 1
    }

    fn push(name: &str, key: &mut Vec<u8>) {
        key.extend_from_slice(name.as_bytes());
        key.push(0);
    }
}

/// A name that ends the key. With the start of a name, the key is a prefix.
pub struct Tail;

impl Part for Tail {
    type Argument<'a> = &'a str;

    fn capacity(name: &str) -> usize {
        name.len()
    }

    fn push(name: &str, key: &mut Vec<u8>) {
        key.extend_from_slice(name.as_bytes());
    }
}

/// Bytes that end the key.
pub struct Binary;

impl Part for Binary {
    type Argument<'a> = &'a [u8];

    fn capacity(bytes: &[u8]) -> usize {
        bytes.len()
    }

    fn push(bytes: &[u8], key: &mut Vec<u8>) {
        key.extend_from_slice(bytes);
    }
}

/// An algorithm byte and the raw hash, so that it needs no terminator.
impl Part for Digest {
    type Argument<'a> = &'a Digest;
    #[cfg(test)]
    const NOTATION: &'static str = "digest({})";

    fn capacity(digest: &Digest) -> usize {
        1 + digest.algorithm().hex_len() / 2
    }

    fn push(digest: &Digest, key: &mut Vec<u8>) {
        key.push(match digest.algorithm() {
            Algorithm::Sha256 => 1,
            Algorithm::Sha512 => 2,
        });
        key.extend(digest.raw_bytes());
    }
}

/// A tag or a digest that ends the key. No tag starts with an algorithm byte.
impl Part for Reference {
    type Argument<'a> = &'a Reference;

    fn capacity(_: &Reference) -> usize {
        MAX_DIGEST_BYTES
    }

    fn push(reference: &Reference, key: &mut Vec<u8>) {
        match reference {
            Reference::Tag(tag) => Tail::push(tag.as_str(), key),
            Reference::Digest(digest) => Digest::push(digest, key),
        }
    }
}

impl Part for u64 {
    type Argument<'a> = u64;
    #[cfg(test)]
    const NOTATION: &'static str = "u64({})";

    fn capacity(_: u64) -> usize {
        size_of::<u64>()
    }

    fn push(number: u64, key: &mut Vec<u8>) {
        key.extend_from_slice(&number.to_be_bytes());
    }
}

impl Part for NodeId {
    type Argument<'a> = NodeId;
    #[cfg(test)]
    const NOTATION: &'static str = "u64({})";

    fn capacity(node: NodeId) -> usize {
        u64::capacity(node.0)
    }

    fn push(node: NodeId, key: &mut Vec<u8>) {
        u64::push(node.0, key);
    }
}

/// Sorted node IDs.
pub struct Nodes;

impl Part for Nodes {
    type Argument<'a> = &'a [NodeId];
    #[cfg(test)]
    const NOTATION: &'static str = "u64({})*";

    fn capacity(nodes: &[NodeId]) -> usize {
        size_of_val(nodes)
    }

    fn push(nodes: &[NodeId], key: &mut Vec<u8>) {
        for node in nodes {
            NodeId::push(*node, key);
        }
    }
}

/// Like [`Nodes`], after their number in two bytes.
pub struct CountedNodes;

impl Part for CountedNodes {
    type Argument<'a> = &'a [NodeId];
    #[cfg(test)]
    const NOTATION: &'static str = "u16(COUNT) u64({})*";

    fn capacity(nodes: &[NodeId]) -> usize {
        size_of::<u16>() + Nodes::capacity(nodes)
    }

    fn push(nodes: &[NodeId], key: &mut Vec<u8>) {
        let count = u16::try_from(nodes.len()).unwrap_or(u16::MAX);
        key.extend_from_slice(&count.to_be_bytes());
        Nodes::push(nodes, key);
    }
}

/// The number of replicas in one byte, which is omitted if no prefix sets `copies`.
pub struct Wanted;

impl Part for Wanted {
    type Argument<'a> = &'a ReplicaRequirements;
    #[cfg(test)]
    const NOTATION: &'static str = "{}?";

    fn capacity(_: &ReplicaRequirements) -> usize {
        1
    }

    fn push(requirements: &ReplicaRequirements, key: &mut Vec<u8>) {
        key.extend(Some(requirements.to_byte()).filter(|byte| *byte != 0));
    }
}

impl Part for ReplicaRequirements {
    type Argument<'a> = &'a ReplicaRequirements;

    fn capacity(_: &ReplicaRequirements) -> usize {
        0
    }

    fn push(requirements: &ReplicaRequirements, key: &mut Vec<u8>) {
        key.extend(requirements.to_bytes());
    }
}

pub(super) fn algorithm_of(byte: u8) -> Option<Algorithm> {
    match byte {
        1 => Some(Algorithm::Sha256),
        2 => Some(Algorithm::Sha512),
        _ => None,
    }
}

/// Returns a digest as it appears in keys.
pub(crate) fn encoded_digest(digest: &Digest) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(Digest::capacity(digest));
    Digest::push(digest, &mut encoded);
    encoded
}

/// Reports a stored key that a `take_…` function could not parse as corruption.
pub(crate) fn valid<T>(parsed: Option<T>) -> io::Result<T> {
    parsed.ok_or_else(|| invalid("malformed key in the state"))
}

/// Parses a digest from the start of `bytes`, and returns it with the remaining bytes.
pub fn take_digest(bytes: &[u8]) -> Option<(Digest, &[u8])> {
    let (kind, rest) = bytes.split_first()?;
    let algorithm = algorithm_of(*kind)?;
    let (raw, rest) = rest.split_at_checked(algorithm.hex_len() / 2)?;
    Some((Digest::from_bytes(algorithm, raw)?, rest))
}

/// Parses a node ID from the start of `bytes`, and returns it with the remaining bytes.
pub fn take_node(bytes: &[u8]) -> Option<(NodeId, &[u8])> {
    let (raw, rest) = bytes.split_first_chunk::<8>()?;
    Some((NodeId(u64::from_be_bytes(*raw)), rest))
}
