//! Enforces the safe defaults of a node's own configuration: TLS for clients and peers, and
//! encrypted secrets.
//!
//! A new or finalized cluster refuses a node that exposes a listener. Before that, the node raises a
//! condition, which prevents `upgrade finalize`. Unencrypted secrets never prevent a start, because
//! only running nodes can encrypt them.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::Metadata;
use crate::consensus::membership::identity;
use crate::db::kv::Kv;
use crate::model::conditions::codes;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::node::config::{Config, JoinMode, unsafe_settings};
use crate::node::error::NodeError;
use crate::node::member::Member;
use crate::util::budget::Budget;
use crate::util::loops::Loop;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const PLAIN_PEERS: &str = "the peer listener has no TLS, so any local user can take over the cluster; run `roadstead \
     certs init-ca` once and `roadstead certs issue` for each region, set peer.ca, peer.cert and \
     peer.key on every node, and restart all nodes together (a node of `roadstead dev` needs `--dev` \
     instead)";
const UNENCRYPTED: &str = "the stored secrets are not encrypted, so every backup exposes them; set secrets.key_file on \
     every node and run `roadstead secrets encrypt`, or accept the risk with \
     secrets.allow_unencrypted = true";

/// Fails if the node is about to create a cluster with an unsafe configuration.
pub(super) fn check_founder(config: &Config, kv: &Kv) -> Result<(), NodeError> {
    let problems = unsafe_settings::of_new_cluster(config);
    if problems.is_empty()
        || config.entrance != JoinMode::Bootstrap
        || identity::has_cluster(kv).map_err(NodeError::State)?
    {
        return Ok(());
    }
    Err(NodeError::Unsafe(problems))
}

/// Fails if the cluster no longer tolerates the node's configuration. Otherwise keeps the node's
/// condition current. The leader reads that condition before it admits a joining node.
pub(super) fn enforce(config: &Config, member: &Member) -> Result<(), NodeError> {
    let metadata = member.metadata();
    let serves_clients = member.identity().role().serves_registry();
    let mut exposed =
        Vec::from_iter(unsafe_settings::plain_http(config).filter(|_| serves_clients));
    if member.tls().is_none() && !config.allows_plain_peers() {
        exposed.push(PLAIN_PEERS.to_owned());
    }
    exposed.extend(unsafe_settings::bypassed_proxy(config));
    let is_enforced = metadata.view().has_safe_defaults();
    if is_enforced.map_err(NodeError::State)? && !exposed.is_empty() {
        return Err(NodeError::Unsafe(exposed));
    }
    let watch = Watch {
        metadata: metadata.clone(),
        exposed,
        must_encrypt: !config.allow_unencrypted,
        is_erasing: false,
    };
    watch.report().map_err(NodeError::State)?;
    let is_encrypted = metadata.view().encryption().map_err(NodeError::State)?;
    if watch.must_encrypt && is_encrypted.is_none() {
        Loop::restarting(member.tasks(), "encryption-watch")
            .every(POLL_INTERVAL, watch, |watch| watch.poll().boxed());
    }
    Ok(())
}

#[derive(Clone)]
struct Watch {
    metadata: Metadata,
    /// The problems of the listeners, which last until the node restarts.
    exposed: Vec<String>,
    must_encrypt: bool,
    /// Whether this node has encrypted the secrets by itself, and earlier copies may remain.
    is_erasing: bool,
}

impl Watch {
    /// A joining node that replays the log sees a single node too, but not itself.
    fn is_alone(&self) -> io::Result<bool> {
        let (nodes, own) = (
            self.metadata.view().nodes()?,
            self.metadata.identity().node(),
        );
        Ok(matches!(&nodes[..], [only] if only.id == own))
    }

    fn is_unencrypted(&self) -> io::Result<bool> {
        let view = self.metadata.view();
        Ok(self.must_encrypt && view.cluster()?.is_some() && view.encryption()?.is_none())
    }

    /// Returns the key with which this node may encrypt the secrets without an operator, as after a
    /// restore that discarded them. Other nodes might lack the key, and a rollback must be ruled out.
    fn key_for_encryption(&self) -> io::Result<Option<String>> {
        let view = self.metadata.view();
        let may_encrypt = self.is_unencrypted()? && view.has_safe_defaults()? && self.is_alone()?;
        let first_key = view.keyring.ids().into_iter().next();
        Ok(first_key.filter(|_| may_encrypt))
    }

    fn report(&self) -> io::Result<()> {
        let mut problems = self.exposed.clone();
        if self.is_unencrypted()? && self.key_for_encryption()?.is_none() {
            problems.push(UNENCRYPTED.to_owned());
        }
        let region = self.metadata.identity().region();
        let message = (!problems.is_empty())
            .then(|| format!("in region {region}, {}", problems.join(". Also, ")));
        let findings = self.metadata.findings();
        findings.set_notice(codes::UNSAFE_CONFIGURATION, message);
        Ok(())
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        self.report()?;
        if let Some(command) = self.next_command()? {
            // A refusal means that a secret has just changed. The next pass plans again.
            let body = Body::EncryptSecrets(command);
            self.metadata
                .commit_ignoring_refusal(body, Budget::default())
                .await?;
        }
        Ok(())
    }

    /// Returns the next step of `roadstead secrets encrypt` that this node takes by itself.
    fn next_command(&mut self) -> io::Result<Option<pb::EncryptSecrets>> {
        let view = self.metadata.view();
        if let Some(key) = self.key_for_encryption()? {
            self.is_erasing = true;
            return view.plan_encryption(&key).map(Some);
        }
        if !self.is_erasing {
            return Ok(None);
        }
        // A node that joined meanwhile may have received earlier copies, and only the command checks it.
        let erase_up_to = view.encryption()?.unwrap_or_default().erase_up_to;
        self.is_erasing = erase_up_to > 0 && self.is_alone()?;
        let is_erased = self.metadata.node_status()?.secrets_erased_up_to >= erase_up_to;
        Ok((self.is_erasing && is_erased).then(|| pb::EncryptSecrets {
            erased_up_to: erase_up_to,
            ..Default::default()
        }))
    }
}
