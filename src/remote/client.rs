//! One registry of others, and how it is asked: with a login where it wants one, and again where that may help.

use super::challenge::Challenge;
use super::error::{Refusal, RemoteError};
use super::patience::{Allowance, Asked, Patience};
use super::token::{CATALOG, Login, Tokens};
use bytes::Bytes;
use futures_util::StreamExt;
use rand::RngExt;
use reqwest::header;
use reqwest::{Method, Response, StatusCode, Url, redirect};
use secrecy::ExposeSecret;
use std::time::Duration;

const CONNECT: Duration = Duration::from_secs(5);
/// For all but blobs, with everything that comes before the answer.
const ASK: Duration = Duration::from_secs(20);
/// A connection that moves no byte for so long is given up.
const SILENCE: Duration = Duration::from_secs(15);
const MOST_REDIRECTS: usize = 5;
/// Of an answer that says why something was refused.
const REFUSAL_MAX: usize = 64 << 10;

pub struct Remote {
    http: reqwest::Client,
    /// Without a read timeout, which reqwest counts from the beginning of a request until its answer.
    pub(super) for_uploads: reqwest::Client,
    pub(super) registry: Url,
    /// In messages.
    name: String,
    login: Option<Login>,
    pub(super) tokens: Tokens,
    patience: Patience,
    /// It is one of ours: only images are wanted of which all is there.
    is_own: bool,
}

/// One question.
pub(super) struct Ask<'a> {
    pub method: Method,
    pub repository: &'a str,
    /// After `/v2/`.
    pub path: &'a str,
    pub headers: Vec<(header::HeaderName, String)>,
    pub body: Bytes,
    /// Whoever asks writes next, and relies on the answer.
    pub is_for_push: bool,
    /// Of one of ours: also images of which not all is there.
    pub is_any: bool,
    pub is_for_catalog: bool,
}

impl<'a> Ask<'a> {
    pub fn new(method: Method, repository: &'a str, path: &'a str) -> Ask<'a> {
        Ask {
            method,
            repository,
            path,
            headers: Vec::new(),
            body: Bytes::new(),
            is_for_push: false,
            is_any: false,
            is_for_catalog: path.starts_with("_catalog"),
        }
    }

    pub fn get(repository: &'a str, path: &'a str) -> Ask<'a> {
        Ask::new(Method::GET, repository, path)
    }

    pub fn header(mut self, name: header::HeaderName, value: impl Into<String>) -> Ask<'a> {
        self.headers.push((name, value.into()));
        self
    }

    fn is_reading(&self) -> bool {
        self.method.is_safe()
    }

    /// What a token has to be for.
    pub fn scope(&self) -> String {
        match self.repository {
            "" if self.is_for_catalog => CATALOG.to_owned(),
            "" => String::new(),
            name if self.is_reading() && !self.is_for_push => format!("repository:{name}:pull"),
            name => format!("repository:{name}:pull,push"),
        }
    }
}

pub(super) fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut text = error.to_string();
    let mut source = std::error::Error::source(&error);
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

impl Remote {
    /// `ca`: PEM, trusted besides what the machine trusts; empty: none.
    pub fn new(address: &str, login: Option<Login>, ca: &str) -> Result<Remote, RemoteError> {
        let wrong = |why: String| RemoteError::Wrong(address.to_owned(), why);
        let has_tls = address.starts_with("https:");
        // A login is taken off before another host is asked.
        let follow = move |next: redirect::Attempt| {
            if next.previous().len() > MOST_REDIRECTS {
                return next.error("it redirects without end");
            }
            match has_tls && next.url().scheme() != "https" {
                true => next.error("it redirects to where there is no TLS"),
                false => next.follow(),
            }
        };
        let build = |http: reqwest::ClientBuilder| {
            let mut http = http
                .user_agent(concat!("roadstead/", env!("CARGO_PKG_VERSION")))
                .redirect(redirect::Policy::custom(follow))
                .connect_timeout(CONNECT);
            if !ca.is_empty() {
                let trusted = reqwest::Certificate::from_pem_bundle(ca.as_bytes());
                http = http.tls_certs_merge(trusted.map_err(|error| wrong(cause(error)))?);
            }
            http.build().map_err(|error| wrong(cause(error)))
        };
        let remote = Remote::own(build(reqwest::Client::builder())?, address, login)?;
        Ok(Remote {
            http: build(reqwest::Client::builder().read_timeout(SILENCE))?,
            is_own: false,
            ..remote
        })
    }

