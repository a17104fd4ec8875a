//! Routes that block a digest in every repository, and report which regions enforce that.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use tokio::time::Instant;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, PathParam, Route, invalid_image, node_statuses, route,
};
use crate::api::admin::configuration::{Edit, respond};
use crate::api::admin::effects::blocks::{PREVIEW_TIMEOUT, preview};
use crate::api::admin::images::argument;
use crate::api::endpoints::{BlockImage, ListBlocks, PreviewBlock, UnblockImage};
use crate::api::types::{
    Block, BlockChange, BlockPreview, BlockSpec, Blocks, NewBlock, WithEffects,
};
use crate::model::oci::Digest;
use crate::model::topology::Role;
use crate::state::View;
use crate::state::json_records::BlockRecord;
use crate::util::budget::Budget;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Lets the CLI move on from an isolated region.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn routes() -> Vec<Route> {
    vec![
        route::<ListBlocks, _>(list),
        route::<PreviewBlock, _>(show),
        route::<BlockImage, _>(block),
        route::<UnblockImage, _>(unblock),
    ]
}

/// Returns the named digest, and the manifests that it stands for.
async fn digests_of(
    api: &Api,
    caller: &Caller,
    path: PathParam,
) -> Result<(Digest, BTreeSet<Digest>), ApiError> {
    // An isolated region could resolve a tag to an older image, and could not commit the block.
    api.metadata
        .confirm(Budget::new(LEADER_TIMEOUT), |_| Ok(()))
        .await?;
    let found = argument::resolve(api, caller, path, "image-block").await?;
    Ok((
        found
            .digest
            .ok_or_else(|| invalid_image("specify sha256:HEX, an image ID or REPOSITORY:TAG"))?,
        found.manifests,
    ))
}

