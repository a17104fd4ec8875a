//! Types that describe the cluster's topology: regions, nodes, roles and client connections.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::oci::{Algorithm, Digest};
use crate::model::proto::state::v1 as pb;

/// The name of a region: a lowercase DNS label, so that it is valid in host names and headers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionName(Arc<str>);

impl RegionName {
    /// Ranks this region as a place for the replicas of `repository`, lowest first. The order differs
    /// between repositories, which spreads them evenly.
    pub(crate) fn rank_for(&self, repository: &str) -> Digest {
        Digest::of(Algorithm::Sha256, format!("{repository} {self}").as_bytes())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "{0:?} is not a region name: use 1 to 63 of a-z, 0-9 and '-', beginning and ending with a letter or digit"
)]
pub struct RegionNameInvalid(String);

impl FromStr for RegionName {
    type Err = RegionNameInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let bytes = text.as_bytes();
        let is_valid = (1..=63).contains(&bytes.len())
            && bytes.iter().all(|b| alphanumeric(*b) || *b == b'-')
            && alphanumeric(bytes[0])
            && alphanumeric(bytes[bytes.len() - 1]);
        if is_valid {
            Ok(RegionName(text.into()))
        } else {
            Err(RegionNameInvalid(text.to_owned()))
        }
    }
}

/// Identifies a node. It is chosen at random when the data directory is created, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0:?} is not a valid node ID: expected 16 hexadecimal digits")]
pub struct NodeIdInvalid(String);

impl FromStr for NodeId {
    type Err = NodeIdInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `from_str_radix` would also accept a leading sign.
        let is_hex = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let number = is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten();
        number
            .map(NodeId)
            .ok_or_else(|| NodeIdInvalid(text.to_owned()))
    }
}

#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    schemars::JsonSchema,
    clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Votes, stores blobs and serves registry requests.
    Voter,
    /// Stores blobs and serves registry requests, but does not vote.
    Learner,
    /// Votes, but does not store blobs or serve registry requests.
    Witness,
    /// Serves registry requests from its region's bucket, and takes over if the region's active node fails.
    Standby,
}

impl Role {
    pub fn votes(self) -> bool {
        matches!(self, Role::Voter | Role::Witness)
    }

    pub(crate) fn stores_blobs(self) -> bool {
        matches!(self, Role::Voter | Role::Learner)
    }

    pub(crate) fn serves_registry(self) -> bool {
        self != Role::Witness
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Voter => "voter",
            Role::Learner => "learner",
            Role::Witness => "witness",
            Role::Standby => "standby",
        })
    }
}

impl From<Role> for pb::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Voter => pb::Role::Voter,
            Role::Learner => pb::Role::Learner,
            Role::Witness => pb::Role::Witness,
            Role::Standby => pb::Role::Standby,
        }
    }
}

impl From<pb::Role> for Role {
    /// Maps an unknown role to the least trusted one, `Learner`.
    fn from(role: pb::Role) -> Self {
        match role {
            pb::Role::Voter => Role::Voter,
            pb::Role::Witness => Role::Witness,
            pb::Role::Standby => Role::Standby,
            pb::Role::Learner | pb::Role::Unspecified => Role::Learner,
        }
    }
}

/// When a node transfers a blob as a delta against a similar blob, instead of in full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeltaMode {
    /// For background transfers, and for a waiting client only if the link is slow.
    #[default]
    Auto,
    /// Whenever a delta saves bytes.
    Always,
    /// Never. The node neither sends nor accepts deltas.
    Off,
}

/// A request extension that holds the remote address of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client(pub SocketAddr);

/// A request extension that replaces [`Client`] on the admin socket in the node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminSocket;

/// A request extension that marks requests received over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Secure;

/// The region, address and role of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub region: RegionName,
    /// The `host:port` of the node's peer listener.
    pub peer: String,
    pub role: Role,
}

impl Default for Node {
    /// Returns a placeholder for an unknown member, which does not vote and is unreachable.
    fn default() -> Self {
        Node {
            region: RegionName("unknown".into()),
            peer: String::new(),
            role: Role::Learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_names_are_dns_labels() {
        for good in ["r1", "eu-west", "a", &"x".repeat(63)] {
            assert_eq!(good.parse::<RegionName>().expect(good).as_str(), good);
        }
        for bad in ["", "-a", "a-", "EU", "a_b", "a.b", &"x".repeat(64)] {
            assert!(bad.parse::<RegionName>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn node_ids_are_sixteen_hex_digits() {
        let id = NodeId(0xab);
        assert_eq!(id.to_string(), "00000000000000ab");
        assert_eq!(id.to_string().parse::<NodeId>(), Ok(id));
        for bad in ["", "ab", "+0000000000000ab", "00000000000000é"] {
            assert!(bad.parse::<NodeId>().is_err(), "{bad:?}");
        }
    }
}
