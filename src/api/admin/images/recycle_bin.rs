//! Routes that list the recycle bin and purge images from it.
//!
//! A deleted manifest stays in the bin (is "binned") and can be restored until the days of the
//! `bin` policy have passed. They are measured in log time, the replicated clock of the Raft log.

use std::io;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, PathParam, QueryParams, Route, allowed_actions,
    invalid_image, page_size, parse_optional, parse_query, route,
};
use crate::api::endpoints::{BinOrder, BinQuery, ListRecycleBin, PurgeRecycleBin};
use crate::api::types::{AllowedActions, Bin, BinnedManifest, Emptied, ImageUsers, WithUsers};
use crate::audit::Outcome;
use crate::jobs::retention::days;
use crate::jobs::retention::recycle_bin::{prune_history, purge_entries};
use crate::model::access::{Principal, Rights};
use crate::model::oci::{Digest, RepositoryName};
use crate::state::View;
use crate::state::query::Binned;
use crate::state::query::deletion::latest::{Deletion, DeletionFilter};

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

/// The caller and the clocks of one listing.
struct Listing {
    principal: Principal,
    wall_ms: u64,
    day_ms: u64,
    limit: usize,
}

impl Listing {
    /// Returns the changes that the caller may make, or `None` if the caller may not pull.
    fn allowed(
        &self,
        view: &View,
        repository: &RepositoryName,
    ) -> io::Result<Option<AllowedActions>> {
        let rights = view.rights(&self.principal, repository, self.wall_ms)?;
        if !rights.has(Rights::PULL) {
            return Ok(None);
        }
        Ok(Some(allowed_actions(view, repository, rights)?))
    }

    fn row(
        &self,
        view: &View,
        deletion: Deletion,
        allowed: AllowedActions,
    ) -> io::Result<BinnedManifest> {
        let Binned {
            repository,
            digest,
            record,
        } = deletion.entry;
        let (now_ms, remaining_ms) = if deletion.is_image_kept {
            (self.wall_ms, 0)
        } else {
            let now_ms = view.log_time_ms()?;
            let days = view.policy(&(&repository).into())?.bin_days.value;
            let remaining_ms = days::remaining_ms(record.at_ms, days, now_ms, self.day_ms);
            (now_ms, remaining_ms)
        };
        Ok(BinnedManifest {
            repository: repository.to_string(),
            digest: digest.to_string(),
            tags: deletion.tags,
            deleted_by: record.actor,
            deleted_seconds_ago: now_ms.saturating_sub(record.at_ms) / 1000,
            seconds_left: remaining_ms / 1000,
            bytes: record.bytes,
            allowed,
            since: Some(record.index),
            is_image_kept: deletion.is_image_kept,
        })
    }

    fn by_name(
        &self,
        view: &View,
        only: Option<&RepositoryName>,
        mut after: Option<Binned>,
    ) -> io::Result<Bin> {
        let mut manifests = Vec::new();
        loop {
            let found = match only {
                Some(only) => view.binned_page_of(only, after.as_ref(), MAX_PAGE_SIZE)?,
                None => view.binned(after.as_ref(), MAX_PAGE_SIZE)?,
            };
            for entries in found.chunk_by(|entry, next| entry.repository == next.repository) {
                let repository = &entries[0].repository;
                let Some(allowed) = self.allowed(view, repository)? else {
                    continue;
                };
                let mut tags = view.deleted_tags_by_image(repository)?;
                for entry in entries {
                    if !view.is_restored(entry)? {
                        let deletion = Deletion {
                            entry: entry.clone(),
                            tags: tags.remove(&entry.digest).unwrap_or_default(),
                            is_image_kept: false,
                        };
                        manifests.push(self.row(view, deletion, allowed)?);
                    }
                }
            }
            let has_more = manifests.len() > self.limit;
            manifests.truncate(self.limit);
            after = found.into_iter().nth(MAX_PAGE_SIZE - 1);
            if has_more || after.is_none() {
                let last = manifests.last().filter(|_| has_more);
                let last = last.map(|last| format!("{}@{}", last.repository, last.digest));
                return Ok(Bin { manifests, last });
            }
        }
    }

    fn newest_first(&self, view: &View, filter: &DeletionFilter) -> io::Result<Bin> {
        let is_visible = |repository: &RepositoryName| -> io::Result<bool> {
            let rights = view.rights(&self.principal, repository, self.wall_ms)?;
            Ok(rights.has(Rights::PULL))
        };
        let (deletions, last) = view.latest_deletions(filter, self.limit, is_visible)?;
        let mut manifests = Vec::new();
        for deletion in deletions {
            if let Some(allowed) = self.allowed(view, &deletion.entry.repository)? {
                manifests.push(self.row(view, deletion, allowed)?);
            }
        }
        Ok(Bin { manifests, last })
    }
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<BinQuery>,
) -> ApiResult<WithUsers<Bin>> {
    let hint = "the parameters are `repository`, `sort`, `search`, `last` and `limit`";
    let page = parse_query(query, hint)?;
    let only: Option<RepositoryName> = parse_optional(page.repository, hint)?;
    let listing = Listing {
        principal: caller.principal.clone(),
        wall_ms: caller.now_ms(),
        day_ms: api.metadata.tuning().day_ms,
        limit: page_size(page.limit, MAX_PAGE_SIZE),
    };
    let bin = match page.sort.unwrap_or_default() {
        BinOrder::Name => {
            let after = page.last.as_deref().map(parse_cursor).transpose()?;
            let walked = api.walk(move |view| listing.by_name(view, only.as_ref(), after));
            walked.await?
        }
        BinOrder::Newest => {
            let after = page.last.as_deref().and_then(DeletionFilter::parse_cursor);
            if page.last.is_some() && after.is_none() {
                let hint = "pass the `last` value of the previous page, with the same `sort`";
                return Err(ApiError::invalid("`last` is not a valid cursor", hint));
            }
            let filter = DeletionFilter {
                repository: only,
                search: page.search.unwrap_or_default().to_lowercase(),
                after,
            };
            let walked = api.walk(move |view| listing.newest_first(view, &filter));
            walked.await?
        }
    };
    let described = api.walk(move |view| {
        let mut in_use = ImageUsers::new();
        let manifests = &bin.manifests;
        for rows in manifests.chunk_by(|row, next| row.repository == next.repository) {
            let repository = rows[0].repository.parse().map_err(io::Error::other)?;
            in_use.extend(users(
                view,
                &repository,
                rows.iter().flat_map(|row| row.digest.parse()),
            )?);
        }
        Ok(WithUsers::new(bin, in_use))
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
