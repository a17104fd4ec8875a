//! Starts a region whose nodes all have the same configuration, as the Pods of a StatefulSet do.
//!
//! A region with a bucket has one active node. The rest are standbys: spare nodes that take over if
//! it fails. In `Config`, `others` holds the addresses from `cluster.join`, and `entrance` says
//! whether the node bootstraps a cluster or joins one.
//!
//! Every node is configured as a standby, and `ROADSTEAD_FIRST_NODE` says how the node at the first
//! address in `cluster.join` creates the region. That node must become a standby instead if it has
//! lost its disk, so it creates the region only if its join token is for a new region or the bucket
//! shows that no region has used the prefix.
//!
//! The setting is not a configuration key because earlier releases reject unknown keys, and a chart
//! can be upgraded before its image.

use std::time::Duration;

use crate::blobs::{Address, Backend, Connected, OpenError, connect};
use crate::consensus::membership::identity;
use crate::db::kv::Kv;
use crate::model::topology::Role;
use crate::net::certs::{FileError, JoinToken};
use crate::node::config::{Config, JoinMode, JoinTokenSource};
use crate::node::error::NodeError;
use crate::util::input_file;

const FIRST_NODE_ENV: &str = "ROADSTEAD_FIRST_NODE";
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// How an empty node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Bootstrap,
    Join(Role),
}

