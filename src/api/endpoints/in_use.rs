//! The endpoints for the reports of Kubernetes clusters.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{
    NewReport, NewReportQuery, PathReport, ReportChange, Reports, ReportsQuery, RunningReport,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const CLUSTER: Parameter = parameter("Name of the Kubernetes cluster", "prod");
const OWNER: Access = Access::Custom("Requires the account that owns the report, or `*:admin`.");
/// The audit action of [`DeleteReport`].
pub(crate) const REMOVE_REPORT_ACTION: &str = "in-use-remove";

endpoints! {
    ListReports: GET "/api/v1/in-use" {
        summary: "List the reports of images in use, and the reported images that are missing or \
                  blocked",
        access: Access::Authenticated,
        query: ReportsQuery,
        response: Reports,
        errors: [404, 503],
    }
    PutReport: PUT "/api/v1/in-use/{name}" {
        summary: "Report the images that a Kubernetes cluster uses, which protects them from \
                  automatic deletion",
        access: Access::Custom(
            "Requires the report permission, or `*:admin`. Protects only images that the caller may pull.",
        ),
        path: { name: CLUSTER },
        query: NewReportQuery,
        body: NewReport,
        response: ReportChange,
        errors: [409],
    }
    PutReportPaths: PUT "/api/v1/in-use/{name}/paths" {
        summary: "Report through which addresses a Kubernetes cluster can pull",
        access: OWNER,
        path: { name: CLUSTER },
        body: PathReport,
        response: PathReport,
        errors: [409],
    }
    PutRunningImages: PUT "/api/v1/in-use/{name}/running" {
        summary: "Report the images that the containers of a Kubernetes cluster have run, from any \
                  registry",
        access: OWNER,
        path: { name: CLUSTER },
        body: RunningReport,
        response: ReportChange,
        errors: [409],
    }
    DeleteReport: DELETE "/api/v1/in-use/{name}" {
        summary: "Remove the report of a Kubernetes cluster",
        access: Access::GlobalAdmin(REMOVE_REPORT_ACTION),
        path: { name: CLUSTER },
        response: ReportChange,
        errors: [404, 409],
    }
}
