//! Routes for online backups: stream a metadata snapshot and blobs, and record a finished backup.
//!
//! All of them require `*:admin`. A snapshot contains every password hash and the cluster's signing
//! keys, so a node that may have missed a revocation serves data only on its admin socket.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio_util::io::ReaderStream;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body as JsonBody, Caller, Route, internal_error, route, unavailable,
};
use crate::api::endpoints::{DownloadBlob, DownloadSnapshot, GetBackupState, RecordBackup};
use crate::api::types::{BLOB_IS_LOST, BackupReport, BackupState, RegionBlobStore};
use crate::audit::{Event, Outcome};
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::registry::Error;
use crate::state::query::Absence;
use crate::util::budget::Budget;
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetBackupState, _>(state),
        route::<RecordBackup, _>(record),
        route::<DownloadSnapshot, _>(metadata),
        route::<DownloadBlob, _>(blob),
    ]
}

/// Long enough to write a snapshot of many gigabytes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
const CHUNK_BYTES: usize = 256 << 10;
/// The response header with the time since a leader last confirmed the node's state. As on registry
/// reads, it is sent only if no leader confirms the state now.
pub const STALENESS: HeaderName = HeaderName::from_static("roadstead-staleness-ms");
const HINT: &str = "use `roadstead backup create`, which requests only referenced blobs";

async fn state(State(api): State<Api>) -> ApiResult<BackupState> {
    Ok(Json(backup_state(&api)?))
}

async fn record(
    State(api): State<Api>,
    caller: Caller,
    JsonBody(report): JsonBody<BackupReport>,
) -> ApiResult<BackupState> {
    let view = api.metadata.view();
    let (now_ms, last) = (api.metadata.wall_ms(), view.last_backups()?);
    let taken_at_ms = now_ms.saturating_sub(report.age_ms).max(1);
    let recorded_ms = if report.with_blobs {
        last.full_ms
    } else {
        last.metadata_ms
    };
    // A slow backup must not replace the record of a newer one. A time in the future is replaced.
    if !recorded_ms.is_some_and(|at| (taken_at_ms..=now_ms).contains(&at)) {
        let command = pb::command::Body::RecordBackup(pb::RecordBackup {
            taken_at_ms,
            with_blobs: report.with_blobs,
        });
        caller.commit("backup-record", "", "", command).await?;
    }
    Ok(Json(backup_state(&api)?))
}

/// Lists the regions' bucket locations, and whether the cluster version (13 or later) can record
/// backups.
fn backup_state(api: &Api) -> io::Result<BackupState> {
    let view = api.metadata.view();
    let regions: BTreeSet<_> = view.nodes()?.into_iter().map(|node| node.region).collect();
    let mut blob_stores = Vec::new();
    for region in regions {
        if let Some(url) = view.region_location(&region)? {
            let region = region.to_string();
            blob_stores.push(RegionBlobStore { region, url });
        }
    }
    Ok(BackupState {
        records_backups: true,
        blob_stores,
    })
}

async fn metadata(State(api): State<Api>, caller: Caller) -> Result<Response, ApiError> {
    caller.confirm_permissions("backup").await?;
    let snapshot = api.metadata.take_snapshot(SNAPSHOT_TIMEOUT).await?;
    let actor = &caller.actor();
    let event = Event::new(actor, "backup", "metadata", Outcome::Done).at_index(snapshot.index);
    api.login.audit().write(event);
    let file = tokio::fs::File::from_std(snapshot.file);
    let body = Body::from_stream(ReaderStream::with_capacity(file, CHUNK_BYTES));
    let mut response = binary_response(snapshot.length, body);
    if let Some(age) = snapshot.staleness {
        let age = milliseconds(age);
        response.headers_mut().insert(STALENESS, age.into());
    }
    Ok(response)
}

async fn blob(
    State(api): State<Api>,
    caller: Caller,
    Path(digest): Path<String>,
) -> Result<Response, ApiError> {
    caller.confirm_permissions("backup").await?;
    let digest: Digest = digest
        .parse()
        .map_err(|error| ApiError::invalid(error, HINT))?;
    let Some(registry) = &api.registry else {
        let hint = "use `--server` to connect to a data region";
        let message = "a witness does not store or fetch blobs";
        return Err(ApiError::conflict(message, hint));
    };
    let mut read = api.metadata.read(|view| view.blob_absence(&digest)).await?;
    // An untagged push may have stored the blob again.
    if read.value == Some(Absence::Lost) {
        read = api
            .metadata
            .full_read(|view| view.blob_absence(&digest))
            .await?;
    }
    let absence = read.value.filter(|_| read.staleness.is_none());
    let lost = || {
        let message = "the blob is lost: no region stores it";
        let hint = "list the images with `roadstead risk`";
        ApiError::new(StatusCode::NOT_FOUND, BLOB_IS_LOST, message, hint)
    };
    let budget = match absence {
        Some(Absence::Lost) => return Err(lost()),
        // This node may have a file that its inventory has yet to record. Waiting finds no other.
        Some(Absence::Awaited) => Budget::new(Duration::ZERO),
        None => Budget::default(),
    };
    let (size, body) = match registry.fetcher().read_for_backup(&digest, budget).await {
        Ok(found) => found,
        // The upstream still has it, so it does not keep the backup from being complete.
        Err(_) if absence.is_some() && api.metadata.view().is_only_cached(&digest)? => {
            return Err(lost());
        }
        Err(error) => return Err(blob_error(&digest, error)),
    };
    Ok(binary_response(size, Body::from_stream(body)))
}

fn binary_response(length: u64, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, length.to_string()),
    ];
    (headers, body).into_response()
}

fn blob_error(digest: &Digest, error: Error) -> ApiError {
    match error {
        Error::BlobUnknown => {
            let message = format!("no manifest references {digest}");
            ApiError::new(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", message, HINT)
        }
        Error::Internal(error) => internal_error("read a blob", &io::Error::other(error)),
        Error::UnreadableReplica(_) => internal_error("read a blob", &io::Error::other(error)),
        error => unavailable(&error.to_string()),
    }
}
