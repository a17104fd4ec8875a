//! Forwards upload requests over HTTP to the node that owns the upload session.

use std::time::Duration;

use reqwest::Method;

use crate::model::oci::Digest;
use crate::model::proto::peer::v1::UploadAnswer;
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::decode;

/// The operation on an upload session, corresponding to the client's GET, PATCH, PUT or DELETE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadVerb {
    Offset,
    Append,
    Finish,
    Cancel,
}

/// A forwarded upload request. The serialized fields form the query string.
#[derive(Clone, Debug, serde::Serialize)]
pub struct UploadCall {
    #[serde(skip)]
    pub verb: UploadVerb,
    #[serde(skip)]
    pub id: String,
    pub repository: String,
    pub principal: String,
    /// Marks an `Offset` call as an internal check before a body is forwarded, as opposed to a
    /// status request from the client.
    pub before_body: bool,
    /// The offset at which the body starts, if the client gave one.
    pub at: Option<u64>,
    pub length: Option<u64>,
    #[serde(serialize_with = "serialize_digest")]
    pub digest: Option<Digest>,
}

fn serialize_digest<S: serde::Serializer>(
    digest: &Option<Digest>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match digest {
        Some(digest) => serializer.collect_str(digest),
        None => serializer.serialize_none(),
    }
}

impl Peers {
    /// Forwards `call` to the session's owner. Without a timeout, the caller must monitor the
    /// progress of `body`.
    pub async fn upload(
        &self,
        to: NodeId,
        call: &UploadCall,
        body: Option<reqwest::Body>,
        timeout: Option<Duration>,
    ) -> Result<UploadAnswer, PeerError> {
        let method = match call.verb {
            UploadVerb::Offset => Method::GET,
            UploadVerb::Append => Method::PATCH,
            UploadVerb::Finish => Method::PUT,
            UploadVerb::Cancel => Method::DELETE,
        };
        let path = format!("/uploads/{}", call.id);
        let mut request = self.http_request(to, method, &path)?.query(call);
        request = request.timeout(timeout.unwrap_or(Duration::from_secs(24 * 3600)));
        if let Some(body) = body {
            request = request.body(body);
        }
        decode(to, request.send().await?, "response").await
    }
}
