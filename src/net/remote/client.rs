//! The core of the remote registry client: sends requests, authenticates, retries transient
//! failures and maps responses to errors.
//!
//! The errors are `NotThere` (404), `Away` (no response or 5xx), `Limited` (429), `Wrong` (a
//! malformed response or address), `Refused` (the login or request was rejected) and `Denied` (the
//! login works, but not for this repository).

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rand::RngExt;
use reqwest::{Response, StatusCode, Url, header};
use secrecy::ExposeSecret;

use crate::net::remote::acr::{Acr, ROLE_HINT};
use crate::net::remote::challenge::Challenge;
use crate::net::remote::circuit_breaker::{
    CircuitBreaker, RateLimitQuota, RequestKind, Scope, retry_after,
};
use crate::net::remote::ecr::Ecr;
use crate::net::remote::error::{ErrorResponse, RemoteError};
use crate::net::remote::listed_tags::ListedTags;
use crate::net::remote::redirects;
use crate::net::remote::request::RemoteRequest;
use crate::net::remote::token::{Login, LoginUse, TokenCache};
use crate::util::http_client::{self, SystemRoots};
use crate::util::proxy::authority;
use crate::util::remote_text::redact;
use crate::util::request_failure::RequestFailure;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a request, including login and retries. Excludes streaming a blob's content.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A download fails if no data arrives for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of an error response body.
const MAX_ERROR_BODY_SIZE: usize = 64 << 10;

/// A client for one remote registry.
pub struct Remote {
    pub(super) http: reqwest::Client,
    /// Has no read timeout, because reqwest would count the whole upload against it.
    pub(super) upload_http: reqwest::Client,
    pub(super) registry: Url,
    /// The registry's host and port, for error messages.
    name: String,
    pub(super) login: Option<Login>,
    pub(super) ecr: Option<Ecr>,
    /// Supplies the login instead of `login`.
    pub(super) acr: Option<Acr>,
    pub(super) tokens: TokenCache,
    pub(super) breaker: CircuitBreaker,
    pub(super) listed_tags: ListedTags,
    /// Whether the registry is a Roadstead node instead of a third-party registry.
    is_own: bool,
    /// Whether reads request push scope too.
    is_for_push: bool,
}

impl Remote {
    /// Creates a client for a third-party registry. `ca` is a PEM bundle to trust in addition to
    /// the system roots, and may be empty.
    pub fn new(address: &str, login: Option<Login>, ca: &str) -> Result<Remote, RemoteError> {
        let invalid = |reason: String| RemoteError::Wrong(address.to_owned(), reason);
        let has_tls = address.starts_with("https:");
        let builder = || {
            let http = http_client::external(ca, SystemRoots::Kept)?;
            Ok(http
                .redirect(redirects::policy(has_tls))
                .connect_timeout(CONNECT_TIMEOUT))
        };
        let build = |http: anyhow::Result<reqwest::ClientBuilder>| {
            http.and_then(|http| Ok(http.build()?))
                .map_err(|error| invalid(format!("{error:#}")))
        };
        let remote = Remote::own(build(builder())?, address, login)?;
        Ok(Remote {
            http: build(builder().map(|http| http.read_timeout(READ_TIMEOUT)))?,
            is_own: false,
            ..remote
        })
    }

    /// Creates a client for a Roadstead node, using an existing HTTP client.
    pub fn own(
        http: reqwest::Client,
        address: &str,
        login: Option<Login>,
    ) -> Result<Remote, RemoteError> {
        let registry = Url::parse(address);
        let registry =
            registry.map_err(|error| RemoteError::Wrong(address.to_owned(), error.to_string()))?;
        let name = authority(&registry);
        Ok(Remote {
            upload_http: http.clone(),
            http,
            registry,
            name,
            login,
            ecr: None,
            acr: None,
            tokens: TokenCache::default(),
            breaker: CircuitBreaker::default(),
            listed_tags: ListedTags::default(),
            is_own: true,
            is_for_push: false,
        })
    }

    /// Requests push access for reads too. Quay responds with 401 for a new repository until a
    /// client has done so.
    pub fn for_push(mut self, is_for_push: bool) -> Remote {
        self.is_for_push = is_for_push;
        self
    }

    /// Sets the name that errors use for a registry whose host name is a placeholder.
    pub(crate) fn with_name(mut self, name: &str) -> Remote {
        self.name = name.to_owned();
        self
    }

    /// Also sends the credentials to token servers on these hosts.
    pub(crate) fn with_token_hosts(mut self, hosts: &[String]) -> Remote {
        self.tokens.approved_hosts = hosts.to_vec();
        self
    }

    /// Returns what has happened to the credentials, or `None` if there are none.
    pub(crate) fn login_use(&self) -> Option<LoginUse> {
        match (&self.ecr, &self.login) {
            (Some(_), _) => Some(LoginUse::Sent),
            (None, login) => {
                (login.is_some() || self.acr.is_some()).then(|| self.tokens.login_use())
            }
        }
    }

