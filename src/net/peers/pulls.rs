//! Reads the pull records of another node.

use std::time::Duration;

use reqwest::Method;

use crate::model::pulls::{NodePulls, PullQuery};
use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::http::response_error;

impl Peers {
    pub(crate) async fn pulls(
        &self,
        node: NodeId,
        query: &PullQuery,
        timeout: Duration,
    ) -> Result<NodePulls, PeerError> {
        let request = self
            .http_request(node, Method::POST, "/pulls")?
            .header("content-type", "application/json");
        let response = request
            .body(serde_json::json!(query).to_string())
            .timeout(timeout)
            .send()
            .await?;
        if !response.status().is_success() {
            return Err(response_error(node, response).await);
        }
        // An earlier release answers unknown paths like unknown gRPC calls.
        response.json().await.map_err(|_| {
            PeerError::Refused(
                node,
                "it sent no records; its release may not keep any".to_owned(),
            )
        })
    }
}
