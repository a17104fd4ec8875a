//! Fetches and caches the discovery documents and signing keys of OpenID Connect issuers (CI
//! systems and identity providers).
//!
//! Only issuers that an admin has configured are contacted. Requests use HTTPS unless the issuer is
//! on localhost and do not follow redirects. The cache limits how often a login triggers a fetch.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jsonwebtoken::jwk::JwkSet;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Deserialize;
use tokio::time::Instant;

use crate::auth::error::Denied;
use crate::util::http_client;
use crate::util::locks::Locked;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an issuer's endpoints and keys are cached.
const CACHE_TTL: Duration = Duration::from_secs(3600);
/// The minimum time between fetches after a failure, or for a token with an unknown key.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The response size limit, which also bounds the list of a user's groups.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// An issuer's discovery document. Missing endpoints are empty; CI systems usually have none.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Endpoints {
    issuer: String,
    jwks_uri: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub device_authorization_endpoint: String,
    pub userinfo_endpoint: String,
    pub token_endpoint_auth_methods_supported: Vec<String>,
}

/// The endpoints and signing keys of an issuer.
#[derive(Default)]
pub struct Issuer {
    pub endpoints: Endpoints,
    pub keys: JwkSet,
    /// Whether this node has offered `keys` to the replicated state.
    pub(super) is_shared: AtomicBool,
}

struct CacheEntry {
    issuer: Arc<Issuer>,
    fetched_at: Instant,
    /// Whether the latest request failed. `issuer` is then stale or empty.
    has_failed: bool,
}

impl CacheEntry {
    fn new(issuer: Arc<Issuer>) -> CacheEntry {
        CacheEntry {
            issuer,
            fetched_at: Instant::now(),
            has_failed: false,
        }
    }

    /// Returns whether to use this entry without another request, for a token signed by `kid`.
    fn is_fresh(&self, kid: Option<&str>) -> bool {
        let keys = &self.issuer.keys;
        let has_key = kid.map_or(!keys.keys.is_empty(), |kid| keys.find(kid).is_some());
        match has_key {
            // The loops that watch issuers and providers repeat a failed fetch.
            true => self.has_failed || self.fetched_at.elapsed() < CACHE_TTL,
            false => self.fetched_at.elapsed() < RETRY_INTERVAL,
        }
    }

    /// Returns the cached issuer, or a retryable error if it has no keys.
    fn issuer(&self) -> Result<Arc<Issuer>, Denied> {
        if self.issuer.keys.keys.is_empty() {
            Err(Denied::NotYet(
                "the signing keys of the token's issuer are unavailable; try again in a minute",
            ))
        } else {
            Ok(self.issuer.clone())
        }
    }
}

/// The cache of one issuer.
#[derive(Default)]
struct Slot {
    entry: Mutex<Option<CacheEntry>>,
    /// Held during a fetch, so that the requests that need its result share it.
    fetch: tokio::sync::Mutex<()>,
}

impl Slot {
    /// Returns the cached result, unless a token signed by `kid` needs a fetch.
    fn fresh(&self, kid: Option<&str>) -> Option<Result<Arc<Issuer>, Denied>> {
        let entry = self.entry.locked();
        let entry = entry.as_ref().filter(|entry| entry.is_fresh(kid));
        entry.map(CacheEntry::issuer)
    }
}

/// The HTTP client and cache for all issuers. Each issuer has its own lock, so an outage of one
/// does not delay logins with another.
pub struct Issuers {
    /// `None` if the system has no trusted CA certificates.
    http: Option<reqwest::Client>,
    cache: Mutex<HashMap<String, Arc<Slot>>>,
}

/// Returns whether `url` may be requested on behalf of `issuer`. HTTPS is required, except for the
/// local URLs of a local issuer. A remote issuer may not direct requests to localhost.
fn is_allowed_url(url: &str, issuer: &str) -> bool {
    match (is_local(issuer), is_local(url)) {
        (true, true) => true,
        (_, is_local) => !is_local && is_https_without_username(url),
    }
}

fn is_local(url: &str) -> bool {
    reqwest::Url::parse(url)
        .is_ok_and(|url| matches!(url.host_str(), Some("127.0.0.1" | "localhost" | "[::1]")))
}

