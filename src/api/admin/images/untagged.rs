//! Lists a repository's untagged, unreferenced manifests and when the `untagged` policy deletes
//! them.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiResult, IMAGE_HINT, PathParam, QueryParams, Route, find_confirmed, invalid_image,
    page_size, parse_query, route,
};
use crate::api::endpoints::{ListUntagged, UntaggedQuery};
use crate::api::types::{UntaggedManifest, UntaggedManifests};
use crate::jobs::retention::untagged_period::{Clock, UntaggedPeriod};
use crate::model::oci::{Digest, RepositoryName};
use crate::state::View;

pub fn routes() -> Vec<Route> {
    vec![route::<ListUntagged, _>(list)]
}

const MAX_PAGE_SIZE: usize = 1000;

async fn list(
    State(api): State<Api>,
    path: PathParam,
    query: QueryParams<UntaggedQuery>,
) -> ApiResult<UntaggedManifests> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let page = parse_query(query, IMAGE_HINT)?;
    let name: RepositoryName = text.parse().map_err(invalid_image)?;
    let after = page.last.as_deref().map(str::parse::<Digest>);
    let after = after.transpose().map_err(invalid_image)?;
    let subject = format!("repository {name}");
    let lookup = |view: &View| Ok(view.has_repository(&name)?.then_some(()));
    let ((), staleness_ms) = find_confirmed(&api, &subject, lookup).await?;
    let (repository, limit) = (name.clone(), page_size(page.limit, MAX_PAGE_SIZE));
    let clock = Clock {
        now_ms: api.metadata.wall_ms(),
        day_ms: api.metadata.tuning().day_ms,
    };
    let walked = api.walk(move |view| {
        let mut period = UntaggedPeriod::read(view, &repository, clock)?;
        let found = view.untagged(&repository)?;
        let rest = found
            .iter()
            .filter(|manifest| Some(&manifest.digest) > after.as_ref());
        let mut manifests = Vec::new();
        for manifest in rest.take(limit) {
            manifests.push(UntaggedManifest {
                digest: manifest.digest.to_string(),
                pushed_at_ms: manifest.pushed_at_ms,
                seconds_left: period.expires_in_ms(manifest)?.map(|left| left / 1000),
            });
        }
        Ok((period.days, manifests))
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
