//! The route that collects the pull records of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use serde::Deserialize;

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Caller, PathParam, QueryParams, Route, find_confirmed,
    parse_image_or_digest, parse_query,
};
use crate::api::types::{PullRow, Pulls};
use crate::model::access::Pattern;
use crate::model::oci::{Digest, Reference, RepositoryName};
use crate::model::pulls::{NodePulls, PullQuery, Puller, Tally};
use crate::model::topology::{NodeId, Role};
use crate::model::units;
use crate::state::View;

const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_INDEXES: usize = 20;
const HINT: &str = "see `roadstead image pulls --help`";

pub fn routes() -> Vec<Route> {
    let access = Access::Custom(
        "Requires the admin permission on the repository, or `*:admin` for a digest alone.",
    );
    vec![
        Route::get("/api/v1/pulls/{*image}", list, access)
            .summary("List who pulled an image")
            .response::<Pulls>()
            .path_param(
                "image",
                "`REPOSITORY`, `REPOSITORY:TAG`, `REPOSITORY@DIGEST` or `DIGEST`",
                "team/app:v1",
            )
            .query_param("since", "Length of the period; default `30d`")
            .query_param("totals", "`true` to add up all days and accounts")
            .errors(&[404, 503]),
    ]
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    since: Option<String>,
    #[serde(default)]
    totals: bool,
}

async fn query_node(api: &Api, node: NodeId, query: &PullQuery) -> anyhow::Result<NodePulls> {
    Ok(match api.local_registry(node) {
        Some(registry) => {
            tokio::time::timeout(NODE_TIMEOUT, registry.pull_records().query(query.clone()))
                .await??
        }
        None => api.peers.call_json(node, query, NODE_TIMEOUT).await?,
    })
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    options: QueryParams<Options>,
) -> ApiResult<Pulls> {
    let (repository, reference) = parse_image_or_digest(path)?;
    caller.require_admin(
        &repository.clone().map_or(Pattern::All, Pattern::Only),
        "image-pulls",
    )?;
    caller.require_current_permissions()?;
    let options = parse_query(options, HINT)?;
    let period = units::duration(options.since.as_deref().unwrap_or("30d"))
        .map_err(|error| ApiError::invalid(error, HINT))?;
    let image = match (&repository, reference) {
        (_, Some(Reference::Digest(digest))) => Some(digest),
        (Some(name), Some(Reference::Tag(tag))) => Some(
            find_confirmed(&api, format!("{name}:{tag}"), |view| {
                view.last_target(name, &tag)
            })
            .await?
            .0,
        ),
        _ => None,
    };
    let view = api.metadata.view();
    let parts = image.as_ref().map(|it| view.block_parts(it)).transpose()?;
    let query = PullQuery {
        repository: repository.as_ref().map(ToString::to_string),
        digests: parts.iter().flatten().map(Digest::to_string).collect(),
        since_ms: caller.now_ms().saturating_sub(period.as_secs() * 1000),
        totals: options.totals,
    };
    let mut pulls = collect(&api, &query, image.as_ref().map(Digest::to_string)).await?;
    if let Some(image) = image {
        let scope = repository.clone();
        pulls.gaps.extend(
            api.walk(move |view| index_gaps(view, scope, &image))
                .await?,
        );
    }
    if let Some(name) = repository
        && pulls.pulls.is_empty()
        && !view.has_repository(&name)?
    {
        pulls.gaps.push(format!(
            "the repository {name} does not exist; check its name"
        ));
    }
    Ok(Json(pulls))
}

/// Names the indexes that list `image`. A client that already has the image requests only its index.
fn index_gaps(
    view: &View,
    scope: Option<RepositoryName>,
    image: &Digest,
) -> io::Result<Vec<String>> {
    let repositories = match scope {
        Some(name) => vec![name],
        None => view
            .images_with_id(image)?
            .into_iter()
            .map(|it| it.repository)
            .collect(),
    };
    let mut gaps = Vec::new();
    for name in repositories {
        for index in view.indexes_listing(&name, image, MAX_INDEXES)? {
            gaps.push(format!(
                "clients that already had this platform are listed under its index, {name}@{index}"
            ));
        }
    }
    Ok(gaps)
}

/// Queries every node. If a client read both `digest` and its platforms, it gets a single row.
async fn collect(api: &Api, query: &PullQuery, digest: Option<String>) -> Result<Pulls, ApiError> {
    let mut nodes = api.metadata.view().nodes()?;
    nodes.retain(|node| node.role != Role::Witness);
    let responses = join_all(nodes.iter().map(|node| query_node(api, node.id, query))).await;
    let (mut by_manifest, mut gaps) = (BTreeMap::<(Puller, String), Tally>::new(), Vec::new());
    for (node, response) in nodes.iter().zip(responses) {
        let found = response.unwrap_or_else(|error| NodePulls {
            rows: Vec::new(),
            gaps: vec![format!(
                "did not respond, so its pulls are missing: {error}"
            )],
        });
        gaps.extend(
            found
                .gaps
                .iter()
                .map(|gap| format!("{} (node {}) {gap}", node.region, node.id)),
        );
        for (puller, tally) in found.rows {
            by_manifest
                .entry((puller, node.region.to_string()))
                .or_default()
                .add(tally);
        }
    }
    // One pull reads both an index and a platform.
    let mut by_image = BTreeMap::<(Puller, String), Tally>::new();
    for (row @ (puller, region), tally) in &by_manifest {
        let index = digest.clone().map(|digest| {
            (
                Puller {
                    digest,
                    ..puller.clone()
                },
                region.clone(),
            )
        });
        let row = index
            .filter(|it| by_manifest.contains_key(it))
            .unwrap_or_else(|| row.clone());
        by_image.entry(row).or_default().combine(*tally, u64::max);
    }
    let mut pulls = Vec::from_iter(
        by_image
            .into_iter()
            .map(|((puller, region), tally)| PullRow {
                region,
                puller,
                tally,
            }),
    );
    pulls.sort_by_key(|row| Reverse(row.tally.last_at_ms));
    gaps.sort();
    Ok(Pulls {
        digest,
        pulls,
        gaps,
    })
}
