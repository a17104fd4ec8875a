//! Binds and serves a node's listeners: the registry for clients, the peer listener for other
//! nodes, and the ops listener for monitoring.

use std::sync::Arc;

use axum::response::IntoResponse;
use axum::routing::{MethodRouter, any};
use http::{StatusCode, header};
use tokio::net::{TcpListener, TcpStream};
use tower::Service;

use crate::api::admin::Api;
use crate::api::cross_site::CrossSiteGuard;
use crate::api::{admin, console, cross_site, migration, peer};
use crate::cluster::introductions;
use crate::consensus::Metadata;
use crate::net::certs::{ClientHello, ListenerTls, PeerTls, Wire, rejection_reason};
use crate::net::peers::introduction::{ANY_NODE, Introducer, Trust};
use crate::net::server;
use crate::net::server::Paced;
use crate::net::server::{Connection, Frontend, Limits, ListenError, Routes, Server};
use crate::node::config::Config;
use crate::node::error::NodeError;
use crate::node::member::Member;

/// The sockets that are bound before any state is written, so that a bad address has no effect.
pub struct Listeners {
    pub peer: TcpListener,
    pub ops: TcpListener,
}

impl Listeners {
    pub async fn bind(config: &Config) -> Result<Listeners, ListenError> {
        Ok(Listeners {
            peer: server::bind("peer", config.peer_listen).await?,
            ops: server::bind("ops", config.ops_listen).await?,
        })
    }
}

/// Serves the registry API, the admin API and the console.
pub fn serve_registry(
    config: &Config,
    listener: TcpListener,
    tls: Option<ListenerTls>,
    registry: MethodRouter,
    api: Api,
) -> Result<Server, NodeError> {
    // A failover drill simulates an outage of this region, during which clients get a 503.
    let isolation = api.peers.isolation().clone();
    let metadata = api.metadata.clone();
    let proxies = api.login.proxies().clone();
    let guard = CrossSiteGuard {
        metadata: metadata.clone(),
        proxies: proxies.clone(),
        has_accounts: api.login.has_accounts(),
        is_loopback: config.registry_listen.ip().is_loopback(),
    };
    let trusted = proxies.trusted.clone();
    let frontend = Frontend {
        idle_timeout: config.idle_timeout,
        is_proxy: Arc::new(move |ip| trusted.contains(ip)),
        client_of: Box::new(move |headers, proxy| proxies.follow(headers, proxy).1),
    };
    let pages = console::router().map_err(NodeError::State)?;
    let all_routes = admin::router(api, registry.clone()).merge(pages);
    let routes = Routes::new(move |request| match request.uri().path() {
        _ if isolation.refuses_clients() => any(refuse_clients).call(request),
        path if let Err(reason) = metadata.check_migrated() => {
            let path = path.to_owned();
            any(async move || migration::rejection(&path, &reason)).call(request)
        }
        path if let Some(refusal) = guard.refusal(&request) => {
            let path = path.to_owned();
            any(async move || cross_site::rejection(&path, refusal)).call(request)
        }
        // Nearly all requests match here, so they bypass the general router.
        path if path.starts_with("/v2/") => registry.clone().call(request),
        _ => all_routes.clone().call(request),
    });
    let limits = Limits::registry(config.connections_per_address);
    Server::http_behind("registry", listener, (limits, frontend), tls, routes)
        .map_err(NodeError::Serve)
}

/// Serves the peer API, over unencrypted HTTP/2 if the member has no certificate. With `trust`, also
/// answers the nodes that introduce themselves.
pub fn serve_peers(
    listener: TcpListener,
    member: &Member,
    trust: Option<Trust>,
    router: axum::Router,
) -> Result<Server, NodeError> {
    let region = member.identity().region().clone();
    let service = PeerService {
        tls: member.tls().cloned(),
        introductions: trust.map(|trust| (Introducer { region, trust }, member.metadata().clone())),
        router,
    };
    let serve = move |stream, connection| service.clone().serve(stream, connection);
    Server::start("peer", listener, Limits::peer(), serve).map_err(NodeError::Serve)
}

#[derive(Clone)]
struct PeerService {
    tls: Option<PeerTls>,
    introductions: Option<(Introducer, Metadata)>,
    router: axum::Router,
}

impl PeerService {
    /// Serves one connection, starting with the TLS handshake if TLS is enabled.
    async fn serve(self, stream: TcpStream, connection: Connection) {
        let stream = Paced::new(stream);
        let Some(tls) = &self.tls else {
            return peer::serve_connection(stream, Wire::Plain, self.router, connection.stop).await;
        };
        let handshake = async {
            let hello = ClientHello::read(stream).await?;
            match (&self.introductions, hello.target()) {
                (Some((introducer, metadata)), Some((ANY_NODE, _))) => {
                    let trust = &introducer.trust;
                    let answer =
                        |region, question| introductions::answer(metadata, trust, region, question);
                    Box::pin(introducer.serve(hello, answer)).await;
                    Ok(None)
                }
                _ => tls.respond(hello).await.map(Some),
            }
        };
        let client = connection.client;
        match connection.stop.run_until_cancelled(handshake).await {
            Some(Ok(Some((stream, wire)))) => {
                peer::serve_connection(stream, wire, self.router, connection.stop).await;
            }
            Some(Ok(None)) | None => {}
            Some(Err(error)) => match rejection_reason(&error) {
                Some(reason) => {
                    tracing::info!(%client, why = reason, "rejected a peer's certificate")
                }
                None => {
                    tracing::debug!(%client, %error, "TLS handshake failed on the peer listener")
                }
            },
        }
    }
}

/// Responds to registry clients while a drill has taken this region offline. They display the message.
async fn refuse_clients() -> impl IntoResponse {
    let message = "this region is offline for a drill; use another region";
    let body = serde_json::json!({"errors": [{"code": "UNAVAILABLE", "message": message}]});
    let headers = [(header::RETRY_AFTER, "5")];
    (StatusCode::SERVICE_UNAVAILABLE, headers, axum::Json(body))
}