/// Returns the configuration with the role and join mode that this node must use. An empty node
/// waits here until it has a suitable join token and, if the decision depends on it, until the
/// bucket responds.
pub(super) async fn resolve(config: Config, kv: &Kv) -> Result<Config, NodeError> {
    let (Ok(setting), Role::Standby, Some(Backend::Bucket(bucket))) =
        (std::env::var(FIRST_NODE_ENV), config.role, &config.store)
    else {
        return Ok(config);
    };
    let first_node_start = match setting.as_str() {
        "bootstrap" => Start::Bootstrap,
        "voter" => Start::Join(Role::Voter),
        "learner" => Start::Join(Role::Learner),
        _ => {
            tracing::warn!(
                "ignoring {FIRST_NODE_ENV}={setting}; expected bootstrap, voter or learner"
            );
            return Ok(config);
        }
    };
    let is_first = config.others.first() == config.peer_advertise.as_ref();
    let first_node_start = is_first.then_some(first_node_start);
    if identity::has_cluster(kv).map_err(NodeError::State)? {
        // An interrupted bootstrap must resume. A completed one is not repeated.
        let is_founder = identity::is_founder(kv).map_err(NodeError::State)?;
        return Ok(match first_node_start {
            Some(Start::Bootstrap) if is_founder => Config {
                entrance: JoinMode::Bootstrap,
                ..config
            },
            _ => config,
        });
    }
    let start = loop {
        let token = token_role(&config)?;
        let is_unused = match (first_node_start, token) {
            (Some(_), None) => is_unused(bucket).await?,
            _ => Some(false),
        };
        if let Some(is_unused) = is_unused {
            match choose_start(
                first_node_start,
                token,
                config.join_token.is_some(),
                is_unused,
            ) {
                Some(start) => break start,
                None if is_unused => tracing::warn!(
                    "waiting for a join token; create one with `roadstead region add REGION`"
                ),
                None => tracing::warn!(
                    "waiting for a standby join token; create one with `roadstead region add-node REGION`"
                ),
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    Ok(apply_start(config, start))
}

/// Decides how an empty node starts, or returns `None` if it must wait for a join token. `first` is
/// `None` on all nodes but the first.
fn choose_start(
    first_node_start: Option<Start>,
    token_role: Option<Role>,
    needs_token: bool,
    is_bucket_unused: bool,
) -> Option<Start> {
    match (first_node_start, token_role) {
        (Some(_), Some(role)) | (None, Some(role @ Role::Standby)) => Some(Start::Join(role)),
        (Some(Start::Bootstrap), None) if is_bucket_unused => Some(Start::Bootstrap),
        _ if needs_token => None,
        (Some(start), None) if is_bucket_unused => Some(start),
        _ => Some(Start::Join(Role::Standby)),
    }
}

/// Returns `config` with the role and join mode that `start` requires.
fn apply_start(mut config: Config, start: Start) -> Config {
    match start {
        Start::Join(Role::Standby) => {}
        Start::Join(role) => {
            // The region's own nodes are listed first, and cannot respond until this node joins.
            config.entrance = JoinMode::Join(config.others.iter().rev().cloned().collect());
            config.role = role;
        }
        Start::Bootstrap => {
            // The check for an existing cluster would deadlock with the waiting standbys.
            config.others.clear();
            config.entrance = JoinMode::Bootstrap;
            config.role = Role::Voter;
        }
    }
    config
}

/// Returns the role that the join token grants, or `None` if there is no token yet.
fn token_role(config: &Config) -> Result<Option<Role>, NodeError> {
    let text = match &config.join_token {
        None => return Ok(None),
        Some(JoinTokenSource::Word(token)) => token.clone(),
        Some(JoinTokenSource::File(path)) => match input_file::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                let path = path.clone();
                return Err(FileError::Read { path, source }.into());
            }
        },
    };
    Ok(Some(text.parse::<JoinToken>()?.role))
}

/// Returns whether the prefix lacks the `node` object that marks it as owned by a region, or `None`
/// if the store failed to respond. Lists the prefix instead of reading the marker, because a 404
/// from a proxy looks like a missing object.
async fn is_unused(bucket: &Address) -> Result<Option<bool>, NodeError> {
    let Connected {
        objects, prefix, ..
    } = connect(bucket).map_err(|error| OpenError::Bucket {
        name: bucket.to_string(),
        why: error.to_string(),
    })?;
    let list = objects.list_with_delimiter(Some(&prefix));
    let error = match tokio::time::timeout(LIST_TIMEOUT, list).await {
        Ok(Ok(listed)) => {
            let mut names = listed
                .objects
                .iter()
                .map(|object| object.location.filename());
            let is_used = names.any(|name| name == Some("node"));
            if is_used {
                tracing::info!(
                    %bucket,
                    "a region already uses this prefix, so this node can only join it as a standby; a new \
                     region needs an unused prefix"
                );
            }
            return Ok(Some(!is_used));
        }
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(%bucket, error, "failed to check whether this region already exists; will retry");
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOTSTRAP: Option<Start> = Some(Start::Bootstrap);
    const VOTER: Option<Start> = Some(Start::Join(Role::Voter));
    const STANDBY: Option<Start> = Some(Start::Join(Role::Standby));

    #[test]
    fn the_first_node_creates_a_region_that_does_not_exist() {
        for needs_token in [true, false] {
            assert_eq!(choose_start(BOOTSTRAP, None, needs_token, true), BOOTSTRAP);
        }
        assert_eq!(choose_start(VOTER, None, false, true), VOTER);
        assert_eq!(choose_start(VOTER, None, true, true), None);
        assert_eq!(choose_start(VOTER, Some(Role::Voter), true, false), VOTER);
    }

    #[test]
    fn the_first_node_returns_from_a_lost_disk_as_a_standby() {
        for first in [BOOTSTRAP, VOTER] {
            assert_eq!(
                choose_start(first, Some(Role::Standby), true, false),
                STANDBY
            );
            assert_eq!(choose_start(first, None, false, false), STANDBY);
            assert_eq!(choose_start(first, None, true, false), None);
        }
    }

    #[test]
    fn other_nodes_wait_for_a_standby_token() {
        assert_eq!(choose_start(None, None, true, false), None);
        assert_eq!(choose_start(None, Some(Role::Voter), true, false), None);
        assert_eq!(
            choose_start(None, Some(Role::Standby), true, false),
            STANDBY
        );
        assert_eq!(choose_start(None, None, false, false), STANDBY);
    }
}
