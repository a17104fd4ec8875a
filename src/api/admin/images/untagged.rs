//! Lists a repository's untagged, unreferenced manifests and when the `untagged` policy deletes
//! them.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Access, Api, ApiResult, Page, PathParam, QueryParams, REPOSITORY_PARAM, Route, find_confirmed,
    invalid_image,
};
use crate::api::types::{UntaggedManifest, UntaggedManifests};
use crate::jobs::retention::untagged::remaining_ms;
use crate::model::oci::{Digest, RepositoryName};
use crate::state::{Cause, Deletion, View};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/api/v1/untagged/{*name}",
            list,
            Access::Pull("repo-untagged"),
        )
        .summary("List a repository's untagged, unreferenced manifests and when they expire")
        .response::<UntaggedManifests>()
        .path_param("name", REPOSITORY_PARAM, "team/app")
        .query_param("last", "Last digest of the previous page")
        .query_param("limit", "Maximum number of manifests per page (up to 1000)"),
    ]
}

const MAX_PAGE_SIZE: usize = 1000;

async fn list(
    State(api): State<Api>,
    path: PathParam,
    query: QueryParams<Page>,
) -> ApiResult<UntaggedManifests> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let page = Page::parse(query)?;
    let name: RepositoryName = text.parse().map_err(invalid_image)?;
    let after = page.last.as_deref().map(str::parse::<Digest>);
    let after = after.transpose().map_err(invalid_image)?;
    let subject = format!("repository {name}");
    let lookup = |view: &View| Ok(view.has_repository(&name)?.then_some(()));
    let ((), staleness_ms) = find_confirmed(&api, &subject, lookup).await?;
    let (repository, limit) = (name.clone(), page.limit(MAX_PAGE_SIZE));
    let day_ms = api.metadata.tuning().day_ms;
    let walked = api.walk(move |view| {
        let days = view.policy(&(&repository).into())?.untagged_days.value;
        let (found, now_ms) = (view.untagged(&repository)?, view.log_time_ms()?);
        let rest = found
            .iter()
            .filter(|manifest| Some(&manifest.digest) > after.as_ref());
        let mut manifests = Vec::new();
        for manifest in rest.take(limit) {
            let deletion = Deletion::Manifest(&manifest.digest);
            let guard = view.check_delete(&repository, deletion, Cause::Policy)?;
            manifests.push(UntaggedManifest {
                digest: manifest.digest.to_string(),
                pushed_at_ms: manifest.pushed_at_ms,
                seconds_left: remaining_ms(manifest, days, now_ms, day_ms)
                    .filter(|_| guard.is_ok())
                    .map(|left| left / 1000),
            });
        }
        Ok((days, manifests))
    });
    let (days, manifests) = walked.await?;
    let last = manifests.last().filter(|_| manifests.len() == limit);
    Ok(Json(UntaggedManifests {
        repository: name.to_string(),
        days: (days > 0).then_some(days),
        last: last.map(|manifest| manifest.digest.clone()),
        manifests,
        staleness_ms,
    }))
}
