//! Obtains and caches the authorization tokens for one remote registry.
//!
//! Credentials are sent only to token servers in the registry's own domain or on an approved host,
//! and only over TLS if the registry uses TLS.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use reqwest::{RequestBuilder, StatusCode, Url};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::net::remote::challenge::{Challenge, merge_scopes};
use crate::net::remote::circuit_breaker::retry_after;
use crate::net::remote::error::{RemoteError, describe_failure};
use crate::net::remote::redirects;
use crate::util::cache::Cache;
use crate::util::http_client::{describe_status, read_body};
use crate::util::locks::Locked;
use crate::util::proxy::authority;
use crate::util::request_failure::RequestFailure;

/// Token lifetime to assume if the token server does not state one.
const DEFAULT_LIFETIME_SECS: u64 = 60;
/// Tokens are treated as expired this much earlier, so that none expires in transit.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_CACHED_TOKENS: usize = 10_000;
/// The token scope for listing repositories.
pub(super) const CATALOG_SCOPE: &str = "registry:catalog:*";

/// Credentials for a remote registry.
#[derive(Clone)]
pub enum Login {
    /// With an empty `user`, the password is an identity token, as stored by `docker login`.
    Password {
        user: String,
        password: SecretString,
    },
    /// A bearer token, which is sent unchanged.
    Token(SecretString),
}

#[derive(Clone)]
struct Token {
    header: SecretString,
    expires_at: Instant,
    challenge: Challenge,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

/// What has happened to the credentials since the tokens were last cleared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum LoginUse {
    /// The registry has not requested them.
    #[default]
    Unused,
    Sent,
    /// They were not sent, because the registry's token server is this host in another domain.
    Withheld(String),
}

impl LoginUse {
    /// Explains why the credentials were not sent, if they were withheld.
    pub fn explanation(&self) -> Option<String> {
        let LoginUse::Withheld(host) = self else {
            return None;
        };
        Some(format!(
            "the credentials were not sent, because its token server {host} is in another domain; \
             if you trust that host, approve it with `--token-host {host}`"
        ))
    }
}

/// A failed login.
#[derive(Clone, Debug)]
pub struct LoginError {
    pub error: RemoteError,
    /// Whether the token server as a whole is unreachable or has requested a backoff.
    pub needs_backoff: bool,
    pub retry_after: Option<Duration>,
}

impl From<RemoteError> for LoginError {
    fn from(error: RemoteError) -> LoginError {
        LoginError {
            error,
            needs_backoff: false,
            retry_after: None,
        }
    }
}

/// The result of a login, for all requests that wait for it.
type SharedLogin = OnceCell<Result<SecretString, LoginError>>;

/// A login in flight, with the host, the scope and the challenge that it responds to.
type RunningLogin = ((String, String, Challenge), Weak<SharedLogin>);

/// The tokens of one registry.
#[derive(Default)]
pub struct TokenCache {
    /// Keyed by host and scope (such as `repository:library/nginx:pull`).
    tokens: Cache<(String, String), Token, MAX_CACHED_TOKENS>,
    running: Mutex<Vec<RunningLogin>>,
    login_use: Mutex<LoginUse>,
    /// The token servers in other domains that may receive the credentials, as `HOST[:PORT]`.
    pub approved_hosts: Vec<String>,
}

/// Returns whether two URLs have the same host or registrable domain. The public suffix list keeps
/// different customers of one cloud domain apart.
fn is_same_owner(one: &Url, other: &Url) -> bool {
    let (Some(one), Some(other)) = (one.host_str(), other.host_str()) else {
        return false;
    };
    let is_same_domain = || {
        let domain = psl::domain_str(one)?;
        // An IP address has no registrable domain.
        let is_name = one.bytes().any(|b| b.is_ascii_alphabetic());
        (is_name && psl::domain_str(other)? == domain).then_some(())
    };
    one == other || is_same_domain().is_some()
}

/// Builds the request for a token from the token server at `realm`.
fn token_request(
    http: &reqwest::Client,
    realm: &Url,
    service: Option<&str>,
    scope: &str,
    login: Option<&Login>,
) -> RequestBuilder {
    let mut fields = vec![("scope", scope), ("service", service.unwrap_or_default())];
    fields.retain(|(_, value)| !value.is_empty());
    if let Some(Login::Password { user, password }) = login
        && user.is_empty()
    {
        fields.extend([
            ("grant_type", "refresh_token"),
            ("client_id", "roadstead"),
            ("refresh_token", password.expose_secret()),
        ]);
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        // reqwest cannot resend a wrapped body, so a 307 or 308 redirect does not get the token.
        return http
            .post(realm.clone())
            .header("content-type", "application/x-www-form-urlencoded")
            .body(reqwest::Body::wrap(form));
    }
    // A form has one field for all scopes, whereas a query repeats the parameter.
    fields.retain(|(name, _)| *name != "scope");
    fields.extend(scope.split_whitespace().map(|scope| ("scope", scope)));
    let builder = http.get(realm.clone()).query(&fields);
    match login.and_then(Login::basic) {
        Some(login) => builder.header("authorization", login.expose_secret()),
        None => builder,
    }
}