    /// Returns the failure that currently suspends logins, if any.
    pub(crate) fn login_error(&self) -> Option<RemoteError> {
        self.breaker.suspended_by(Scope::Login)
    }

    /// Authenticates with passwords from `ecr`.
    pub fn with_ecr(mut self, ecr: Ecr) -> Remote {
        self.ecr = Some(ecr);
        self
    }

    /// Authenticates with passwords from `acr`.
    pub(crate) fn with_acr(mut self, acr: Acr) -> Remote {
        self.acr = Some(acr);
        self
    }

    /// Returns the host, with the port unless it is the default.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether this client was created with [`Remote::own`].
    pub fn is_own(&self) -> bool {
        self.is_own
    }

    /// Returns the rate limit quota that the registry last reported, unless it has expired.
    pub fn rate_limit_quota(&self) -> Option<RateLimitQuota> {
        self.breaker.quota()
    }

    /// Returns whether manifest downloads are suspended because of a rate limit.
    pub fn is_limited(&self) -> bool {
        let suspension = self
            .breaker
            .suspended_by(Scope::Requests(RequestKind::Manifest));
        matches!(suspension, Some(RemoteError::Limited(_)))
    }

    /// Returns the error that suspends blob requests, or `None` if they may be sent.
    pub fn suspended_by(&self) -> Option<RemoteError> {
        self.suspension_of(RequestKind::Blob)
    }

    fn suspension_of(&self, kind: RequestKind) -> Option<RemoteError> {
        let scopes = [Scope::Host, Scope::Requests(kind)];
        scopes
            .into_iter()
            .find_map(|scope| self.breaker.suspended_by(scope))
    }

    /// Returns the current outage, rate limit or login failure.
    pub fn last_error(&self) -> Option<RemoteError> {
        self.breaker.last_error()
    }

    /// Sends a request, and tracks whether the registry works and accepts the login.
    pub(super) async fn send(
        &self,
        mut request: RemoteRequest<'_>,
    ) -> Result<Response, RemoteError> {
        request.is_for_push |= self.is_for_push;
        let is_ping = request.path.is_empty();
        let reads_repository = request.is_reading() && !request.repository.is_empty();
        let is_blob = request.kind() == RequestKind::Blob;
        let (name, reason) = match self.exchange(&request).boxed().await {
            Err(RemoteError::Denied(name, reason)) => (name, reason),
            result => {
                match &result {
                    Ok(_) | Err(RemoteError::NotThere(_)) => self.breaker.set_last_error(None),
                    Err(
                        error @ (RemoteError::Away(..)
                        | RemoteError::Tls(..)
                        | RemoteError::InvalidProxy(..)),
                    ) => self.breaker.set_last_error(Some(error.clone())),
                    Err(_) => {}
                }
                return result;
            }
        };
        let login_use = self.tokens.login_use();
        let explained = |reason: String| match login_use.explanation() {
            Some(explanation) => format!("{reason}; {explanation}"),
            None if self.acr.is_some() => format!("{reason}; {ROLE_HINT}"),
            None => reason,
        };
        // Repeated attempts with a wrong password can lock the account.
        let guards_password = login_use == LoginUse::Sent && !self.is_own;
        let checks_login = reads_repository && (!is_blob || guards_password);
        let reason = if checks_login {
            // A hidden repository and an expired login get the same status. Only the latter also
            // fails on `/v2/`.
            let ping = self.exchange(&RemoteRequest::get("", "")).boxed().await;
            match (ping, self.breaker.suspended_by(Scope::Login)) {
                (Err(error), Some(_)) if !matches!(error, RemoteError::Denied(..)) => {
                    return Err(error);
                }
                (Ok(_) | Err(RemoteError::NotThere(_) | RemoteError::Refused(..)), _) => {
                    self.breaker.set_last_error(None);
                    return Err(match is_blob {
                        true => RemoteError::Refused(name, reason),
                        false => RemoteError::Denied(name, explained(reason)),
                    });
                }
                (Err(RemoteError::Denied(_, reason)), _) => reason,
                (Err(error), _) => return Err(error),
            }
        } else {
            reason
        };
        if let Some(ecr) = &self.ecr {
            ecr.renewal.mark_rejected();
        }
        if let Some(acr) = &self.acr {
            acr.renewal.mark_rejected();
        }
        let error = RemoteError::Refused(name, explained(reason));
        if checks_login || is_ping {
            self.breaker.set_last_error(Some(error.clone()));
            if guards_password {
                self.breaker.suspend(Scope::Login, None, &error);
                self.tokens.forget_password();
            }
        }
        Err(error)
    }

