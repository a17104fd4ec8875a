//! Routes that preview tag retention, and delete the tags that a preview selected.
//!
//! The `keep` policy lists retention rules. A tag `Stays` if a rule matches it, and otherwise
//! `Goes` (is deleted).

use std::collections::{HashMap, HashSet};

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, PathParam, Route, authorize, route,
};
use crate::api::endpoints::{ExpireUntagged, PlanRetention, RunRetention};
use crate::api::types::{
    Expire, ExpireImages, ExpireTag, Expired, RetentionOf, RetentionPlan, RetentionTag,
    UntaggedImage,
};
use crate::audit::Outcome;
use crate::jobs::retention::plan::{MAX_PLAN_TAGS, Plan, PlannedTag, Planner};
use crate::jobs::retention::tags::{RunError, delete_tags};
use crate::jobs::retention::untagged_period::Clock;
use crate::jobs::retention::{traffic, untagged};
use crate::model::access::Effect;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::policy::{Prefix, PullCoverage, RetentionDecision, is_under};
use crate::model::proto::state::v1 as pb;

pub fn routes() -> Vec<Route> {
    vec![
        route::<PlanRetention, _>(plan),
        route::<RunRetention, _>(run),
        route::<ExpireUntagged, _>(run_untagged),
    ]
}

const RUN_ACTION: &str = "retention-run";
const HINT: &str = "see `roadstead retention plan --help`";
/// Limits a request so that it finishes within its time budget.
const MAX_TAGS_PER_REQUEST: usize = 1000;
const MAX_PLAN_IMAGES: usize = 100_000;

fn invalid(message: impl ToString) -> ApiError {
    ApiError::invalid(message, HINT)
}

fn describe_plan(plan: Plan) -> RetentionOf {
    let tag = |tag: PlannedTag| {
        let (rule, until_ms) = match tag.fate {
            RetentionDecision::Stays(rule) => (Some(rule), None),
            RetentionDecision::StaysUntil(rule, until_ms) => (Some(rule), Some(until_ms)),
            RetentionDecision::Goes => (None, None),
        };
        RetentionTag {
            tag: tag.tag.to_string(),
            digest: tag.digest.to_string(),
            rule,
            until_ms,
            index: tag.index,
            pulled_at_ms: tag.pulled_at_ms,
        }
    };
    RetentionOf {
        repository: plan.repository.to_string(),
        keep: plan.keep.as_str().to_owned(),
        from: plan.from,
        tags: plan.tags.into_iter().map(tag).collect(),
    }
}

/// Returns whether a `pulled=` rule applies anywhere under `prefix`.
fn needs_pulls(api: &Api, prefix: &Prefix) -> Result<bool, ApiError> {
    let view = api.metadata.view();
    let is_set_below = view.policies()?.into_iter().any(|(other, set)| {
        set.keep.is_some_and(|keep| keep.has_pull_rule()) && is_under(&other, prefix.as_str())
    });
    Ok(is_set_below || view.policy(prefix)?.keep.value.has_pull_rule())
}

fn check_not_paused(api: &Api) -> Result<(), ApiError> {
    if api.metadata.view().collection_pause()?.is_some() {
        let message = "retention is suspended while garbage collection is paused";
        return Err(ApiError::conflict(
            message,
            "run `roadstead gc resume` first",
        ));
    }
    Ok(())
}

/// Rejects a run that cannot proceed, which older cluster versions would skip silently. Returns the
/// period for which all pulls are known.
async fn check_run(
    api: &Api,
    repository: &RepositoryName,
    planned_keep: &str,
    tags: &[Tag],
) -> Result<Option<PullCoverage>, ApiError> {
    let view = api.metadata.view();
    let keep = view.policy(&repository.into())?.keep.value;
    if tags.is_empty() {
        return Ok(None);
    }
    check_not_paused(api)?;
    if keep.as_str() != planned_keep {
        let message = "the retention rules changed after the plan was made";
        return Err(ApiError::conflict(message, "review the plan again"));
    }
    if tags.iter().any(|tag| keep.depends_on_pulls(tag)) {
        // The stored period is unavailable whenever a concurrent run has opened another round.
        return collect_pulls(api).await.map(Some);
    }
    Ok(view.pull_coverage()?)
}

