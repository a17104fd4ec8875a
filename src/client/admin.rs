//! The HTTP client for the admin API.
//!
//! Tries the `--server` addresses in order until one responds. A connection failure, a timeout, or
//! a 503 for a request that certainly had no effect moves on to the next server. Any other response
//! is final.
//!
//! Invariant: a credential is sent only to the server that it was given or stored for.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use secrecy::ExposeSecret;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use crate::api::types::{ErrorBody, NODE_STALLED, STILL_FETCHING};
use crate::client::credential::Credential;
use crate::client::failure::{Failure, error_chain};
use crate::client::progress::with_elapsed_time;
use crate::model::endpoint::{Download, Endpoint};
use crate::net::remote::Remote;
use crate::util::locks::Locked;
use crate::util::proxy;
use crate::util::request_failure::RequestFailure;
use crate::util::terminal::escape_line;

/// The default request timeout. Allows for a server that holds a write during a leader election.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout for requests that make every region scan its blob files, which the server waits
/// up to ten minutes for.
pub const FILE_SCAN_TIMEOUT: Duration = Duration::from_secs(620);

/// Statuses that mean that the request had no effect and that a retry would fail too.
const REFUSAL_STATUSES: [StatusCode; 4] = [
    StatusCode::BAD_REQUEST,
    StatusCode::UNAUTHORIZED,
    StatusCode::FORBIDDEN,
    StatusCode::CONFLICT,
];

/// Statuses that a node or its load balancer returns during a failover, a restart or an overload.
const TRANSIENT_STATUSES: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];
/// A waiting command fails after transient errors for this long.
const MAX_OUTAGE: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The next step after a write whose outcome is unknown.
const CHECK_OUTCOME: &str = "check whether the change was made before you repeat the command; if a \
    new secret was lost, rotate it";

