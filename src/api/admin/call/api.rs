//! The state that all admin API handlers share.

use std::io;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use crate::api::admin::call::error::ApiError;
use crate::api::admin::call::file_checks::FileChecks;
use crate::api::admin::call::sync_batches::SyncBatches;
use crate::auth::Login;
use crate::cluster::repair::Repair;
use crate::consensus::{Metadata, Profile};
use crate::health::Sources;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::registry::Registry;
use crate::state::View;
use crate::util::budget::Budget;
use crate::util::tasks::Tasks;

/// Handles to the node components that the admin API uses. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub metadata: Metadata,
    pub peers: Peers,
    /// `None` on a witness, a node that votes in Raft but stores no blobs.
    pub registry: Option<Registry>,
    /// The Raft timing profile, which must suit the voters' round trips. New regions use it too.
    pub profile: Profile,
    /// Whether this region serves registry clients over TLS.
    pub has_registry_tls: bool,
    pub login: Login,
    /// Replica repair, whose progress is part of the node's status.
    pub repair: Repair,
    pub tasks: Tasks,
    /// Limits concurrent long metadata queries ("walks"), which [`Api::walk`] runs.
    pub walks: Walks,
    /// The checks of blob files that precede the removal of a region.
    pub file_checks: FileChecks,
    /// The writes to the sync ledger that wait to be committed together.
    pub sync_batches: SyncBatches,
}

/// Limits the number of concurrent long metadata queries, each of which occupies a blocking thread
/// and can saturate the disk.
#[derive(Clone)]
pub struct Walks(Arc<Semaphore>);

impl Default for Walks {
    fn default() -> Walks {
        Walks(Arc::new(Semaphore::new(4)))
    }
}

impl Api {
    /// Returns the components from which the cluster status is collected.
    pub(crate) fn health_sources(&self) -> Sources {
        Sources {
            metadata: self.metadata.clone(),
            peers: self.peers.clone(),
            registry: self.registry.clone(),
            profile: self.profile,
            login: self.login.clone(),
            repair: self.repair.clone(),
            tasks: self.tasks.clone(),
        }
    }

    /// Runs a long metadata query on a blocking thread, so that it does not stall other requests.
    pub async fn walk<T: Send + 'static>(
        &self,
        query: impl FnOnce(&View) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let permit = self.walks.0.clone().acquire_owned().await;
        let permit = permit.map_err(io::Error::other)?;
        let view = self.metadata.view();
        let walk = move || {
            let _permit = permit;
            query(&view)
        };
        let result = self.tasks.spawn_blocking(walk).await;
        Ok(result.map_err(io::Error::other)??)
    }

    /// Waits until a new cluster has created `admin`, which it does only while no other account exists.
    pub(crate) async fn await_first_account(&self) -> Result<(), ApiError> {
        let (mut applied, deadline) = (self.metadata.applied(), Budget::default().deadline());
        while self.login.has_accounts() && !self.metadata.view().has_accounts()? {
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return Err(ApiError::service_unavailable(
                    "nothing was changed, because the cluster has not created its first account, admin",
                    "try again once `roadstead status` shows a leader; if it has one, check the leader's log",
                ));
            }
        }
        Ok(())
    }

    /// Returns the local registry if `node` is this node and has one. Other nodes need a peer call.
    pub fn local_registry(&self, node: NodeId) -> Option<&Registry> {
        let local_id = self.metadata.identity().node();
        self.registry.as_ref().filter(|_| node == local_id)
    }
}
