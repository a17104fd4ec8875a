//! The route that replaces the running images of a report. Only the differences enter the Raft log.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::request::Parts;

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, Route, UnreadBody, route};
use crate::api::admin::in_use::report::{HINT, MAX_BODY_BYTES, REPORT_ACTION, owner_of};
use crate::api::endpoints::PutRunningImages;
use crate::api::types::{ReportChange, RunningReport};
use crate::model::access::Rights;
use crate::model::consumer::MAX_ADDRESSES;
use crate::model::oci::ImageName;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::running::{MAX_RUNNING_IMAGES, RunningImage, RunningRecord};
use crate::model::upstream::{RemoteName, Upstream, canonical_name};
use crate::model::wire::Wire;
use crate::transfer::reference::parse_runtime_reference;

const MAX_IMAGE_BYTES: usize = 1200;
/// Together with `MAX_IMAGE_BYTES`, bounds the size of a log entry.
const IMAGES_PER_ENTRY: usize = 200;

pub fn routes() -> Vec<Route> {
    vec![route::<PutRunningImages, _>(replace)]
}

/// Finds the name under which this registry would serve `image`. Returns `None` for an invalid reference.
fn locate(
    image: RunningImage,
    upstreams: &[Upstream],
    addresses: &[String],
    since_ms: u64,
) -> Option<RunningRecord> {
    let (
        host,
        ImageName {
            repository,
            reference,
        },
    ) = parse_runtime_reference(&image.reference)?;
    let is_own = addresses
        .iter()
        .filter_map(|url| url.split_once("://"))
        .any(|(_, own)| own.eq_ignore_ascii_case(host));
    let by_host = upstreams.iter().find(|it| it.serves_host(host));
    let repository = match by_host {
        Some(upstream) => upstream.cache_of(&RemoteName::from_reference(&repository)),
        None => is_own.then(|| canonical_name(upstreams, &repository)),
    };
    Some(RunningRecord {
        local: repository.map_or(String::new(), |repository| {
            ImageName {
                repository,
                reference,
            }
            .to_string()
        }),
        is_own: is_own || by_host.is_some_and(|it| it.matches_mirror_host(host)),
        host: host.to_owned(),
        image,
        since_ms,
        failure: None,
    })
}

async fn replace(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    parts: Parts,
    body: UnreadBody<RunningReport>,
) -> ApiResult<ReportChange> {
    let (reporter, patterns) = owner_of(&api, &caller, &name).await?;
    let RunningReport {
        mut images,
        mut idle,
        mut addresses,
    } = body.read_up_to(MAX_BODY_BYTES).await?;
    let is_too_long = |image: &RunningImage| {
        image.id().len() + image.platforms.iter().map(|it| it.len() + 1).sum::<usize>()
            > MAX_IMAGE_BYTES
    };
    if images.len() > MAX_RUNNING_IMAGES
        || addresses.len() > 2 * MAX_ADDRESSES
        || images.iter().any(is_too_long)
    {
        return Err(ApiError::invalid(
            format!(
                "a report can have {MAX_RUNNING_IMAGES} running images of {MAX_IMAGE_BYTES} bytes each"
            ),
            HINT,
        ));
    }
    idle.retain(|it| it.is_idle() && !is_too_long(it));
    idle.truncate(MAX_RUNNING_IMAGES - images.len());
    images.extend(idle);
    addresses.extend(api.login.origins(&parts));
    let (report, principal, now_ms, references) = (
        name.clone(),
        caller.principal.clone(),
        caller.now_ms(),
        images.len(),
    );
    let (added, removed) = api
        .walk(move |view| {
            let mut stored = BTreeMap::from_iter(
                view.running_images(&report)?
                    .into_iter()
                    .map(|it| (it.image.id(), it)),
            );
            let (upstreams, mut added) = (view.upstreams()?, Vec::new());
            for mut record in images
                .into_iter()
                .filter_map(|image| locate(image, &upstreams, &addresses, now_ms))
            {
                // An image with a local name may be fetched with the upstream's credentials. It
                // keeps that name only if the reporter may both report and pull the repository.
                if let Some(ImageName { repository, .. }) = &record.name()
                    && !(patterns.iter().any(|it| it.matches(repository))
                        && view
                            .rights(&principal, repository, now_ms)?
                            .has(Rights::PULL))
                {
                    record.local.clear();
                }
                let old = stored.remove(&record.image.id());
                // An unchanged record is not written, so it keeps its time and its last failure.
                if old.is_none_or(|old| {
                    RunningRecord {
                        since_ms: now_ms,
                        failure: None,
                        ..old
                    } != record
                }) {
                    added.push(record);
                }
            }
            Ok((added, Vec::from_iter(stored.into_keys())))
        })
        .await?;
    // Removals come first, so that interrupted requests cannot exceed the limit.
    let removals = removed
        .chunks(IMAGES_PER_ENTRY)
        .map(|ids| (Vec::new(), ids.to_vec()));
    let batches = Vec::from_iter(
        removals.chain(
            added
                .chunks(IMAGES_PER_ENTRY)
                .map(|records| (records.to_vec(), Vec::new())),
        ),
    );
    for (added, removed) in batches {
        let detail = format!(
            "running images added: {}, removed: {}",
            added.len(),
            removed.len()
        );
        let command = Command::UpdateRunning(pb::UpdateRunning {
            name: name.clone(),
            reporter: reporter.clone(),
            added: Wire::to_wire(added),
            removed,
        });
        caller.commit(REPORT_ACTION, &name, detail, command).await?;
    }
    Ok(Json(ReportChange {
        name,
        references,
        added: added.len(),
        removed: removed.len(),
        accepts_running: true,
        ..ReportChange::default()
    }))
}