/// Repeats `request` while it fails with a transient error, until `deadline` or for at most
/// [`MAX_OUTAGE`].
pub async fn retry_transient<T, F>(deadline: Instant, request: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let deadline = deadline.min(Instant::now() + MAX_OUTAGE);
    loop {
        match request().await {
            Err(failure) if failure.is_transient() && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// An admin API client that fails over between the servers of one cluster.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    servers: Vec<String>,
    /// The credential for each entry of `servers`, in the same order.
    credentials: Vec<Credential>,
    timeout: Duration,
    /// Suppresses the "waiting for" message, for commands that show their own progress.
    is_quiet: bool,
    /// The server that last gave a final response. Clones share it.
    responder: Arc<Mutex<String>>,
    /// How messages name the cluster.
    cluster: String,
    /// Whether the only server is a placeholder for a node's socket.
    is_socket: bool,
}

impl Client {
    pub fn new(
        http: reqwest::Client,
        servers: Vec<String>,
        credentials: Vec<Credential>,
    ) -> Client {
        Client {
            cluster: servers.first().cloned().unwrap_or_default(),
            http,
            servers,
            credentials,
            timeout: DEFAULT_TIMEOUT,
            is_quiet: false,
            is_socket: false,
            responder: Arc::default(),
        }
    }

    pub(crate) fn sharing(self, responder: Arc<Mutex<String>>) -> Client {
        Client { responder, ..self }
    }

    /// Marks this as the client of a node's socket, which messages call `cluster`.
    pub(crate) fn named(self, cluster: String) -> Client {
        Client {
            cluster,
            is_socket: true,
            ..self
        }
    }

    pub(crate) fn uses_admin_socket(&self) -> bool {
        self.is_socket
    }

    /// Returns how messages name one of the servers.
    pub(crate) fn name_of<'a>(&'a self, server: &'a str) -> &'a str {
        if self.is_socket {
            &self.cluster
        } else {
            server
        }
    }

    /// Returns the name of the cluster for messages: its first address, or the node's data directory.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn servers(&self) -> &[String] {
        &self.servers
    }

    /// Returns the servers in the order in which to try them.
    pub(crate) fn responsive_first(&self) -> Vec<&String> {
        let (mut servers, responder) = (Vec::from_iter(&self.servers), self.responder.locked());
        servers.sort_by_key(|server| **server != *responder);
        servers
    }

    /// Uses `credential` for every server.
    pub(crate) fn with_credential(mut self, credential: Credential) -> Client {
        self.credentials.fill(credential);
        self
    }

    /// Adds other addresses of the first server, which get its credential.
    pub(crate) fn with_aliases(mut self, urls: &[String]) -> Client {
        for url in urls {
            if let Some(credential) = self
                .credentials
                .first()
                .filter(|_| !self.servers.contains(url))
            {
                self.credentials.push(credential.clone());
                self.servers.push(url.clone());
            }
        }
        self
    }

    pub(crate) fn with_http(mut self, http: reqwest::Client) -> Client {
        self.http = http;
        self
    }

    pub(crate) fn with_timeout(mut self, timeout: Duration) -> Client {
        self.timeout = timeout;
        self
    }

    /// Suppresses the "waiting for" message during slow requests.
    pub(crate) fn quiet(mut self) -> Client {
        self.is_quiet = true;
        self
    }

    /// Builds a request, adding a credential only if `url` belongs to one of the servers.
    pub fn request(&self, method: Method, url: &str) -> RequestBuilder {
        let request = self.http.request(method, url);
        let server_index = self.servers.iter().position(|server| {
            let rest = url.strip_prefix(server.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        match server_index.map_or(&Credential::None, |index| &self.credentials[index]) {
            Credential::None => request,
            Credential::User { name, password } => {
                request.basic_auth(name, Some(password.expose_secret()))
            }
            Credential::Token(token) => request.bearer_auth(token.expose_secret()),
        }
    }

    /// Returns an OCI distribution API client for each server.
    pub fn registries(&self) -> Result<Vec<Remote>, Failure> {
        let pairs = self.servers.iter().zip(&self.credentials);
        let remote = |(server, credential): (&String, &Credential)| {
            let mut remote = Remote::own(self.http.clone(), server, credential.to_login());
            if self.is_socket {
                remote = remote.map(|remote| remote.with_name(&self.cluster));
            }
            remote.map_err(|error| {
                Failure::refused(error.to_string(), "check the value of `--server`")
            })
        };
        pairs.map(remote).collect()
    }

    /// Returns a copy of this client that uses only the servers for which `keep` returns true.
    pub(crate) fn filter_servers(&self, keep: impl Fn(&str) -> bool) -> Client {
        let pairs = self.servers.iter().zip(&self.credentials);
        let kept = pairs.filter(|(server, _)| keep(server));
        let (servers, credentials) = kept.map(|(s, c)| (s.clone(), c.clone())).unzip();
        Client {
            servers,
            credentials,
            ..self.clone()
        }
    }

    /// Starts a download from one server, leaving the caller to stream the body.
    ///
    /// Returns `None` if the server is unreachable or sends no headers within `header_timeout`.
    /// Fails on an error status.
    pub(crate) async fn download<E: Endpoint<Response = Download>>(
        &self,
        server: &str,
        request: E,
        header_timeout: Duration,
    ) -> Result<Option<Response>, Failure> {
        let (path, _) = encode(&request)?;
        let request = self.request(E::METHOD, &format!("{server}{path}"));
        match tokio::time::timeout(header_timeout, request.send()).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(Some(response)),
            Ok(Ok(response)) => {
                let status = response.status();
                let body = read_body(self.name_of(server), response).await?;
                Err(status_failure(self.name_of(server), status, &body))
            }
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Sends `request` and decodes its response.
    pub async fn send<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: E,
    ) -> Result<E::Response, Failure> {
        self.send_with_failover(&request).await?.parse()
    }

    /// Like [`Self::send`], but retries transient errors. For commands that wait.
    pub async fn poll<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: E,
        deadline: Instant,
    ) -> Result<E::Response, Failure> {
        let attempt = || async { self.send_with_failover(&request).await?.parse() };
        retry_transient(deadline, attempt).await
    }

    /// Like [`Self::send`], but returns `None` on 404.
    pub async fn find<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: E,
    ) -> Result<Option<E::Response>, Failure> {
        let response = self.send_with_failover(&request).await?;
        match response.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => response.parse().map(Some),
        }
    }

    /// Sends the request to each server in turn and returns the first final response, or else the
    /// first 503. A write goes to the next server only if the previous one cannot have executed it.
    fn send_with_failover<E: Endpoint>(
        &self,
        request: &E,
    ) -> BoxFuture<'_, Result<BufferedResponse, Failure>> {
        // Boxed, so that reqwest's future is not part of every command's.
        Box::pin(self.try_servers(E::METHOD, encode(request)))
    }

    async fn try_servers(
        &self,
        method: Method,
        encoded: Result<(String, Option<Value>), Failure>,
    ) -> Result<BufferedResponse, Failure> {
        let (path, body) = encoded?;
        let mut errors = Vec::new();
        let mut causes = Vec::new();
        let mut proxy_hint = None;
        let mut unavailable = None;
        for server in self.responsive_first() {
            let mut request = self
                .request(method.clone(), &format!("{server}{path}"))
                .timeout(self.timeout);
            if let Some(body) = &body {
                request = request.json(body);
            }
            let pending = request.send();
            let name = self.name_of(server);
            let response = if self.is_quiet {
                pending.await
            } else {
                with_elapsed_time(&format!("waiting for {name}"), pending).await
            };
            match response {
                Ok(response) => {
                    let response = BufferedResponse {
                        server: name.to_owned(),
                        is_write: !method.is_safe(),
                        status: response.status(),
                        body: read_body(name, response).await.map_err(|failure| {
                            match method.is_safe() {
                                true => failure,
                                false => unknown_outcome(name, failure.message()),
                            }
                        })?,
                    };
                    if !response.allows_failover() {
                        self.responder.locked().clone_from(server);
                        if response.is_write {
                            response.print_effects();
                        }
                        return Ok(response);
                    }
                    unavailable = unavailable.or(Some(response));
                }
                Err(error) if method.is_safe() || error.is_connect() => {
                    errors.push(format!("{name}: {}", root_cause(&error)));
                    causes.push(RequestFailure::of(&error));
                    if proxy::used_by(&error).is_some() {
                        proxy_hint = Some("check the proxy, or add the server's host to NO_PROXY");
                    }
                }
                Err(error) => return Err(unknown_outcome(name, &root_cause(&error))),
            }
        }
        unavailable
            .ok_or_else(|| no_response(&errors.join("; "), connection_hint(&causes).or(proxy_hint)))
    }
}

