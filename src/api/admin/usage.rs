//! Storage and quota usage, for the prefixes that the caller administers.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiResult, Caller, IMAGE_HINT, PathParam, QueryParams, Route, invalid_image, page_size,
    parse_query, route,
};
use crate::api::endpoints::{GetGrowth, ListUsage, UsageQuery};
use crate::api::types::{Growth, GrowthPoint, PrefixUsage, Usage};
use crate::model::access::Pattern;
use crate::model::policy::Prefix;
use crate::model::space::UntaggedUse;
use crate::state::View;

pub fn routes() -> Vec<Route> {
    vec![route::<ListUsage, _>(list), route::<GetGrowth, _>(growth)]
}

const MAX_PAGE_SIZE: usize = 1000;
/// The number of blobs and tags for which one page measures the untagged images.
const MAX_MEASURED_ITEMS: u64 = 50_000;

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<UsageQuery>,
) -> ApiResult<Usage> {
    let page = parse_query(query, IMAGE_HINT)?;
    let limit = page_size(page.limit, MAX_PAGE_SIZE);
    let is_brief = page.brief == Some(true);
    let administered = caller.administers;
    let walk = api.walk(move |view| {
        // One extra row shows whether there is another page.
        let mut prefixes = visible_usage(view, &administered, page.last, limit + 1)?;
        let has_more = prefixes.len() > limit;
        prefixes.truncate(limit);
        let last = prefixes.last().filter(|_| has_more);
        let untagged = if is_brief {
            BTreeMap::new()
        } else {
            measure_untagged(view, &prefixes)?
        };
        Ok(Usage {
            last: last.map(|row| row.prefix.clone()),
            prefixes,
            is_counting: view.is_backfilling_usage()?,
            untagged,
        })
    });
    Ok(Json(walk.await?))
}

/// Measures the untagged images of as many prefixes as the budget allows, those with a quota first.
fn measure_untagged(
    view: &View,
    prefixes: &[PrefixUsage],
) -> io::Result<BTreeMap<String, UntaggedUse>> {
    let mut rows = Vec::from_iter(prefixes);
    rows.sort_by_key(|row| {
        (
            row.quota_bytes.is_none(),
            row.prefix.contains('/'),
            row.blobs,
        )
    });
    let mut budget = MAX_MEASURED_ITEMS;
    let mut measured = BTreeMap::new();
    for row in rows {
        if let Some(untagged) = view.untagged_use(&row.prefix, &mut budget)? {
            measured.insert(row.prefix.clone(), untagged);
        }
    }
    Ok(measured)
}

/// Returns up to `limit` prefixes after `after` that one of the `administered` patterns covers.
fn visible_usage(
    view: &View,
    administered: &[Pattern],
    mut after: Option<String>,
    limit: usize,
) -> io::Result<Vec<PrefixUsage>> {
    let mut rows = Vec::new();
    while !administered.is_empty() && rows.len() < limit {
        let batch = view.usages(after.as_deref(), MAX_PAGE_SIZE)?;
        let Some((last, _)) = batch.last() else {
            break;
        };
        after = Some(last.clone());
        for (name, usage) in batch {
            let Ok(prefix) = name.parse::<Prefix>() else {
                continue;
            };
            let pattern = Pattern::from(&prefix);
            if rows.len() < limit && administered.iter().any(|own| own.covers(&pattern)) {
                let policy = view.policy_set(&prefix)?;
                rows.push(PrefixUsage {
                    prefix: name,
                    bytes: usage.bytes,
                    blobs: usage.blobs,
                    tags: usage.tags,
                    quota_bytes: policy.quota_bytes.filter(|quota| *quota > 0),
                    quota_tags: policy.quota_tags.filter(|quota| *quota > 0),
                });
            }
        }
    }
    Ok(rows)
}

async fn growth(State(api): State<Api>, path: PathParam) -> ApiResult<Growth> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let prefix = Prefix::from_input(&text).map_err(invalid_image)?;
    let target = prefix.clone();
    let points = api.walk(move |view| view.growth(&target)).await?;
    let point = |(at_ms, bytes): (u64, u64)| GrowthPoint { at_ms, bytes };
    Ok(Json(Growth {
        prefix: prefix.to_string(),
        points: points.into_iter().map(point).collect(),
    }))
}
