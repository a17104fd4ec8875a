//! Errors that prevent a node from starting or running, each with a next step for the operator.
//!
//! A variant named `Other…` means that something belongs to a different region, node, role or
//! location than this node's.

use std::io;
use std::path::PathBuf;

use crate::blobs;
use crate::cluster::membership::JoinError;
use crate::consensus;
use crate::consensus::membership::identity::IdentityError;
use crate::db::kv;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::net::certs::{FileError, TokenInvalid};
use crate::net::server::ListenError;
use crate::node::config::Config;
use crate::node::remedy;
use crate::state::keyring::KeyError;

/// A fatal node error.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("failed to access data directory {path}")]
    DataDir {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the data directory {path} is in use by another process")]
    InUse { path: PathBuf },
    #[error(transparent)]
    Store(#[from] kv::OpenError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("failed to create the peer client")]
    Peers(#[from] reqwest::Error),
    #[error(transparent)]
    Metadata(#[from] consensus::StartError),
    #[error(transparent)]
    Blobs(#[from] blobs::OpenError),
    #[error("failed to create the client for arbiter.store")]
    Arbiter(#[source] io::Error),
    #[error("failed to bootstrap a new cluster")]
    Bootstrap(#[source] consensus::Error),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Certificate(#[from] FileError),
    #[error("failed to set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error(
        "the certificate in {path} is for region {found}, but this node is in region {expected}"
    )]
    OtherCertificate {
        found: RegionName,
        expected: RegionName,
        path: PathBuf,
    },
    #[error(
        "this node has no peer certificate, but its peer listener is reachable from other machines"
    )]
    NoCertificate,
    #[error(
        "the certificate in {path} is for node {found}, but this data directory belongs to node {expected}"
    )]
    OtherNode {
        path: PathBuf,
        found: NodeId,
        expected: NodeId,
    },
    /// The certificate is from another lineage, that is, from before or after a restore or
    /// recovery of the cluster.
    #[error(
        "the certificate in {path} is for lineage {found}, but this node has lineage {expected}"
    )]
    OtherLineage {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error("the join token is for a {found}, but this node is configured as a {expected}")]
    OtherRole { found: Role, expected: Role },
    #[error(transparent)]
    Token(#[from] TokenInvalid),
    #[error("the join token is for region {found}, but this node is in region {expected}")]
    OtherToken {
        found: RegionName,
        expected: RegionName,
    },
    #[error("this node is not in a cluster, and neither cluster.bootstrap nor cluster.join is set")]
    Outside,
    #[error(
        "cannot bootstrap a new cluster on this empty node because a cluster already exists: \
         {who}"
    )]
    /// `who` describes the peer that revealed the existing cluster.
    ClusterExists { region: RegionName, who: String },
    /// The key file is unusable.
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("failed to save the generated secrets key")]
    SaveKey(#[source] FileError),
    /// Holds each problem with its remedies.
    #[error("{}", .0.join("\n"))]
    Unsafe(Vec<String>),
    #[error("failed to read this node's local state")]
    State(#[source] io::Error),
    #[error("failed to open the audit log in DATA_DIR/audit")]
    Audit(#[source] io::Error),
    #[error("failed to start serving on a listener")]
    Serve(#[source] io::Error),
}

impl NodeError {
    /// Returns the suggested next step for the operator.
    pub(crate) fn next_step(&self) -> &'static str {
        match self {
            NodeError::DataDir { .. }
            | NodeError::Audit(_)
            | NodeError::SaveKey(_)
            | NodeError::Blobs(blobs::OpenError::Io { .. })
            | NodeError::Identity(IdentityError::Io(_)) => {
                "check that the directory is on a working disk with free space and is owned by the \
                 user running Roadstead"
            }
            NodeError::Arbiter(_) => {
                "check arbiter.store, arbiter.endpoint, arbiter.ca and the credentials in the environment"
            }
            NodeError::Blobs(blobs::OpenError::Bucket { .. }) => {
                "check blobs.store and blobs.endpoint, and that the credentials in the environment \
                 can list, read, write and delete objects; this node's log shows each attempt"
            }
            NodeError::Blobs(blobs::OpenError::OtherCluster(_)) => {
                "if this node has lost its metadata, keep those blobs and run `roadstead backup restore`, as described in docs/operate/backup-and-restore.md; for a new cluster, use an empty directory or an unused prefix"
            }
            NodeError::Blobs(blobs::OpenError::PrefixInUse { .. }) => {
                "give this cluster its own prefix for each region in blobs.store; only if this node replaces the prefix's owner, \
                 and that owner is permanently stopped, start once with `adopt_blobs = true` under [node] (`--adopt-blobs`)"
            }
            NodeError::Blobs(blobs::OpenError::OwnerIsLive { .. }) => {
                "set blobs.store to an unused prefix, or stop and remove the prefix's owner first"
            }
            NodeError::Blobs(
                blobs::OpenError::NoBucket
                | blobs::OpenError::Unused(_)
                | blobs::OpenError::StandbyPrefix { .. },
            ) => "set blobs.store to the bucket and prefix of the region's first node",
            NodeError::Blobs(blobs::OpenError::OtherPlace { .. }) => {
                "set blobs.store to the current location of the blobs"
            }
            NodeError::InUse { .. } | NodeError::Store(kv::OpenError::Busy { .. }) => {
                "stop the process that uses the data directory; two nodes cannot share one"
            }
            NodeError::Store(kv::OpenError::Damaged { .. })
            | NodeError::Metadata(consensus::StartError::Kv(kv::OpenError::Damaged { .. })) => {
                "rejoin as a new node: move the data directory aside, then start with an empty one \
                 and `--join HOST:PORT` of a healthy peer; the data is copied from the other \
                 regions, but keep the old directory until the node is healthy"
            }
            NodeError::Identity(IdentityError::Removed { .. }) => {
                "follow \"Rejoin a removed region\" in docs/operate/regions.md"
            }
            NodeError::Identity(_) | NodeError::Blobs(_) => {
                "use this node's own data directory, or an empty one for a new node"
            }
            NodeError::Unsafe(_) => "correct the configuration, and start the node again",
            NodeError::Listen(_) => {
                "choose a free address on this machine, or stop the process that is using this one"
            }
            NodeError::Bootstrap(_) | NodeError::Outside => {
                "create a cluster with an empty data directory and `--bootstrap`, or join one with \
                 `--join HOST:PORT`"
            }
            NodeError::ClusterExists { .. } => {
                "to join that cluster, drop `--bootstrap` and start this node with `--join HOST:PORT` \
                 and the token that `roadstead region add REGION` prints in another region; if \
                 this node was a member and has lost its data, run `roadstead region replace \
                 REGION` there instead; to create a new cluster anyway, pass `--force-new-cluster`"
            }
            NodeError::Certificate(_) | NodeError::OtherCertificate { .. } => {
                "inspect certificates with `roadstead certs check`, or issue one with `roadstead \
                 certs issue --region REGION`"
            }
            NodeError::OtherNode { .. } => {
                "move DATA_DIR/peer aside, because it belongs to an earlier node; then start this \
                 node with a `--join-token` from `roadstead region add`, or from `roadstead region \
                 add-node` for a standby"
            }
            NodeError::NoCertificate => {
                "set peer.ca, peer.cert and peer.key, or restore DATA_DIR/peer"
            }
            NodeError::OtherRole {
                expected: Role::Standby,
                ..
            } => {
                "create a standby token with `roadstead region add-node REGION`, or start the node \
                 with the `--role` that the token was issued for"
            }
            NodeError::OtherRole { .. } => {
                "start the node with the `--role` that the token was issued for, or create another \
                 token with `roadstead region add REGION --role ROLE`"
            }
            NodeError::Token(_) | NodeError::OtherToken { .. } => {
                "run `roadstead region add REGION` on a cluster node to get a token for this region, \
                 or `roadstead region add-node REGION` for a standby"
            }
            NodeError::Join(JoinError::MissingKey(_)) => {
                "compare the keys with `roadstead secrets status` on a cluster node"
            }
            NodeError::Join(_) => {
                "run `roadstead status` on a cluster node to list the regions; each region joins \
                 once and needs a unique name"
            }
            _ => "check this node's log",
        }
    }

    /// Like [`Self::next_step`], with the complete commands for the node of `config`.
    pub(crate) fn next_step_for(&self, config: &Config) -> String {
        let region = config.region.as_ref().map_or("REGION", RegionName::as_str);
        let (steps, dir) = (
            consensus::replacement_steps(region, &config.data_dir),
            config.data_dir.display(),
        );
        match self {
            NodeError::Store(kv::OpenError::Damaged { .. })
            | NodeError::Metadata(consensus::StartError::Kv(kv::OpenError::Damaged { .. })) => {
                format!(
                    "{steps}; if this is the only node, run `sudo roadstead recover salvage --data-dir '{dir}'`"
                )
            }
            NodeError::Identity(IdentityError::Removed { .. }) => {
                remedy::load(&config.data_dir).unwrap_or_else(|| self.next_step().to_owned())
            }
            // The cluster's CA signs any key of a member.
            NodeError::Certificate(error)
                if config.peer_tls.is_none()
                    && error.path().starts_with(config.data_dir.join("peer"))
                    && config.data_dir.join("peer/key.pem").exists() =>
            {
                format!(
                    "if the key is corrupt, run `sudo mv '{dir}/peer/key.pem' '{dir}/peer/key.damaged'`, and start the node again; otherwise, {}",
                    self.next_step()
                )
            }
            _ => self.next_step().to_owned(),
        }
    }

    /// Returns the cause if it is the key file or a missing key.
    pub(crate) fn key_error(&self) -> Option<&KeyError> {
        match self {
            NodeError::Key(error) | NodeError::Metadata(consensus::StartError::Key(error)) => {
                Some(error)
            }
            _ => None,
        }
    }

    /// Returns whether the node has found damage that its next start may repair.
    pub(crate) fn needs_restart(&self) -> bool {
        matches!(self, NodeError::Store(kv::OpenError::Index { .. }))
    }

    /// Returns whether the error lasts until an operator acts, so that a restart is useless.
    pub fn is_refusal(&self) -> bool {
        if let NodeError::Listen(error) = self {
            return !error.may_be_temporary();
        }
        let mut causes =
            std::iter::successors(Some::<&dyn std::error::Error>(self), |it| it.source());
        causes.any(|it| {
            it.downcast_ref::<io::Error>()
                .is_some_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
        }) || matches!(
            self,
            NodeError::InUse { .. }
                | NodeError::Store(kv::OpenError::Damaged { .. })
                | NodeError::Metadata(
                    consensus::StartError::Kv(kv::OpenError::Damaged { .. })
                        | consensus::StartError::TooOld { .. }
                )
                | NodeError::Identity(
                    IdentityError::OtherRegion { .. } | IdentityError::Removed { .. },
                )
                | NodeError::Outside
                | NodeError::Unsafe(_)
                | NodeError::ClusterExists { .. }
                | NodeError::Certificate(_)
                | NodeError::OtherCertificate { .. }
                | NodeError::NoCertificate
                | NodeError::Token(_)
                | NodeError::OtherToken { .. }
                | NodeError::OtherNode { .. }
                | NodeError::OtherLineage { .. }
                | NodeError::OtherRole { .. }
                | NodeError::Join(JoinError::Refused(_) | JoinError::MissingKey(_))
                | NodeError::Blobs(
                    blobs::OpenError::OtherNode { .. }
                        | blobs::OpenError::OtherPlace { .. }
                        | blobs::OpenError::PrefixInUse { .. }
                        | blobs::OpenError::OtherCluster(_)
                        | blobs::OpenError::OwnerIsLive { .. }
                        | blobs::OpenError::StandbyPrefix { .. }
                        | blobs::OpenError::NoBucket
                        | blobs::OpenError::Unused(_),
                )
        )
    }
}