/// Returns the path with the query, and the body of `request`.
fn encode<E: Endpoint>(request: &E) -> Result<(String, Option<Value>), Failure> {
    if let Some(argument) = request.relative_argument() {
        return Err(Failure::refused(
            format!("invalid name {argument:?}"),
            "write the full name, without `.` or `..` as a path component",
        ));
    }
    let body = request.body().map(serde_json::to_value).transpose();
    let body = body.map_err(|error| Failure::failed("encode the request", &error))?;
    Ok((request.target(), body))
}

/// Returns the failure for a write whose response was lost. It is not transient, so nothing retries it.
fn unknown_outcome(server: &str, cause: &str) -> Failure {
    Failure::other(
        format!(
            "the outcome is unknown: the request was sent to {server}, but its response was lost ({cause})"
        ),
        CHECK_OUTCOME,
    )
}

/// Returns the failure for when no server responded. `errors` describes how each one failed.
pub fn no_response(errors: &str, hint: Option<&str>) -> Failure {
    Failure::no_server(
        format!("no server responded ({errors})"),
        hint.unwrap_or(
            "start a server, or specify a running one with `--server URL[,URL…]` or `roadstead login HOST[:PORT]`",
        ),
    )
}

/// Suggests a fix for the most specific of the reasons why the servers did not respond.
pub(crate) fn connection_hint(causes: &[RequestFailure]) -> Option<&'static str> {
    let hints = [
        (
            RequestFailure::UnknownCa,
            "pass the CA certificate that signed the server certificate with `--cacert FILE`",
        ),
        (
            RequestFailure::SelfSigned,
            "the server's certificate is self-signed; pass that certificate with `--cacert FILE`",
        ),
        (
            RequestFailure::NoTls,
            "the server does not use TLS; use an http:// address",
        ),
        (
            RequestFailure::UnexpectedTls,
            "the server appears to use TLS; use an https:// address",
        ),
        (
            RequestFailure::PermissionDenied,
            "the node runs as a different user; run this command as that user or as root",
        ),
        (
            RequestFailure::InvalidProxy,
            "correct or unset the variable",
        ),
    ];
    let found = hints.iter().find(|(cause, _)| causes.contains(cause));
    found.map(|(_, hint)| *hint)
}