fn is_https_without_username(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| url.username().is_empty() && url.scheme() == "https")
}

/// An issuer's HTTP response. Error responses keep their body, which contains the reason.
pub struct IssuerResponse {
    pub status: StatusCode,
    pub body: Vec<u8>,
}

impl Issuers {
    pub fn new() -> Issuers {
        Issuers {
            http: http_client::client("", REQUEST_TIMEOUT).ok(),
            cache: Mutex::default(),
        }
    }

    fn slot(&self, issuer: &str) -> Arc<Slot> {
        let mut cache = self.cache.locked();
        cache.entry(issuer.to_owned()).or_default().clone()
    }

    /// Returns a client that trusts the PEM certificates in `ca`, or the system roots if it is
    /// empty.
    fn client_for(&self, ca: &str) -> Result<reqwest::Client, String> {
        if ca.is_empty() {
            return self
                .http
                .clone()
                .ok_or("this machine has no trusted CA certificates".to_owned());
        }
        http_client::client(ca, REQUEST_TIMEOUT)
    }

    /// Sends a request to one of `issuer`'s endpoints. `prepare` adds the headers and body. An
    /// error status is returned as `Ok`.
    pub async fn call(
        &self,
        issuer: &str,
        ca: &str,
        (method, url): (Method, &str),
        prepare: impl FnOnce(RequestBuilder) -> RequestBuilder,
    ) -> Result<IssuerResponse, String> {
        if !is_allowed_url(url, issuer) {
            return Err(format!("{url} is not an https URL"));
        }
        let request = prepare(self.client_for(ca)?.request(method, url));
        let response = request.send().await.map_err(http_client::describe_error)?;
        let status = response.status();
        let body = http_client::read_body(response, MAX_RESPONSE_BYTES)
            .await
            .map_err(http_client::describe_error)?
            .ok_or_else(|| format!("the response from {url} is too large"))?
            .into();
        Ok(IssuerResponse { status, body })
    }

    async fn get(&self, url: &str, issuer: &str, ca: &str) -> Result<Vec<u8>, String> {
        let response = self.call(issuer, ca, (Method::GET, url), |request| request);
        let response = response.await?;
        if response.status.is_success() {
            Ok(response.body)
        } else {
            Err(format!("{url} returned {}", response.status))
        }
    }

    /// Fetches the issuer's discovery document and signing keys.
    async fn discover(&self, issuer: &str, ca: &str) -> Result<Issuer, String> {
        let discovery_url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let endpoints: Endpoints =
            serde_json::from_slice(&self.get(&discovery_url, issuer, ca).await?)
                .map_err(|error| format!("{discovery_url}: {error}"))?;
        if endpoints.issuer != issuer {
            return Err(format!(
                "{discovery_url} reports a different issuer: {:?}",
                endpoints.issuer
            ));
        }
        let keys = self.get(&endpoints.jwks_uri, issuer, ca).await?;
        let keys = serde_json::from_slice(&keys);
        let keys = keys.map_err(|error| format!("{}: {error}", endpoints.jwks_uri))?;
        Ok(Issuer {
            endpoints,
            keys,
            ..Issuer::default()
        })
    }

    /// Fetches the issuer even if it is cached, and updates the cache on success.
    pub async fn refresh(&self, issuer: &str, ca: &str) -> Result<Arc<Issuer>, String> {
        let found = Arc::new(self.discover(issuer, ca).await?);
        *self.slot(issuer).entry.locked() = Some(CacheEntry::new(found.clone()));
        Ok(found)
    }

    /// Returns the issuer's endpoints and keys. Fetches them if the cache entry is stale or lacks
    /// the key `kid`. If the fetch fails, the stale entry is used.
    pub async fn get_or_discover(
        &self,
        issuer: &str,
        ca: &str,
        kid: Option<&str>,
    ) -> Result<Arc<Issuer>, Denied> {
        let slot = self.slot(issuer);
        if let Some(cached) = slot.fresh(kid) {
            return cached;
        }
        let _fetch = slot.fetch.lock().await;
        if let Some(cached) = slot.fresh(kid) {
            return cached;
        }
        let discovered = self.discover(issuer, ca).await;
        let mut entry = slot.entry.locked();
        match discovered {
            Ok(found) => entry.insert(CacheEntry::new(Arc::new(found))).issuer(),
            Err(error) => {
                tracing::warn!(
                    issuer,
                    error,
                    "failed to fetch the signing keys of a token issuer"
                );
                // Failures are cached too, so that an outage does not delay every request.
                let entry = entry.get_or_insert_with(|| CacheEntry::new(Arc::default()));
                entry.fetched_at = Instant::now();
                entry.has_failed = true;
                entry.issuer()
            }
        }
    }

