//! The components of a node from which its view of the cluster's health is collected.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;

use crate::auth::Login;
use crate::cluster::node_status::{node_status, status_extras};
use crate::cluster::repair::Repair;
use crate::consensus::{Metadata, Profile};
use crate::health::statuses::NodeStatuses;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::net::peers::extension::StatusExtras;
use crate::registry::Registry;
use crate::util::tasks::Tasks;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles to the components that report on their health. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sources {
    pub metadata: Metadata,
    pub peers: Peers,
    /// `None` on a witness, a node that votes in Raft but stores no blobs.
    pub registry: Option<Registry>,
    /// The Raft timing profile, which must suit the voters' round trips.
    pub profile: Profile,
    pub login: Login,
    pub repair: Repair,
    pub tasks: Tasks,
}

impl Sources {
    /// Requests the status of the other `nodes` concurrently, and adds this node's own.
    pub(crate) async fn statuses_and_extras(
        &self,
        nodes: &[NodeId],
    ) -> io::Result<(NodeStatuses, BTreeMap<NodeId, StatusExtras>)> {
        let local_id = self.peers.identity().node();
        let others = nodes.iter().filter(|id| **id != local_id);
        let others = others
            .map(|&id| async move { (id, self.peers.status_and_extras(id, STATUS_TIMEOUT).await) });
        let (mut statuses, mut extras) = (NodeStatuses::new(), BTreeMap::new());
        for (id, response) in join_all(others).await {
            match response {
                Ok((status, own)) => {
                    statuses.insert(id, status);
                    extras.insert(id, own);
                }
                Err(error) => tracing::debug!(%error, "failed to get a node's status"),
            }
        }
        let local_status = node_status(&self.metadata, self.registry.as_ref(), &self.repair)?;
        statuses.insert(local_id, local_status);
        extras.insert(
            local_id,
            status_extras(&self.metadata, self.registry.as_ref()),
        );
        Ok((statuses, extras))
    }
}
