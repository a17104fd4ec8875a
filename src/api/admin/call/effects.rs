//! Authorizes changes to a repository by their effects, with the rules of the registry API. An
//! `Effect` is one kind of change, such as creating or moving a tag, and requires one permission.
//!
//! Every admin route that changes tags or manifests calls [`authorize`], or writes through a
//! `Repository` like the registry API. Immutability, legal holds and quotas are enforced by the
//! state machine, atomically with the change.

use std::io;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::caller::Caller;
use crate::api::admin::call::error::ApiError;
use crate::api::admin::call::image::require_pull;
use crate::api::types::AllowedActions;
use crate::audit::Outcome;
use crate::model::access::{Effect, Pattern, Rights};
use crate::model::oci::RepositoryName;
use crate::state::View;

/// Fails unless the caller may pull from `repository` and cause every one of `effects` there.
/// A refusal is recorded in the audit log as `action` on `target`.
pub(crate) fn authorize(
    api: &Api,
    caller: &Caller,
    repository: &RepositoryName,
    action: &str,
    target: impl std::fmt::Display,
    effects: &[Effect],
) -> Result<(), ApiError> {
    let rights = require_pull(api, caller, repository, &target, action)?;
    let needed = effects
        .iter()
        .fold(Rights::NONE, |all, effect| all | effect.permission());
    caller.attribute(&Pattern::Only(repository.clone()), needed)?;
    let audit = |reason: &str| {
        let event = caller.event(action, &target, Outcome::Denied);
        caller.audit(event.with_detail(reason));
    };
    if let Some(effect) = effects.iter().find(|effect| !effect.is_allowed_by(rights)) {
        let permission = match effect {
            Effect::AddManifest | Effect::Replicate => "create or overwrite".to_owned(),
            effect => effect.permission().to_string(),
        };
        let message = format!(
            "this operation ({action}) requires the {permission} permission on {repository}"
        );
        audit(&message);
        return Err(ApiError::denied(message));
    }
    if effects.iter().any(|effect| effect.is_push())
        && let Some(upstream) = api.metadata.view().read_only_upstream(repository)?
    {
        let message = format!(
            "{repository} is a pull-through cache of {}, so its images cannot be rolled back or restored",
            upstream.settings.host
        );
        audit(&message);
        let hint = "pull the image again, or deploy an earlier image by digest";
        return Err(ApiError::conflict(message, hint));
    }
    Ok(())
}

/// Returns the actions for which [`authorize`] accepts a caller with `rights`.
pub(crate) fn allowed_actions(
    view: &View,
    repository: &RepositoryName,
    rights: Rights,
) -> io::Result<AllowedActions> {
    let is_read_only = view.read_only_upstream(repository)?.is_some();
    let allows =
        |effect: Effect| effect.is_allowed_by(rights) && !(is_read_only && effect.is_push());
    Ok(AllowedActions {
        delete: allows(Effect::Delete),
        restore: allows(Effect::Delete) && allows(Effect::CreateTag),
        roll_back: allows(Effect::MoveTag),
        replicate: allows(Effect::Replicate),
    })
}