    /// A server of ours, by connections that are there already.
    pub fn own(
        http: reqwest::Client,
        address: &str,
        login: Option<Login>,
    ) -> Result<Remote, RemoteError> {
        let registry = Url::parse(address);
        let registry =
            registry.map_err(|error| RemoteError::Wrong(address.to_owned(), error.to_string()))?;
        let host = registry.host_str().unwrap_or_default();
        let name = match registry.port() {
            Some(port) => format!("{host}:{port}"),
            None => host.to_owned(),
        };
        Ok(Remote {
            for_uploads: http.clone(),
            http,
            registry,
            name,
            login,
            tokens: Tokens::default(),
            patience: Patience::default(),
            is_own: true,
        })
    }

    pub fn is_own(&self) -> bool {
        self.is_own
    }

    /// As of its last answer that said so.
    pub fn allowance(&self) -> Option<Allowance> {
        self.patience.allowance()
    }

    /// It answers, and gives nothing more for a while.
    pub fn is_limited(&self) -> bool {
        let rests = self.patience.rests(Asked::ForManifest);
        matches!(rests, Some(RemoteError::Limited(_)))
    }

    /// Why it is asked for nothing now, if so.
    pub fn rests(&self) -> Option<RemoteError> {
        self.patience.rests(Asked::ForBlob)
    }

    /// Why the last question had no answer, if so.
    pub fn trouble(&self) -> Option<RemoteError> {
        self.patience.trouble()
    }

    pub(super) fn did_not_answer(&self, why: String) -> RemoteError {
        let why = RemoteError::Away(self.name.clone(), why);
        self.patience.did_not_answer(&why);
        why
    }

    /// Logs in where that is asked for, at whoever asks.
    pub(super) async fn send(&self, ask: Ask<'_>) -> Result<Response, RemoteError> {
        let scope = ask.scope();
        let what = match ask.path.contains("/blobs/") {
            true => Asked::ForBlob,
            false => Asked::ForManifest,
        };
        if let Some(why) = self.patience.rests(what) {
            return Err(why);
        }
        let url = self.registry.join(&format!("/v2/{}", ask.path));
        let mut url = url.map_err(|error| self.wrong(error.to_string()))?;
        let (mut has_logged_in, mut is_again) = (false, false);
        loop {
            let host = url.host_str().unwrap_or_default().to_owned();
            let mut request = self.http.request(ask.method.clone(), url.clone());
            for (name, value) in &ask.headers {
                request = request.header(name, value);
            }
            if self.is_own && !ask.is_any {
                request = request.header("roadstead-whole", "true");
            }
            if !ask.is_reading() {
                request = request.body(ask.body.clone());
            }
            if let Some(token) = self.tokens.known(&host, &scope) {
                request = request.header(header::AUTHORIZATION, token.expose_secret());
            }
            let answer = match request.send().await {
                Ok(answer) if !is_again && is_passing(answer.status()) => None,
                Ok(answer) => Some(answer),
                Err(error) if is_again || error.is_timeout() || error.is_redirect() => {
                    return Err(self.did_not_answer(cause(error)));
                }
                Err(_) => None,
            };
            let Some(answer) = answer else {
                is_again = true;
                let pause = rand::rng().random_range(100..300);
                tokio::time::sleep(Duration::from_millis(pause)).await;
                continue;
            };
            self.patience.answered(what, answer.headers());
            if answer.status() != StatusCode::UNAUTHORIZED || has_logged_in {
                return self.judge(what, answer, ask.is_reading()).await;
            }
            // Where it redirected to, if so: another host may want a token of its own.
            let is_elsewhere = answer.url().host_str() != url.host_str();
            url = answer.url().clone();
            let host = url.host_str().unwrap_or_default();
            if is_elsewhere && self.tokens.known(host, &scope).is_some() {
                continue;
            }
            has_logged_in = true;
            self.tokens.forget(host, &scope);
            let wanted = answer.headers().get_all(header::WWW_AUTHENTICATE).iter();
            let wanted = Challenge::of(wanted.filter_map(|value| value.to_str().ok()));
            let refused = || RemoteError::Refused(self.name.clone(), "it wants a login".to_owned());
            let between = (&self.registry, &url);
            let challenge = wanted.ok_or_else(refused)?;
            let login = self.login.as_ref();
            let answered = self
                .tokens
                .answer(&self.http, between, challenge, login, &scope);
            answered.await?;
        }
    }

