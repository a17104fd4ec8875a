//! The tunnel endpoint, through which a member reaches another member that it cannot dial directly.

use std::io;

use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::StatusCode;
use http::header::{CONNECTION, UPGRADE};
use hyper_util::rt::TokioIo;

use crate::api::peer::gate::Caller;
use crate::net::peers::{Peers, TUNNEL_PATH, TUNNEL_PROTOCOL, TunnelError};

pub(super) fn routes(peers: Peers) -> axum::Router {
    axum::Router::new()
        .route(&format!("{TUNNEL_PATH}{{node}}"), get(open))
        .with_state(peers)
}

/// Upgrades the connection to a byte stream that ends at the peer listener of `target`.
async fn open(
    State(peers): State<Peers>,
    Extension(Caller(caller)): Extension<Caller>,
    Path(target): Path<String>,
    request: Request,
) -> Response {
    let protocol = request.headers().get(UPGRADE);
    let is_upgrade = protocol.is_some_and(|protocol| protocol == TUNNEL_PROTOCOL);
    let (true, Ok(target)) = (is_upgrade, target.parse()) else {
        let reason = format!("a tunnel requires a node ID and `Upgrade: {TUNNEL_PROTOCOL}`");
        return (StatusCode::BAD_REQUEST, reason).into_response();
    };
    let upgrade = hyper::upgrade::on(request);
    let incoming = async { upgrade.await.map(TokioIo::new).map_err(io::Error::other) };
    let Err(error) = peers.open_tunnel(caller, target, incoming).await else {
        let headers = [(CONNECTION, "upgrade"), (UPGRADE, TUNNEL_PROTOCOL)];
        return (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    };
    let status = match error {
        TunnelError::UnknownCaller(_) => StatusCode::FORBIDDEN,
        TunnelError::UnknownTarget(_) => StatusCode::NOT_FOUND,
        TunnelError::TooManyTunnels => StatusCode::SERVICE_UNAVAILABLE,
        TunnelError::Connect(..) => StatusCode::BAD_GATEWAY,
    };
    (status, error.to_string()).into_response()
}
