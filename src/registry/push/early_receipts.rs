//! Requests the receipts for a push's existing blobs while its client is still checking them, which
//! saves the manifest a round trip.
//!
//! Invariant: such a receipt is used only while its node is responsive and still has a recorded replica.
//! Otherwise, and if the manifest arrives at another node, the push requests its own.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::NodeId;
use crate::registry::local::node::LocalNode;
use crate::util::cache::Cache;
use crate::util::locks::Locked;

const TTL: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_BLOBS: usize = 4096;
const MAX_REQUESTS: usize = 64;

/// The receipts that have arrived for one blob.
#[derive(Clone)]
struct Requested {
    at: Instant,
    receipts: Arc<Mutex<Vec<Receipt>>>,
}

pub(crate) struct EarlyReceipts {
    node: Arc<LocalNode>,
    table: Cache<Digest, Requested, MAX_BLOBS>,
    requests: Arc<Semaphore>,
}

impl EarlyReceipts {
    pub fn new(node: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            table: Cache::default(),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        })
    }

    /// Returns the working peers that have a replica of the blob, nearest first.
    fn issuers(&self, digest: &Digest) -> io::Result<Vec<NodeId>> {
        let (holders, peers) = (self.node.holders(digest)?, &self.node.peers);
        let mut nodes = peers.by_distance();
        nodes.retain(|node| {
            peers.is_responsive(*node)
                && peers.can_store(*node)
                && holders.iter().any(|it| it.node == *node && it.counted)
        });
        Ok(nodes)
    }

    /// Starts requesting the receipts that a push to `repository` will need for the blob.
    pub fn request(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<()> {
        let (mut issuers, eligible) =
            (self.issuers(digest)?, self.node.eligible_nodes(repository)?);
        issuers.retain(|node| eligible.contains_key(node));
        let own_id = self.node.id();
        let has_own = eligible.contains_key(&own_id)
            && self
                .node
                .holders(digest)?
                .iter()
                .any(|it| it.node == own_id);
        // This node's own copy provides one of the required receipts.
        issuers.truncate(
            self.node
                .view()
                .ack_needed(repository)?
                .saturating_sub(has_own.into()),
        );
        let is_live = |requested: Requested| requested.at.elapsed() < TTL;
        if issuers.is_empty() || self.table.peek(digest).is_some_and(is_live) {
            return Ok(());
        }
        let requested = Requested {
            at: Instant::now(),
            receipts: Arc::default(),
        };
        self.table.insert(digest.clone(), requested.clone());
        for issuer in issuers {
            // Early receipts are optional, so none is requested while too many are in flight.
            let Ok(permit) = self.requests.clone().try_acquire_owned() else {
                break;
            };
            let (this, digest) = (self.clone(), digest.clone());
            let receipts = requested.receipts.clone();
            self.node.tasks.spawn_until_stop(async move {
                let request = peer::ReceiptsRequest {
                    digests: vec![digest.to_string()],
                };
                if let Ok(response) = this
                    .node
                    .peers
                    .receipts(issuer, request, REQUEST_TIMEOUT)
                    .await
                {
                    receipts.locked().extend(response.receipts);
                }
                drop(permit);
            });
        }
        Ok(())
    }

    /// Removes and returns the usable receipts for a blob. If the state machine rejects one, the
    /// retry therefore requests a new receipt.
    pub fn take(&self, digest: &Digest) -> io::Result<Vec<Receipt>> {
        let Some((_, Requested { at, receipts })) = self.table.remove(digest) else {
            return Ok(Vec::new());
        };
        let issuers = self.issuers(digest)?;
        let mut receipts = std::mem::take(&mut *receipts.locked());
        receipts.retain(|receipt| at.elapsed() < TTL && issuers.contains(&NodeId(receipt.node)));
        Ok(receipts)
    }
}
