//! Client side of the `Members` service, which reads a node's local records and frees its volume.

use std::time::Duration;

use futures_util::FutureExt;

use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::members_client::MembersClient;
use crate::model::pulls::{NodePulls, PullQuery};
use crate::model::space::{EarlyPlan, VolumeUse};
use crate::model::topology::NodeId;
use crate::model::wire::Wire;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::previous_release::{self, NoFields};
use crate::net::peers::route::Channel;

/// Sends one call, and returns its response. The responder's limits on rows bound the size.
macro_rules! call {
    ($peers:ident, $to:ident, $channel:ident, $method:ident($request:expr), $timeout:ident) => {{
        let connection = $peers.channel($to, Channel::$channel)?;
        let mut client = MembersClient::new(connection).max_decoding_message_size(usize::MAX);
        let request = $peers.request(Some($to), $request);
        $peers
            .await_response($to, $timeout, client.$method(request))
            .boxed()
            .await?
    }};
}

impl Peers {
    /// Reads a node's audit log. Use `AuditQuery::run_on`, which converts the messages.
    pub(crate) async fn audit_log(
        &self,
        to: NodeId,
        request: pb::AuditLogRequest,
        timeout: Duration,
    ) -> Result<Vec<pb::AuditEvent>, PeerError> {
        Ok(call!(self, to, Snapshot, audit_log(request), timeout).events)
    }

    pub(crate) async fn pull_records(
        &self,
        to: NodeId,
        query: &PullQuery,
        timeout: Duration,
    ) -> Result<NodePulls, PeerError> {
        if previous_release::may_run(self) {
            return previous_release::PULLS.send(self, to, query, timeout).await;
        }
        let request: pb::PullRecordsRequest = query.clone().to_wire();
        let response = call!(self, to, Snapshot, pull_records(request), timeout);
        Ok(Wire::from_wire(response))
    }

    /// Returns the repositories with recent push activity on a node.
    pub(crate) async fn push_activity(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<Vec<String>, PeerError> {
        if previous_release::may_run(self) {
            return previous_release::push_activity(self, to, timeout).await;
        }
        let request = pb::PushActivityRequest {};
        Ok(call!(self, to, Calls, push_activity(request), timeout).repositories)
    }

    /// Returns how a node's blob volume is used.
    pub(crate) async fn volume_use(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<VolumeUse, PeerError> {
        if previous_release::may_run(self) {
            return previous_release::VOLUME
                .send(self, to, &NoFields {}, timeout)
                .await;
        }
        let request = pb::VolumeUseRequest {};
        let response = call!(self, to, Calls, volume_use(request), timeout);
        Ok(Wire::from_wire(response))
    }

    /// Ends a node's wait for its first fill, and returns whether it was waiting.
    pub(crate) async fn end_first_fill(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<bool, PeerError> {
        let request = pb::EndFirstFillRequest {};
        Ok(call!(self, to, Calls, end_first_fill(request), timeout).was_waiting)
    }

    /// Previews `gc run --now` on a node.
    pub(crate) async fn plan_early_collection(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<EarlyPlan, PeerError> {
        if previous_release::may_run(self) {
            return previous_release::PLAN_EARLY_COLLECTION
                .send(self, to, &NoFields {}, timeout)
                .await;
        }
        let request = pb::PlanEarlyCollectionRequest {};
        let response = call!(self, to, Calls, plan_early_collection(request), timeout);
        Ok(Wire::from_wire(response))
    }

    /// Starts the pass of `gc run --now` on a node.
    pub(crate) async fn start_early_collection(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        if previous_release::may_run(self) {
            return previous_release::START_EARLY_COLLECTION
                .send(self, to, &NoFields {}, timeout)
                .await;
        }
        let request = pb::StartEarlyCollectionRequest {};
        call!(self, to, Calls, start_early_collection(request), timeout);
        Ok(())
    }
}