/// Returns the regions in which a node that serves pulls does not confirm this node's state in time.
async fn pending_regions(api: &Api) -> io::Result<BTreeSet<String>> {
    let view = api.metadata.view();
    let index = view.applied_index()?;
    let mut nodes = view.nodes()?;
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    nodes.retain(|node| node.role != Role::Witness);
    loop {
        let statuses =
            node_statuses(api, &Vec::from_iter(nodes.iter().map(|node| node.id))).await?;
        nodes.retain(|node| {
            statuses
                .get(&node.id)
                .is_none_or(|status| status.applied < index)
        });
        if nodes.is_empty() || Instant::now() >= deadline {
            return Ok(nodes.iter().map(|node| node.region.to_string()).collect());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn describe_block((digest, record): (String, BlockRecord)) -> Block {
    Block {
        digest,
        reason: record.reason,
        by: record.by,
        at_ms: record.at_ms,
    }
}

async fn list(State(api): State<Api>) -> ApiResult<Blocks> {
    let is_stale = api.metadata.read(|_| Ok(())).await?.staleness.is_some();
    let records = api.walk(View::blocks).await?.into_iter();
    let mut blocks = Vec::from_iter(records.map(describe_block));
    blocks.sort_by_key(|block| Reverse(block.at_ms));
    let own = api.metadata.view().node(api.metadata.identity().node())?;
    let isolated_region = own.filter(|_| is_stale).map(|node| node.region.to_string());
    let pending_regions = match &isolated_region {
        Some(own) => [own.clone()].into(),
        None => pending_regions(&api).await?,
    };
    Ok(Json(Blocks {
        ineffective: Vec::new(),
        blocks,
        isolated_region,
        pending_regions,
    }))
}

async fn show(State(api): State<Api>, caller: Caller, path: PathParam) -> ApiResult<BlockPreview> {
    let (digest, manifests) = digests_of(&api, &caller, path).await?;
    let deadline = Instant::now() + PREVIEW_TIMEOUT;
    api.walk(move |view| {
        let mut all = BlockPreview {
            digest: digest.to_string(),
            ..BlockPreview::default()
        };
        if let Some(block) = view.block(&digest)?.filter(|_| manifests.contains(&digest)) {
            all.notes.push(format!(
                "{} has already blocked this image with the reason {:?}, which a new reason replaces",
                block.by, block.reason
            ));
        }
        for manifest in manifests {
            let one = preview(view, &manifest, deadline)?;
            all.images.extend(one.images);
            all.sharing.extend(one.sharing);
            all.clusters.extend(one.clusters);
            all.notes.extend(one.notes);
            all.notes.extend(
                (manifest != digest).then(|| {
                    format!("this is an image ID, which stands for the manifest {manifest} and any later one")
                }),
            );
        }
        Ok(Json(all))
    })
    .await
}

async fn open(api: &Api, caller: &Caller, digest: &Digest) -> Result<Edit<BlockSpec>, ApiError> {
    let (api_handle, caller, name) = (api.clone(), caller.clone(), digest.to_string());
    api.walk(move |_| Ok(Edit::open(&api_handle, &caller, &name, None)))
        .await?
}

async fn confirm_change(
    api: &Api,
    digest: &Digest,
    manifests: Vec<String>,
) -> Result<BlockChange, ApiError> {
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    Ok(BlockChange {
        manifests: Some(manifests),
        digest: digest.to_string(),
        pending_regions: pending_regions(api).await?,
    })
}

async fn block(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    Body(request): Body<NewBlock>,
) -> ApiResult<WithEffects<BlockChange>> {
    let (digest, mut manifests) = digests_of(&api, &caller, path).await?;
    // The block of an image ID covers later manifests. The stored ones get their own blocks too,
    // because release 0.8.0 enforces only those.
    let is_image_id = manifests.insert(digest.clone());
    let (mut changed, mut effects) = (Vec::new(), Vec::new());
    for manifest in &manifests {
        let mut edit = open(&api, &caller, manifest).await?;
        if let Some(old) = edit
            .old
            .as_ref()
            .filter(|old| old.reason != request.reason.trim())
        {
            let outcome = if is_image_id { "kept" } else { "replaced" };
            effects.push(format!(
                "{manifest} was already blocked; its reason {:?} was {outcome}",
                old.reason
            ));
        }
        // Blocking an image ID keeps the reasons of existing blocks.
        if is_image_id && edit.old.is_some() {
            continue;
        }
        changed.push(manifest.to_string());
        edit.spec.reason.clone_from(&request.reason);
        let checked = edit
            .check(&api, "see `roadstead image block --help`")
            .await?;
        checked.commit(&api, &caller, &request.reason).await?;
    }
    respond(confirm_change(&api, &digest, changed).await?, effects)
}

async fn unblock(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
) -> ApiResult<WithEffects<BlockChange>> {
    let (digest, mut manifests) = digests_of(&api, &caller, path).await?;
    // An image ID has a block of its own.
    manifests.insert(digest.clone());
    let (mut edits, mut changed) = (Vec::new(), Vec::new());
    for manifest in &manifests {
        let edit = open(&api, &caller, manifest).await?;
        if edit.old.is_some() {
            edits.push(edit);
            changed.push(manifest.to_string());
        }
    }
    let other_block = || {
        manifests
            .iter()
            .find_map(|it| api.metadata.view().image_block(it).transpose())
            .transpose()
    };
    if edits.is_empty() {
        let hint = other_block()?.map_or(
            "list the blocks with `roadstead image blocks`".to_owned(),
            |reason| format!("lift the block that affects it: {reason}"),
        );
        return Err(ApiError::unknown(
            format!("there is no block of {digest}"),
            &hint,
        ));
    }
    for edit in edits {
        edit.remove(&api, &caller).await?;
    }
    let change = confirm_change(&api, &digest, changed).await?;
    respond(
        change,
        Vec::from_iter(
            other_block()?.map(|reason| format!("another block still applies: {reason}")),
        ),
    )
}