/// A fully read response, and the server that sent it.
struct BufferedResponse {
    server: String,
    /// Whether the request could change anything.
    is_write: bool,
    status: StatusCode,
    body: Bytes,
}

impl BufferedResponse {
    /// Returns whether the server is unavailable and the request certainly had no effect. After
    /// any other 503, a write may still be applied.
    fn allows_failover(&self) -> bool {
        let is_stalled = || {
            let body = serde_json::from_slice::<ErrorBody>(&self.body);
            body.is_ok_and(|body| body.error.code == NODE_STALLED)
        };
        self.status == StatusCode::SERVICE_UNAVAILABLE && (!self.is_write || is_stalled())
    }

    /// Returns whether this is a load balancer's error for a write, which a node may have received.
    fn hides_outcome(&self) -> bool {
        self.is_write
            && self.status.is_server_error()
            && TRANSIENT_STATUSES.contains(&self.status)
            && serde_json::from_slice::<ErrorBody>(&self.body).is_err()
    }

    /// Prints the warnings in the `effects` of a change, if it has any.
    fn print_effects(&self) {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        for effect in body["effects"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            eprintln!("warning: {}", escape_line(effect));
        }
    }

    /// Decodes the JSON body, or converts an error status into a failure.
    fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        if self.hides_outcome() {
            // It is transient, so that commands whose requests are safe to repeat outlast a restart.
            let message = format!(
                "the outcome is unknown: {} returned {}, but a node behind this address may have \
                 received the request",
                self.server, self.status
            );
            return Err(Failure::unavailable(message, CHECK_OUTCOME));
        }
        if !self.status.is_success() {
            return Err(status_failure(&self.server, self.status, &self.body));
        }
        serde_json::from_slice(&self.body).map_err(|_| {
            Failure::other(
                format!(
                    "{} returned a response that this version of roadstead cannot parse",
                    self.server
                ),
                "check that `--server` points to a Roadstead registry, and compare \
                 `roadstead version` on the client and the server",
            )
        })
    }
}

async fn read_body(server: &str, response: Response) -> Result<Bytes, Failure> {
    let body = response.bytes().await;
    body.map_err(|error| {
        let message = format!(
            "failed to read the response from {server}: {}",
            error_chain(&error)
        );
        Failure::unavailable(
            message,
            "check the server with `roadstead status`, then try again",
        )
    })
}

/// Converts an error response into a failure, whose kind determines the exit code and retries.
fn status_failure(server: &str, status: StatusCode, body: &[u8]) -> Failure {
    let failure: fn(String, String) -> Failure = if TRANSIENT_STATUSES.contains(&status) {
        Failure::unavailable
    } else {
        Failure::other
    };
    let Ok(ErrorBody { error }) = serde_json::from_slice(body) else {
        let hint = if TRANSIENT_STATUSES.contains(&status) {
            "the region behind this address may be down, or its load balancer cannot reach it; try \
             again, or pass a region's own address with `--server`"
        } else {
            "check that `--server` points to the registry address of a Roadstead node"
        };
        return failure(format!("{server} returned {status}"), hint.to_owned());
    };
    let failure = if error.code == STILL_FETCHING {
        Failure::pending(error.message, error.next)
    } else if REFUSAL_STATUSES.contains(&status) {
        Failure::refused(error.message, error.next)
    } else if status == StatusCode::NOT_FOUND {
        Failure::other(error.message, error.next)
    } else {
        failure(
            format!("{server} returned {status}: {}", error.message),
            error.next,
        )
    };
    failure.with_api_code(error.code)
}

