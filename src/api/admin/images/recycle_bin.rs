//! Routes that list the recycle bin and purge images from it.
//!
//! A deleted manifest stays in the bin (is "binned") and can be restored until the days of the
//! `bin` policy have passed. They are measured in log time, the replicated clock of the Raft log.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, PathParam, QueryParams, Route, allowed_actions,
    invalid_image, page_size, parse_optional, parse_query, route,
};
use crate::api::endpoints::{BinQuery, ListRecycleBin, PurgeRecycleBin};
use crate::api::types::{Bin, BinnedManifest, Emptied, ImageUsers, WithUsers};
use crate::audit::Outcome;
use crate::jobs::retention::days;
use crate::jobs::retention::recycle_bin::{prune_history, purge_entries};
use crate::model::access::Rights;
use crate::model::oci::{Digest, RepositoryName};
use crate::state::View;
use crate::state::query::Binned;

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListRecycleBin, _>(list),
        route::<PurgeRecycleBin, _>(purge),
    ]
}

const MAX_PAGE_SIZE: usize = 1000;

/// Parses a `REPOSITORY@DIGEST` pagination cursor.
fn parse_cursor(text: &str) -> Result<Binned, ApiError> {
    let parsed = text.split_once('@').and_then(|(name, digest)| {
        let (repository, digest): (RepositoryName, Digest) =
            (name.parse().ok()?, digest.parse().ok()?);
        Some(Binned {
            repository,
            digest,
            record: Default::default(),
        })
    });
    parsed.ok_or_else(|| {
        invalid_image(
            "`last` must be the `REPOSITORY@DIGEST` value returned with the previous page",
        )
    })
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<BinQuery>,
) -> ApiResult<WithUsers<Bin>> {
    let hint = "the parameters are `repository`, `last` and `limit`";
    let page = parse_query(query, hint)?;
    let only: Option<RepositoryName> = parse_optional(page.repository, hint)?;
    let limit = page_size(page.limit, MAX_PAGE_SIZE);
    let mut after = page.last.as_deref().map(parse_cursor).transpose()?;
    let (principal, wall_ms) = (caller.principal.clone(), caller.now_ms());
    let day_ms = api.metadata.tuning().day_ms;
    let walked = api.walk(move |view| {
        let log_time_ms = view.log_time_ms()?;
        let mut manifests = Vec::new();
        loop {
            let found = match &only {
                Some(only) => view.binned_page_of(only, after.as_ref(), MAX_PAGE_SIZE)?,
                None => view.binned(after.as_ref(), MAX_PAGE_SIZE)?,
            };
            for entries in found.chunk_by(|entry, next| entry.repository == next.repository) {
                let repository = &entries[0].repository;
                let rights = view.rights(&principal, repository, wall_ms)?;
                if !rights.has(Rights::PULL) {
                    continue;
                }
                let allowed = allowed_actions(view, repository, rights)?;
                let days = view.policy(&repository.into())?.bin_days.value;
                let mut tags: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
                for last in view.deleted_tags(repository)? {
                    tags.entry(last.digest)
                        .or_default()
                        .push(last.tag.to_string());
                }
                for entry in entries {
                    if view.is_restored(entry)? {
                        continue;
                    }
                    manifests.push(BinnedManifest {
                        repository: repository.to_string(),
                        digest: entry.digest.to_string(),
                        tags: tags.remove(&entry.digest).unwrap_or_default(),
                        deleted_by: entry.record.actor.clone(),
                        deleted_seconds_ago: log_time_ms.saturating_sub(entry.record.at_ms) / 1000,
                        seconds_left: days::remaining_ms(
                            entry.record.at_ms,
                            days,
                            log_time_ms,
                            day_ms,
                        ) / 1000,
                        bytes: entry.record.bytes,
                        allowed,
                    });
                }
            }
            let has_more = manifests.len() > limit;
            manifests.truncate(limit);
            let last = manifests
                .last()
                .map(|last| format!("{}@{}", last.repository, last.digest));
            match found.into_iter().nth(MAX_PAGE_SIZE - 1) {
                _ if has_more => return Ok((manifests, last)),
                Some(next) => after = Some(next),
                None => return Ok((manifests, None)),
            }
        }
    });
    let (manifests, last) = walked.await?;
    let described = api.walk(move |view| {
        let mut in_use = ImageUsers::new();
        for rows in manifests.chunk_by(|row, next| row.repository == next.repository) {
            let repository = rows[0].repository.parse().map_err(io::Error::other)?;
            in_use.extend(users(
                view,
                &repository,
                rows.iter().flat_map(|row| row.digest.parse()),
            )?);
        }
        Ok(WithUsers::new(Bin { manifests, last }, in_use))
    });
    Ok(Json(described.await?))
}