    /// Sends a request with one retry and one login. Every authorization failure is `Denied`.
    async fn exchange(&self, request: &RemoteRequest<'_>) -> Result<Response, RemoteError> {
        let (scope, kind) = (request.scope(), request.kind());
        if let Some(error) = self.suspension_of(kind) {
            return Err(error);
        }
        let base = if request.repository.is_empty() && request.path.starts_with('/') {
            ""
        } else {
            "/v2/"
        };
        let url = self.registry.join(&format!("{base}{}", request.path));
        let mut url = url.map_err(|error| self.invalid_response(error.to_string()))?;
        // Renewing first keeps a failure of Entra ID apart from a refusal by the registry.
        let acr_login = self.acr_login().await?;
        let renewal = self.renew_expired_token(&url, &scope, acr_login.as_ref());
        let mut renewed = renewal.boxed().await.inspect(|_| (request.on_progress)());
        // With a token set, no challenge is followed, so the password cannot reach a token server
        // or redirect target.
        let (mut new_token, mut has_retried) = (self.ecr_authorization(&url).await?, false);
        loop {
            let host = url.host_str().unwrap_or_default().to_owned();
            let mut builder = self.http.request(request.method.clone(), url.clone());
            for (name, value) in &request.headers {
                builder = builder.header(name, value);
            }
            if self.is_own && !request.allow_incomplete {
                // Asks the node to serve only images for which it has all content.
                builder = builder.header("roadstead-whole", "true");
            }
            if !request.is_reading() {
                // hyper omits the length of an empty body, which some registries reject with 411.
                builder = builder
                    .header(header::CONTENT_LENGTH, request.body.len())
                    .body(request.body.clone());
            }
            let has_logged_in = new_token.is_some() || renewed.is_some();
            if let Some(token) = new_token
                .clone()
                .or(renewed.take())
                .or_else(|| self.tokens.cached(&host, &scope))
            {
                builder = builder.header(header::AUTHORIZATION, token.expose_secret());
            }
            let response = match redirects::send(builder).await {
                Ok(response)
                    if !has_retried
                        && is_transient(response.status())
                        && self.requested_delay(&response).is_none() =>
                {
                    None
                }
                Ok(response) => Some(response),
                Err(error) if has_retried || error.is_timeout() || error.is_redirect() => {
                    return Err(self.record_failure(error).await);
                }
                Err(_) => None,
            };
            let Some(response) = response else {
                has_retried = true;
                let delay_ms = rand::rng().random_range(100..300);
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                continue;
            };
            let status = response.status();
            if status != StatusCode::TOO_MANY_REQUESTS && status != StatusCode::UNAUTHORIZED {
                self.breaker.record_success(Scope::Requests(kind));
            }
            if has_logged_in && (status.is_success() || status == StatusCode::NOT_FOUND) {
                self.breaker.record_success(Scope::Login);
            }
            self.breaker.record_response(response.headers());
            if status == StatusCode::FORBIDDEN
                || status == StatusCode::UNAUTHORIZED && new_token.is_some()
            {
                let reason = self.reason(response, request.is_reading()).await;
                return Err(RemoteError::Denied(self.name.clone(), reason));
            }
            if status != StatusCode::UNAUTHORIZED {
                return self
                    .check_status(kind, response, request.is_reading())
                    .await;
            }
            // The challenge may come from a redirect target, which needs its own token.
            let was_redirected = response.url().host_str() != url.host_str();
            url = response.url().clone();
            let host = url.host_str().unwrap_or_default();
            if was_redirected && self.tokens.cached(host, &scope).is_some() {
                continue;
            }
            let values = response.headers().get_all(header::WWW_AUTHENTICATE).iter();
            let challenge = Challenge::parse(values.filter_map(|value| value.to_str().ok()));
            let Some(challenge) = challenge else {
                let reason = self.reason(response, request.is_reading()).await;
                return Err(RemoteError::Denied(self.name.clone(), reason));
            };
            if let Some(error) = self.breaker.suspended_by(Scope::Login) {
                return Err(error);
            }
            (request.on_progress)();
            new_token = match self.log_in(&url, challenge, &scope).await {
                Err(RemoteError::Refused(name, reason)) => {
                    // An earlier token for `/v2/` would hide that the password no longer works.
                    self.tokens.invalidate(host, "");
                    return Err(RemoteError::Denied(name, reason));
                }
                token => Some(token?),
            };
            (request.on_progress)();
        }
    }

    /// Returns the `Retry-After` of a server error. A Roadstead node sends one with every 503, and
    /// its callers continue with another node instead.
    fn requested_delay(&self, response: &Response) -> Option<Duration> {
        retry_after(response.headers()).filter(|_| !self.is_own)
    }