impl TokenCache {
    /// Returns the cached `Authorization` header for `host` and `scope`, unless it has expired.
    pub fn cached(&self, host: &str, scope: &str) -> Option<SecretString> {
        let token = self.tokens.get(&(host.to_owned(), scope.to_owned()))?;
        (token.expires_at > Instant::now()).then_some(token.header)
    }

    /// Returns the challenge with which a token can be renewed, even after it has expired.
    pub fn challenge(&self, host: &str, scope: &str) -> Option<Challenge> {
        let token = self.tokens.get(&(host.to_owned(), scope.to_owned()))?;
        Some(token.challenge)
    }

    /// Responds to a challenge from the URL `challenger`. Caches and returns the `Authorization`
    /// header for the retry. Concurrent calls with the same challenge and scope share one login.
    pub async fn authenticate(
        &self,
        http: &reqwest::Client,
        urls @ (_, challenger): (&Url, &Url),
        challenge: Challenge,
        login: Option<&Login>,
        scope: &str,
    ) -> Result<SecretString, LoginError> {
        let host = challenger.host_str().unwrap_or_default().to_owned();
        let shared = self.join_login((host, scope.to_owned(), challenge.clone()));
        // If the request that logs in is canceled, one of the others takes over.
        let log_in = || Box::pin(self.log_in(http, urls, challenge, login, scope));
        shared.get_or_init(log_in).await.clone()
    }

    /// Returns the running login for `key`, or registers a new one.
    fn join_login(&self, key: (String, String, Challenge)) -> Arc<SharedLogin> {
        let mut running = self.running.locked();
        running.retain(|(_, login)| login.upgrade().is_some_and(|it| !it.initialized()));
        let found = running.iter().find(|(other, _)| *other == key);
        found
            .and_then(|(_, login)| login.upgrade())
            .unwrap_or_else(|| {
                let login = Arc::default();
                running.push((key, Arc::downgrade(&login)));
                login
            })
    }

    async fn log_in(
        &self,
        http: &reqwest::Client,
        (registry, challenger): (&Url, &Url),
        challenge: Challenge,
        login: Option<&Login>,
        scope: &str,
    ) -> Result<SecretString, LoginError> {
        let host = challenger.host_str().unwrap_or_default().to_owned();
        let registry_host = registry.host_str().unwrap_or_default().to_owned();
        let refused = |reason: &str| {
            LoginError::from(RemoteError::Refused(
                registry_host.clone(),
                reason.to_owned(),
            ))
        };
        if let Some(Login::Token(token)) = login
            && is_same_owner(registry, challenger)
        {
            let header = format!("Bearer {}", token.expose_secret()).into();
            *self.login_use.locked() = LoginUse::Sent;
            return Ok(self.store((host, scope), challenge, header, Duration::from_secs(3600)));
        }
        let (header, lifetime) = match &challenge {
            Challenge::Basic => {
                let login = login.filter(|_| is_same_owner(registry, challenger));
                let header = login.and_then(Login::basic);
                let header = header.ok_or_else(|| refused("authentication is required"))?;
                *self.login_use.locked() = LoginUse::Sent;
                (header, Duration::from_secs(3600))
            }
            Challenge::Bearer {
                realm,
                service,
                scope: challenged,
            } => {
                let realm =
                    Url::parse(realm).map_err(|_| refused("its token server URL is invalid"))?;
                if registry.scheme() == "https" && realm.scheme() != "https" {
                    return Err(refused("its token server does not use TLS"));
                }
                // The token goes to the challenging host, which may be a redirect target.
                let has_login = login.is_some();
                let login = login.filter(|_| is_same_owner(registry, challenger));
                let login = login.filter(|_| self.may_send_login(registry, &realm));
                // An anonymous token would list only the public repositories.
                if scope == CATALOG_SCOPE && has_login && login.is_none() {
                    return Err(refused("the catalog cannot be listed without a login"));
                }
                let (service, scopes) = (service.as_deref(), merge_scopes(scope, challenged));
                let request_token =
                    |scope| redirects::send(token_request(http, &realm, service, scope, login));
                let server = authority(&realm);
                let unavailable = |error: reqwest::Error| {
                    let cause = RequestFailure::of(&error);
                    let failure = describe_failure(error, &realm);
                    let reason = format!("request to token server {server} failed: {failure}");
                    LoginError {
                        needs_backoff: true,
                        ..RemoteError::no_response(registry_host.clone(), cause, reason).into()
                    }
                };
                let mut response = request_token(&scopes).await.map_err(unavailable)?;
                // Quay rejects the catalog scope, and filters its catalog by user instead.
                if scope == CATALOG_SCOPE && response.status() == StatusCode::BAD_REQUEST {
                    response = request_token("").await.map_err(unavailable)?;
                }
                let status = response.status();
                let retry_after = retry_after(response.headers());
                let is_limited = status == StatusCode::TOO_MANY_REQUESTS;
                if status.is_server_error() || is_limited {
                    let status = describe_status(&response);
                    let reason = format!("token server {server} returned {status}");
                    return Err(LoginError {
                        error: RemoteError::Away(registry_host, reason),
                        needs_backoff: is_limited || retry_after.is_some(),
                        retry_after,
                    });
                }
                if !status.is_success() {
                    let status = describe_status(&response);
                    return Err(refused(&format!("token server {server} returned {status}")));
                }
                let body = read_body(response, MAX_RESPONSE_BYTES).await;
                let body = body.map_err(unavailable)?;
                let invalid = |cause: &str| LoginError {
                    needs_backoff: true,
                    ..RemoteError::Away(
                        registry_host.clone(),
                        format!("the response of token server {server} is {cause}"),
                    )
                    .into()
                };
                let body = body.ok_or_else(|| invalid("too large"))?;
                let response: TokenResponse =
                    serde_json::from_slice(&body).map_err(|_| invalid("not valid JSON"))?;
                let token = response.token.or(response.access_token);
                let token = token.ok_or_else(|| refused("its token server returned no token"))?;
                let header = format!("Bearer {token}").into();
                let seconds = response.expires_in.filter(|seconds| *seconds > 0);
                let seconds = seconds.unwrap_or(DEFAULT_LIFETIME_SECS).min(24 * 3600);
                (header, Duration::from_secs(seconds))
            }
        };
        Ok(self.store((host, scope), challenge, header, lifetime))
    }

