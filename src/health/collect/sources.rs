//! The components of a node from which its view of the cluster's health is collected.

use std::collections::BTreeMap;
use std::io;

use crate::auth::Login;
use crate::cluster::node_status::{node_status, status_extras};
use crate::cluster::repair::Repair;
use crate::consensus::{Metadata, Profile};
use crate::health::collect::peer_reports::PeerReports;
use crate::health::statuses::NodeStatuses;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::net::peers::reports::StatusExtras;
use crate::registry::Registry;
use crate::util::tasks::Tasks;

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
    /// Returns the status of this node, and of the other `nodes` that respond. Queries only those whose
    /// response in `known` is out of date.
    pub async fn statuses_and_extras(
        &self,
        nodes: &[NodeId],
        known: &mut PeerReports,
    ) -> io::Result<(NodeStatuses, BTreeMap<NodeId, StatusExtras>)> {
        let reports = known.update(&self.peers, nodes).await.iter();
        let (mut statuses, mut extras): (NodeStatuses, BTreeMap<_, _>) = reports
            .map(|(id, it)| ((*id, it.status.clone()), (*id, it.extras.clone())))
            .unzip();
        let (local_id, registry) = (self.peers.identity().node(), self.registry.as_ref());
        statuses.insert(
            local_id,
            node_status(&self.metadata, registry, &self.repair)?,
        );
        extras.insert(
            local_id,
            status_extras(&self.metadata, registry, &self.repair),
        );
        Ok((statuses, extras))
    }
}
