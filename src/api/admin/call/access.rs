//! Enforces the permission that an endpoint declares, before its handler runs.

use axum::extract::{FromRequestParts, Path, Request, State};
use axum::middleware::Next;
use axum::response::Response;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::caller::Caller;
use crate::api::admin::call::effects::authorize;
use crate::api::admin::call::error::ApiError;
use crate::api::admin::call::image::{
    PathParam, invalid_image, parse_image_or_repository, require_pull,
};
use crate::model::access::{Effect, Pattern};
use crate::model::endpoint::Access;
use crate::model::oci::RepositoryName;
use crate::model::policy::Prefix;

/// Authenticates a request, and passes its [`Caller`] to the handler if `access` allows it.
pub(super) async fn check_access(
    State((api, access)): State<(Api, Access)>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    let caller = Caller::from_request_parts(&mut parts, &api).await?;
    let Ok(path) = PathParam::from_request_parts(&mut parts, &api).await;
    let target = || match path {
        Ok(Path(text)) => Ok(text),
        Err(error) => Err(invalid_image(error.body_text())),
    };
    match access {
        Access::Anyone | Access::Authenticated | Access::Custom(_) => {}
        Access::Pull(action) => {
            let target = target()?;
            let (repository, reference) = parse_image_or_repository(&target)?;
            let subject = reference.map_or(format!("repository {target}"), |_| target);
            require_pull(&api, &caller, &repository, subject, action)?;
        }
        Access::Delete(action) => {
            let target = target()?;
            let name = target.split('@').next().unwrap_or_default();
            let repository: RepositoryName = name.parse().map_err(invalid_image)?;
            authorize(
                &api,
                &caller,
                &repository,
                action,
                &repository,
                &[Effect::Delete],
            )?;
        }
        Access::RepositoryAdmin(action) => {
            let target = target()?;
            let (repository, reference) = parse_image_or_repository(&target)?;
            // An image that the caller may not pull is reported as missing.
            if reference.is_some() {
                require_pull(&api, &caller, &repository, &target, action)?;
            }
            caller.require_admin(&Pattern::Only(repository), action)?;
        }
        Access::PrefixAdmin(action) => {
            let hint = "a prefix consists of whole path components, such as `team`, or is `*`";
            let prefix =
                Prefix::from_input(&target()?).map_err(|error| ApiError::invalid(error, hint))?;
            caller.require_admin(&Pattern::from(&prefix), action)?;
        }
        Access::AnyAdmin(action) => caller.require_any_admin(action)?,
        Access::GlobalAdmin(action) => caller.require_global_admin(action)?,
    }
    parts.extensions.insert(caller);
    Ok(next.run(Request::from_parts(parts, body)).await)
}
