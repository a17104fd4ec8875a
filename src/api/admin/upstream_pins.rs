//! Validates and fetches upstream pins. A pin protects a tag in the pull-through cache from
//! eviction.
//!
//! A pin is validated before it is saved. Its image is fetched afterward, so that the image cannot
//! be evicted in between.

use http::StatusCode;
use tokio::time::{Instant, timeout_at};

use crate::api::admin::call::{Api, ApiError};
use crate::api::types::STILL_FETCHING;
use crate::model::oci::{Digest, Manifest, children_of};
use crate::model::upstream::{Pinned, Upstream};
use crate::registry::Error;

const NOT_SAVED_HINT: &str =
    "the pin was not saved; check the image, its platforms and `roadstead upstream list`";
const SAVED_HINT: &str = "the pin is saved and fetching continues in the background; run the command again to check, or use `roadstead upstream unpin`";

/// Returns the pins that an update adds. If it neither adds nor removes a pin, returns the last
/// pin, because `roadstead upstream pin` moves an existing pin to the end of the list.
///
/// Returns no pins if the update only removes pins. Also returns none if it changes other settings,
/// because validation would still use the old settings.
pub fn pins_to_verify(before: &Upstream, after: &Upstream) -> Vec<Pinned> {
    let mut settings = after.settings.clone();
    settings.pins.clone_from(&before.settings.pins);
    // Rate limits are recorded with the settings, but are not part of a change.
    settings.allowances.clone_from(&before.settings.allowances);
    if settings != before.settings {
        return Vec::new();
    }
    let old: Vec<Pinned> = before.pins().collect();
    let mut pins: Vec<Pinned> = after.pins().filter(|pin| !old.contains(pin)).collect();
    if pins.is_empty() && after.pins().count() == old.len() {
        pins.extend(after.pins().last());
    }
    pins
}

/// Returns the manifests that a pin selects. Fails if its tag or a listed platform does not exist.
pub async fn resolve(api: &Api, pin: &Pinned, deadline: Instant) -> Result<Vec<Digest>, ApiError> {
    let message = |reason: &str| format!("cannot pin {}:{}: {reason}", pin.repository, pin.tag);
    let refused = |reason: &str| ApiError::conflict(message(reason), NOT_SAVED_HINT);
    let unavailable = |reason: &str| ApiError::service_unavailable(message(reason), NOT_SAVED_HINT);
    let mut missing = "a witness cannot fetch images; use `--server` with another region";
    if let Some(registry) = &api.registry {
        missing = "the upstream has no such tag";
        match timeout_at(deadline, registry.upstream_cache().cache_pinned_tag(pin)).await {
            Ok(Ok(()) | Err(Error::ManifestUnknown)) => {}
            Ok(Err(Error::Denied(reason))) => return Err(refused(&reason)),
            Ok(Err(error)) => return Err(unavailable(&error.to_string())),
            Err(_) => return Err(unavailable("the upstream did not respond in time")),
        }
    }
    let stored = api
        .metadata
        .view()
        .manifest_by_tag(&pin.repository, &pin.tag)?;
    let stored = stored.ok_or_else(|| refused(missing))?;
    let manifest = Manifest::parse(Some(&stored.media_type), &stored.bytes)
        .map_err(|error| refused(&error.to_string()))?;
    for platform in &pin.platforms {
        if manifest.is_index
            && children_of(&stored.bytes, std::slice::from_ref(platform)).is_empty()
        {
            return Err(refused(&format!("it has no platform {platform:?}")));
        }
    }
    let mut digests = children_of(&stored.bytes, &pin.platforms);
    if digests.is_empty() {
        digests.push(stored.digest);
    }
    Ok(digests)
}

/// Fetches the manifests and layers of a saved pin. Fails if any are missing at the deadline.
pub async fn fetch(
    api: &Api,
    pin: &Pinned,
    digests: Vec<Digest>,
    deadline: Instant,
) -> Result<(), ApiError> {
    let incomplete = |code: &'static str, reason: &str| {
        let message = format!("{}:{} is incomplete: {reason}", pin.repository, pin.tag);
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, code, message, SAVED_HINT)
    };
    for digest in digests {
        if let Some(registry) = &api.registry {
            let cache = registry.upstream_cache();
            timeout_at(deadline, cache.complete_image(&pin.repository, &digest))
                .await
                .map_err(|_| incomplete(STILL_FETCHING, "it is still being fetched"))?
                .map_err(|error| incomplete("UNAVAILABLE", &error.to_string()))?;
        }
        let repository = pin.repository.clone();
        let is_complete = api.walk(move |view| view.is_complete(&repository, &digest));
        if !is_complete.await? {
            return Err(incomplete("UNAVAILABLE", "layers or platforms are missing"));
        }
    }
    Ok(())
}
