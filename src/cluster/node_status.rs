//! Assembles the status that a node reports to its peers and through the admin API.

use std::io;

use crate::cluster::repair::Repair;
use crate::consensus::Metadata;
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::service::ServiceReport;
use crate::model::topology::{NodeId, RegionName};
use crate::net::peers::extension::StatusExtras;
use crate::registry::Registry;
use crate::util::loop_panics::{AfterPanic, PanickedLoop};

/// Returns this node's status. `registry` is `None` on a witness, which votes but stores no blobs.
pub fn node_status(
    metadata: &Metadata,
    registry: Option<&Registry>,
    repair: &Repair,
) -> io::Result<NodeStatusResponse> {
    let mut status = metadata.node_status()?;
    if let Some(registry) = registry {
        (status.disk_total, status.disk_free) = registry.disk();
        status.is_blob_volume_absent = registry.blob_volume().is_absent();
        if status.is_blob_volume_absent {
            // The directory now shows the space of another file system.
            (status.disk_total, status.disk_free) = (0, 0);
        }
        status.is_stopping |= registry.is_stopping();
        status.registry_urls = registry.urls();
        status
            .certificates
            .extend(registry.tls().and_then(|tls| tls.status()));
        status.scanners = metadata.scanner_metrics().statuses();
        status.traffic = registry.traffic();
        status.savings = Some(registry.savings());
        // The progress of a move of this node's blobs from its disk to a bucket.
        status.moving = registry.storage().move_progress();
        // Read after `moving`, so that a move that has just finished does not look canceled.
        status.blobs_on_disk = Some(registry.storage().has_blobs_on_disk());
        status.upstream_troubles = registry.upstream_cache().last_errors();
        // Identifies the bucket by the ID of the node that owns it. 0 means no bucket.
        status.store = registry.storage().bucket_owner().map_or(0, |node| node.0);
        status.object_storage = registry.storage().own_status();
        // The scrubber verifies stored blobs against their digests.
        status.scrub = Some(registry.scrubber().status());
    }
    status.repair = repair.progress();
    status.is_repair_stalled = repair.is_stalled();
    status.jobs = metadata.job_records().statuses();
    status.test_overrides = metadata.tuning().overrides(status.object_storage.is_some());
    Ok(status)
}

pub(crate) fn status_extras(metadata: &Metadata, registry: Option<&Registry>) -> StatusExtras {
    let (mut notices, mut report) = (
        metadata.peers().notices(),
        metadata.peers().service_report(),
    );
    // Read here, because the loop that updates the stored report may be among those that panicked.
    let (panicked, identity) = (
        metadata.metrics().loop_panics.current(),
        metadata.identity(),
    );
    let describe = |state| describe_panics(&panicked, state, identity.region(), identity.node());
    notices.extend(describe(AfterPanic::Restarted));
    report.failures.extend(describe(AfterPanic::Stopped));
    StatusExtras {
        store: registry.and_then(|registry| registry.storage().failure_domain()),
        notices,
        service: ServiceReport {
            halt: metadata.halt(),
            has_lease: metadata.is_fresh(),
            serves_pulls: registry.is_some_and(|it| it.check_pulls().is_ok() && !it.is_stopping()),
            is_stuck: metadata.check_not_halted().is_err(),
            ..report
        },
        rollout: metadata.peers().rollout().map(|report| report.rollout),
    }
}

/// Returns one sentence about the loops in `state`, if there are any.
fn describe_panics(
    panicked: &[PanickedLoop],
    state: AfterPanic,
    region: &RegionName,
    node: NodeId,
) -> Option<String> {
    let name = |it: &PanickedLoop| match it.panics {
        1 => it.name.clone(),
        panics => format!("{} ({panics} panics)", it.name),
    };
    let names = Vec::from_iter(panicked.iter().filter(|it| it.state == state).map(name));
    let subject = match &names[..] {
        [] => return None,
        [name] => format!("background loop {name}"),
        names => format!("background loops {}", names.join(", ")),
    };
    let step = match state {
        AfterPanic::Restarted => "restart the node if the panic repeats",
        AfterPanic::Stopped => "restart the node to resume that work",
    };
    Some(format!(
        "{subject} {} in region {region} (node {node}); {step}, and report the \
         `panicked at` message in its log as a bug",
        state.phrase()
    ))
}
