//! Routes that list tags across repositories and report an image's replication status by region.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiResult, Caller, IMAGE_HINT, MAX_IMAGE_PARTS, PathParam, QueryParams, Route,
    invalid_image, page_size, parse_query, resolve_image_path, route, too_large,
};
use crate::api::admin::images::outlook;
use crate::api::admin::images::tag_page::{
    DEFAULT_TAGS_PER_PAGE, MAX_TAGS_PER_PAGE, TagPage, with_platforms,
};
use crate::api::endpoints::{ImagesQuery, ListImages, LocateImage};
use crate::api::types::{Extent, Images, Where, WhereRegion, WithUsers};
use crate::model::access::Rights;
use crate::model::oci::{ImageName, Reference, RepositoryName};
use crate::model::topology::RegionName;
use crate::state::query::Copies;
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListImages, _>(list),
        route::<LocateImage, _>(locate),
    ]
}

const REPOSITORY_BATCH_SIZE: usize = 100;

async fn locate(State(api): State<Api>, path: PathParam) -> ApiResult<WithUsers<Where>> {
    let (name, digest, staleness_ms) = resolve_image_path(&api, path).await?;
    let (repository, root) = (name.repository.clone(), digest.clone());
    let walked = api.walk(move |view| {
        let mut remaining = MAX_IMAGE_PARTS;
        let Some(image) = view.image(&repository, &root, &mut remaining)? else {
            return Ok(None);
        };
        let absent = view.absent_parts(&repository, &image)?;
        let sizes = image.blobs.values().chain(absent.blobs.values()).copied();
        let blobs = sizes.clone().count() as u64;
        let bytes = sizes.fold(0, u64::saturating_add);
        let copies = view.copies_of(&image)?;
        let mut outlooks = outlook::by_region(view, &repository, &image.blobs)?;
        // Replication does not fetch the parts that only an upstream has.
        for outlook in outlooks.values_mut() {
            outlook.is_pending &= absent.blobs.is_empty() && absent.manifests.is_empty();
        }
        let mut platforms = BTreeSet::new();
        for manifest in image.manifests.keys() {
            platforms.extend(view.absent_platforms(&repository, manifest)?);
        }
        Ok(Some((
            blobs,
            bytes,
            absent.manifests.len() as u64,
            platforms,
            copies,
            outlooks,
            view.clusters_using(&repository, &root)?,
        )))
    });
    let (blobs_total, bytes_total, absent_manifests, platforms, copies, outlooks, clusters) =
        walked.await?.ok_or_else(|| too_large(&name))?;
    // A node's replica records may be outdated if the leader has declared the node unreachable
    // (`gone`), or if the node has not checked its blob files since it started (`!listed`).
    let mut unconfirmed = api.metadata.view().nodes()?;
    unconfirmed.retain(|node| node.keeps_blobs() && (node.gone || !node.listed));
    let allowed = api.metadata.view().regions(&name.repository)?;
    // `held` counts all stored blobs, and `counted` only the replicas, without cached copies.
    let region = |(region, copies): (RegionName, Copies)| WhereRegion {
        unconfirmed: unconfirmed.iter().any(|node| node.region == region),
        excluded: !allowed.has(&region),
        pending: outlooks
            .get(&region)
            .is_some_and(|outlook| outlook.is_pending),
        no_replica_reason: outlooks
            .get(&region)
            .and_then(|outlook| outlook.no_replica_reason.clone()),
        name: format!("{region}"),
        state: extent(copies.held, blobs_total + absent_manifests),
        blobs_held: copies.held,
        blobs_total,
        counted: copies.counted,
        bytes_held: copies.held_bytes,
        bytes_total,
    };
    let status = Where {
        repository: name.repository.to_string(),
        reference: name.reference.to_string(),
        digest: digest.to_string(),
        regions: copies.into_iter().map(region).collect(),
        absent_platforms: Vec::from_iter(platforms),
        staleness_ms,
    };
    let in_use = [(format!("{}@{digest}", name.repository), clusters)];
    Ok(Json(WithUsers::new(status, in_use.into())))
}

/// Classifies a region by how many of an image's `total` parts it stores. `Metadata` means that it
/// has only the manifests and tags.
fn extent(stored: u64, total: u64) -> Extent {
    match stored {
        count if count == total => Extent::Complete,
        0 => Extent::Metadata,
        _ => Extent::Partial,
    }
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ImagesQuery>,
) -> ApiResult<Images> {
    let page = parse_query(query, IMAGE_HINT)?;
    let limit = page_size(
        page.limit.or(Some(DEFAULT_TAGS_PER_PAGE)),
        MAX_TAGS_PER_PAGE,
    );
    let is_brief = page.brief == Some(true);
    let (mut repository, mut tag) = match &page.last {
        None => (None, None),
        Some(last) => {
            let last: ImageName = last.parse().map_err(invalid_image)?;
            let Reference::Tag(tag) = last.reference else {
                return Err(invalid_image("`last` must have the form `REPOSITORY:TAG`"));
            };
            (Some(last.repository), Some(tag.to_string()))
        }
    };
    let read = api.metadata.read(|_| Ok(())).await?;
    let (principal, now_ms) = (caller.principal.clone(), caller.now_ms());
    let mut remaining = limit;
    let walked = api.walk(move |view| {
        let mut rows = TagPage::new(view, is_brief);
        // Finish the repository in which the previous page ended, if the caller may still see it.
        if let Some(name) = &repository
            && view.rights(&principal, name, now_ms)?.has(Rights::PULL)
        {
            remaining -= rows.add(name, tag.take().as_deref(), remaining)?;
        }
        while remaining > 0 && !rows.is_full() {
            let after = repository.as_ref().map(RepositoryName::as_str);
            let names =
                view.repositories_seen_by(&principal, after, REPOSITORY_BATCH_SIZE, now_ms)?;
            let Some(last) = names.last().cloned() else {
                break;
            };
            for name in names.iter().flat_map(|name| name.parse()) {
                if remaining > 0 && !rows.is_full() {
                    remaining -= rows.add(&name, None, remaining)?;
                }
            }
            repository = last.parse().ok();
        }
        Ok((remaining == 0 || rows.is_full(), rows.finish()?))
    });
    let (has_more, found) = walked.await?;
    let images = with_platforms(&api, found).await;
    let last = images.last().filter(|_| has_more);
    Ok(Json(Images {
        last: last.map(|row| format!("{}:{}", row.repository, row.tag)),
        images,
        staleness_ms: read.staleness.map(milliseconds),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_extent_by_stored_blobs() {
        assert_eq!(extent(0, 0), Extent::Complete);
        assert_eq!(extent(3, 3), Extent::Complete);
        assert_eq!(extent(0, 3), Extent::Metadata);
        assert_eq!(extent(2, 3), Extent::Partial);
    }
}