/// Makes every node report its pulls, and fails if one does not.
async fn collect_pulls(api: &Api) -> Result<PullCoverage, ApiError> {
    api.metadata.collect_pulls().await.ok_or_else(|| {
        ApiError::service_unavailable(
            "cannot confirm that these images are unused, because a node has not reported its pulls",
            "try again when `roadstead status` shows every region as reachable",
        )
    })
}

async fn plan(State(api): State<Api>, caller: Caller, path: PathParam) -> ApiResult<RetentionPlan> {
    let Path(text) = path.map_err(|error| invalid(error.body_text()))?;
    let prefix = Prefix::from_input(&text).map_err(invalid)?;
    let (target, now_ms) = (prefix.clone(), caller.now_ms());
    // The period for which every node has reported its pulls, which `pulled=` rules depend on.
    let coverage = if needs_pulls(&api, &prefix)? {
        api.metadata.collect_pulls().await
    } else {
        None
    };
    let walk = api.walk(move |view| Planner::new(view, now_ms, coverage).plan(&target));
    let planned = walk.await?;
    let plans = planned.ok_or_else(|| {
        let message = format!("there are more than {MAX_PLAN_TAGS} tags under {prefix}");
        let hint = "request a separate plan for each longer prefix or repository";
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "TOO_LARGE", message, hint)
    })?;
    let tags = plans.iter().map(|plan| plan.tags.len()).sum();
    let to_delete = plans.iter().map(|plan| plan.tags_to_delete().count()).sum();
    let day_ms = api.metadata.tuning().day_ms;
    let preview = api.walk(move |view| {
        let is_much = traffic::needs_confirmation(view, &plans, now_ms)?;
        let (mut repositories, mut untagged) = (Vec::new(), Vec::new());
        for plan in plans {
            let mut images = untagged::plan(view, &plan.repository, Clock { now_ms, day_ms })?;
            images.truncate(MAX_PLAN_IMAGES - untagged.len());
            let mut deadlines = HashMap::new();
            for (image, left_ms) in images {
                let mut tags = Vec::new();
                if let Some(left_ms) = left_ms {
                    for tag in view.tags_expiring_with(&plan.repository, &image.digest)? {
                        deadlines.insert(tag.to_string(), now_ms + left_ms);
                        tags.push(tag.to_string());
                    }
                }
                untagged.push(UntaggedImage {
                    repository: plan.repository.to_string(),
                    digest: image.digest.to_string(),
                    seconds_left: left_ms.map(|ms| ms.div_ceil(1000)),
                    tags,
                });
            }
            let mut described = describe_plan(plan);
            for tag in described.tags.iter_mut().filter(|tag| tag.rule.is_some()) {
                tag.until_ms = deadlines.get(&tag.tag).copied().or(tag.until_ms);
            }
            repositories.push(described);
        }
        Ok(RetentionPlan {
            prefix: prefix.to_string(),
            is_much,
            repositories,
            tags,
            going: to_delete,
            untagged,
            allows_concurrent_runs: true,
        })
    });
    Ok(Json(preview.await?))
}

async fn run_untagged(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    Body(request): Body<ExpireImages>,
) -> ApiResult<Expired> {
    let Path(text) = path.map_err(|error| invalid(error.body_text()))?;
    let repository: RepositoryName = text.parse().map_err(invalid)?;
    authorize(
        &api,
        &caller,
        &repository,
        RUN_ACTION,
        &repository,
        &[Effect::Delete],
    )?;
    if request.digests.len() > MAX_TAGS_PER_REQUEST {
        return Err(invalid(format!(
            "a request can delete at most {MAX_TAGS_PER_REQUEST} images"
        )));
    }
    let digests: Result<HashSet<Digest>, _> = request.digests.iter().map(|it| it.parse()).collect();
    let digests = digests.map_err(invalid)?;
    check_not_paused(&api)?;
    // Read before the plan, so that the state machine notices a policy that changes in between.
    let days = api
        .metadata
        .view()
        .policy(&(&repository).into())?
        .untagged_days
        .value;
    let target = repository.clone();
    let clock = Clock {
        now_ms: collect_pulls(&api).await?.until_ms,
        day_ms: api.metadata.tuning().day_ms,
    };
    let mut planned = api
        .walk(move |view| untagged::plan(view, &target, clock))
        .await?;
    planned.retain(|(image, left_ms)| *left_ms == Some(0) && digests.contains(&image.digest));
    let (due, actor) = (
        Vec::from_iter(planned.iter().map(|(image, _)| image)),
        caller.actor(),
    );
    let expire = untagged::expire(&api.metadata, &repository, days, &due, &actor, |event| {
        caller.audit(event)
    });
    let deleted = caller
        .audit_if_canceled(RUN_ACTION, &repository, expire)
        .await;
    let (manifests, tags) = deleted.map_err(|error| {
        ApiError::service_unavailable(error.to_string(), "review the plan, and try again")
    })?;
    Ok(Json(Expired {
        repository: repository.to_string(),
        tags: tags.iter().map(Tag::to_string).collect(),
        left: Vec::new(),
        manifests,
    }))
}

