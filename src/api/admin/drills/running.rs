//! Reads and ends the current drill or maintenance. The state machine allows one at a time.
//!
//! Both take a region out of service (a drill does so to test failover) and share one record, whose
//! `what` is `maintenance` or the name of the drill's scenario. A link scenario appends its options,
//! as in `slow-link to r3 at 1000000 B/s`, so that any node can renew the fault.

use std::io;

use crate::api::admin::call::{Api, ApiError, Caller};
use crate::api::types::{DrillPlan, DrillReport, Maintenance};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;

pub const HINT: &str = "list running and earlier drills with `roadstead drill history`";
pub const MAX_OUTAGE_SECONDS: u64 = 24 * 3600;

/// Returns the drill or maintenance in progress.
pub fn running(api: &Api) -> io::Result<Option<Maintenance>> {
    let running = api.metadata.view().maintenance()?;
    Ok(running.map(|(record, left_ms)| decode(record, left_ms)))
}

/// Returns the `what` of a drill's record.
pub fn describe(plan: &DrillPlan) -> String {
    let mut text = plan.scenario.as_str().to_owned();
    if let Some(peer) = &plan.peer_region {
        text += &format!(" to {peer}");
    }
    if let Some(rate) = plan.bytes_per_second {
        text += &format!(" at {rate} B/s");
    }
    text
}

/// Converts a record, and reads the options that [`describe`] has put in it.
fn decode(record: pb::MaintenanceRecord, left_ms: u64) -> Maintenance {
    let word = |index| record.what.split(' ').nth(index);
    Maintenance {
        what: word(0).unwrap_or_default().to_owned(),
        peer_region: word(2).map(str::to_owned),
        bytes_per_second: word(4).and_then(|rate| rate.parse().ok()),
        region: record.region,
        id: record.id,
        by: record.actor,
        seconds_left: left_ms.div_ceil(1000),
    }
}

/// Ends a drill or maintenance, stores the drill's report if given, and returns the log index.
pub async fn end(
    caller: &Caller,
    maintenance: &Maintenance,
    report: Option<&DrillReport>,
    action: &str,
) -> Result<u64, ApiError> {
    let encoded = report.map(serde_json::to_vec).transpose();
    let encoded = encoded.map_err(io::Error::other)?;
    let end = Command::EndMaintenance(pb::EndMaintenance {
        id: maintenance.id.clone(),
        report: encoded.unwrap_or_default().into(),
        passed_at_ms: match report {
            Some(report) if report.passed => caller.now_ms(),
            _ => 0,
        },
    });
    caller
        .commit(action, &maintenance.region, &maintenance.what, end)
        .await
}
