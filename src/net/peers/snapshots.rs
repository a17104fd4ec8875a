//! Client side of the snapshot download, with which a node replaces its own corrupt snapshot.

use reqwest::Method;

use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::response_error;

/// Response header that identifies the snapshot file, so that a download can resume.
pub(crate) const SNAPSHOT_HEADER: &str = "roadstead-snapshot";

/// The query of `GET /snapshot`.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct SnapshotQuery {
    /// The index of a log entry that the snapshot must cover.
    pub covers: u64,
    /// The file of which the caller has `offset` bytes. Any other file is sent from its start.
    pub file: String,
    pub offset: u64,
}

impl Peers {
    /// Requests a snapshot. Returns the identifier of its file and the streaming response.
    pub(crate) async fn read_snapshot(
        &self,
        from: NodeId,
        query: &SnapshotQuery,
    ) -> Result<(String, reqwest::Response), PeerError> {
        let request = self.http_request(from, Method::GET, "/snapshot")?;
        let response = request.query(query).send().await?;
        let file = response.headers().get(SNAPSHOT_HEADER);
        match file.and_then(|file| file.to_str().ok()) {
            Some(file) => Ok((file.to_owned(), response)),
            None => Err(response_error(from, response).await),
        }
    }
}