/// Returns the innermost cause, such as `Connection refused`, which is the most informative.
fn root_cause(error: &reqwest::Error) -> String {
    let route = proxy::describe_route(error);
    if error.is_timeout() {
        return format!("request timed out{route}");
    }
    let text = error_chain(error);
    format!("{}{route}", text.rsplit(": ").next().unwrap_or(&text))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_failover_but_not_refusal_or_long_outage() {
        let deadline = Instant::now() + 10 * MAX_OUTAGE;
        for (status, failures, succeeds) in [(503, 30, true), (502, 500, false), (403, 1, false)] {
            let (status, attempts) = (StatusCode::from_u16(status).unwrap(), Cell::new(0));
            let request = || async {
                attempts.set(attempts.get() + 1);
                if attempts.get() > failures {
                    Ok(())
                } else {
                    Err(status_failure("server", status, b""))
                }
            };
            let result = retry_transient(deadline, request).await;
            assert_eq!(result.is_ok(), succeeds, "{status}");
            assert!(
                result
                    .err()
                    .is_none_or(|failure| failure.message().contains(status.as_str()))
            );
        }
    }

    #[test]
    fn a_failure_keeps_the_code_of_its_response() {
        let body = br#"{"error": {"code": "NAME_UNKNOWN", "message": "", "next": ""}}"#;
        let failure = status_failure("", StatusCode::NOT_FOUND, body).with_next_step("retry");
        assert_eq!(failure.api_code(), Some("NAME_UNKNOWN"));
        assert_eq!(failure.body().error.code, "FAILED");
        assert_eq!(
            status_failure("", StatusCode::NOT_FOUND, b"").api_code(),
            None
        );
    }

    #[test]
    fn a_relative_name_is_refused() {
        for (name, is_valid) in [
            ("..", false),
            ("nope/../team", false),
            ("./team", false),
            ("a..b/.c", true),
        ] {
            let request = crate::api::endpoints::GetWebhook {
                name: name.to_owned(),
            };
            assert_eq!(encode(&request).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn fails_over_only_if_the_request_had_no_effect() {
        for (method, status, code, expected) in [
            (Method::GET, 503, "UNAVAILABLE", true),
            (Method::POST, 503, NODE_STALLED, true),
            (Method::POST, 503, "UNAVAILABLE", false),
            (Method::GET, 404, "NAME_UNKNOWN", false),
        ] {
            let body = serde_json::json!({"error": {"code": code, "message": "", "next": ""}});
            let response = BufferedResponse {
                server: String::new(),
                is_write: !method.is_safe(),
                status: StatusCode::from_u16(status).unwrap(),
                body: Bytes::from(body.to_string()),
            };
            assert_eq!(response.allows_failover(), expected, "{method} {code}");
        }
    }

    #[test]
    fn a_load_balancers_error_leaves_the_outcome_of_a_write_unknown() {
        let page = "<html><body>The server returned an invalid response.</body></html>";
        let from_node = r#"{"error": {"code": "UNAVAILABLE", "message": "", "next": ""}}"#;
        for (is_write, status, body, is_unknown) in [
            (true, 502, page, true),
            (true, 503, page, true),
            (true, 504, "", true),
            (true, 429, page, false),
            (true, 503, from_node, false),
            (false, 502, page, false),
        ] {
            let response = BufferedResponse {
                server: String::new(),
                is_write,
                status: StatusCode::from_u16(status).unwrap(),
                body: Bytes::from(body),
            };
            let failure = response.parse::<Value>().unwrap_err();
            assert!(failure.is_transient(), "{failure:?}");
            let ErrorBody { error } = failure.body();
            assert_eq!(error.next == CHECK_OUTCOME, is_unknown, "{failure:?}");
            assert!(error.message.contains(&status.to_string()), "{failure:?}");
        }
    }
}
