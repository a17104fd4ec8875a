//! Deletes surplus copies: blobs that no policy allows in this region any more, because a policy
//! changed or a linking repository was deleted.
//!
//! A holder is a node that is recorded as storing a blob, as a replica (`counted`) or as a cached
//! copy. A blob's `wanted` field has the replication policies of its repositories.
//!
//! Invariants:
//! - A replica is deleted only after a log entry has released it (G5), and the other holders have
//!   confirmed that they have its file.
//! - A file is kept while a receipt pins it, a repository that allows this region links it locally,
//!   too few reachable regions have replicas, or this node's state is stale (A1).
//! - The digest's lock is held from the decision to the unlink (A7), and the blob's local links are
//!   removed with it (A8).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::blobs::SHARD_COUNT;
use crate::model::oci::Digest;
use crate::model::policy::Regions;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::placement::confirm::confirmed_elsewhere;
use crate::registry::placement::eviction::Evictor;
use crate::util::worklist::{Items, Worklist};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two passes while the policies are unchanged.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(10);
/// The time between passes is at least this multiple of a pass's duration.
const DUTY_CYCLE_DIVISOR: u32 = 20;
/// A pass also runs after this long, in case a repository that allowed a blob has deleted it.
const MAX_PASS_INTERVAL: Duration = Duration::from_secs(600);
const PAGE_SIZE: usize = 500;

/// The `regions` setting of each policy prefix that has one.
type PolicyRegions = Vec<(String, Regions)>;

/// The result of one pass.
struct Pass {
    policies: PolicyRegions,
    ended_at: Instant,
    duration: Duration,
    /// Whether some surplus copies could not be deleted yet.
    has_remaining: bool,
}

