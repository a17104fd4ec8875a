//! Routes for tag history, tag rollback, and restoring images from the recycle bin.

use std::collections::BTreeSet;
use std::io;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, PathParam, Route, authorize, find_confirmed,
    invalid_image, parse_image_or_repository, route,
};
use crate::api::endpoints::{GetTagHistory, RestoreImages};
use crate::api::types::{Restore, Restored, TagHistory, TagMove, WithEffects};
use crate::jobs::retention::plan;
use crate::model::access::{Action, Effect};
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::View;
use crate::state::query::{RestorePlan, RestoreScope};
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetTagHistory, _>(show),
        route::<RestoreImages, _>(restore),
    ]
}

async fn show(State(api): State<Api>, path: PathParam) -> ApiResult<TagHistory> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let name: ImageName = text.parse().map_err(invalid_image)?;
    let Reference::Tag(tag) = &name.reference else {
        return Err(invalid_image("a digest has no history; specify a tag"));
    };
    let repository = &name.repository;
    let lookup = |view: &View| {
        let moves = view.tag_history(repository, tag)?;
        Ok((!moves.is_empty()).then_some(moves))
    };
    let (records, staleness_ms) = find_confirmed(&api, &name, lookup).await?;
    let view = api.metadata.view();
    let mut moves = Vec::new();
    for record in records {
        let digest: Option<Digest> = record.digest.parse().ok();
        let is_restorable = match &digest {
            Some(digest) => view.is_restorable(repository, digest)?,
            None => false,
        };
        // `how` is the kind of change. If it is empty, the digest distinguishes push and delete.
        let operation = match record.how.as_str() {
            "" if digest.is_some() => "push",
            "" => "delete",
            operation => operation,
        };
        moves.push(TagMove {
            is_there: is_restorable,
            digest: digest.map(|digest| digest.to_string()),
            at_ms: Some(record.moved_at_ms).filter(|at| *at > 0),
            by: record.actor.clone(),
            region: Some(record.region.clone()).filter(|region| !region.is_empty()),
            how: operation.to_owned(),
        });
    }
    Ok(Json(TagHistory {
        repository: repository.to_string(),
        tag: tag.to_string(),
        moves,
        staleness_ms,
    }))
}

fn not_restorable(name: &str) -> ApiError {
    let hint = "`roadstead recycle-bin list` shows deleted images, and `roadstead tag history` a tag's earlier images";
    ApiError::unknown(
        format!("{name} was not deleted, or has been deleted permanently"),
        hint,
    )
}

/// Determines what a restore request applies to, and rejects invalid combinations of fields.
fn scope(request: &Restore, reference: Option<Reference>) -> Result<RestoreScope, ApiError> {
    let parse = |text: &Option<String>| {
        let digest = text.as_deref().map(str::parse::<Digest>).transpose();
        digest.map_err(invalid_image)
    };
    let (from, since) = (parse(&request.from)?, request.since);
    Ok(match (reference, parse(&request.to)?) {
        (Some(Reference::Tag(_)), _) if since.is_some() => {
            return Err(invalid_image(
                "`since` applies to a repository or a digest, not to a tag",
            ));
        }
        (Some(Reference::Tag(tag)), Some(to)) => RestoreScope::Rollback { tag, to, from },
        (_, Some(_)) => return Err(invalid_image("only a tag can be rolled back")),
        (Some(Reference::Tag(tag)), None) => RestoreScope::Tag(tag),
        (Some(Reference::Digest(digest)), None) => RestoreScope::Manifest { digest, since },
        (None, None) => RestoreScope::Repository { since },
    })
}

/// Returns the kinds of change that `plan` makes, each of which requires a permission. The state
/// machine creates a tag only if the plan expects none, and moves a tag only from the expected
/// digest, so a concurrent push cannot change the effects.
fn effects(
    view: &View,
    repository: &RepositoryName,
    plan: &RestorePlan,
) -> io::Result<Vec<Effect>> {
    let tags = plan.tags.iter().map(|(_, _, from)| match from {
        Some(_) => Effect::MoveTag,
        None => Effect::CreateTag,
    });
    let mut effects: Vec<Effect> = tags.collect();
    for digest in &plan.manifests {
        if !view.has_manifest(repository, digest)? {
            effects.extend([Effect::AddManifest, Effect::Delete]);
            break;
        }
    }
    Ok(effects)
}