async fn run(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    Body(request): Body<Expire>,
) -> ApiResult<Expired> {
    let Path(text) = path.map_err(|error| invalid(error.body_text()))?;
    let repository: RepositoryName = text.parse().map_err(invalid)?;
    let effects = &[Effect::Delete];
    authorize(&api, &caller, &repository, RUN_ACTION, &repository, effects)?;
    if request.tags.len() > MAX_TAGS_PER_REQUEST {
        return Err(invalid(format!(
            "a request can delete at most {MAX_TAGS_PER_REQUEST} tags"
        )));
    }
    let tag_names: Result<Vec<Tag>, _> = request.tags.iter().map(|tag| tag.tag.parse()).collect();
    let tag_names = tag_names.map_err(invalid)?;
    let coverage = check_run(&api, &repository, &request.keep, &tag_names).await?;
    let due = |tag: &ExpireTag| pb::DueTag {
        tag: tag.tag.clone(),
        index: tag.index,
        pulled_at_ms: tag.pulled_at_ms,
    };
    // The plan may have waited at a prompt while the tags that outranked these were deleted.
    let (target, now_ms) = (repository.clone(), caller.now_ms());
    let still_due = api
        .walk(move |view| Planner::new(view, now_ms, coverage).due_tags(&target))
        .await?;
    let requested = request.tags.iter().zip(&tag_names);
    let tags = requested.filter(|(_, name)| still_due.contains(name));
    let tags = tags.map(|(tag, _)| due(tag)).collect();
    let (actor, keep) = (&caller.actor(), &request.keep);
    let delete = delete_tags(&api.metadata, &repository, keep, tags, Vec::new(), actor);
    let result = caller
        .audit_if_canceled(RUN_ACTION, &repository, delete)
        .await;
    let view = api.metadata.view();
    let (mut deleted, mut kept) = (Vec::new(), Vec::new());
    for (tag, name) in request.tags.into_iter().zip(tag_names) {
        match view.tag_record(&repository, &name)? {
            Some(_) => kept.push(tag.tag),
            None => deleted.push(tag.tag),
        }
    }
    let outcome = if result.is_ok() {
        Outcome::Done
    } else {
        Outcome::Failed
    };
    let event = caller.event(RUN_ACTION, &repository, outcome);
    caller.audit(event.with_detail(format!("keep={}: {}", request.keep, deleted.join(" "))));
    let manifests = result.map_err(|error| match error {
        RunError::Refused(refused) => ApiError::from_rejection(&refused),
        RunError::Metadata(error) => error.into(),
        RunError::Io(error) => error.into(),
    })?;
    let target = repository.clone();
    if !deleted.is_empty()
        && let Some((prefix, run)) = api
            .walk(move |view| {
                traffic::completed_run(&Planner::new(view, now_ms, coverage), &target)
            })
            .await?
        && let Err(error) = traffic::approve(&api.metadata, prefix, request.keep, run).await
    {
        tracing::warn!(%error, "failed to record the retention run; automatic runs may need another confirmation");
    }
    Ok(Json(Expired {
        repository: repository.to_string(),
        tags: deleted,
        left: kept,
        manifests,
    }))
}