    /// Returns a successful response, or converts its status to an error. Records rate limits.
    pub(super) async fn check_status(
        &self,
        kind: RequestKind,
        response: Response,
        is_reading: bool,
    ) -> Result<Response, RemoteError> {
        let name = || self.name.clone();
        let status = response.status();
        match status {
            _ if status.is_success() => Ok(response),
            StatusCode::NOT_FOUND if is_reading => Err(RemoteError::NotThere(name())),
            StatusCode::TOO_MANY_REQUESTS => {
                let error = RemoteError::Limited(name());
                let delay = retry_after(response.headers());
                self.breaker.suspend(Scope::Requests(kind), delay, &error);
                Err(error)
            }
            _ if status.is_server_error() => {
                let status = http_client::describe_status(&response);
                let reason = match self.redirect_host(&response) {
                    Some(host) => format!("it redirects to {host}, which returned {status}"),
                    None => status,
                };
                let error = RemoteError::Away(name(), reason);
                if let Some(delay) = self.requested_delay(&response) {
                    self.breaker
                        .suspend(Scope::Requests(kind), Some(delay), &error);
                }
                Err(error)
            }
            _ => Err(RemoteError::Refused(
                name(),
                self.reason(response, is_reading).await,
            )),
        }
    }

    /// Returns the message in an error response, or its status if it has none.
    async fn reason(&self, response: Response, with_status: bool) -> String {
        let status = http_client::describe_status(&response);
        let host = self.redirect_host(&response);
        let body = self.body(response, MAX_ERROR_BODY_SIZE).await;
        let parsed = serde_json::from_slice(&body.unwrap_or_default()).ok();
        let reason = match parsed
            .and_then(ErrorResponse::reason)
            .map(|reason| self.redact(&reason))
        {
            Some(reason) if with_status => format!("{status}: {reason}"),
            Some(reason) => reason,
            None => status,
        };
        match host {
            Some(host) => format!("it redirects to {host}, which returned {reason}"),
            None => reason,
        }
    }

    /// Returns the host that sent `response`, unless it is the registry.
    fn redirect_host(&self, response: &Response) -> Option<String> {
        (response.url().origin() != self.registry.origin()).then(|| authority(response.url()))
    }

    /// Returns the error for a malformed response.
    pub(super) fn invalid_response(&self, reason: String) -> RemoteError {
        RemoteError::Wrong(self.name.clone(), self.redact(&reason))
    }

    fn redact(&self, text: &str) -> String {
        let secret = self.login.as_ref().map(
            |(Login::Password {
                 password: secret, ..
             }
             | Login::Token(secret))| secret.expose_secret(),
        );
        redact(text, secret.as_slice())
    }

    /// Runs `call` with the request timeout.
    pub(super) async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        self.with_extended_timeout(Duration::ZERO, call).await
    }

    /// Runs `call` with the request timeout plus `extra`.
    pub(super) async fn with_extended_timeout<T>(
        &self,
        extra: Duration,
        call: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        let limit = REQUEST_TIMEOUT + extra;
        match tokio::time::timeout(limit, call).await {
            Ok(result) => result,
            Err(_) => Err(self
                .record_no_response(
                    RequestFailure::Timeout,
                    format!("timed out after {limit:?}"),
                )
                .boxed()
                .await),
        }
    }

    /// Reads a response body of at most `limit` bytes.
    pub(super) async fn body(
        &self,
        response: Response,
        limit: usize,
    ) -> Result<Bytes, RemoteError> {
        match http_client::read_body(response, limit).await {
            Ok(Some(body)) => Ok(body),
            Ok(None) => {
                Err(self.invalid_response(format!("the body is larger than {limit} bytes")))
            }
            Err(error) => Err(self.record_failure(error).boxed().await),
        }
    }

    /// Sends a GET request and reads a body of at most `limit` bytes, within the request timeout.
    pub(super) async fn get_body(
        &self,
        repository: &str,
        path: &str,
        limit: usize,
    ) -> Result<Bytes, RemoteError> {
        let read = async {
            let response = self.send(RemoteRequest::get(repository, path)).await?;
            self.body(response, limit).await
        };
        self.with_timeout(read).await
    }

    /// Checks that the registry responds and accepts the login, ignoring any current backoff.
    /// A password that a cloud issues is renewed first.
    pub async fn test(&self) -> Result<(), RemoteError> {
        self.breaker.reset();
        self.tokens.clear();
        let renewed = match (&self.ecr, &self.acr) {
            (Some(ecr), _) => ecr.renewal.renew(ecr.issue()).boxed().await,
            (_, Some(acr)) => acr.renewal.renew(acr.issue()).boxed().await,
            (None, None) => Ok(()),
        };
        renewed.inspect_err(|error| self.breaker.set_last_error(Some(error.clone())))?;
        self.with_timeout(self.send(RemoteRequest::get("", "")))
            .await
            .map(drop)
    }
}

/// Returns whether `status` indicates a transient failure that is worth one immediate retry.
fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}
