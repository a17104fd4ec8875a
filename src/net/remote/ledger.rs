//! Client for the sync ledger API of a Roadstead cluster.
//!
//! For each tag and remote repository (`peer`), the ledger stores the digest on which both sides
//! last agreed. Imports and exports use it to detect conflicting changes.

use bytes::Bytes;
use reqwest::header;

use crate::model::endpoint::Endpoint;
use crate::model::oci::{Digest, ImageName};
use crate::model::pulls::BLOCKED;
use crate::model::sync::{
    Direction, GetSyncState, ImageDetails, PeerQuery, RecordSync, SyncState, SyncedDigest,
};
use crate::model::untagged::{ListUntagged, UntaggedManifests, UntaggedQuery};
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::request::RemoteRequest;

const MAX_STATE_BYTES: usize = 4 << 20;

impl Remote {
    /// Returns the JSON of a `SyncResponse`.
    async fn get_sync_state(&self, image: &ImageName, peer: &str) -> Result<Bytes, RemoteError> {
        let request = GetSyncState {
            image: image.to_string(),
            query: PeerQuery {
                peer: peer.to_owned(),
            },
        };
        self.get_body("", &request.target(), MAX_STATE_BYTES).await
    }

    /// Fails if the cluster blocks an image. An earlier release blocks none, or gives no reason.
    pub(crate) async fn check_not_blocked(&self, image: &ImageName) -> Result<(), RemoteError> {
        let details: ImageDetails = match self.get_sync_state(image, "").await {
            Err(RemoteError::NotThere(_) | RemoteError::Refused(..)) => return Ok(()),
            body => serde_json::from_slice(&body?).unwrap_or_default(),
        };
        if !details.is_blocked {
            return Ok(());
        }
        let reason = details
            .block
            .unwrap_or_else(|| format!("{}{BLOCKED}", image.reference));
        Err(RemoteError::Denied(self.name().to_owned(), reason))
    }

    /// Reads the ledger entry of `image`. Returns `None` if the server runs an older release or
    /// rejects the call, as it does without a login.
    pub async fn sync_state(
        &self,
        image: &ImageName,
        peer: &str,
    ) -> Result<Option<SyncState>, RemoteError> {
        match self.get_sync_state(image, peer).await {
            // `NotThere` is a 404.
            Err(RemoteError::NotThere(_) | RemoteError::Refused(..)) => Ok(None),
            body => serde_json::from_slice(&body?)
                .map_err(|error| self.invalid_response(error.to_string())),
        }
    }

    /// Returns the manifests that `image` lists, or `None` if the server lacks it or cannot tell.
    pub(crate) async fn children(&self, image: &ImageName) -> Option<Vec<Digest>> {
        let body = self.get_sync_state(image, "").await.ok()?;
        let details: ImageDetails = serde_json::from_slice(&body).ok()?;
        details
            .children?
            .iter()
            .map(|child| child.parse().ok())
            .collect()
    }

    /// Returns the digests of a repository's untagged images, without platforms and referrers.
    pub async fn untagged(&self, repository: &str) -> Result<Vec<String>, RemoteError> {
        let mut digests = Vec::new();
        let mut request = ListUntagged {
            name: repository.to_owned(),
            query: UntaggedQuery::default(),
        };
        loop {
            let body = self
                .get_body("", &request.target(), MAX_STATE_BYTES)
                .await?;
            let page: UntaggedManifests = serde_json::from_slice(&body)
                .map_err(|error| self.invalid_response(error.to_string()))?;
            digests.extend(page.manifests.into_iter().map(|image| image.digest));
            match page.last {
                Some(last) => request.query.last = Some(last),
                None => return Ok(digests),
            }
        }
    }

    /// Records that the tag has `digest` both in the cluster and at the peer.
    pub async fn record_sync(
        &self,
        image: &ImageName,
        peer: &str,
        digest: &Digest,
    ) -> Result<(), RemoteError> {
        match self.put_sync(image, peer, digest, None).await {
            Err(RemoteError::Refused(name, reason)) => Err(RemoteError::Refused(
                name,
                format!("recording the sync failed: {reason}"),
            )),
            result => result,
        }
    }

    /// Announces that a transfer is about to move its target's tag to `digest`. Does nothing if the
    /// server rejects the call, as 0.8.0 does.
    pub(crate) async fn announce_sync(
        &self,
        image: &ImageName,
        peer: &str,
        digest: &Digest,
        direction: Direction,
    ) -> Result<(), RemoteError> {
        match self.put_sync(image, peer, digest, Some(direction)).await {
            Err(RemoteError::Refused(..)) => Ok(()),
            result => result,
        }
    }

    async fn put_sync(
        &self,
        image: &ImageName,
        peer: &str,
        digest: &Digest,
        pending: Option<Direction>,
    ) -> Result<(), RemoteError> {
        let record = RecordSync {
            image: image.to_string(),
            query: PeerQuery {
                peer: peer.to_owned(),
            },
            body: SyncedDigest {
                digest: digest.to_string(),
                pending,
            },
        };
        let path = record.target();
        let mut request = RemoteRequest::new(RecordSync::METHOD, "", &path)
            .header(header::CONTENT_TYPE, "application/json");
        request.body = serde_json::json!(record.body).to_string().into();
        self.with_timeout(self.send(request)).await.map(drop)
    }
}
