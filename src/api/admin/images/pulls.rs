//! The route that collects the pull records of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, PathParam, QueryParams, Route, parse_query, route,
};
use crate::api::admin::images::argument::{self, Argument};
use crate::api::endpoints::{ListPulls, PullsQuery};
use crate::api::types::{PullRow, Pulls, RefusedRow};
use crate::model::access::Pattern;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::pulls::{DAY_MS, NodePulls, PullQuery, Puller, Tally};
use crate::model::topology::{NodeId, Role};
use crate::model::units;
use crate::state::View;

const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_INDEXES: usize = 20;
const HINT: &str = "see `roadstead image pulls --help`";

pub fn routes() -> Vec<Route> {
    vec![route::<ListPulls, _>(list)]
}

async fn query_node(api: &Api, node: NodeId, query: &PullQuery) -> anyhow::Result<NodePulls> {
    Ok(match api.local_registry(node) {
        Some(registry) => {
            tokio::time::timeout(NODE_TIMEOUT, registry.pull_records().query(query.clone()))
                .await??
        }
        None => api.peers.pull_records(node, query, NODE_TIMEOUT).await?,
    })
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    options: QueryParams<PullsQuery>,
) -> ApiResult<Pulls> {
    caller.require_current_permissions()?;
    let Argument {
        repository: named_repository,
        digest,
        manifests,
    } = argument::resolve(&api, &caller, path, "image-pulls").await?;
    let options = parse_query(options, HINT)?;
    let repository = named_repository
        .clone()
        .filter(|_| digest.is_none() || options.all_repositories != Some(true));
    let period = units::duration(options.since.as_deref().unwrap_or("30d"))
        .map_err(|error| ApiError::invalid(error, HINT))?;
    let view = api.metadata.view();
    let parts: Vec<_> = manifests
        .iter()
        .map(|it| view.block_parts(it))
        .collect::<Result<_, _>>()?;
    let query = PullQuery {
        repository: repository.as_ref().map(ToString::to_string),
        digests: parts.iter().flatten().map(Digest::to_string).collect(),
        since_ms: caller.now_ms().saturating_sub(period.as_secs() * 1000),
        totals: options.totals.unwrap_or_default(),
    };
    let mut pulls = collect(&api, &query, digest.as_ref().map(Digest::to_string)).await?;
    let may_view = |row: &PullRow| {
        let name = row.puller.repository.parse::<RepositoryName>();
        caller.is_global_admin() || name.is_ok_and(|name| caller.is_admin_of(&Pattern::Only(name)))
    };
    if repository.is_none() {
        pulls.pulls.retain(may_view);
        pulls.refused.retain(|refused| may_view(&refused.row));
    }
    // The notes and gaps describe only the named repository, whose permission has been checked.
    let is_stored = |digest| match &named_repository {
        Some(name) => view.has_manifest(name, digest),
        None => view.manifest_record(digest).map(|it| it.is_some()),
    };
    if pulls.pulls.is_empty() {
        let note = if manifests.first().map(is_stored).transpose()? == Some(false) {
            "no stored image has this digest or ID, and no pull of it is recorded; for a layer, use `roadstead image find --layer`"
        } else if named_repository
            .as_ref()
            .map(|name| view.has_repository(name))
            .transpose()?
            == Some(false)
        {
            "the repository does not exist, and no pull from it is recorded; list the repositories with `roadstead repo list`"
        } else {
            "no successful pull is recorded in this period; `--since` reaches back 90 days"
        };
        pulls.note = Some(note.to_owned());
    }
    for image in manifests {
        let scope = named_repository.clone();
        pulls.gaps.extend(
            api.walk(move |view| index_gaps(view, scope, &image))
                .await?,
        );
    }
    if let Some(name) = named_repository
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
    let (mut refused, mut removed) = (Vec::new(), BTreeMap::<u64, (String, u64)>::new());
    for (node, response) in nodes.iter().zip(responses) {
        let mut found = response.unwrap_or_else(|error| NodePulls {
            refused: Some(Vec::new()),
            gaps: vec![format!(
                "did not respond, so its pulls are missing: {error}"
            )],
            ..NodePulls::default()
        });
        found.gaps.extend(
            found
                .refused
                .is_none()
                .then(|| "runs a release that records no refused requests".to_owned()),
        );
        for (mut puller, tally) in found.refused.unwrap_or_default() {
            let (subject, reason) = puller
                .subject
                .rsplit_once('\0')
                .map(|(a, b)| (a.to_owned(), b.to_owned()))
                .unwrap_or_default();
            puller.subject = subject;
            refused.push(RefusedRow {
                row: PullRow {
                    region: node.region.to_string(),
                    puller,
                    tally,
                },
                reason,
            });
        }
        for (id, (region, at_ms)) in found.removed {
            let first = removed.entry(id).or_insert((String::new(), at_ms));
            *first = (region.max(first.0.clone()), at_ms.min(first.1));
        }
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
    refused.sort_by_key(|it| Reverse(it.row.tally.last_at_ms));
    for (id, (region, _)) in removed
        .iter()
        .filter(|(_, (_, at_ms))| at_ms / DAY_MS >= (query.since_ms / DAY_MS).max(1))
    {
        let region = if region.is_empty() {
            "a region"
        } else {
            region
        };
        gaps.push(format!(
            "{region} (node {}) was removed or replaced, so its pulls are missing",
            NodeId(*id)
        ));
    }
    gaps.sort();
    Ok(Pulls {
        digest,
        pulls,
        refused,
        note: None,
        gaps,
    })
}
