//! Routes that list the repositories that the caller may pull from, and the tags of one repository.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, IMAGE_HINT, PathParam, QueryParams, Route, allowed_actions,
    find_confirmed, invalid_image, page_size, parse_query, route,
};
use crate::api::admin::images::badges::badges_of;
use crate::api::admin::images::tag_page::{
    DEFAULT_TAGS_PER_PAGE, MAX_TAGS_PER_PAGE, TagPage, with_platforms,
};
use crate::api::admin::images::tag_selection::{MAX_TAGS_READ, Selection, TagFilter};
use crate::api::endpoints::{GetRepository, ListRepositories, RepositoriesQuery, TagQuery};
use crate::api::types::{
    Repositories, RepositoryRow, RepositoryShown, RepositorySummary, TagOrder,
};
use crate::model::access::Principal;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::View;
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListRepositories, _>(list),
        route::<GetRepository, _>(show),
    ]
}

const MAX_PAGE_SIZE: usize = 1000;
/// The pull checks of a page share one deadline.
const MAX_TAGS_WITH_BADGES: usize = 100;
/// The maximum number of names that one request searches. The next page continues from there.
const MAX_NAMES_SEARCHED: usize = 100_000;

/// The most tags that a row counts one by one.
const MAX_TAGS_COUNTED: usize = 1000;

/// Describes a repository for the list.
fn row(
    view: &View,
    name: &RepositoryName,
    record: pb::RepositoryRecord,
    has_accounts: bool,
) -> std::io::Result<RepositoryRow> {
    // Usage is counted by prefix, and the caller may not be allowed to see the nested repositories.
    let (nested, usage) = (format!("{name}/"), view.usage(name.as_str())?);
    let is_exact = usage.blobs + usage.tags > 0
        && !view.is_backfilling_usage()?
        && !view
            .usages(Some(&nested), 1)?
            .iter()
            .any(|(next, _)| next.starts_with(&nested));
    let tag_count = if is_exact {
        Some(usage.tags)
    } else {
        let count = view.tags(name, None, MAX_TAGS_COUNTED + 1)?.len();
        (count <= MAX_TAGS_COUNTED).then_some(count as u64)
    };
    Ok(RepositoryRow {
        repository: summary(name, record),
        is_public: !has_accounts || view.policy(&name.into())?.public.value,
        tag_count,
        bytes: is_exact.then_some(usage.bytes),
    })
}

fn parse_filter(
    search: Option<String>,
    order: Option<TagOrder>,
    last: Option<String>,
) -> Result<TagFilter, ApiError> {
    let search = search.unwrap_or_default();
    let hint = "pass the `last` value of the previous page, with the same `sort`";
    TagFilter::new(&search, order.unwrap_or_default(), last.as_deref())
        .ok_or_else(|| ApiError::invalid("`last` is not a valid cursor", hint))
}

/// Selects a page of the repositories that the principal may pull from. Returns `None` if there are
/// too many to sort by time.
fn select(
    view: &View,
    principal: &Principal,
    now_ms: u64,
    filter: &TagFilter,
    limit: usize,
) -> std::io::Result<Option<Selection<pb::RepositoryRecord>>> {
    filter.select(limit, MAX_NAMES_SEARCHED, |after, count| {
        let mut records = Vec::new();
        for name in view.repositories_seen_by(principal, after, count, now_ms)? {
            // The filter drops the other names, so their records need not be read.
            let record = match name.parse::<RepositoryName>() {
                Ok(parsed) if filter.matches(&name) => view.repository(&parsed)?,
                _ => None,
            };
            records.push((name, record.unwrap_or_default()));
        }
        Ok(records)
    })
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<RepositoriesQuery>,
) -> ApiResult<Repositories> {
    let page = parse_query(query, IMAGE_HINT)?;
    let limit = page_size(page.limit, MAX_PAGE_SIZE);
    let filter = parse_filter(page.search, page.sort, page.last)?;
    let read = api.metadata.full_read(|_| Ok(())).await?;
    let (principal, now_ms) = (caller.principal.clone(), caller.now_ms());
    let has_accounts = api.login.has_accounts();
    let walked = api.walk(move |view| {
        let Some(selection) = select(view, &principal, now_ms, &filter, limit)? else {
            return Ok(None);
        };
        let mut repositories = Vec::new();
        for (name, record) in selection.records {
            if let Ok(name) = name.parse::<RepositoryName>() {
                repositories.push(row(view, &name, record, has_accounts)?);
            }
        }
        Ok(Some((repositories, selection.next)))
    });
    let too_many = || {
        too_many_to_sort(format!(
            "there are more than {MAX_NAMES_SEARCHED} repositories"
        ))
    };
    let (repositories, last) = walked.await?.ok_or_else(too_many)?;
    Ok(Json(Repositories {
        last,
        repositories,
        staleness_ms: read.staleness.map(milliseconds),
    }))
}

