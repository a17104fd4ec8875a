//! Deletes a tag, image or repository with its platforms and attached artifacts.
//!
//! A deletion is planned first, and refused if something protects an item, such as a legal hold or
//! an immutable tag. A dry run returns the plan with a fingerprint for the real request to repeat.

use std::io;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, Route, authorize, find_confirmed,
    parse_image_or_repository, route,
};
use crate::api::endpoints::DeleteImages;
use crate::api::types::{DELETION_REFUSED, DeleteReport, DeleteRequest, ImageUsers, WithUsers};
use crate::audit::Outcome;
use crate::model::access::Effect;
use crate::model::oci::{Algorithm, Digest, Reference, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::{DeletionPlan, Scope, View};
use crate::util::budget::Budget;

const MAX_REMAINING_TAGS: usize = 20;

pub fn routes() -> Vec<Route> {
    vec![route::<DeleteImages, _>(delete)]
}

async fn delete(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<DeleteRequest>,
) -> ApiResult<WithUsers<DeleteReport>> {
    let (repository, reference) = parse_image_or_repository(&request.name)?;
    let (action, scope) = match reference {
        Some(Reference::Tag(tag)) => ("delete-tag", Scope::Tag(tag)),
        Some(Reference::Digest(digest)) => ("delete-manifest", Scope::Manifest(digest)),
        None => ("delete-repository", Scope::Repository),
    };
    let event = |outcome: Outcome| caller.event(action, &request.name, outcome);
    let effects: &[Effect] = if request.dry_run {
        &[]
    } else {
        &[Effect::Delete]
    };
    authorize(&api, &caller, &repository, action, &request.name, effects)?;
    if !request.dry_run {
        // Plan on state that the leader has confirmed as current.
        api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    }
    let exists = |view: &View| match &scope {
        Scope::Tag(tag) => Ok(view.tag(&repository, tag)?.is_some()),
        Scope::Manifest(digest) | Scope::TagsOf(digest) | Scope::Eviction(digest) => {
            view.has_manifest(&repository, digest)
        }
        Scope::Repository => view.has_repository(&repository),
    };
    find_confirmed(&api, &request.name, |view| Ok(exists(view)?.then_some(()))).await?;
    let planned = api
        .walk(move |view| view.plan_delete(&repository, &scope))
        .await?;
    let plan = planned.map_err(|protection| {
        caller.audit(event(Outcome::Failed).with_detail(&protection));
        ApiError::new(
            StatusCode::CONFLICT,
            DELETION_REFUSED,
            protection,
            "nothing was deleted",
        )
    })?;
    let previewed = plan.clone();
    let described = api.walk(move |view| {
        Ok(WithUsers::new(
            report(view, &previewed)?,
            users(view, &previewed)?,
        ))
    });
    let mut report = described.await?;
    if let Some(expected) = &request.plan
        && *expected != report.response.plan
    {
        let message = format!("{} changed after the preview", request.name);
        return Err(ApiError::conflict(
            message,
            "nothing was deleted; run the command again",
        ));
    }
    if request.dry_run {
        return Ok(Json(report));
    }
    let audit = |step: &pb::DeleteStep, index: u64| {
        let (action, target) = match step.tag.as_str() {
            "" => (
                "delete-manifest",
                format!("{}@{}", plan.repository, step.digest),
            ),
            tag => ("delete-tag", format!("{}:{tag}", plan.repository)),
        };
        caller.audit(caller.event(action, target, Outcome::Done).at_index(index));
    };
    let actor = caller.actor();
    let delete = api.metadata.delete(&plan, &actor, audit);
    let deleted = caller
        .audit_if_canceled(action, &request.name, delete)
        .await;
    let deleted =
        deleted.inspect_err(|error| caller.audit(event(Outcome::Failed).with_detail(error)))?;
    deleted.map_err(|refused| {
        caller.audit(event(Outcome::Failed).with_detail(&refused.message));
        ApiError::conflict(
            refused.message,
            "the deletion stopped; `roadstead recycle-bin list` shows the images deleted so far",
        )
    })?;
    report.response.deleted = true;
    Ok(Json(report))
}

/// Returns the clusters that use the items of a plan.
fn users(view: &View, plan: &DeletionPlan) -> io::Result<ImageUsers> {
    let (repository, mut users, mut manifests) = (&plan.repository, ImageUsers::new(), Vec::new());
    for step in &plan.steps {
        let digest: Digest = step.digest.parse().map_err(io::Error::other)?;
        match step.tag.parse::<Tag>() {
            Ok(tag) => {
                let name = format!("{repository}:{tag}");
                users.insert(
                    name,
                    view.clusters_affected(repository, &Reference::Tag(tag))?,
                );
            }
            Err(_) => manifests.push(digest),
        }
    }
    for (digest, clusters) in view.reported_among(repository, &manifests)? {
        users.insert(format!("{repository}@{digest}"), clusters);
    }
    Ok(users)
}

/// Describes a deletion plan, with a fingerprint that detects changes after a preview.
fn report(view: &View, plan: &DeletionPlan) -> io::Result<DeleteReport> {
    let (mut tags, mut manifests, mut fingerprint) =
        (Vec::new(), Vec::new(), plan.is_permanent.to_string());
    for step in &plan.steps {
        fingerprint += &format!(" {}@{}", step.tag, step.digest);
        match step.tag.as_str() {
            "" => manifests.push(step.digest.clone()),
            tag => tags.push(tag.to_owned()),
        }
    }
    tags.sort();
    manifests.sort();
    let mut remaining_tags = Vec::new();
    if let [only] = &plan.steps[..]
        && let Ok(digest) = only.digest.parse()
    {
        let manifest_tags = view.manifest_tags(&plan.repository, &digest, MAX_REMAINING_TAGS)?;
        remaining_tags.extend(manifest_tags.iter().map(ToString::to_string));
        remaining_tags.retain(|tag| *tag != only.tag);
    }
    Ok(DeleteReport {
        repository: plan.repository.to_string(),
        tags,
        manifests,
        remaining_tags,
        deleted: false,
        permanent: plan.is_permanent,
        plan: Digest::of(Algorithm::Sha256, fingerprint.as_bytes()).to_string(),
        since: view.applied_index()? + 1,
    })
}