    /// Decides whether the token server at `realm` gets the credentials, and records the decision.
    fn may_send_login(&self, registry: &Url, realm: &Url) -> bool {
        let host = realm.host_str().unwrap_or_default();
        let with_port = format!(
            "{host}:{}",
            realm.port_or_known_default().unwrap_or_default()
        );
        let is_approved =
            |it: &String| it.eq_ignore_ascii_case(host) || it.eq_ignore_ascii_case(&with_port);
        let is_trusted =
            is_same_owner(registry, realm) || self.approved_hosts.iter().any(is_approved);
        *self.login_use.locked() = match is_trusted {
            true => LoginUse::Sent,
            false => LoginUse::Withheld(authority(realm)),
        };
        is_trusted
    }

    pub(crate) fn login_use(&self) -> LoginUse {
        self.login_use.locked().clone()
    }

    /// Forces a new login for every scope.
    pub fn clear(&self) {
        self.tokens.clear();
        *self.login_use.locked() = LoginUse::Unused;
    }

    /// Stops sending the password with requests, after the registry has rejected it.
    pub fn forget_password(&self) {
        self.tokens
            .retain(|_, token| !matches!(token.challenge, Challenge::Basic));
    }

    /// Caches and returns `header`.
    fn store(
        &self,
        (host, scope): (String, &str),
        challenge: Challenge,
        header: SecretString,
        lifetime: Duration,
    ) -> SecretString {
        let token = Token {
            header: header.clone(),
            expires_at: Instant::now() + lifetime.saturating_sub(EXPIRY_MARGIN),
            challenge,
        };
        self.tokens.insert((host, scope.to_owned()), token);
        header
    }

    /// Forces a new login for this scope.
    pub fn invalidate(&self, host: &str, scope: &str) {
        self.tokens.remove(&(host.to_owned(), scope.to_owned()));
    }
}