impl Evictor {
    /// Runs a pass whenever one is due, until the node stops.
    pub async fn delete_surplus(self: Arc<Self>) {
        let mut last: Option<Pass> = None;
        let worklist = self.node.file_worklist();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let may_delete = matches!(self.node.deletion_blocker(), Ok(None));
            if !self.node.is_inventory_current() || !self.node.is_active() || !may_delete {
                continue;
            }
            let started_at = Instant::now();
            let result = match self.policies_if_due(last.as_ref()) {
                Ok(None) => continue,
                Ok(Some(policies)) => {
                    let is_settled = last
                        .as_ref()
                        .is_some_and(|last| last.policies == policies && !last.has_remaining)
                        && matches!(self.holds_surplus(), Ok(false));
                    self.surplus_pass(worklist.begin().filter(|_| is_settled), &worklist)
                        .await
                        .inspect(|_| worklist.finish())
                        .map(|has_remaining| Pass {
                            policies,
                            ended_at: Instant::now(),
                            duration: started_at.elapsed(),
                            has_remaining,
                        })
                }
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(pass) => last = Some(pass),
                Err(error) => {
                    tracing::info!(%error, "failed to remove replicas that are not allowed in this region; will retry");
                }
            }
        }
    }

    /// Returns the current policies if a pass is due.
    fn policies_if_due(&self, last: Option<&Pass>) -> io::Result<Option<PolicyRegions>> {
        let view = self.node.view();
        let policies = view.policies()?.into_iter();
        let policies = policies.filter_map(|(prefix, settings)| Some((prefix, settings.regions?)));
        let policies: PolicyRegions = policies.collect();
        // `copies_walk` is set while the cluster recounts replicas after a policy change.
        if policies.is_empty() || view.copies_walk()?.is_some() {
            return Ok(None);
        }
        let Some(last) = last.filter(|last| last.policies == policies) else {
            return Ok(Some(policies));
        };
        let min_interval = MIN_PASS_INTERVAL.max(last.duration * DUTY_CYCLE_DIVISOR);
        let is_due = last.ended_at.elapsed() >= min_interval
            && (last.has_remaining
                || last.ended_at.elapsed() > MAX_PASS_INTERVAL
                || self.holds_surplus()?);
        Ok(is_due.then_some(policies))
    }

    /// Returns whether the state lists this node as a holder of blobs that it may not store.
    fn holds_surplus(&self) -> io::Result<bool> {
        let (view, own_id) = (self.node.view(), self.node.id());
        let rules = view.copy_rules()?;
        let placements = view.placements()?.into_iter();
        let mut held = placements.filter(|placement| placement.holders.contains(&own_id));
        Ok(held.any(|placement| !rules.allows(&placement.wanted, self.node.region())))
    }

    /// Returns the referenced files that this region may not store, listing one shard at a time.
    async fn disallowed_files(
        &self,
        mut candidates: Items<Digest>,
        worklist: &Worklist<Digest>,
    ) -> io::Result<Vec<Digest>> {
        let mut disallowed = Vec::new();
        let rules = self.node.view().copy_rules()?;
        for shard in 0..SHARD_COUNT {
            for digest in self.node.take_shard(&mut candidates, shard).await? {
                tokio::task::consume_budget().await;
                let blob = self.node.view().blob(&digest)?.filter(|blob| blob.refs > 0);
                let is_allowed = blob.map(|blob| rules.allows(&blob.wanted, self.node.region()));
                if is_allowed == Some(true) || self.node.blobs.stat(&digest).await?.is_none() {
                    continue;
                }
                match is_allowed {
                    Some(_) => disallowed.push(digest),
                    // Its first manifest decides where the blob is allowed.
                    None => worklist.revisit(digest),
                }
            }
        }
        Ok(disallowed)
    }

    /// Releases and deletes surplus copies. Returns whether any remain because they are needed.
    async fn surplus_pass(
        &self,
        candidates: Items<Digest>,
        worklist: &Worklist<Digest>,
    ) -> Result<bool, Error> {
        let own_id = self.node.id();
        let mut has_remaining = false;
        for page in self
            .disallowed_files(candidates, worklist)
            .await?
            .chunks(PAGE_SIZE)
        {
            let view = self.node.view();
            let (rules, nodes) = (view.copy_rules()?, view.nodes()?);
            let (mut surplus, mut replicas, mut cached_copies) =
                (Vec::new(), Vec::new(), Vec::new());
            for digest in page {
                let Some(blob) = view.blob(digest)?.filter(|blob| blob.refs > 0) else {
                    continue;
                };
                if rules.allows(&blob.wanted, self.node.region()) {
                    continue;
                }
                if !self.is_replicated_elsewhere(&blob, &rules, &nodes) {
                    has_remaining = true;
                    continue;
                }
                match blob.holders.iter().find(|holder| holder.node == own_id) {
                    Some(holder) if holder.counted => {
                        replicas.push((digest.to_string(), blob.replica_holders()));
                    }
                    Some(_) => cached_copies.push(digest.clone()),
                    None => {}
                }
                surplus.push(digest.clone());
            }
            let digests = confirmed_elsewhere(&self.node, &replicas).await?;
            if !digests.is_empty() {
                // `Release` removes this node as a holder if the other replicas satisfy the policy.
                let release = Body::Release(pb::Release { digests });
                self.node.submit(release).await?;
            }
            let mut deleted = Vec::new();
            for digest in &surplus {
                match self.delete_if_surplus(digest).await? {
                    true => deleted.push(digest),
                    false => has_remaining = true,
                }
            }
            let deleted_cached = deleted
                .iter()
                .filter(|digest| cached_copies.contains(digest));
            let digests: Vec<String> = deleted_cached.map(ToString::to_string).collect();
            if !digests.is_empty() {
                // `Lost` removes the records of the deleted cached copies.
                let lost = Body::Lost(pb::Lost { digests });
                self.node.submit(lost).await?;
            }
        }
        Ok(has_remaining)
    }

    /// Deletes a surplus copy. Returns `false` if it is still needed.
    async fn delete_if_surplus(&self, digest: &Digest) -> io::Result<bool> {
        let _lock = self.node.blobs.lock(digest).await;
        let view = self.node.view();
        let index = view.applied_index()?;
        let Some(blob) = view.blob(digest)?.filter(|blob| blob.refs > 0) else {
            return Ok(false);
        };
        let own_id = self.node.id();
        let rules = view.copy_rules()?;
        let is_replica = blob
            .holders
            .iter()
            .any(|holder| holder.node == own_id && holder.counted);
        let pinned_until = self.node.blobs.pins().pinned_until_ms(digest);
        let is_needed = is_replica
            || !self.node.metadata.is_current()
            || rules.allows(&blob.wanted, self.node.region())
            || pinned_until.is_some_and(|until| until >= view.log_time_ms().unwrap_or(0))
            || !self.is_replicated_elsewhere(&blob, &rules, &view.nodes()?)
            || self.links.has_link_allowed_here(digest)?;
        if is_needed {
            return Ok(false);
        }
        self.node.blobs.delete(digest).await?;
        self.links.remove_all(digest)?;
        tracing::info!(%digest, index, "removed a replica that is not allowed in this region");
        Ok(true)
    }
}
