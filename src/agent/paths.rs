//! Tests whether this cluster can pull through one of the registry's addresses.

use std::time::Duration;

use crate::model::consumer::{MAX_TEXT_CHARS, PathProbe, ProbePlan};
use crate::net::probe::{Cause, Probe, ProbeFailure};
use crate::net::remote::{Remote, RemoteError};

pub const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Logs in, and reads a manifest and a byte of a layer. `remote` must open new connections.
pub async fn probe(address: &str, remote: &Remote, plan: &ProbePlan) -> PathProbe {
    let mut result = PathProbe {
        address: address.to_owned(),
        ..PathProbe::default()
    };
    let probe = Probe::with_step_timeout(remote, STEP_TIMEOUT);
    let error = pull(&probe, plan, &mut result).await.err();
    result.error = error.map(|text| text.chars().take(MAX_TEXT_CHARS).collect());
    result
}

async fn pull(probe: &Probe<'_>, plan: &ProbePlan, result: &mut PathProbe) -> Result<(), String> {
    // The credential is sent only after the server has named this registry.
    let region = probe.identify(&plan.lineage).await.map_err(describe)?;
    result.region = Some(region.name.clone());
    if let Some(realm) = &region.foreign_realm {
        // A container runtime needs that address too, and its region is not known.
        result.shared = true;
        let reached = probe.reach_realm(realm).await;
        reached.map_err(|failure| format!("login at {realm}: {}", reason(failure.cause)))?;
    }
    probe.log_in().await.map_err(describe)?;
    let Some(target) = plan.targets.get(&region.name) else {
        return Ok(());
    };
    // A pull policy blocks the image on every path. The blob still tests the permission.
    if let Err(failure) = probe.manifest(&target.repository, &target.manifest).await
        && !matches!(failure.cause, Cause::Remote(RemoteError::Denied(..)))
    {
        return Err(describe(failure));
    }
    match &target.blob {
        Some(blob) => probe
            .layer(&target.repository, blob)
            .await
            .map_err(describe),
        None => Ok(()),
    }
}

fn describe(failure: ProbeFailure) -> String {
    format!("{}: {}", failure.step.name(), reason(failure.cause))
}

/// Omits the name of an unavailable server, which the report already has.
fn reason(cause: Cause) -> String {
    match cause {
        Cause::Remote(RemoteError::Away(_, reason) | RemoteError::InvalidProxy(_, reason)) => {
            reason
        }
        cause => cause.to_string(),
    }
}
