//! Routes that replace and remove the report of one cluster.
//!
//! A report belongs to the account that sent it first, so one cluster cannot end the protection of
//! another. Only the differences from the stored report enter the Raft log.

use std::collections::HashSet;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::request::Parts;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, UnreadBody, node_statuses, route,
};
use crate::api::admin::in_use::node_login;
use crate::api::admin::in_use::paths;
use crate::api::endpoints::{DeleteReport, PutReport, PutReportPaths, REMOVE_REPORT_ACTION};
use crate::api::types::{
    MAX_REPORT_REFERENCES, NewReport, NewReportQuery, PathReport, ReportChange,
};
use crate::audit::Outcome;
use crate::jobs::retention::references::{Resolved, Resolver};
use crate::model::access::{Pattern, Rights};
use crate::model::consumer::{MAX_ADDRESSES, MAX_TEXT_CHARS, PathProbe, PathRecord};
use crate::model::oci::{ImageName, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::RegionName;
use crate::model::validation::check_report_name;
use crate::model::wire::Wire;
use crate::state::query::deletion::reports::StoredReport;
use crate::util::budget::Budget;

pub(super) const REPORT_ACTION: &str = "in-use-report";
pub(super) const HINT: &str = "nothing was changed; see `roadstead in-use report --help`";
pub(super) const MAX_BODY_BYTES: usize = 16 << 20;
const MAX_PATHS_BYTES: usize = 64 << 10;
const MAX_WARM_REGIONS: usize = 64;
const DEFAULT_OVERDUE_SECONDS: u64 = 3600;
const DEFAULT_GRACE_SECONDS: u64 = 24 * 3600;
/// The number of references that a warning names.
const MAX_EXAMPLES: usize = 5;

pub fn routes() -> Vec<Route> {
    vec![
        route::<PutReport, _>(replace),
        route::<PutReportPaths, _>(replace_paths),
        route::<DeleteReport, _>(remove),
    ]
}

fn deny(caller: &Caller, name: &str, message: String) -> ApiError {
    caller.audit(
        caller
            .event(REPORT_ACTION, name, Outcome::Denied)
            .with_detail(&message),
    );
    ApiError::denied(message)
}

/// Returns the caller's accounts that may report, and the repositories that they may report.
fn reporters(api: &Api, caller: &Caller) -> Result<(Vec<String>, Vec<Pattern>), ApiError> {
    let (principal, now_ms) = (&caller.principal, caller.now_ms());
    if caller.is_global_admin() {
        return Ok((vec![caller.actor()], vec![Pattern::All]));
    }
    let (mut names, mut patterns) = (Vec::new(), Vec::new());
    for (name, granted) in api.metadata.view().accounts_of(&principal.who, now_ms)? {
        let own = granted.patterns(Rights::REPORT, now_ms);
        if !own.is_empty() && principal.scopes.is_none() {
            names.push(name.to_string());
            patterns.extend(own);
        }
    }
    if let Some(pattern) = patterns.first() {
        caller.attribute(pattern, Rights::REPORT)?;
    }
    Ok((names, patterns))
}

fn validate(report: &NewReport) -> Result<(), String> {
    let count = report.images.len();
    if count == 0 && report.possible_images.is_empty() {
        return Err(
            "the report is empty; to end a report, run `roadstead in-use remove`".to_owned(),
        );
    }
    if count > MAX_REPORT_REFERENCES {
        return Err(format!(
            "the report has {count} references, but the limit is {MAX_REPORT_REFERENCES}; split it under several names"
        ));
    }
    if report.warm_regions.len() > MAX_WARM_REGIONS {
        return Err(format!(
            "a report can name at most {MAX_WARM_REGIONS} warm regions"
        ));
    }
    if report.overdue_after_seconds == Some(0) {
        return Err("the age at which a report is overdue must be at least one second".to_owned());
    }
    if report.grace_seconds == Some(0) {
        return Err("the grace period must be at least one second".to_owned());
    }
    for region in &report.warm_regions {
        region
            .parse::<RegionName>()
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Reads a report from state that the leader has confirmed as current.
async fn load(api: &Api, name: String) -> Result<StoredReport, ApiError> {
    check_report_name(&name).map_err(|error| ApiError::invalid(error, HINT))?;
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    api.walk(move |view| view.stored_report(&name)).await
}

async fn replace(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<NewReportQuery>,
    parts: Parts,
    body: UnreadBody<NewReport>,
) -> ApiResult<ReportChange> {
    let (accounts, patterns) = reporters(&api, &caller)?;
    let Some(account) = accounts.first() else {
        let message = "reporting images as in use requires the report permission";
        return Err(deny(&caller, &name, message.to_owned()));
    };
    // Any other query, even an invalid one, stands for a complete listing.
    let is_partial = query.is_ok_and(|query| query.partial == Some(true));
    let report = body.read_up_to(MAX_BODY_BYTES).await?;
    validate(&report).map_err(|message| ApiError::invalid(message, HINT))?;
    let stored = load(&api, name.clone()).await?;
    let reporter = if stored.record.revision == 0 {
        account
    } else {
        &stored.record.reporter
    }
    .clone();
    if !accounts.contains(&reporter) && !caller.is_global_admin() {
        let message = format!(
            "the report {name} belongs to another account; choose another name, or ask an \
             administrator to run `roadstead in-use remove {name}`"
        );
        return Err(deny(&caller, &name, message));
    }
    let origins = api
        .login
        .origins(&parts)
        .into_iter()
        .chain(api.login.request_origin(&parts).origin);
    let own_hosts =
        Vec::from_iter(origins.filter_map(|url| Some(url.split_once("://")?.1.to_owned())));
    let (principal, now_ms) = (caller.principal.clone(), caller.now_ms());
    let walked = api.walk(move |view| {
        let may_protect = |repository: &RepositoryName| {
            Ok(patterns.iter().any(|pattern| pattern.matches(repository))
                && view
                    .rights(&principal, repository, now_ms)?
                    .has(Rights::PULL))
        };
        let resolver = Resolver {
            view,
            own_hosts: &own_hosts,
            previous: &stored.protected().cloned().collect(),
            may_protect: &may_protect,
        };
        let mut resolved = resolver.resolve(&report.images, &report.possible_images)?;
        let permitted = &resolved.images - &resolved.inherited;
        // A reporter that may pull none of its images cannot test a pull.
        let is_testable = !permitted.is_empty() || resolved.denied.len() + resolved.hidden == 0;
        let probe = paths::plan(view, &permitted)?.filter(|_| is_testable);
        if is_partial {
            resolved.images.extend(stored.images.iter().cloned());
        }
        let in_grace = stored.in_grace(view, &resolved.images, is_partial)?;
        Ok((resolved, in_grace, probe, report, stored))
    });
    let (resolved, in_grace, probe, report, stored) = walked.await?;
    if is_partial && resolved.images.len() > 2 * MAX_REPORT_REFERENCES {
        return Err(ApiError::invalid(
            "partial listings have made the report too large; send a complete one",
            HINT,
        ));
    }
    let (before, after) = (stored.images.len(), resolved.images.len());
    if 2 * after < before && !report.allow_shrink {
        return Err(ApiError::conflict(
            format!(
                "the report would shrink from {before} to {after} references: the listing may be partial"
            ),
            "nothing was changed; list all namespaces and kinds, or add `--allow-shrink`",
        ));
    }
    let grace_ms = report
        .grace_seconds
        .unwrap_or(DEFAULT_GRACE_SECONDS)
        .saturating_mul(1000);
    let effects = warnings(&api, &report, &resolved)?;
    let record = pb::InUseRecord {
        reporter,
        reported_at_ms: if is_partial {
            stored.record.reported_at_ms
        } else {
            now_ms
        },
        overdue_after_ms: report
            .overdue_after_seconds
            .unwrap_or(DEFAULT_OVERDUE_SECONDS)
            .saturating_mul(1000),
        warm_regions: report.warm_regions.into_iter().collect(),
        denied: u32::try_from(resolved.denied.len() + resolved.hidden).unwrap_or(u32::MAX),
        ..pb::InUseRecord::default()
    };
    let change = write(
        &api,
        caller,
        &stored,
        &resolved.images,
        &in_grace,
        grace_ms,
        Some(record),
    )
    .await?;
    Ok(Json(ReportChange {
        ignored: resolved.ignored.len(),
        ignored_images: resolved.ignored,
        effects,
        probe,
        accepts_running: true,
        ..change
    }))
}

/// Returns the account that owns the report, and the repositories that the caller may report.
pub(super) async fn owner_of(
    api: &Api,
    caller: &Caller,
    name: &str,
) -> Result<(String, Vec<Pattern>), ApiError> {
    let reports = api.metadata.read(|view| view.in_use_reports()).await?.value;
    let reporter = reports
        .into_iter()
        .find(|(own, _)| own == name)
        .unwrap_or_default()
        .1
        .reporter;
    let (accounts, patterns) = reporters(api, caller)?;
    if !caller.is_global_admin() && !accounts.contains(&reporter) {
        return Err(deny(
            caller,
            name,
            "only the account that owns a report may add to it".to_owned(),
        ));
    }
    if reporter.is_empty() {
        return Err(ApiError::conflict(
            format!("report {name:?} does not exist"),
            "send the report first",
        ));
    }
    Ok((reporter, patterns))
}

async fn replace_paths(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    parts: Parts,
    body: UnreadBody<PathReport>,
) -> ApiResult<PathReport> {
    let (reporter, _) = owner_of(&api, &caller, &name).await?;
    let PathReport {
        mut probes,
        nodes: mut setup,
    } = body.read_up_to(MAX_PATHS_BYTES).await?;
    let is_valid = |probe: &PathProbe| {
        let mut texts = probe
            .error
            .iter()
            .chain(&probe.region)
            .chain([&probe.address]);
        texts.all(|text| text.chars().count() <= MAX_TEXT_CHARS)
    };
    if probes.len() > MAX_ADDRESSES || !probes.iter().all(is_valid) {
        let message = format!(
            "the limits are {MAX_ADDRESSES} addresses, and {MAX_TEXT_CHARS} characters for each text"
        );
        return Err(ApiError::invalid(message, HINT));
    }
    if let Some(setup) = &mut setup {
        setup.address = api
            .login
            .rule_address(api.login.request_origin(&parts).sender());
    }
    let view = api.metadata.view();
    let (nodes, earlier) = (view.nodes()?, view.path_record(&name)?.probes);
    let statuses = node_statuses(&api, &Vec::from_iter(nodes.iter().map(|node| node.id))).await?;
    for probe in &mut probes {
        paths::classify(probe, &earlier, &nodes, &statuses);
    }
    if let Some(setup) = &mut setup {
        node_login::complete(&view, setup, api.login.has_accounts())?;
    }
    let paths = PathRecord {
        lineage: view
            .cluster()?
            .map(|cluster| cluster.lineage)
            .unwrap_or_default(),
        probed_at_ms: caller.now_ms(),
        probes: probes.clone(),
        nodes: setup.clone(),
    };
    let command = Command::RecordPaths(pb::RecordPaths {
        name: name.clone(),
        reporter,
        paths: paths.to_wire(),
    });
    let detail = format!("addresses probed: {}", probes.len());
    caller.commit(REPORT_ACTION, name, detail, command).await?;
    Ok(Json(PathReport {
        probes,
        nodes: setup,
    }))
}

/// A removed region is only a warning, because a refusal would leave new images unprotected.
fn warnings(api: &Api, report: &NewReport, resolved: &Resolved) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    if !resolved.denied.is_empty() {
        let examples = &resolved.denied[..resolved.denied.len().min(MAX_EXAMPLES)];
        warnings.push(format!(
            "the pull or report permission is missing for {} reference(s), so new images there \
             are not protected; for example: {}",
            resolved.denied.len(),
            examples.join(", ")
        ));
    } else if resolved.images.is_empty() {
        warnings.push(
            "the report protects nothing: none of its images is in a repository that you may pull \
             and report"
                .to_owned(),
        );
    }
    let nodes = api.metadata.view().nodes()?;
    for region in &report.warm_regions {
        if !nodes
            .iter()
            .any(|node| node.keeps_blobs() && !node.draining && node.region.as_str() == region)
        {
            warnings.push(format!(
                "region {region} cannot be kept warm: it does not exist or accepts no replicas"
            ));
        }
    }
    Ok(warnings)
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<ReportChange> {
    let stored = load(&api, name).await?;
    if stored.record.revision == 0 {
        let message = format!("report {} does not exist", stored.name);
        return Err(ApiError::unknown(
            message,
            "list the reports with `roadstead in-use list`",
        ));
    }
    Ok(Json(
        write(
            &api,
            caller,
            &stored,
            &HashSet::new(),
            &HashSet::new(),
            0,
            None,
        )
        .await?,
    ))
}

/// Commits the new content of a report, or its removal if there is no `record`.
async fn write(
    api: &Api,
    caller: Caller,
    stored: &StoredReport,
    images: &HashSet<ImageName>,
    in_grace: &HashSet<ImageName>,
    grace_ms: u64,
    record: Option<pb::InUseRecord>,
) -> Result<ReportChange, ApiError> {
    let action = if record.is_some() {
        REPORT_ACTION
    } else {
        REMOVE_REPORT_ACTION
    };
    let removed = match record {
        Some(_) => stored.images.difference(images).count(),
        None => stored.protected().count(),
    };
    let commands = stored.update(images, in_grace, record);
    let marks = stored.start_grace(in_grace, grace_ms);
    let (name, mut revision) = (stored.name.clone(), stored.record.revision);
    let change = ReportChange {
        name: name.clone(),
        references: images.len(),
        added: images.difference(&stored.images).count(),
        removed,
        in_grace: in_grace.len(),
        ..ReportChange::default()
    };
    let commit_all = async move {
        for update in commands {
            let detail = format!(
                "references added: {}, removed: {}",
                update.added.len(),
                update.removed.len()
            );
            let command = Command::UpdateInUse(pb::UpdateInUse { revision, ..update });
            revision = caller.commit(action, &name, detail, command).await?;
        }
        for mark in marks {
            caller
                .commit(action, &name, "grace period started", mark)
                .await?;
        }
        Ok(change)
    };
    // A client that kept disconnecting between additions and removals would exceed the size limit.
    api.tasks.run_to_completion(commit_all).await
}
