//! Routes for the sync ledger, which records the digest on which a tag and its remote counterpart
//! last agreed. `import` and `export` read it before they move a tag, and update it afterward.
//!
//! A "peer" here is the remote repository, not a cluster node.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, PathParam, QueryParams, Route, SyncRole, invalid_image,
    parse_query, route, unavailable,
};
use crate::api::endpoints;
use crate::audit::Outcome;
use crate::model::access::Rights;
use crate::model::oci::{Digest, ImageName, Reference};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::sync::{ImageDetails, Origin, PeerQuery, SyncResponse, SyncState, SyncedDigest};
use crate::state::query::SyncPeer;

const ACTION: &str = "sync-record";
const PEER_HINT: &str = "specify the remote repository with `?peer=HOST/REPOSITORY`";
const MAX_PEER_BYTES: usize = 700;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::GetSyncState, _>(show),
        route::<endpoints::RecordSync, _>(record),
    ]
}

/// Reads the state of the image that the request names.
async fn read(
    api: &Api,
    caller: &Caller,
    path: PathParam,
    query: QueryParams<PeerQuery>,
) -> Result<(ImageName, SyncPeer, SyncState), ApiError> {
    let Path(text) = path.map_err(|error| invalid_image(error.body_text()))?;
    let image: ImageName = text.parse().map_err(invalid_image)?;
    let rights =
        api.metadata
            .view()
            .rights(&caller.principal, &image.repository, caller.now_ms())?;
    let name = parse_query(query, PEER_HINT)?.peer;
    if name.len() > MAX_PEER_BYTES || name.contains(char::is_control) {
        let message = format!(
            "a peer name must have at most {MAX_PEER_BYTES} bytes and no control characters"
        );
        return Err(ApiError::invalid(message, PEER_HINT));
    }
    let private_to = (!rights.has(Rights::OVERWRITE)).then(|| caller.principal.as_str().to_owned());
    let peer = SyncPeer { name, private_to };
    api.metadata.refresh().await;
    api.walk(move |view| {
        let state = view.sync_state(&image.repository, &image.reference, &peer)?;
        Ok((image, peer, state))
    })
    .await
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<PeerQuery>,
) -> ApiResult<SyncResponse> {
    let (image, _, mut state) = read(&api, &caller, path, query).await?;
    // An export has to work without a quorum.
    state.can_record &= api.metadata.read(|_| Ok(())).await?.staleness.is_none();
    let digest = state.digest.as_ref().and_then(|digest| digest.parse().ok());
    let block = match (&image.reference, &digest) {
        (Reference::Digest(digest), _) | (_, Some(digest)) => {
            api.metadata.view().image_block(digest)?
        }
        _ => None,
    };
    let record = digest
        .map(|digest| api.metadata.view().manifest_record(&digest))
        .transpose()?
        .flatten();
    let image = ImageDetails {
        is_blocked: block.is_some(),
        block,
        children: record.map(|record| record.child_manifests().cloned().collect()),
    };
    Ok(Json(SyncResponse { state, image }))
}

async fn record(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<PeerQuery>,
    Body(synced): Body<SyncedDigest>,
) -> ApiResult<SyncedDigest> {
    let (image, peer, state) = read(&api, &caller, path, query).await?;
    let is_known =
        state.history.contains(&synced.digest) || state.digest.as_ref() == Some(&synced.digest);
    if !is_known && synced.pending.is_none() {
        let message = format!("{image} has never pointed to this digest");
        return Err(ApiError::invalid(
            message,
            "list its digests with `roadstead tag history`",
        ));
    }
    if !state.can_record {
        return Err(ApiError::conflict(
            "cannot record the sync: the request has no tag or peer, the cluster version is below 13, or this account has reached its limit of peers",
            "check `can_record` in the response to GET",
        ));
    }
    if let (Some(direction), Reference::Tag(tag)) = (synced.pending, &image.reference) {
        // An invalid digest would make the state machine refuse the whole batch.
        if let Err(error) = synced.digest.parse::<Digest>() {
            return Err(ApiError::invalid(error, "specify the digest of a manifest"));
        }
        // Requiring an entry bounds the number of pending entries.
        let entry = api
            .metadata
            .view()
            .sync_entry(&image.repository, &peer, tag)?;
        if entry.is_some() {
            let detail = format!("{} pending with {}", synced.digest, peer.name);
            let name = peer.pending_name(direction);
            commit(&api, &caller, &image, name, &synced, detail).await?;
        }
        return Ok(Json(synced));
    }
    // With an entry, an import would mistake the eviction of a cached tag for a deletion. An `open`
    // upstream is a pull-through cache that also accepts pushes and imports.
    let upstream = api.metadata.view().upstream_of(&image.repository)?;
    let may_be_imported =
        state.peer_is_upstream || upstream.is_some_and(|upstream| upstream.settings.open);
    if state.origin != Origin::Cached || !may_be_imported {
        let detail = format!("{} at {}", synced.digest, peer.name);
        commit(&api, &caller, &image, peer.ledger_name(), &synced, detail).await?;
    }
    Ok(Json(synced))
}

/// Writes a ledger entry, in one log entry with those of concurrent requests, and audits it.
async fn commit(
    api: &Api,
    caller: &Caller,
    image: &ImageName,
    ledger_name: String,
    synced: &SyncedDigest,
    detail: String,
) -> Result<(), ApiError> {
    let tag = pb::SyncedTag {
        tag: image.reference.to_string(),
        digest: synced.digest.clone(),
    };
    let repository = image.repository.to_string();
    let committed = match api.sync_batches.join(repository, ledger_name, tag).await {
        SyncRole::Committer(batch) => {
            let command = Command::RecordSync(batch.record.clone());
            let index = caller.commit(ACTION, image, detail, command).await?;
            batch.confirm(index);
            return Ok(());
        }
        SyncRole::Member(index) => caller.audit_if_canceled(ACTION, image, index).await,
    };
    let Ok(index) = committed else {
        let reason = "the record was not confirmed and may or may not have been applied";
        let event = caller.event(ACTION, image, Outcome::Failed);
        caller.audit(event.with_detail(reason));
        return Err(unavailable(reason));
    };
    let event = caller.event(ACTION, image, Outcome::Done);
    caller.audit(event.with_detail(detail).at_index(index));
    Ok(())
}