/// Refuses a rollback that would point a tag to an incomplete image.
fn check_rollback(view: &View, repository: &RepositoryName, to: &Digest) -> Result<(), ApiError> {
    if !view.is_restorable(repository, to)? {
        return Ok(());
    }
    if let Some(reason) = view.image_block(to)? {
        return Err(ApiError::conflict(
            reason,
            "the tag was not changed; choose another image from `roadstead tag history`",
        ));
    }
    if !view.can_roll_back(repository, to)? {
        let message = format!("{repository}@{to} is only partly cached");
        return Err(ApiError::conflict(
            message,
            "pull or import all its platforms, then roll back again",
        ));
    }
    Ok(())
}

/// Returns those of `tags` that the next retention run would delete.
fn expiring(
    view: &View,
    repository: &RepositoryName,
    tags: &[String],
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let plans = plan::plan(view, &repository.into(), now_ms)?.unwrap_or_default();
    let repository_plans = plans.iter().filter(|plan| plan.repository == *repository);
    let due: BTreeSet<&str> = repository_plans
        .flat_map(|plan| plan.tags_to_delete())
        .map(|tag| tag.tag.as_str())
        .collect();
    let expiring = tags.iter().filter(|tag| due.contains(tag.as_str()));
    Ok(expiring.cloned().collect())
}

async fn restore(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<Restore>,
) -> ApiResult<WithEffects<Restored>> {
    let (repository, reference) = parse_image_or_repository(&request.name)?;
    let (operation, minimum_effects): (_, &[Effect]) = match request.to {
        Some(_) => ("rollback", &[Effect::AddManifest]),
        None => ("restore", &[Effect::Delete, Effect::AddManifest]),
    };
    let action = format!("image-{operation}");
    authorize(
        &api,
        &caller,
        &repository,
        &action,
        &request.name,
        minimum_effects,
    )?;
    let scope = scope(&request, reference)?;
    if let RestoreScope::Rollback { to, .. } = &scope {
        check_rollback(&api.metadata.view(), &repository, to)?;
    }
    // A stale region must not report a recent deletion as permanent.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    if let RestoreScope::Tag(tag) = &scope
        && let Some(digest) = api.metadata.view().tag(&repository, tag)?
    {
        let hint = "`roadstead tag history` shows its earlier images, and `roadstead tag rollback` restores one";
        return Err(ApiError::unknown(
            format!("{} is not deleted; it points to {digest}", request.name),
            hint,
        ));
    }
    let name = repository.clone();
    let plan = api
        .walk(move |view| view.plan_restore(&name, &scope))
        .await?;
    let mut plan = plan.ok_or_else(|| not_restorable(&request.name))?;
    let effects = effects(&api.metadata.view(), &repository, &plan)?;
    authorize(&api, &caller, &repository, &action, &request.name, &effects)?;
    let template = pb::Restore {
        repository: repository.to_string(),
        actor: caller.actor(),
        at_ms: caller.now_ms(),
        how: operation.to_owned(),
        ..Default::default()
    };
    for body in plan.commands(&template) {
        let detail = request.to.clone().unwrap_or_default();
        caller.commit(&action, &request.name, detail, body).await?;
    }
    let view = api.metadata.view();
    let mut tags = Vec::new();
    for (tag, to, _) in &plan.tags {
        // A tag that was pushed again in the meantime was not restored.
        if view.tag(&repository, tag)?.as_ref() == Some(to) {
            tags.push(tag.to_string());
        }
    }
    let mut effects = Vec::new();
    if let (Some(registry), [(tag, to, _)]) = (&api.registry, plan.tags.as_slice()) {
        let check = async {
            registry
                .authorize(&caller.principal, Action::Pull, &repository)?
                .denial_in(&view, to)
                .await
        };
        let denial = Box::pin(check)
            .await
            .unwrap_or_else(|error| Some(error.to_string()));
        effects.extend(
            denial.map(|reason| format!("pulls of {repository}:{tag} are blocked: {reason}")),
        );
    }
    plan.manifests.sort();
    let now_ms = caller.now_ms();
    let restored = api.walk(move |view| {
        Ok(Restored {
            repository: repository.to_string(),
            manifests: plan.manifests.iter().map(Digest::to_string).collect(),
            missing: plan.missing.iter().map(Digest::to_string).collect(),
            expiring: expiring(view, &repository, &tags, now_ms)?,
            tags,
            from: request.from,
            to: request.to,
        })
    });
    Ok(Json(WithEffects {
        value: restored.await?,
        effects,
    }))
}
