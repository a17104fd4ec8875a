//! Stores the claims that nodes of other lineages make to this node's address. See `rivals.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::util::locks::Locked;

/// How long a claim counts. A rival repeats it about twice a second.
const CLAIM_LIFETIME: Duration = Duration::from_secs(10);
/// How long an excluded node is reported. It stops after its first call, so its claim is not renewed.
const EXCLUSION_LIFETIME: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Claim {
    pub at: Instant,
    /// Its `has_quorum` is set only if the rival displaces this cluster.
    pub rival: pb::Rival,
    /// Whether the rival still accepts pushes although it must yield.
    pub needs_reply: bool,
}

/// The claims that this node has received.
#[derive(Default)]
pub(super) struct Claims {
    received: Mutex<BTreeMap<NodeId, Claim>>,
    /// The time until which the absence of claims proves nothing.
    pub first_due_at: OnceLock<Instant>,
    /// Set if a node of another lineage has told this node to stop.
    pub is_excluded: AtomicBool,
}

impl Claims {
    /// Returns the claims that have not expired.
    pub fn current(&self) -> MutexGuard<'_, BTreeMap<NodeId, Claim>> {
        let mut received = self.received.locked();
        received.retain(|_, Claim { at, rival, .. }| {
            at.elapsed() < CLAIM_LIFETIME
                || (rival.is_excluded && at.elapsed() < EXCLUSION_LIFETIME)
        });
        received
    }
}