/// Returns the clusters that use manifests in a repository's recycle bin.
fn users(
    view: &View,
    repository: &RepositoryName,
    manifests: impl Iterator<Item = Digest>,
) -> io::Result<ImageUsers> {
    let found = view
        .reported_among(repository, &Vec::from_iter(manifests))?
        .into_iter();
    Ok(found
        .map(|(digest, clusters)| (format!("{repository}@{digest}"), clusters))
        .collect())
}

/// Parses `REPOSITORY` or `REPOSITORY@DIGEST,…`. The digests are part of the path because an older
/// server would ignore a query parameter and purge everything.
fn parse_selection(text: &str) -> Result<(RepositoryName, Option<Vec<Digest>>), ApiError> {
    let Some((name, digests)) = text.split_once('@') else {
        return Ok((text.parse().map_err(invalid_image)?, None));
    };
    let digests: Result<Vec<Digest>, _> = digests.split(',').map(str::parse).collect();
    Ok((
        name.parse().map_err(invalid_image)?,
        Some(digests.map_err(invalid_image)?),
    ))
}

async fn purge(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
) -> ApiResult<WithUsers<Emptied>> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let (repository, only) = parse_selection(&text)?;
    if let Some(reason) = api.metadata.view().freeze_of(&repository)? {
        return Err(ApiError::conflict(
            reason,
            "ask a registry administrator to lift the freeze",
        ));
    }
    let action = "bin-empty";
    let name = repository.clone();
    let walked = api.walk(move |view| {
        let mut binned = view.binned_of(&name)?;
        if let Some(only) = only {
            binned.retain(|entry| only.contains(&entry.digest));
        }
        let bytes = view.bytes_only_in_bin(&name, &binned)?;
        let in_use = users(view, &name, binned.iter().map(|entry| entry.digest.clone()))?;
        Ok((binned, bytes, in_use))
    });
    let (binned, bytes, in_use) = walked.await?;
    let entries: Vec<&Binned> = binned.iter().collect();
    let event = caller.event(action, &repository, Outcome::Done);
    let purge = purge_entries(&api.metadata, &repository, &entries, 0);
    caller.audit_if_canceled(action, &repository, purge).await?;
    let view = api.metadata.view();
    let (mut purged, mut kept) = (0, 0);
    for entry in entries {
        if view.is_binned(&repository, &entry.digest)? {
            kept += 1;
        } else if !view.is_restored(entry)? {
            purged += 1;
        }
    }
    caller.audit(event.with_detail(format!("manifests purged: {purged}")));
    prune_history(&api.metadata, &api.tasks, &repository).await?;
    if kept > 0 {
        return Err(ApiError::conflict(
            format!(
                "purged {purged} manifests, but kept {kept} that belong to a held or pinned image or were just deleted again"
            ),
            "`roadstead recycle-bin list` shows them; restore one with `roadstead undelete REPOSITORY@DIGEST`",
        ));
    }
    let emptied = Emptied {
        repository: repository.to_string(),
        manifests: purged,
        bytes,
    };
    Ok(Json(WithUsers::new(emptied, in_use)))
}
