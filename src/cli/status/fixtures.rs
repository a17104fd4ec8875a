//! Status reports for the tests of this command.

use std::collections::BTreeMap;

use crate::api::admin::sample_status;
use crate::api::types::{ArbiterReport, ArbiterState, Region, State, Status, StatusReport};
use crate::model::service::Availability;
use crate::model::topology::Role;

pub(super) fn report(status: &Status) -> StatusReport {
    StatusReport {
        status: status.clone(),
        region: None,
        under_replicated_since_index: None,
        tolerance_caveats: Vec::new(),
        arbiter: None,
        metadata_logs: Vec::new(),
        remote_regions: BTreeMap::new(),
        rollouts: Vec::new(),
        last_drills: BTreeMap::new(),
        refused_drills: BTreeMap::new(),
        pulls: Some(Availability::Yes),
        pushes: Some(if status.writable {
            Availability::Yes
        } else {
            Availability::No
        }),
        conditions: None,
        serving: BTreeMap::new(),
        expiries: Vec::new(),
    }
}

pub(super) fn arbiter(state: ArbiterState) -> ArbiterReport {
    ArbiterReport {
        location: Some("s3://third/site".to_owned()),
        state,
        holder: (state == ArbiterState::Held).then(|| "r1".to_owned()),
        other_region: (state == ArbiterState::Held).then(|| "r2".to_owned()),
        problem: None,
        blocked_pushes: Default::default(),
    }
}

pub(super) fn region(name: &str, state: State) -> Region {
    Region {
        name: name.to_owned(),
        role: Role::Voter,
        state,
        out_of_service: None,
        lag: 1,
        catching_up: None,
        round_trip_ms: (name != "r1").then_some(1.2),
        round_trips_ms: BTreeMap::new(),
        blobs_missing: 0,
        disk_free: Some(3 << 29),
        scrub: None,
        object_storage: None,
        ..sample_status().regions.remove(0)
    }
}

pub(super) fn status(healthy: bool) -> Status {
    Status {
        last_backup_ms: None,
        last_metadata_backup_ms: None,
        healthy,
        writable: healthy,
        reasons: Vec::new(),
        warnings: Vec::new(),
        failure_tolerance: usize::from(healthy),
        leader: healthy.then(|| "r1".to_owned()),
        repair: None,
        regions: vec![region("r1", State::Up), region("r2", State::Up)],
        preferred_leader: None,
        ..sample_status()
    }
}