    /// Returns the issuers that this node has contacted, in order.
    pub(super) fn contacted(&self) -> BTreeSet<String> {
        self.cache.locked().keys().cloned().collect()
    }

    /// Returns whether the latest request for the keys of `issuer` failed.
    pub(super) fn is_unreachable(&self, issuer: &str) -> bool {
        let slot = self.slot(issuer);
        let entry = slot.entry.locked();
        entry.as_ref().is_some_and(|entry| entry.has_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_https_and_keeps_remote_issuers_off_localhost() {
        let remote = "https://ci.example";
        let local = "http://127.0.0.1:9";
        for (url, issuer) in [
            ("https://ci.example/x", remote),
            ("https://keys.example/x", remote),
            ("http://127.0.0.1:9/x", local),
            ("http://localhost/x", local),
            ("https://keys.example/x", local),
        ] {
            assert!(is_allowed_url(url, issuer), "{url} {issuer}");
        }
        for (url, issuer) in [
            ("http://ci.example/", remote),
            ("http://127.0.0.1:9/x", remote),
            ("https://127.0.0.1:9/x", remote),
            ("https://[::1]/x", remote),
            ("file:///etc/passwd", remote),
            ("https://user@ci.example/", remote),
            ("http://169.254.169.254/", local),
            ("x", remote),
        ] {
            assert!(!is_allowed_url(url, issuer), "{url} {issuer}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_failed_discovery_after_a_minute() {
        // This issuer fails without a network request.
        let (issuers, issuer) = (Issuers::new(), "not a URL");
        let mut requests = Vec::new();
        for _ in 0..3 {
            assert!(issuers.get_or_discover(issuer, "", None).await.is_err());
            let slot = issuers.slot(issuer);
            requests.push(slot.entry.locked().as_ref().unwrap().fetched_at);
            tokio::time::advance(RETRY_INTERVAL / 2).await;
        }
        assert_eq!(requests[1], requests[0]);
        assert_eq!(requests[2], requests[0] + RETRY_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_known_key_does_not_wait_for_a_fetch() {
        use futures_util::FutureExt;

        let (issuers, issuer) = (Issuers::new(), "not a URL");
        let keys = r#"{"keys": [{"kty": "RSA", "kid": "known", "n": "AQAB", "e": "AQAB"}]}"#;
        let found = Issuer {
            keys: serde_json::from_str(keys).unwrap(),
            ..Issuer::default()
        };
        let slot = issuers.slot(issuer);
        *slot.entry.locked() = Some(CacheEntry::new(Arc::new(found)));
        let get = || issuers.get_or_discover(issuer, "", Some("known"));
        let is_immediate = || get().now_or_never().is_some_and(|result| result.is_ok());

        let fetch = slot.fetch.lock().await;
        assert!(is_immediate());
        tokio::time::advance(CACHE_TTL).await;
        assert!(!is_immediate(), "expired keys are fetched first");
        drop(fetch);

        assert!(get().await.is_ok() && issuers.is_unreachable(issuer));
        tokio::time::advance(RETRY_INTERVAL).await;
        let _fetch = slot.fetch.lock().await;
        assert!(is_immediate(), "an outage is retried in the background");
    }

    #[tokio::test]
    async fn oversized_responses_are_rejected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let routes = axum::Router::new().fallback(async || " ".repeat(MAX_RESPONSE_BYTES + 1));
        crate::util::tasks::Tasks::new()
            .spawn(async { axum::serve(listener, routes).await.unwrap() });
        let issuers = Issuers {
            http: reqwest::Client::builder().no_proxy().build().ok(),
            cache: Mutex::default(),
        };
        let error = issuers.refresh(&issuer, "").await.err().unwrap();
        assert!(error.contains("too large"), "{error}");
    }
}
