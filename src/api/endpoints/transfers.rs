//! The endpoints for transfer reports, replication rules and the sync ledger.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{
    Changed, NewTransfer, ReplicationRule, ReplicationRuleRequest, ReplicationRules, Transfer,
    TransferQuery, Transfers,
};
use crate::model::endpoint::{Access, Parameter, endpoints};
pub(crate) use crate::model::sync::{GetSyncState, RecordSync};

const RULE: Parameter = parameter("Rule name", "nightly");

endpoints! {
    ListTransfers: GET "/api/v1/transfers" {
        summary: "List the latest progress reports of imports and exports",
        access: Access::Authenticated,
        response: Transfers,
    }
    ReportTransfer: POST "/api/v1/transfers" {
        summary: "Report the progress of an import or export; for information only",
        access: Access::Authenticated,
        body: NewTransfer,
        response: Transfer,
        errors: [409],
    }
    DismissTransfer: DELETE "/api/v1/transfers" {
        summary: "Dismiss the reports of a stopped import or export; without `*:admin`, only the caller's own",
        access: Access::Authenticated,
        query: TransferQuery,
        response: Transfers,
    }

    ListReplicationRules: GET "/api/v1/replication-rules" {
        summary: "List replication rules",
        access: Access::GlobalAdmin("replication-list"),
        response: ReplicationRules,
    }
    GetReplicationRule: GET "/api/v1/replication-rules/{name}" {
        summary: "Get a replication rule",
        access: Access::GlobalAdmin("replication-show"),
        path: { name: RULE },
        response: ReplicationRule,
    }
    PutReplicationRule: PUT "/api/v1/replication-rules/{name}" {
        summary: "Add or update a replication rule",
        access: Access::GlobalAdmin("replication-set"),
        path: { name: RULE },
        body: ReplicationRuleRequest,
        response: ReplicationRule,
        errors: [409],
    }
    DeleteReplicationRule: DELETE "/api/v1/replication-rules/{name}" {
        summary: "Remove a replication rule and cancel its run",
        access: Access::GlobalAdmin("replication-remove"),
        path: { name: RULE },
        response: Changed,
    }
    RunReplicationRule: POST "/api/v1/replication-rules/{name}/run" {
        summary: "Request a run of a replication rule",
        access: Access::GlobalAdmin("replication-run"),
        path: { name: RULE },
        response: Changed,
    }
}