impl Login {
    /// Returns the `Authorization` header for Basic authentication, or `None` for a bearer token.
    fn basic(&self) -> Option<SecretString> {
        use base64::Engine;
        let Login::Password { user, password } = self else {
            return None;
        };
        let pair = format!("{user}:{}", password.expose_secret());
        let pair = base64::engine::general_purpose::STANDARD.encode(pair);
        Some(format!("Basic {pair}").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::remote::tests::serve;

    #[tokio::test]
    async fn a_foreign_redirect_target_gets_only_an_anonymous_token() {
        let issue = async |headers: http::HeaderMap| {
            let has_login = headers.contains_key("authorization");
            let token = if has_login { "private" } else { "anonymous" };
            axum::Json(serde_json::json!({"token": token}))
        };
        let registry = serve(axum::Router::new().fallback(issue)).await;
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let login = Login::Password {
            user: "ann".to_owned(),
            password: "secret".into(),
        };
        for (challenger, expected) in [
            (registry.as_str(), "Bearer private"),
            ("http://localhost/", "Bearer anonymous"),
        ] {
            let challenge = Challenge::Bearer {
                realm: registry.clone(),
                service: None,
                scope: String::new(),
            };
            let url = |text: &str| Url::parse(text).unwrap();
            let hosts = (&url(&registry), &url(challenger));
            let tokens = TokenCache::default();
            let header = tokens
                .authenticate(&http, hosts, challenge, Some(&login), "")
                .await;
            assert_eq!(header.unwrap().expose_secret(), expected);
        }
    }

    #[tokio::test]
    async fn an_oversized_response_is_rejected() {
        let token = "t".repeat(MAX_RESPONSE_BYTES);
        let issue = async move || axum::Json(serde_json::json!({"token": token}));
        let realm = serve(axum::Router::new().fallback(issue)).await;
        let url = Url::parse(&realm).unwrap();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let challenge = Challenge::Bearer {
            realm,
            service: None,
            scope: String::new(),
        };
        let tokens = TokenCache::default();
        let header = tokens.authenticate(&http, (&url, &url), challenge, None, "");
        let error = header.await.unwrap_err().error.to_string();
        assert!(error.contains("too large"), "{error}");
    }

    #[tokio::test]
    async fn requests_the_scope_of_the_challenge_too() {
        let echo = async |uri: http::Uri| {
            let query = form_urlencoded::parse(uri.query().unwrap().as_bytes());
            let scopes = Vec::from_iter(query.map(|(_, scope)| scope.into_owned()));
            axum::Json(serde_json::json!({"token": scopes.join(" ")}))
        };
        let registry = serve(axum::Router::new().fallback(echo)).await;
        let (url, http) = (
            Url::parse(&registry).unwrap(),
            reqwest::Client::builder().no_proxy().build().unwrap(),
        );
        let own = "repository:app:pull,push";
        for (challenged, added) in [
            ("repository:app:metadata_read", true),
            ("repository:app:push,pull", false),
        ] {
            let header = format!("Bearer realm=\"{registry}\",scope=\"{challenged}\"");
            let (challenge, tokens) = (
                Challenge::parse([header.as_str()].into_iter()).unwrap(),
                TokenCache::default(),
            );
            let token = tokens
                .authenticate(&http, (&url, &url), challenge, None, own)
                .await
                .unwrap();
            let expected = if added {
                format!("Bearer {own} {challenged}")
            } else {
                format!("Bearer {own}")
            };
            assert_eq!(token.expose_secret(), expected);
        }
    }

    #[tokio::test]
    async fn an_identity_token_is_not_sent_to_a_redirect_target() {
        let redirect = async |headers: http::HeaderMap, form: String| {
            assert_eq!(headers["content-length"], form.len().to_string());
            assert!(form.ends_with("&refresh_token=a%2Bb"), "{form}");
            axum::response::Redirect::temporary("/elsewhere")
        };
        let routes = axum::Router::new().route("/token", axum::routing::post(redirect));
        let realm = Url::parse(&format!("{}/token", serve(routes).await)).unwrap();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let login = Login::Password {
            user: String::new(),
            password: "a+b".into(),
        };
        let response = token_request(&http, &realm, None, "", Some(&login))
            .send()
            .await;
        assert_eq!(response.unwrap().status(), StatusCode::TEMPORARY_REDIRECT);
    }

    #[test]
    fn same_owner_requires_same_registrable_domain() {
        let is_same = |one: &str, other: &str| {
            let url = |host: &str| Url::parse(&format!("https://{host}/")).unwrap();
            is_same_owner(&url(one), &url(other))
        };
        for (one, other) in [
            ("registry-1.docker.io", "auth.docker.io"),
            ("a.example.co.uk", "b.example.co.uk"),
            ("127.0.0.1", "127.0.0.1"),
            ("localhost", "localhost"),
        ] {
            assert!(is_same(one, other), "{one} {other}");
        }
        for (one, other) in [
            ("registry.example.com", "auth.example.net"),
            ("one.co.uk", "other.co.uk"),
            ("one.github.io", "other.github.io"),
            ("10.0.0.1", "10.1.0.1"),
            ("127.0.0.1", "localhost"),
        ] {
            assert!(!is_same(one, other), "{one} {other}");
        }
    }
}
