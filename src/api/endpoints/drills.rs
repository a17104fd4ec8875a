//! The endpoints for drills and maintenance.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{
    DrillPlan, DrillQuery, DrillReport, DrillRequest, DrillSchedule, DrillScheduleRequest,
    DrillStarted, Drills, EndMaintenanceQuery, GoOn, Maintenance, MaintenanceRequest,
    ScenariosQuery, TurnQuery, WithEffects,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const DRILL: Parameter = parameter("Drill ID", "d1");

endpoints! {
    ListDrills: GET "/api/v1/drills" {
        summary: "List the running drill and the reports of earlier drills",
        access: Access::Authenticated,
        query: ScenariosQuery,
        response: Drills,
    }
    PlanDrill: POST "/api/v1/drills/plan" {
        summary: "Check whether a drill can start, without changing anything",
        access: Access::GlobalAdmin("drill"),
        query: DrillQuery,
        body: DrillRequest,
        response: DrillPlan,
        errors: [409],
    }
    StartDrill: POST "/api/v1/drills" {
        summary: "Start a drill",
        access: Access::GlobalAdmin("drill-start"),
        query: DrillQuery,
        body: DrillRequest,
        response: DrillStarted,
        errors: [409],
    }
    PutDrillOutage: PUT "/api/v1/drills/{id}" {
        summary: "Extend a drill's outage by ten seconds, or return the region to service",
        access: Access::GlobalAdmin("drill-go-on"),
        path: { id: DRILL },
        body: GoOn,
        response: GoOn,
        errors: [404, 409],
    }
    AbortDrill: DELETE "/api/v1/drills/{id}" {
        summary: "Abort a drill",
        access: Access::GlobalAdmin("drill-abort"),
        path: { id: DRILL },
        query: ScenariosQuery,
        response: Drills,
        errors: [404],
    }
    FinishDrill: POST "/api/v1/drills/{id}/report" {
        summary: "Finish a drill and save its report",
        access: Access::GlobalAdmin("drill-report"),
        path: { id: DRILL },
        query: ScenariosQuery,
        body: DrillReport,
        response: Drills,
        errors: [404],
    }
    RecordUnfinishedDrill: POST "/api/v1/drills/attempts" {
        summary: "Save the report of a drill that was refused or aborted",
        access: Access::GlobalAdmin("drill-record"),
        body: DrillReport,
        response: DrillReport,
        errors: [404, 409],
    }
    SetDrillSchedule: PUT "/api/v1/drill-schedule" {
        summary: "Record a run of scheduled drills and their interval, so that an overdue drill is reported",
        access: Access::GlobalAdmin("drill-schedule"),
        body: DrillScheduleRequest,
        response: Option<DrillSchedule>,
        errors: [409],
    }
    RemoveDrillSchedule: DELETE "/api/v1/drill-schedule" {
        summary: "Stop expecting scheduled drills, and return the removed schedule",
        access: Access::GlobalAdmin("drill-unschedule"),
        response: Option<DrillSchedule>,
    }

    GetMaintenance: GET "/api/v1/maintenance" {
        summary: "Get the region that is out of service for maintenance or a drill",
        access: Access::Authenticated,
        response: Option<Maintenance>,
    }
    StartMaintenance: PUT "/api/v1/maintenance" {
        summary: "Start maintenance on a region",
        access: Access::GlobalAdmin("maintenance-start"),
        query: TurnQuery,
        body: MaintenanceRequest,
        response: Option<WithEffects<Maintenance>>,
        errors: [409],
    }
    EndMaintenance: DELETE "/api/v1/maintenance" {
        summary: "End maintenance and return the region to service",
        access: Access::GlobalAdmin("maintenance-end"),
        query: EndMaintenanceQuery,
        response: Option<Maintenance>,
    }
}