/// Describes a repository from its replicated record, so every region reports the same values.
fn summary(name: &RepositoryName, record: pb::RepositoryRecord) -> RepositorySummary {
    RepositorySummary {
        name: name.to_string(),
        manifests: record.manifests,
        description: record.description,
        pushed_at_ms: Some(record.pushed_at_ms).filter(|at| *at > 0),
        pulled_at_ms: Some(record.pulled_at_ms).filter(|at| *at > 0),
    }
}

fn too_many_to_sort(excess: String) -> ApiError {
    let message = format!("{excess}, too many to sort by time");
    let hint = "sort by name instead";
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "TOO_LARGE", message, hint)
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<TagQuery>,
) -> ApiResult<RepositoryShown> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let hint = "the parameters are `search`, `sort`, `badges`, `brief`, `last` and `limit`";
    let query = parse_query(query, hint)?;
    let filter = parse_filter(query.search, query.sort, query.last)?;
    let name: RepositoryName = text.parse().map_err(invalid_image)?;
    let subject = format!("repository {name}");
    let rights = api
        .metadata
        .view()
        .rights(&caller.principal, &name, caller.now_ms())?;
    let lookup = |view: &View| view.repository(&name);
    let (record, staleness_ms) = find_confirmed(&api, &subject, lookup).await?;
    let has_badges = query.badges == Some(true);
    let is_brief = query.brief == Some(true);
    let max_tags = if has_badges {
        MAX_TAGS_WITH_BADGES
    } else {
        MAX_TAGS_PER_PAGE
    };
    let limit = page_size(query.limit.or(Some(DEFAULT_TAGS_PER_PAGE)), max_tags);
    let repository = name.clone();
    let walked = api.walk(move |view| {
        let read = |after: Option<&str>, count: usize| -> std::io::Result<_> {
            let mut records = view.tag_records(&repository, after, count)?;
            // An undeleted tag keeps its place in the order.
            for (tag, record) in &mut records {
                record.moved_at_ms = view.push_time_ms(&repository, tag, record)?;
            }
            Ok(records)
        };
        let Some(selection) = filter.select(limit, MAX_TAGS_READ, read)? else {
            return Ok(None);
        };
        let mut rows = TagPage::new(view, is_brief);
        rows.add_records(&repository, selection.records)?;
        let is_full = rows.is_full();
        let found = rows.finish()?;
        let last = match found.last() {
            Some((row, _)) if is_full => Some(filter.cursor(&row.tag, row.pushed_at_ms)),
            _ => selection.next,
        };
        Ok(Some((found, last)))
    });
    let too_many = || too_many_to_sort(format!("{name} has more than {MAX_TAGS_READ} tags"));
    let (found, last) = walked.await?.ok_or_else(too_many)?;
    let mut tags = with_platforms(&api, found).await;
    if has_badges {
        let mut subjects = Vec::new();
        for row in &tags {
            let digest: Digest = row.digest.parse().map_err(invalid_image)?;
            subjects.push((digest, row.tag.parse::<Tag>().ok()));
        }
        let badges = badges_of(&api, &caller, &name, subjects).await?;
        for (row, badges) in tags.iter_mut().zip(badges) {
            row.badges = Some(badges);
        }
    }
    let view = api.metadata.view();
    Ok(Json(RepositoryShown {
        repository: summary(&name, record),
        allowed: allowed_actions(&view, &name, rights)?,
        last,
        tags,
        staleness_ms,
        is_public: !api.login.has_accounts() || view.policy(&(&name).into())?.public.value,
        is_frozen: view.frozen_by(name.as_str())?.is_some(),
        has_anonymous_networks: !view.anonymous_from(name.as_str())?.0.is_empty(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::access::Who;
    use crate::state::machine::tests::replica::{Replica, push, put};

    #[test]
    fn pages_of_repositories_follow_the_order_and_the_search() {
        let mut replica = Replica::new();
        for (repository, pushed_at_ms) in
            [("team/a", 20), ("team/b", 30), ("x", 40), ("team/c", 10)]
        {
            let manifest = push(repository, 100, &["v1"], &[1]);
            replica.propose_ok(put(pb::PutManifest {
                pushed_at_ms,
                ..manifest
            }));
        }
        let (view, principal) = (replica.view(), Principal::new(Who::Local));
        for (order, expected) in [
            (TagOrder::Name, ["team/a", "team/b", "team/c"]),
            (TagOrder::Newest, ["team/b", "team/a", "team/c"]),
            (TagOrder::Oldest, ["team/c", "team/a", "team/b"]),
        ] {
            let (mut names, mut last) = (Vec::new(), None::<String>);
            loop {
                let filter = TagFilter::new("Team", order, last.as_deref()).unwrap();
                let page = select(&view, &principal, 1, &filter, 2).unwrap().unwrap();
                names.extend(page.records.into_iter().map(|(name, _)| name));
                last = page.next;
                if last.is_none() {
                    break;
                }
            }
            assert_eq!(names, expected, "{order:?}");
        }
    }
}
