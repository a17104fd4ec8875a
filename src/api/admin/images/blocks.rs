//! Routes that block a digest in every repository, and report which regions enforce that.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use tokio::time::Instant;

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Caller, PathParam, Route, invalid_image, node_statuses,
    parse_image_or_digest, resolve,
};
use crate::api::admin::configuration::{Edit, respond};
use crate::api::admin::effects::blocks::{PREVIEW_TIMEOUT, preview};
use crate::api::types::{
    Block, BlockChange, BlockPreview, BlockSpec, Blocks, NewBlock, WithEffects,
};
use crate::model::oci::{Digest, ImageName, Reference};
use crate::model::topology::Role;
use crate::state::View;
use crate::util::budget::Budget;

const BLOCK_PATH: &str = "/api/v1/blocks/{*image}";
const IMAGE_PARAM: &str = "`DIGEST`, `REPOSITORY@DIGEST`, or `REPOSITORY:TAG` for the tag's digest";
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Lets the CLI move on from an isolated region.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn routes() -> Vec<Route> {
    let of_image = |route: Route| {
        route
            .path_param("image", IMAGE_PARAM, "team/app:v1")
            .errors(&[404, 409, 503])
    };
    vec![
        Route::get("/api/v1/blocks", list, Access::GlobalAdmin("image-blocks"))
            .summary("List blocked digests")
            .response::<Blocks>(),
        of_image(Route::get(
            BLOCK_PATH,
            show,
            Access::GlobalAdmin("image-block"),
        ))
        .summary("List the images and clusters that a block affects")
        .response::<BlockPreview>(),
        of_image(Route::put(
            BLOCK_PATH,
            block,
            Access::GlobalAdmin("image-block"),
        ))
        .summary("Block an image and its platforms in every repository")
        .response::<BlockChange>()
        .body::<NewBlock>(),
        of_image(Route::delete(
            BLOCK_PATH,
            unblock,
            Access::GlobalAdmin("image-unblock"),
        ))
        .summary("Lift a block")
        .response::<WithEffects<BlockChange>>(),
    ]
}

async fn digest_of(api: &Api, path: PathParam) -> Result<Digest, ApiError> {
    match parse_image_or_digest(path)? {
        (_, Some(Reference::Digest(digest))) => Ok(digest),
        (Some(repository), Some(reference)) => Ok(resolve(
            api,
            &ImageName {
                repository,
                reference,
            },
        )
        .await?
        .0),
        _ => Err(invalid_image("specify sha256:HEX or REPOSITORY:TAG")),
    }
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

async fn list(State(api): State<Api>) -> ApiResult<Blocks> {
    let is_stale = api.metadata.read(|_| Ok(())).await?.staleness.is_some();
    let records = api.walk(View::blocks).await?.into_iter();
    let mut blocks = Vec::from_iter(records.map(|(digest, it)| Block {
        digest,
        reason: it.reason,
        by: it.by,
        at_ms: it.at_ms,
    }));
    blocks.sort_by_key(|block| Reverse(block.at_ms));
    let mut pending_regions = pending_regions(&api).await?;
    pending_regions.extend(
        api.registry
            .iter()
            .filter(|_| is_stale)
            .map(|own| own.region().to_string()),
    );
    Ok(Json(Blocks {
        blocks,
        pending_regions,
    }))
}

async fn show(State(api): State<Api>, path: PathParam) -> ApiResult<BlockPreview> {
    // An isolated region could resolve a tag to an older image, and could not commit the block.
    api.metadata
        .confirm(Budget::new(LEADER_TIMEOUT), |_| Ok(()))
        .await?;
    let digest = digest_of(&api, path).await?;
    let deadline = Instant::now() + PREVIEW_TIMEOUT;
    api.walk(move |view| preview(view, &digest, deadline))
        .await
        .map(Json)
}

async fn open(
    api: &Api,
    caller: &Caller,
    path: PathParam,
) -> Result<(Digest, Edit<BlockSpec>), ApiError> {
    api.metadata
        .confirm(Budget::new(LEADER_TIMEOUT), |_| Ok(()))
        .await?;
    let digest = digest_of(api, path).await?;
    let (api_handle, caller, name) = (api.clone(), caller.clone(), digest.to_string());
    Ok((
        digest,
        api.walk(move |_| Ok(Edit::open(&api_handle, &caller, &name, None)))
            .await??,
    ))
}

async fn confirm_change(api: &Api, digest: &Digest) -> Result<BlockChange, ApiError> {
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    Ok(BlockChange {
        digest: digest.to_string(),
        pending_regions: pending_regions(api).await?,
    })
}

async fn block(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    Body(request): Body<NewBlock>,
) -> ApiResult<BlockChange> {
    let (digest, mut edit) = open(&api, &caller, path).await?;
    edit.spec.reason.clone_from(&request.reason);
    let checked = edit
        .check(&api, "see `roadstead image block --help`")
        .await?;
    checked.commit(&api, &caller, &request.reason).await?;
    confirm_change(&api, &digest).await.map(Json)
}

async fn unblock(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
) -> ApiResult<WithEffects<BlockChange>> {
    let (digest, edit) = open(&api, &caller, path).await?;
    let other_block = || api.metadata.view().image_block(&digest);
    if edit.old.is_none() {
        let hint = other_block()?.map_or(
            "list the blocks with `roadstead image blocks`".to_owned(),
            |reason| format!("lift the block that affects it: {reason}"),
        );
        return Err(ApiError::unknown(
            format!("there is no block of {digest}"),
            &hint,
        ));
    }
    edit.remove(&api, &caller).await?;
    let change = confirm_change(&api, &digest).await?;
    respond(
        change,
        Vec::from_iter(
            other_block()?.map(|reason| format!("another block still applies: {reason}")),
        ),
    )
}
