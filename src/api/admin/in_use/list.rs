//! The route that lists the reports, and the reported images that a node may be unable to pull.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use tokio::time::{Instant, timeout};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, gather, parse_optional, parse_query,
    route,
};
use crate::api::admin::in_use::coverage::Gap;
use crate::api::admin::in_use::coverage::{Assessor, summarize};
use crate::api::admin::in_use::paths;
use crate::api::endpoints::ListReports;
use crate::api::types::{Coverage, Report, ReportedProblem, Reports, ReportsQuery};
use crate::model::access::Rights;
use crate::model::oci::{Digest, ImageName, Reference};
use crate::model::proto::state::v1 as pb;
use crate::registry::Action;
use crate::state::View;
use crate::state::machine::deletion::in_use::Clusters;
use crate::state::query::Serving;
use crate::state::query::deletion::reports::is_overdue;
use crate::util::clock::milliseconds;

const HINT: &str = "list the reports with `roadstead in-use list`";
/// A page ends after this time, because a pull policy may need a blob from another region.
const PAGE_TIME: Duration = Duration::from_secs(5);

pub fn routes() -> Vec<Route> {
    vec![route::<ListReports, _>(list)]
}

/// The kind of a problem, and its details.
type Problem = (&'static str, String);

/// What the local state says about one reported image.
struct Checked {
    image: ImageName,
    clusters: Clusters,
    /// The manifest to evaluate the pull policies for, if any apply.
    to_admit: Option<Digest>,
    problem: Option<Problem>,
}

async fn list(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ReportsQuery>,
) -> ApiResult<Reports> {
    caller.require_current_permissions()?;
    let ReportsQuery { name, last } = parse_query(query, HINT)?;
    let after: Option<ImageName> = parse_optional(last, HINT)?;
    let read = api.metadata.read(View::in_use_reports).await?;
    let mut records = read.value;
    if let Some(name) = &name {
        records.retain(|(own, _)| own == name);
        if records.is_empty() && caller.is_global_admin() {
            return Err(ApiError::unknown(
                format!("report {name:?} does not exist"),
                HINT,
            ));
        }
    }
    let (principal, now_ms) = (caller.principal.clone(), caller.now_ms());
    let accounts = api.metadata.view().accounts_of(&principal.who, now_ms)?;
    let is_own = |record: &pb::InUseRecord| {
        accounts
            .iter()
            .any(|(name, _)| name.as_str() == record.reporter)
    };
    let visible = records
        .iter()
        .filter(|(_, record)| caller.is_global_admin() || is_own(record));
    let inputs = gather(&api, false).await?;
    let (serving, responding, nodes) = (inputs.serving(), inputs.responding(), inputs.nodes);
    let mut reports = Vec::from_iter(visible.map(|(name, record)| describe(&caller, name, record)));
    let deadline = Instant::now() + PAGE_TIME;
    for consumer in api.metadata.view().consumers(now_ms)? {
        if let Ok(i) = reports.binary_search_by(|report| report.name.cmp(&consumer.name)) {
            reports[i].paths = Some(paths::describe(consumer.clone(), &nodes, &responding));
            if after.is_none() {
                let assessor = Assessor {
                    view: api.metadata.view(),
                    consumer,
                    nodes: nodes.clone(),
                    now_ms: api.metadata.wall_ms(),
                    serving: serving.clone(),
                    has_accounts: api.login.has_accounts(),
                };
                reports[i].coverage = coverage(&api, &caller, assessor, deadline).await?;
            }
        }
    }
    let walked = api.walk(move |view| {
        let (mut checked, mut after) = (Vec::new(), after);
        // The cursor must name an image that the caller may see, so read until there is one.
        while checked.is_empty() {
            let page = view.reported_images(after.as_ref())?;
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            for (image, mut clusters) in page {
                clusters.retain(|cluster| name.as_ref().is_none_or(|name| name == cluster));
                if !clusters.is_empty()
                    && view
                        .rights(&principal, &image.repository, now_ms)?
                        .has(Rights::PULL)
                {
                    checked.push(check(view, &serving, &records, image, clusters)?);
                }
            }
        }
        Ok(checked)
    });
    let (mut problems, mut last, deadline) = (Vec::new(), None, Instant::now() + PAGE_TIME);
    for checked in walked.await? {
        let denial = match &checked.to_admit {
            Some(digest) => admit(&api, &caller, &checked.image, digest).await,
            None => None,
        };
        last = Some(checked.image.to_string());
        problems.extend(
            denial
                .or(checked.problem)
                .map(|(problem, detail)| ReportedProblem {
                    image: checked.image.to_string(),
                    clusters: checked.clusters,
                    problem: problem.to_owned(),
                    detail,
                }),
        );
        if Instant::now() > deadline {
            break;
        }
    }
    Ok(Json(Reports {
        reports,
        problems,
        last,
        staleness_ms: read.staleness.map(milliseconds),
    }))
}

async fn coverage(
    api: &Api,
    caller: &Caller,
    assessor: Assessor,
    deadline: Instant,
) -> Result<Option<Coverage>, ApiError> {
    let setup = assessor.consumer.nodes.as_ref();
    let nodes = setup.and_then(|it| it.survey.as_ref()?.counts);
    let (mut images, view) = (
        api.walk(move |_| assessor.assess()).await?,
        api.metadata.view(),
    );
    for image in &mut images {
        let Some((name, digest)) = &image.to_admit else {
            continue;
        };
        image.gap = if !view.checks_pulls(&name.repository)? {
            view.image_block(digest)?.map(Gap::Known)
        } else if Instant::now() > deadline {
            Some(Gap::Unknown(
                "its pull policies were not evaluated in time; try again".to_owned(),
            ))
        } else {
            admit(api, caller, name, digest)
                .await
                .map(|(_, reason)| Gap::Known(reason))
        };
    }
    Ok(summarize(images, nodes))
}

fn describe(caller: &Caller, name: &str, record: &pb::InUseRecord) -> Report {
    Report {
        name: name.to_owned(),
        reporter: record.reporter.clone(),
        references: record.references,
        denied: caller.is_global_admin().then_some(record.denied),
        reported_at_ms: Some(record.reported_at_ms).filter(|at_ms| *at_ms > 0),
        overdue: is_overdue(record, caller.now_ms()),
        warm_regions: record.warm_regions.clone(),
        paths: None,
        coverage: None,
    }
}

fn check(
    view: &View,
    serving: &Serving,
    records: &[(String, pb::InUseRecord)],
    image: ImageName,
    clusters: Clusters,
) -> io::Result<Checked> {
    let (repository, digest) = (&image.repository, view.resolve_image(&image)?);
    let problem = match &digest {
        None => Some(absence(view, &image)?),
        Some(digest) => {
            // A cache has only the platforms that were pulled.
            let is_cached = view
                .held_manifest(repository, digest)?
                .is_some_and(|record| record.fetched);
            let users = records.iter().filter(|(name, _)| clusters.contains(name));
            let warm: BTreeSet<&str> = users
                .flat_map(|(_, record)| &record.warm_regions)
                .map(String::as_str)
                .collect();
            if is_cached || view.is_complete(repository, digest)? {
                outage(view, serving, &image, digest)?.or(cold_regions(view, &image, digest, warm)?)
            } else {
                Some((
                    "incomplete",
                    "layers or platforms are missing; push the image again".to_owned(),
                ))
            }
        }
    };
    let checks_pulls = view.checks_pulls(repository)?
        || digest
            .as_ref()
            .map(|it| view.image_block(it))
            .transpose()?
            .flatten()
            .is_some();
    Ok(Checked {
        to_admit: digest.filter(|_| checks_pulls),
        image,
        clusters,
        problem,
    })
}

/// Explains why the repository does not have `image`.
fn absence(view: &View, image: &ImageName) -> io::Result<Problem> {
    let repository = &image.repository;
    let last = match &image.reference {
        Reference::Digest(digest) => Some(digest.clone()),
        Reference::Tag(tag) => view.last_target(repository, tag)?,
    };
    if let Some(digest) = &last
        && (view.is_binned(repository, digest)? || view.has_manifest(repository, digest)?)
    {
        return Ok((
            "missing",
            format!("deleted; to restore it: roadstead undelete {image}"),
        ));
    }
    Ok(match view.upstream_of(repository)? {
        Some(upstream) => (
            ReportedProblem::NOT_CACHED,
            format!("a pull depends on {}", upstream.settings.host),
        ),
        None => (
            "missing",
            "not in the registry or its recycle bin; push it again".to_owned(),
        ),
    })
}

/// Reports a blob whose holders are all out of service.
fn outage(
    view: &View,
    serving: &Serving,
    image: &ImageName,
    digest: &Digest,
) -> io::Result<Option<Problem>> {
    for blob in view.blobs_for_pull(&image.repository, digest)? {
        if let Some(record) = view.blob(&blob)?
            && !record.holders.iter().any(|holder| serving.has(holder.node))
        {
            let detail = format!(
                "no region that responds stores all its blobs; see roadstead image where {image}"
            );
            return Ok(Some(("unavailable", detail)));
        }
    }
    Ok(None)
}

/// Reports the `warm` regions that lack replicas of the image.
fn cold_regions(
    view: &View,
    image: &ImageName,
    digest: &Digest,
    mut warm: BTreeSet<&str>,
) -> io::Result<Option<Problem>> {
    if warm.is_empty() {
        return Ok(None);
    }
    let parts = view.image_with_signatures(&image.repository, digest)?;
    for (region, copies) in view.copies_of(&parts)? {
        if copies.counted == parts.blobs.len() as u64 {
            warm.remove(region.as_str());
        }
    }
    if warm.is_empty() {
        return Ok(None);
    }
    let allowed = view.regions(&image.repository)?;
    let excluded = warm
        .iter()
        .flat_map(|name| name.parse())
        .any(|region| !allowed.has(&region));
    let mut reason = if excluded {
        format!("; the policy is regions={allowed}")
    } else {
        String::new()
    };
    let nodes = [view.nodes()?, view.awaited_nodes()?].concat();
    for name in &warm {
        if nodes.iter().all(|node| node.region.as_str() != *name) {
            reason += &format!("; {name} is not a member, so remove it from the report's `--warm`");
        }
    }
    let cold = Vec::from_iter(warm).join(", ");
    let detail = format!("not replicated to {cold}{reason}");
    Ok(Some((ReportedProblem::COLD, detail)))
}

/// Evaluates the pull policies for a caller without exemptions.
async fn admit(api: &Api, caller: &Caller, image: &ImageName, digest: &Digest) -> Option<Problem> {
    let unknown = |reason: String| {
        Some((
            "unknown",
            format!("failed to evaluate the pull policies: {reason}"),
        ))
    };
    let Some(registry) = &api.registry else {
        return unknown("this node is a witness".to_owned());
    };
    let evaluate = async {
        let repository = registry.authorize(&caller.principal, Action::Pull, &image.repository)?;
        repository.denial_in(&api.metadata.view(), digest).await
    };
    match timeout(PAGE_TIME, evaluate).await {
        Ok(Ok(denial)) => denial.map(|reason| ("blocked", reason)),
        Ok(Err(error)) => unknown(error.to_string()),
        Err(_) => unknown("timed out waiting for another region or the upstream".to_owned()),
    }
}