    pub(super) async fn judge(
        &self,
        what: Asked,
        answer: Response,
        is_reading: bool,
    ) -> Result<Response, RemoteError> {
        let name = || self.name.clone();
        let status = answer.status();
        match status {
            _ if status.is_success() => Ok(answer),
            StatusCode::NOT_FOUND if is_reading => Err(RemoteError::NotThere(name())),
            StatusCode::TOO_MANY_REQUESTS => {
                let why = RemoteError::Limited(name());
                self.patience.is_asked_for(what, answer.headers(), &why);
                Err(why)
            }
            _ if status.is_server_error() => Err(RemoteError::Away(name(), status.to_string())),
            _ if is_reading => Err(RemoteError::Refused(name(), status.to_string())),
            // Whoever writes has to know what to change.
            _ => {
                let body = self.body(answer, REFUSAL_MAX).await.unwrap_or_default();
                let refusal = serde_json::from_slice::<Refusal>(&body).ok();
                let reason = refusal.and_then(Refusal::reason);
                let why = reason.unwrap_or_else(|| status.to_string());
                Err(RemoteError::Refused(name(), why))
            }
        }
    }

    pub(super) fn wrong(&self, why: String) -> RemoteError {
        RemoteError::Wrong(self.name.clone(), why)
    }

    pub(super) async fn within<T>(
        &self,
        call: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        self.within_more(Duration::ZERO, call).await
    }

    pub(super) async fn within_more<T>(
        &self,
        more: Duration,
        call: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        let limit = ASK + more;
        let answer = tokio::time::timeout(limit, call).await;
        answer.unwrap_or_else(|_| Err(self.did_not_answer(format!("no answer within {limit:?}"))))
    }

    pub(super) async fn body(&self, answer: Response, most: usize) -> Result<Bytes, RemoteError> {
        let mut body = Vec::new();
        let mut pieces = answer.bytes_stream();
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|error| self.did_not_answer(cause(error)))?;
            if body.len() + piece.len() > most {
                return Err(self.wrong(format!("more than {most} bytes")));
            }
            body.extend_from_slice(&piece);
        }
        Ok(body.into())
    }

    /// Quay asks nobody to log in for its catalog, and shows a stranger only what is public.
    pub(super) async fn log_in_for_catalog(&self) -> Result<(), RemoteError> {
        if self.login.is_none() {
            return Ok(());
        }
        // One that ends between this and the page would go unnoticed.
        self.tokens
            .forget(self.registry.host_str().unwrap_or_default(), CATALOG);
        let mut ask = Ask::get("", "");
        ask.is_for_catalog = true;
        match self.within(self.send(ask)).await {
            Ok(_) | Err(RemoteError::NotThere(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Does it answer, and take the login? Asked anew, whatever it said before.
    pub async fn test(&self) -> Result<(), RemoteError> {
        self.patience.ends();
        self.within(self.send(Ask::get("", ""))).await.map(drop)
    }
}

/// Worth another try at once.
fn is_passing(status: StatusCode) -> bool {
    [
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ]
    .contains(&status)
}
