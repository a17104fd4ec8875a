//! Exports this node's service and the expiries as metrics, and keeps its report to the other nodes current.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::FutureExt;

use crate::health::collect::expiries::Expiries;
use crate::health::collect::gather::observe;
use crate::health::collect::sources::Sources;
use crate::model::expiry::ExpiryKind;
use crate::model::service::Availability;
use crate::util::loops::Loop;
use crate::util::tasks::join_error;

const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn export_service(sources: &Sources) {
    let state = (sources.clone(), BTreeSet::from(["quorum".to_owned()]));
    Loop::restarting(&sources.tasks, "service-gauges").every(
        INTERVAL,
        state,
        |(sources, causes)| async { Ok(refresh(sources, causes).await?) }.boxed(),
    );
}

/// `causes` has every cause that was exported before.
async fn refresh(sources: &Sources, causes: &mut BTreeSet<String>) -> io::Result<()> {
    let scanner = sources.clone();
    let expiries = sources.tasks.spawn_blocking(move || {
        let expiries = Expiries::scan(&scanner)?;
        if let Err(error) = expiries.save() {
            tracing::debug!(%error, "failed to store when expiry dates were first seen");
        }
        io::Result::Ok((expiries.shared, expiries.local))
    });
    let inputs = observe(sources, expiries.await.map_err(join_error)??, None).await?;
    let (service, metrics) = (
        inputs.service(&inputs.regions(), inputs.local_id),
        sources.metadata.metrics(),
    );
    for (requests, availability) in [("pulls", service.pulls), ("pushes", service.pushes)] {
        metrics
            .serving
            .get_or_create(&[("requests", requests)])
            .set(match availability {
                Availability::Yes => 1.0,
                Availability::Degraded => 0.5,
                Availability::No => 0.0,
            });
    }
    causes.extend(service.causes.iter().cloned());
    for cause in causes.iter() {
        metrics
            .serving_problem
            .get_or_create(&[("cause", cause.clone())])
            .set(service.causes.contains(cause).into());
    }
    metrics
        .blobs_short
        .set(inputs.under_replicated.cast_signed());
    metrics.blobs_lost.set(inputs.lost_blobs as i64);
    let expiries = inputs.all_expiries();
    for (kind, label) in ExpiryKind::ALL {
        let first_ms = expiries
            .iter()
            .find(|it| it.kind == kind)
            .map_or(0, |it| it.expires_at_ms);
        metrics
            .expiry_timestamp_seconds
            .get_or_create(&[("kind", label)])
            .set((first_ms / 1000).cast_signed());
    }
    Ok(())
}
