//! Assembles the status that a node reports to its peers and through the admin API.

use std::io;

use crate::cluster::repair::Repair;
use crate::consensus::Metadata;
use crate::model::conditions::{Condition, codes, normalize};
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::service::{ServiceReport, VolumeFault};
use crate::model::topology::{NodeId, RegionName};
use crate::net::peers::reports::StatusExtras;
use crate::registry::Registry;
use crate::util::loop_panics::{AfterPanic, PanickedLoop};
use crate::util::volume::Volume;

/// Leaves room for the other fields and for Base64 in the 16 KiB of a gRPC response's headers.
const MAX_CONDITION_BYTES: usize = 7000;
const MAX_MESSAGE_CHARS: usize = 3200;
/// Once the messages are this short, the least urgent conditions are dropped instead.
const MIN_MESSAGE_CHARS: usize = 200;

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
        status.first_fill = registry.first_fill().progress();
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
        status.upstream_errors = registry.upstream_cache().errors_by_name();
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

/// Returns the part of this node's status that only the evaluation of health needs.
pub(crate) fn status_extras(
    metadata: &Metadata,
    registry: Option<&Registry>,
    repair: &Repair,
) -> StatusExtras {
    let (peers, identity) = (metadata.peers(), metadata.identity());
    let findings = metadata.findings();
    let mut conditions = findings.conditions();
    // Read here, because the loop that polls the other conditions may be among those that panicked.
    let panicked = metadata.metrics().loop_panics.current();
    for state in [AfterPanic::Stopped, AfterPanic::Restarted] {
        let message = describe_panics(&panicked, state, identity.region(), identity.node());
        let condition = message.map(|it| findings.own_condition(codes::LOOP_PANICKED, it));
        conditions.extend(condition.map(|it| it.failing_if(state == AfterPanic::Stopped)));
    }
    if let Some(error) = registry.and_then(|it| it.storage().signing_error()) {
        let message = format!(
            "region {} cannot sign redirects to its bucket, so its node serves all downloads: {error}",
            identity.region()
        );
        conditions.push(findings.own_condition(codes::REDIRECTS_FAILING, message));
    }
    let report = findings.latest().report.clone();
    let verdict = findings.latest().verdict.clone();
    let rollout = findings.latest().rollout.clone();
    StatusExtras {
        store: registry.and_then(|registry| registry.storage().failure_domain()),
        conditions: fit_in_header(conditions),
        service: ServiceReport {
            halt: metadata.halt(),
            has_lease: metadata.is_fresh(),
            serves_pulls: registry.is_some_and(|it| it.check_pulls().is_ok() && !it.is_stopping()),
            is_stuck: metadata.check_not_halted().is_err(),
            unconnectable: peers.unconnectable().iter().map(|node| node.0).collect(),
            is_repair_routine: repair.is_routine(),
            verdict,
            blob_volume_fault: registry.and_then(|it| volume_fault(it.blob_volume())),
            metadata_volume_fault: volume_fault(metadata.metadata_volume()),
            reached_addresses: peers.address_checks().reached(),
            unexplained_errors: registry.map_or_else(Vec::new, |it| it.server_errors().report()),
            ..report
        },
        rollout: rollout.map(|report| report.rollout),
    }
}

fn volume_fault(volume: &Volume) -> Option<VolumeFault> {
    volume.failing_directory().map(|it| VolumeFault {
        directory: it.path.display().to_string(),
        error: it.error,
    })
}

/// Shortens the messages until the conditions fit in the header from which release 0.8.0 reads
/// them. A peer that cannot read that header would report this node as unreachable.
fn fit_in_header(mut conditions: Vec<Condition>) -> Vec<Condition> {
    normalize(&mut conditions);
    let bytes = |it: &Condition| serde_json::json!(it).to_string().len();
    let mut max_chars = MAX_MESSAGE_CHARS;
    loop {
        for condition in &mut conditions {
            condition.message = format!("{:.max_chars$}", condition.message);
        }
        if conditions.iter().map(bytes).sum::<usize>() <= MAX_CONDITION_BYTES {
            return conditions;
        }
        if max_chars > MIN_MESSAGE_CHARS {
            max_chars /= 2;
        } else {
            conditions.pop();
        }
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
        "{subject} {} after a panic in region {region} (node {node}); {step}, and report the \
         `panicked at` message in its log as a bug",
        state.as_str()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_fit_in_the_header_and_the_most_urgent_ones_remain() {
        let long = codes::all().map(|code| code.of_cluster("ä".repeat(5000)));
        let mut long = Vec::from_iter(long);
        long.reverse();
        let fitted = fit_in_header(long);
        assert!(serde_json::json!(fitted).to_string().len() < MAX_CONDITION_BYTES + 100);
        assert!(codes::OTHER_CLUSTER.matches(&fitted[0]) && fitted.len() > 5);
        let short = vec![codes::DISK_LOW.of_cluster("x".repeat(700))];
        assert_eq!(fit_in_header(short.clone()), short);
    }
}
