//! Resolves the image of a block or of a search for pulls, in every form that a Pod or `docker images` shows.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use axum::extract::Path;

use crate::api::admin::call::{Api, ApiError, Caller, PathParam, find_confirmed, invalid_image};
use crate::model::access::Pattern;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::upstream::{RemoteName, canonical_name, owner};
use crate::state::View;
use crate::transfer::reference::{DEFAULT_HOST, ImagePath, split_host};

/// From the short image ID that `docker images` prints to a complete SHA-256 hash.
const IMAGE_ID_DIGITS: RangeInclusive<usize> = 12..=64;

/// The images that a command's argument selects.
pub(super) struct Argument {
    /// `None` stands for all repositories.
    pub repository: Option<RepositoryName>,
    /// The named manifest or image ID. `None` for a whole repository.
    pub digest: Option<Digest>,
    /// That digest, or the manifests that have it as their image ID.
    pub manifests: BTreeSet<Digest>,
}

/// Returns the repository that `text` most likely means, among those that the caller administers.
fn find_repository(
    view: &View,
    caller: &Caller,
    text: &str,
    path: RepositoryName,
) -> Result<RepositoryName, ApiError> {
    let (upstreams, host) = (view.upstreams()?, split_host(text).0);
    let literal: Option<RepositoryName> = host.map_or(Some(path.clone()), |host| {
        format!("{host}/{path}").parse().ok()
    });
    let cache = upstreams
        .iter()
        .find(|it| it.serves_host(host.unwrap_or(DEFAULT_HOST)));
    let cached = cache.and_then(|it| it.cache_of(&RemoteName::from_reference(&path)));
    // With the host of an upstream, the path is that upstream's name. Otherwise it is a local name,
    // or without any host, a name on Docker Hub.
    let is_local = (host.is_none() || cache.is_none()) && owner(&upstreams, &path).is_some();
    let local = is_local.then(|| canonical_name(&upstreams, &path));
    // The literal name takes precedence over the name in a cache. The permission is checked first,
    // so that the result does not reveal which other repositories exist.
    for name in literal.iter().chain(&local).chain(&cached) {
        if caller.is_admin_of(&Pattern::Only(name.clone()))
            && (view.has_repository(name)? || !view.binned_page_of(name, None, 1)?.is_empty())
        {
            return Ok(name.clone());
        }
    }
    Ok(cached
        .or(local)
        .filter(|name| host.is_some() && caller.is_admin_of(&Pattern::Only(name.clone())))
        .unwrap_or(path))
}

/// Resolves the path parameter. Requires the admin permission on the repository, or on all
/// repositories for a digest or image ID without a repository.
pub(super) async fn resolve(
    api: &Api,
    caller: &Caller,
    path: PathParam,
    action: &str,
) -> Result<Argument, ApiError> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let (view, text) = (
        api.metadata.view(),
        text.rsplit("://").next().unwrap_or_default(),
    );
    let hex = text.strip_prefix("sha256:").unwrap_or(text);
    // A repository whose name consists of hexadecimal digits takes precedence over an image ID.
    let is_id = IMAGE_ID_DIGITS.contains(&hex.len())
        && hex.bytes().all(|it| it.is_ascii_hexdigit())
        && !text
            .parse()
            .is_ok_and(|name| view.has_repository(&name).unwrap_or(false));
    let (repository, digest) =
        if is_id || text.starts_with("sha256:") || text.starts_with("sha512:") {
            caller.require_admin(&Pattern::All, action)?;
            let digest = match is_id {
                true => view.complete_digest(hex)?.ok_or_else(|| {
                    invalid_image(format!(
                        "no image has the ID {hex}, or several do; use the full digest"
                    ))
                })?,
                false => text.parse().map_err(invalid_image)?,
            };
            (None, Some(digest))
        } else {
            let image: ImagePath = split_host(text).1.parse().map_err(invalid_image)?;
            let name = find_repository(
                &view,
                caller,
                text,
                image.repository.parse().map_err(invalid_image)?,
            )?;
            caller.require_admin(&Pattern::Only(name.clone()), action)?;
            // Kubernetes shows the first name under which a node pulled a digest, which may be that of
            // another registry. For a global administrator, such a reference selects all repositories.
            let is_any =
                image.digest.is_some() && split_host(text).0.is_some() && caller.is_global_admin();
            let digest = match (image.digest, image.tag) {
                (None, Some(tag)) => Some(
                    find_confirmed(
                        api,
                        format!(
                            "{name}:{tag} (if a cache refused it, name its repository or digest \
                             instead)"
                        ),
                        |view| view.last_target(&name, &tag),
                    )
                    .await?
                    .0,
                ),
                (digest, _) => digest,
            };
            ((!is_any).then_some(name), digest)
        };
    let mut manifests = digest
        .as_ref()
        .map(|id| view.manifests_with_config(id))
        .transpose()?
        .unwrap_or_default();
    if manifests.is_empty() {
        manifests.extend(digest.clone());
    }
    Ok(Argument {
        repository,
        digest,
        manifests,
    })
}
