//! Collects the conditions for clients that only this node can detect.

use std::io;

use crate::health::collect::sources::Sources;
use crate::health::outage::abridged;
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::model::service::ServiceReport;
use crate::model::space::ADVICE;
use crate::util::disk_io::may_block;

pub(super) fn report(sources: &Sources) -> io::Result<ServiceReport> {
    let (mut report, region) = (ServiceReport::default(), sources.peers.identity().region());
    let max_stale = sources
        .login
        .max_stale()
        .filter(|_| sources.registry.is_some());
    report.logins_need_quorum = max_stale.is_some();
    if max_stale.is_some()
        && sources.metadata.check_fresh().is_err()
        && sources.metadata.staleness() > max_stale
    {
        report.service.add("auth_max_stale", (Degraded, No));
        report.failures.push(format!(
            "region {region} refuses private pulls, because it has had no contact with a leader \
             for longer than registry.auth_max_stale; restore the quorum, or restart its nodes \
             without that setting"
        ));
    }
    if sources
        .registry
        .as_ref()
        .is_some_and(|it| it.is_nearly_full())
    {
        report.service.add("full_disk", (Yes, Degraded));
        report.failures.push(format!(
            "the disk of region {region} is nearly full, so large layers do not fit; {ADVICE}"
        ));
    }
    let mut warn = |cause: &str, warning: String| {
        report.service.add(cause, (Yes, Yes));
        // The report travels in a header.
        report.warnings.push(format!("{warning:.800}"));
    };
    if let Some(warning) = sources.metadata.proposer().trials.warning() {
        warn("refused_command", warning);
    }
    let tls = sources
        .registry
        .as_ref()
        .and_then(|registry| registry.tls());
    for (kind, error) in [
        ("registry", tls.and_then(|it| it.reload_error.get())),
        (
            "peer",
            sources.peers.tls().and_then(|it| it.reload_error.get()),
        ),
    ] {
        if let Some(error) = error {
            let state = "still uses the previous one; correct the files before the node restarts";
            warn(
                "certificate_files",
                format!(
                    "region {region} failed to reload its {kind} certificate, and {state}: {error}"
                ),
            );
        }
    }
    if let Some(warning) = tls.and_then(|it| it.warning()) {
        warn(
            "certificate_files",
            format!("the registry certificate of region {region} {warning}"),
        );
    }
    let mut signers = sources.metadata.view().signers()?;
    signers.retain(|signer| {
        sources
            .registry
            .as_ref()
            .is_some_and(|it| it.has_outdated_root(signer))
    });
    if let Some(names) = abridged(&Vec::from_iter(signers.iter().map(|it| it.name.as_str()))) {
        let warning = format!(
            "the trusted root of signer {names} may be outdated, because a signature with its identity is from an unknown authority; \
             run `roadstead signer add {} --trusted-root FILE` with a current root",
            signers[0].name
        );
        warn("trusted_root", warning);
    }
    let blocks = may_block(|| sources.metadata.view().ineffective_blocks())?;
    if let Some(ids) = abridged(&Vec::from_iter(blocks.iter().map(String::as_str))) {
        let warning = format!(
            "images that were stored after their ID was blocked are still served; repeat `roadstead image block` with its `--reason` for {ids}"
        );
        warn("ineffective_block", warning);
    }
    let accounts = sources.login.rejected_accounts();
    if let Some(names) = abridged(&Vec::from_iter(accounts.iter().map(String::as_str))) {
        let warning = format!(
            "region {region} rejected credentials of {names} that recently worked; to find the clients, run `roadstead audit --since 1h --outcome denied` there"
        );
        warn("credentials", warning);
    }
    Ok(report)
}
