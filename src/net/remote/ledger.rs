//! Client for the sync ledger API of a Roadstead cluster.
//!
//! For each tag and remote repository (`peer`), the ledger stores the digest on which both sides
//! last agreed. Imports and exports use it to detect conflicting changes.

use reqwest::{Method, header};

use crate::model::oci::{Digest, ImageName};
use crate::model::pulls::BLOCKED;
use crate::model::sync::SyncState;
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::request::RemoteRequest;

const MAX_STATE_BYTES: usize = 4 << 20;

#[derive(serde::Deserialize)]
struct UntaggedPage {
    manifests: Vec<UntaggedImage>,
    last: Option<String>,
}

#[derive(serde::Deserialize)]
struct UntaggedImage {
    digest: String,
}

fn path(image: &ImageName, peer: &str) -> String {
    let peer: String = form_urlencoded::byte_serialize(peer.as_bytes()).collect();
    format!("/api/v1/sync/{image}?peer={peer}")
}

impl Remote {
    /// Fails if the cluster blocks an image. An earlier release blocks none, or gives no reason.
    pub(crate) async fn check_not_blocked(&self, image: &ImageName) -> Result<(), RemoteError> {
        let state: serde_json::Value =
            match self.get_body("", &path(image, ""), MAX_STATE_BYTES).await {
                Err(RemoteError::NotThere(_) | RemoteError::Refused(..)) => return Ok(()),
                body => serde_json::from_slice(&body?).unwrap_or_default(),
            };
        if state["is_blocked"] != true {
            return Ok(());
        }
        let reason = state["block"]
            .as_str()
            .map_or(format!("{}{BLOCKED}", image.reference), str::to_owned);
        Err(RemoteError::Denied(self.name().to_owned(), reason))
    }

    /// Reads the ledger entry of `image`. Returns `None` if the server runs an older release or
    /// rejects the call, as it does without a login.
    pub async fn sync_state(
        &self,
        image: &ImageName,
        peer: &str,
    ) -> Result<Option<SyncState>, RemoteError> {
        match self.get_body("", &path(image, peer), MAX_STATE_BYTES).await {
            // `NotThere` is a 404.
            Err(RemoteError::NotThere(_) | RemoteError::Refused(..)) => Ok(None),
            body => serde_json::from_slice(&body?)
                .map_err(|error| self.invalid_response(error.to_string())),
        }
    }

    /// Returns the manifests that `image` lists, or `None` if the server lacks it or cannot tell.
    pub(crate) async fn children(&self, image: &ImageName) -> Option<Vec<Digest>> {
        let body = self
            .get_body("", &path(image, ""), MAX_STATE_BYTES)
            .await
            .ok()?;
        let state: serde_json::Value = serde_json::from_slice(&body).ok()?;
        state["children"]
            .as_array()?
            .iter()
            .map(|child| child.as_str()?.parse().ok())
            .collect()
    }

    /// Returns the digests of a repository's untagged images, without platforms and referrers.
    pub async fn untagged(&self, repository: &str) -> Result<Vec<String>, RemoteError> {
        let (mut digests, mut query) = (Vec::new(), String::new());
        loop {
            let path = format!("/api/v1/untagged/{repository}{query}");
            let body = self.get_body("", &path, MAX_STATE_BYTES).await?;
            let page: UntaggedPage = serde_json::from_slice(&body)
                .map_err(|error| self.invalid_response(error.to_string()))?;
            digests.extend(page.manifests.into_iter().map(|image| image.digest));
            match page.last {
                Some(last) => query = format!("?last={last}"),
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
        let path = path(image, peer);
        let mut request = RemoteRequest::new(Method::PUT, "", &path)
            .header(header::CONTENT_TYPE, "application/json");
        request.body = serde_json::json!({"digest": digest.to_string()})
            .to_string()
            .into();
        match self.with_timeout(self.send(request)).await {
            Err(RemoteError::Refused(name, reason)) => Err(RemoteError::Refused(
                name,
                format!("recording the sync failed: {reason}"),
            )),
            response => response.map(drop),
        }
    }
}
