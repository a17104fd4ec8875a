//! Starts, cancels and drives the move of this node's blobs between its disk and a bucket.
//!
//! A move to disk finishes only when no blob that this region needs is absent, unless an operator
//! forces it.
//!
//! A holder is a node that the replicated state records as storing a blob.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::blobs::{Address, Backend, Bucket, MigrationDirection};
use crate::model::oci::Digest;
use crate::model::proto::peer::v1::MovingBlobs;
use crate::registry::storage::backend::StorageBackend;
use crate::state::View;
use crate::state::query::NodeInfo;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::clock::Clock;

/// The destination that names the node's own disk.
const DISK: &str = "disk";
/// Each attempt lists the bucket, which costs hundreds of requests.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));
const PAGE_SIZE: usize = 500;

impl StorageBackend {
    /// Starts a move to `to`, which is a bucket URL or `disk`. If a move is in progress, its
    /// destination resumes it and its source cancels it. The error is the reason for a refusal.
    ///
    /// With `force`, a move to disk finishes without the blobs that are missing or corrupt.
    pub async fn request_move(&self, to: &str, force: bool) -> Result<(), String> {
        let address = match to {
            DISK => None,
            _ if force => return Err("only a move to disk can be forced".to_owned()),
            _ => match Backend::parse(to)? {
                Backend::Bucket(address) => Some(Address {
                    access: self.bucket_access.clone(),
                    ..address
                }),
                Backend::Directory(_) => return Err("the destination must be a bucket or `disk`; changing the blob directory requires a restart".to_owned()),
            },
        };
        let started = self.start_move(address).await;
        started.map_err(|error| error.to_string())?;
        self.node.blobs.location().request_attempt(force);
        Ok(())
    }

    async fn start_move(&self, to: Option<Address>) -> io::Result<()> {
        let blobs = &self.node.blobs;
        let name = to.as_ref().map(Address::to_string);
        if blobs.redirect_migration(name.as_deref()).await? {
            return Ok(());
        }
        let nodes = self.node.view().nodes()?;
        self.check_is_only_node(&nodes)?;
        let Some(address) = to else {
            return blobs.begin_migration_to_disk().await;
        };
        let opened = Bucket::open(&address, blobs.multipart_dir(), &self.node.tasks);
        let bucket = opened.map_err(|error| io::Error::other(format!("{address}: {error}")))?;
        let own = nodes.iter().find(|node| node.id == self.node.id());
        let store = own.map_or(self.node.id(), |own| own.store);
        let bucket = bucket.fenced(Clock::System, self.node.metadata.tuning());
        blobs.begin_migration_to_bucket(bucket, store).await
    }

    fn check_is_only_node(&self, nodes: &[NodeInfo]) -> io::Result<()> {
        let is_sibling =
            |node: &NodeInfo| node.region == *self.node.region() && node.id != self.node.id();
        if nodes.iter().any(is_sibling) {
            return Err(io::Error::other(format!(
                "region {} has multiple nodes that share a bucket; remove the other nodes first \
                 with `roadstead region remove-node`",
                self.node.region()
            )));
        }
        Ok(())
    }

    /// Returns the progress of the current move, if there is one.
    pub fn move_progress(&self) -> Option<MovingBlobs> {
        self.node
            .blobs
            .location()
            .moving()
            .map(|moving| MovingBlobs {
                to_disk: moving.direction == MigrationDirection::ToDisk,
                blobs_left: moving.blobs_left,
                bytes_left: moving.bytes_left,
                obstacle: moving.last_error.unwrap_or_default(),
            })
    }

    /// Returns whether the disk, rather than a bucket, has every blob. During a move, this
    /// describes the source.
    pub fn has_blobs_on_disk(&self) -> bool {
        !self.node.blobs.location().is_in_bucket()
    }

    /// Advances any requested move, with backoff after failures, until the node stops.
    pub async fn run_moves(self: Arc<Self>) {
        let (location, mut failures) = (self.node.blobs.location(), 0);
        loop {
            match self.attempt_move().await {
                Ok(()) => failures = 0,
                Err(error) => {
                    tracing::warn!(%error, "blob migration failed; will retry");
                    failures += 1;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY_BACKOFF.delay(failures.max(1))) => {}
                () = location.attempt_requested() => failures = 0,
            }
        }
    }

    async fn attempt_move(&self) -> io::Result<()> {
        let blobs = &self.node.blobs;
        if let Some(source) = blobs.location().migration_source()
            && let Some(own) = self.node.record()?
            && !own.keeps_blobs()
        {
            // A standby took over during the move, so the region stays on its bucket.
            return blobs.redirect_migration(Some(&source)).await.map(drop);
        }
        blobs.advance_migration(self.check_may_leave_bucket()).await
    }

    /// Fails while the region still depends on its bucket, or lacks a blob that it needs.
    async fn check_may_leave_bucket(&self) -> io::Result<()> {
        // A standby can join during the move with a token that was created before it.
        let nodes = self.node.metadata.confirm(Budget::default(), View::nodes);
        self.check_is_only_node(&nodes.await.map_err(io::Error::other)?)?;
        let absent = self.needed_blobs_without_file().await?;
        for page in absent.chunks(PAGE_SIZE) {
            // Other regions replace a replica once it is reported.
            let reported = self.inventory.report_lost(page).await;
            reported.map_err(io::Error::other)?;
        }
        let Some(first) = absent.first() else {
            return Ok(());
        };
        if self.node.blobs.location().is_migration_forced() {
            tracing::warn!(blobs = absent.len(), %first, "forced to finish the move to disk although blobs are missing");
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} needed blob(s), such as {first}, are missing from the bucket or corrupt; wait for another region to \
             replace them, push the images again (see `roadstead scrub report`), or finish without them: `roadstead \
             region move-blobs {} disk --force`",
            absent.len(),
            self.node.region()
        )))
    }

    /// Returns the referenced blobs that have no file here although this node is recorded as a
    /// holder, lost its replica and awaits repair, or may have had the last replica.
    async fn needed_blobs_without_file(&self) -> io::Result<Vec<Digest>> {
        let (mut absent, mut after) = (Vec::new(), None);
        loop {
            let page = self.node.view().blobs(after.as_ref(), PAGE_SIZE)?;
            for (digest, blob) in page.iter().filter(|(_, blob)| blob.refs > 0) {
                let is_needed = blob
                    .holders
                    .iter()
                    .any(|holder| holder.node == self.node.id())
                    || self.scrub_state.has_finding(digest)
                    || (blob.holders.is_empty()
                        && self.node.may_store(digest, None)?
                        && self.node.view().is_under_replicated(blob)?);
                if is_needed && !self.node.blobs.has_file(digest).await {
                    absent.push(digest.clone());
                }
            }
            match page.last() {
                Some((last, _)) => after = Some(last.clone()),
                None => return Ok(absent),
            }
            tokio::task::yield_now().await;
        }
    }
}
