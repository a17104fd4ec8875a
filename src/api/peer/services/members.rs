//! The `Members` gRPC service: this node's audit log, pull records, blob volume and first fill.

use std::fmt::Display;

use tonic::{Request, Response, Status};

use crate::api::peer::services::request::{Reply, caller};
use crate::audit::Audit;
use crate::auth::audit_query::AuditQuery;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::members_server::Members;
use crate::model::pulls::PullQuery;
use crate::model::wire::Wire;
use crate::registry::Registry;

pub struct MembersService {
    pub metadata: Metadata,
    /// `None` on a witness.
    pub registry: Option<Registry>,
    pub audit: Option<Audit>,
}

impl MembersService {
    /// Returns the message if a member sent it. The gate also admits nodes that are joining.
    fn admit<T>(&self, request: Request<T>) -> Result<T, Status> {
        let caller = caller(&request)?;
        match self.metadata.view().node(caller) {
            Ok(Some(_)) => Ok(request.into_inner()),
            _ => Err(Status::permission_denied(format!(
                "node {caller} is not a member"
            ))),
        }
    }

    fn registry(&self) -> Result<&Registry, Status> {
        self.registry
            .as_ref()
            .ok_or_else(|| failed("this node stores no blobs"))
    }
}

/// Returns a status that the caller reports as a rejection, and not as a missing response.
fn failed(reason: impl Display) -> Status {
    Status::failed_precondition(reason.to_string())
}

#[tonic::async_trait]
impl Members for MembersService {
    async fn audit_log(
        &self,
        request: Request<pb::AuditLogRequest>,
    ) -> Reply<pb::AuditLogResponse> {
        let query = AuditQuery::try_from(self.admit(request)?)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let audit = self
            .audit
            .clone()
            .ok_or_else(|| failed("this node has no audit log"))?;
        let events = query.run(audit).await.map_err(failed)?.to_wire();
        Ok(Response::new(pb::AuditLogResponse { events }))
    }

    async fn pull_records(
        &self,
        request: Request<pb::PullRecordsRequest>,
    ) -> Reply<pb::PullRecordsResponse> {
        let query = PullQuery::from_wire(self.admit(request)?);
        let records = self.registry()?.pull_records().query(query).await;
        Ok(Response::new(records.map_err(failed)?.to_wire()))
    }

    async fn push_activity(
        &self,
        request: Request<pb::PushActivityRequest>,
    ) -> Reply<pb::PushActivityResponse> {
        self.admit(request)?;
        let repositories = self
            .registry
            .as_ref()
            .map_or_else(Vec::new, Registry::active_repositories);
        Ok(Response::new(pb::PushActivityResponse { repositories }))
    }

    async fn volume_use(
        &self,
        request: Request<pb::VolumeUseRequest>,
    ) -> Reply<pb::VolumeUseResponse> {
        self.admit(request)?;
        let volume = self.registry()?.volume_use().await;
        Ok(Response::new(volume.map_err(failed)?.to_wire()))
    }

    async fn plan_early_collection(
        &self,
        request: Request<pb::PlanEarlyCollectionRequest>,
    ) -> Reply<pb::PlanEarlyCollectionResponse> {
        self.admit(request)?;
        let plan = self.registry()?.gc().plan_early().await;
        Ok(Response::new(plan.map_err(failed)?.to_wire()))
    }

    async fn start_early_collection(
        &self,
        request: Request<pb::StartEarlyCollectionRequest>,
    ) -> Reply<pb::StartEarlyCollectionResponse> {
        self.admit(request)?;
        self.registry()?.gc().start_early();
        Ok(Response::new(pb::StartEarlyCollectionResponse {}))
    }

    async fn end_first_fill(
        &self,
        request: Request<pb::EndFirstFillRequest>,
    ) -> Reply<pb::EndFirstFillResponse> {
        self.admit(request)?;
        let was_waiting = self.registry()?.end_first_fill().await.map_err(failed)?;
        Ok(Response::new(pb::EndFirstFillResponse { was_waiting }))
    }
}
