//! An HTTP proxy in front of an object store that injects faults into requests.
//!
//! Request signatures stay valid, because the proxy forwards the `Host` header unchanged.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::object_stores::TestObjectStore;

const SLOW_DOWN: &str =
    "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
const ACCESS_DENIED: &str =
    "<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Responds with a plain-text 404, like an ingress that has lost its route.
    NotFound,
    /// Responds with 403 `AccessDenied`.
    Forbidden,
    /// Responds with 503 `SlowDown`.
    Unavailable,
    /// Holds the request until `heal`, and then forwards it if the client is still connected.
    Hang,
    /// Forwards the request, and closes the connection instead of responding.
    LostResponse,
    /// Forwards the request, and closes the connection halfway through the response body.
    Truncated,
    /// Forwards the request after a delay.
    Delay(Duration),
    /// Forwards the request without its conditions. The store must not check signatures.
    Unconditional,
}

/// Returns whether a request deletes objects. The S3 client sends a `DeleteObjects` POST, whose URI
/// has no key.
pub fn is_delete(method: &Method, uri: &Uri) -> bool {
    let is_bulk = uri.query().is_some_and(|query| query.starts_with("delete"));
    method == Method::DELETE || (method == Method::POST && is_bulk)
}

/// Returns whether a request lists objects.
pub fn is_list(method: &Method, uri: &Uri) -> bool {
    method == Method::GET && uri.query().is_some_and(|query| query.contains("list-type"))
}

/// Selects the fault for a request.
type Rule = Box<dyn Fn(&Method, &Uri) -> Option<Fault> + Send + Sync>;

#[derive(Default)]
struct Rules {
    active: Vec<Rule>,
    healed: CancellationToken,
}

struct Proxy {
    target: SocketAddr,
    client: reqwest::Client,
    rules: Mutex<Rules>,
    faults: AtomicUsize,
}

pub struct Flaky {
    pub address: SocketAddr,
    proxy: Arc<Proxy>,
    /// Dropping it closes the listener and all connections.
    _server: JoinSet<()>,
}

impl Proxy {
    /// Handles one request. An error closes the connection.
    async fn handle(&self, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (mut parts, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let (fault, healed) = {
            let rules = self.rules.lock().expect("no panic");
            let mut active = rules.active.iter();
            let fault = active.find_map(|rule| rule(&parts.method, &parts.uri));
            (fault, rules.healed.clone())
        };
        self.faults
            .fetch_add(usize::from(fault.is_some()), Ordering::Relaxed);
        match fault {
            Some(Fault::NotFound) => return respond(404, "text/plain", "404 page not found\n"),
            Some(Fault::Forbidden) => return respond(403, "application/xml", ACCESS_DENIED),
            Some(Fault::Unavailable) => return respond(503, "application/xml", SLOW_DOWN),
            Some(Fault::Hang) => healed.cancelled().await,
            Some(Fault::Delay(delay)) => tokio::time::sleep(delay).await,
            Some(Fault::Unconditional) => {
                parts.headers.remove(header::IF_MATCH);
                parts.headers.remove(header::IF_NONE_MATCH);
            }
            Some(Fault::LostResponse | Fault::Truncated) | None => {}
        }
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let url = format!("http://{}{path}", self.target);
        let forwarded = self
            .client
            .request(parts.method, url)
            .headers(parts.headers);
        let upstream = forwarded.body(body).send().await;
        let upstream = upstream.map_err(io::Error::other)?;
        if fault == Some(Fault::LostResponse) {
            return Err(io::Error::other("the response was dropped"));
        }
        let (status, headers) = (upstream.status(), upstream.headers().clone());
        let mut body = upstream.bytes().await.map_err(io::Error::other)?;
        let len = body.len();
        let mut chunks = vec![Ok::<Bytes, io::Error>(body.split_to(len / 2))];
        chunks.push(match fault {
            Some(Fault::Truncated) if len > 1 => Err(io::Error::other("the response was cut off")),
            _ => Ok(body),
        });
        let mut response = Response::new(Body::from_stream(futures_util::stream::iter(chunks)));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response.headers_mut().remove(header::TRANSFER_ENCODING);
        if len > 0 {
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
        }
        Ok(response)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            let _ = stream.set_nodelay(true);
            let proxy = self.clone();
            let service = service_fn(move |request| {
                let proxy = proxy.clone();
                async move { proxy.handle(request).await }
            });
            connections.spawn(async move {
                let connection = Builder::new(TokioExecutor::new());
                let _ = connection
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    }
}

fn respond(status: u16, content_type: &str, body: &'static str) -> io::Result<Response<Body>> {
    let response = Response::builder().status(status);
    let response = response.header(header::CONTENT_TYPE, content_type);
    response.body(body.into()).map_err(io::Error::other)
}

impl Flaky {
    /// Starts a proxy that forwards every request until a fault is injected.
    /// Point a node at it with `objects.settings_through(region, flaky.address)`.
    pub async fn transparent(objects: &TestObjectStore) -> Flaky {
        Flaky::start(objects.address).await
    }

    /// Starts a proxy that fails a random quarter of all requests in ways that a retry overcomes.
    pub async fn with_random_faults(target: SocketAddr, seed: u64) -> Flaky {
        let flaky = Flaky::start(target).await;
        let rng = Mutex::new(StdRng::seed_from_u64(seed));
        flaky.add_rule(Box::new(move |_, _| {
            let faults = [Fault::Unavailable, Fault::LostResponse, Fault::Truncated];
            let index: usize = rng.lock().expect("no panic").random_range(0..12);
            faults.get(index).copied()
        }));
        flaky
    }

    async fn start(target: SocketAddr) -> Flaky {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("bind");
        let address = listener.local_addr().expect("local address");
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let proxy = Arc::new(Proxy {
            target,
            client: client.build().expect("build client"),
            rules: Mutex::default(),
            faults: AtomicUsize::new(0),
        });
        let mut server = JoinSet::new();
        server.spawn(proxy.clone().serve(listener));
        Flaky {
            address,
            proxy,
            _server: server,
        }
    }

    /// Applies `fault` to every matching request until `heal`. If several faults match, the oldest
    /// applies.
    pub fn inject(
        &self,
        fault: Fault,
        matches: impl Fn(&Method, &Uri) -> bool + Send + Sync + 'static,
    ) {
        self.add_rule(Box::new(move |method, uri| {
            matches(method, uri).then_some(fault)
        }));
    }

    fn add_rule(&self, rule: Rule) {
        self.proxy.rules.lock().expect("no panic").active.push(rule);
    }

    /// Removes all faults and releases hanging requests.
    pub fn heal(&self) {
        let rules = std::mem::take(&mut *self.proxy.rules.lock().expect("no panic"));
        rules.healed.cancel();
    }

    /// Returns the number of requests that faults have hit so far.
    pub fn faults(&self) -> usize {
        self.proxy.faults.load(Ordering::Relaxed)
    }
}
