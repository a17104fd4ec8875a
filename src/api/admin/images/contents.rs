//! Serves an image's manifest, config, referrers and badges.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::api::admin::call::{
    Api, ApiResult, Caller, MAX_CONFIG_BYTES, PathParam, Route, allowed_actions, find_confirmed,
    resolve_image_path, route,
};
use crate::api::admin::images::badges::badges_of;
use crate::api::admin::images::blocks::describe_block;
use crate::api::endpoints::GetContents;
use crate::api::types::{Contents, Referrer};
use crate::model::oci::{Digest, Reference, RepositoryName};
use crate::registry::{Action, Registry};
use crate::state::{View, query};
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![route::<GetContents, _>(show)]
}

/// Allows for fetching the config blob from another region.
pub(super) const CONFIG_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REFERRERS: usize = 100;

async fn show(State(api): State<Api>, caller: Caller, path: PathParam) -> ApiResult<Contents> {
    let (name, digest, _) = resolve_image_path(&api, path).await?;
    let lookup = |view: &View| view.manifest(&name.repository, &digest);
    let (stored, staleness_ms) = find_confirmed(&api, &name, lookup).await?;
    let manifest: Value = serde_json::from_slice(&stored.bytes).unwrap_or_default();
    let deadline = Instant::now() + CONFIG_TIMEOUT;
    let (config, config_error) =
        match load_config(&api, &caller, &name.repository, &manifest, deadline).await {
            Ok(config) => (config, None),
            Err(reason) => (None, Some(reason)),
        };
    let tag = match &name.reference {
        Reference::Tag(tag) => Some(tag.clone()),
        Reference::Digest(_) => None,
    };
    let subjects = vec![(digest.clone(), tag)];
    let mut badges = badges_of(&api, &caller, &name.repository, subjects).await?;
    let (repository, root) = (name.repository.clone(), digest.clone());
    let walked = api.walk(move |view| view.last_pull_ms(&repository, &root));
    let pulled_at_ms = walked.await?;
    let blocks = if caller.is_global_admin() {
        let image = digest.clone();
        let records = api.walk(move |view| view.blocks_of(&image)).await?;
        Some(records.into_iter().map(describe_block).collect())
    } else {
        None
    };
    let view = api.metadata.view();
    let rights = view.rights(&caller.principal, &name.repository, caller.now_ms())?;
    let (mut referrers, more) = view.referrers(&name.repository, &digest, &[], None)?;
    let has_more = more.is_some() || referrers.len() > MAX_REFERRERS;
    referrers.truncate(MAX_REFERRERS);
    let referrer = |entry: query::Referrer| Referrer {
        digest: entry.digest.to_string(),
        artifact_type: entry.artifact_type,
        annotations: serde_json::from_str(&entry.annotations_json).unwrap_or_default(),
    };
    Ok(Json(Contents {
        repository: name.repository.to_string(),
        reference: name.reference.to_string(),
        digest: digest.to_string(),
        media_type: stored.media_type,
        manifest,
        config,
        config_error,
        referrers: referrers.into_iter().map(referrer).collect(),
        more_referrers: has_more,
        pulled_at_ms: Some(pulled_at_ms).filter(|at| *at > 0),
        badges: badges.pop(),
        blocks,
        allowed: allowed_actions(&view, &name.repository, rights)?,
        staleness_ms,
    }))
}

/// Returns the config of a container image, or `None` for any other manifest. The error is a
/// message for the client.
pub(super) async fn load_config(
    api: &Api,
    caller: &Caller,
    name: &RepositoryName,
    manifest: &Value,
    deadline: Instant,
) -> Result<Option<Value>, String> {
    let Some(config) = config_digest(manifest) else {
        return Ok(None);
    };
    let Some(registry) = &api.registry else {
        return Err("a witness does not store blobs".to_owned());
    };
    let reading = Box::pin(read_config(registry, caller, name, &config));
    match timeout_at(deadline, reading).await {
        Ok(outcome) => outcome.map(Some),
        Err(_) => Err("the region that stores it did not respond in time".to_owned()),
    }
}

/// Returns the digest of a container image's config. Returns `None` for an index, which has none,
/// and for an artifact, whose config can have any format.
fn config_digest(manifest: &Value) -> Option<Digest> {
    let config = manifest.get("config")?;
    let kind = config.get("mediaType")?.as_str()?;
    let is_image =
        kind.ends_with(".image.config.v1+json") || kind.ends_with("container.image.v1+json");
    is_image.then(|| config.get("digest")?.as_str()?.parse().ok())?
}

/// Reads and parses a config blob. The error is a message for the client.
async fn read_config(
    registry: &Registry,
    caller: &Caller,
    name: &RepositoryName,
    config: &Digest,
) -> Result<Value, String> {
    let repository = registry.authorize(&caller.principal, Action::Pull, name);
    let repository = repository.map_err(|error| error.to_string())?;
    let opened = repository.open_blob(config, None, Budget::new(CONFIG_TIMEOUT));
    let mut opened = opened.await.map_err(|error| error.to_string())?;
    if opened.size > MAX_CONFIG_BYTES {
        return Err("it is too large to display".to_owned());
    }
    let mut bytes = Vec::new();
    while let Some(chunk) = opened.body.next().await {
        bytes.extend_from_slice(&chunk.map_err(|error| error.to_string())?);
    }
    serde_json::from_slice(&bytes).map_err(|error| error.to_string())
}
