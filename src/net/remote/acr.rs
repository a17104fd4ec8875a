//! Obtains passwords for Azure Container Registry (ACR) with the Pod's Azure workload identity.
//!
//! Entra ID exchanges the Pod's federated token for an access token, and the registry exchanges that
//! for a refresh token, which serves as the password. Neither request follows a redirect, and no
//! metadata service is asked. Errors reach registry clients, so details that can name tenants,
//! identities or files are only logged.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use reqwest::Url;
use serde_json::Value;
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::net::remote::renewal::{self, Issued, Renewal};
use crate::net::remote::token::Login;
use crate::util::clock::wall_ms;
use crate::util::http_client::{self, SystemRoots};
use crate::util::proxy::authority;
use crate::util::remote_text::redact;

const DEFAULT_AUTHORITY: &str = "https://login.microsoftonline.com";
/// Only registries accept a token with this scope, unlike one for Azure Resource Manager.
const SCOPE: &str = "https://containerregistry.azure.net/.default";
const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
/// The user name with which ACR accepts a refresh token as the password.
const USER: &str = "00000000-0000-0000-0000-000000000000";
/// The documented lifetime of a refresh token.
const MAX_LIFETIME: Duration = Duration::from_secs(3 * 3600);
/// Explains a refusal by the registry.
pub(super) const ROLE_HINT: &str = "the node's Azure identity needs the role AcrPull on the \
    registry, or Container Registry Repository Reader if the registry has repository permissions";

/// The identity that the workload identity webhook of AKS gives a Pod.
struct Identity {
    token_url: Url,
    tenant: String,
    client_id: String,
    token_file: PathBuf,
}

impl Identity {
    /// Returns the name of Entra ID for error messages.
    fn api_name(&self) -> String {
        format!("Entra ID at {}", authority(&self.token_url))
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Identity, String> {
        let required = |name: &str| {
            variable(name).filter(|it| !it.is_empty()).ok_or(format!(
                "{name} is not set; give the region's Pods the label azure.workload.identity/use, and \
                 their service account the annotation azure.workload.identity/client-id"
            ))
        };
        let (client_id, tenant) = (required("AZURE_CLIENT_ID")?, required("AZURE_TENANT_ID")?);
        let authority = required("AZURE_AUTHORITY_HOST").unwrap_or(DEFAULT_AUTHORITY.to_owned());
        let token_url = format!(
            "{}/{tenant}/oauth2/v2.0/token",
            authority.trim_end_matches('/')
        );
        let token_url = Url::parse(&token_url)
            .ok()
            .filter(|url| url.scheme() == "https");
        Ok(Identity {
            token_url: token_url.ok_or("AZURE_AUTHORITY_HOST is not an https URL")?,
            tenant,
            client_id,
            token_file: required("AZURE_FEDERATED_TOKEN_FILE")?.into(),
        })
    }
}

/// A source of passwords for one registry.
pub(crate) struct Acr {
    exchanges: Arc<Exchanges>,
    pub(super) renewal: Renewal,
}

/// The two token exchanges that yield a password.
struct Exchanges {
    /// Trusts only the node's own roots, because a registry administrator chooses the upstream's CA.
    entra_http: reqwest::Client,
    registry_http: reqwest::Client,
    registry: Url,
    /// The node's identity, or the reason why it has none.
    identity: Result<Identity, String>,
    /// Whether the latest renewal has got its token from Entra ID.
    has_access_token: AtomicBool,
}

/// Returns the token in the response of the API `name`.
fn token_in(body: &Value, field: &str, name: String) -> Result<String, RemoteError> {
    let token = body[field].as_str().filter(|it| !it.is_empty());
    let missing = || RemoteError::Wrong(name, format!("the response has no {field}"));
    token.map(str::to_owned).ok_or_else(missing)
}

/// Returns how long a refresh token remains valid, by its own claim.
fn lifetime_of(token: &str) -> Duration {
    let claims = jsonwebtoken::dangerous::insecure_decode::<Value>(token).ok();
    let remaining = claims.and_then(|it| it.claims["exp"].as_u64()?.checked_sub(wall_ms() / 1000));
    // If the token is opaque or the clock is wrong, a rejection by the registry causes the renewal.
    remaining
        .map_or(MAX_LIFETIME, Duration::from_secs)
        .min(MAX_LIFETIME)
}

impl Acr {
    /// Creates a client for the registry at `address`, which the caller has validated. Makes no request.
    pub fn new(address: &str, ca: &str) -> Result<Acr, RemoteError> {
        let invalid = |reason: String| RemoteError::Wrong(address.to_owned(), reason);
        let http = |ca: &str| {
            let http = http_client::external(ca, SystemRoots::Kept).and_then(|it| Ok(it.build()?));
            http.map_err(|error| invalid(format!("{error:#}")))
        };
        let exchanges = Exchanges {
            entra_http: http("")?,
            registry_http: http(ca)?,
            registry: Url::parse(address).map_err(|error| invalid(error.to_string()))?,
            identity: Identity::from_variables(|name| std::env::var(name).ok()),
            has_access_token: AtomicBool::new(false),
        };
        Ok(Acr {
            exchanges: Arc::new(exchanges),
            renewal: Renewal::default(),
        })
    }

    /// Returns the credentials for the registry, renewing them if that is due.
    pub(super) async fn login(&self, now: Instant) -> Result<Login, RemoteError> {
        let password = self.renewal.password(now, || self.issue()).await?;
        let user = USER.to_owned();
        Ok(Login::Password { user, password })
    }

    /// Obtains a new password.
    pub(super) fn issue(&self) -> BoxFuture<'static, Issued> {
        let exchanges = self.exchanges.clone();
        async move { exchanges.run().await }.boxed()
    }

    /// Returns the name of Entra ID if requests are waiting for it.
    pub(super) fn awaited_api(&self) -> Option<String> {
        let identity = self.exchanges.identity.as_ref().ok()?;
        let has_access_token = self.exchanges.has_access_token.load(Ordering::Relaxed);
        (self.renewal.is_awaited(Instant::now()) && !has_access_token).then(|| identity.api_name())
    }
}

impl Exchanges {
    /// Runs both exchanges. The Entra ID token is used once, so it needs no renewal of its own.
    async fn run(&self) -> Issued {
        self.has_access_token.store(false, Ordering::Relaxed);
        let unusable = |reason: &str| {
            RemoteError::Away(
                "the node's Azure workload identity".to_owned(),
                reason.to_owned(),
            )
        };
        let identity = self.identity.as_ref().map_err(|reason| unusable(reason))?;
        // The kubelet replaces the file, so it is read each time.
        let federated = tokio::fs::read_to_string(&identity.token_file).await;
        let federated = federated
            .map_err(|error| unusable(&format!("failed to read the federated token: {error}")))?;
        let access_token = self
            .request_access_token(identity, federated.trim())
            .await?;
        self.has_access_token.store(true, Ordering::Relaxed);
        let token = self.request_refresh_token(identity, &access_token).await?;
        let lifetime = lifetime_of(&token);
        Ok((token.into(), lifetime))
    }

    async fn request_access_token(
        &self,
        identity: &Identity,
        federated: &str,
    ) -> Result<String, RemoteError> {
        let name = identity.api_name();
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", &identity.client_id),
            ("scope", SCOPE),
            ("client_assertion_type", ASSERTION_TYPE),
            ("client_assertion", federated),
        ];
        let request = self
            .entra_http
            .post(identity.token_url.clone())
            .form(&fields);
        let (status, body) = renewal::call(&name, request).await?;
        if renewal::is_temporary(status) {
            return Err(RemoteError::Away(name, status.to_string()));
        }
        if !status.is_success() {
            let description = body["error_description"].as_str().unwrap_or_default();
            let description = redact(description, &[federated]);
            tracing::warn!(description, "Entra ID rejected the node's federated token");
            let code = body["error_codes"][0].as_u64();
            let code = code.map_or(status.to_string(), |code| format!("AADSTS{code}"));
            let reason = format!(
                "{code}; check the federated credential of the node's identity, and see the node's log"
            );
            return Err(RemoteError::Refused(name, reason));
        }
        token_in(&body, "access_token", name)
    }

    async fn request_refresh_token(
        &self,
        identity: &Identity,
        access_token: &str,
    ) -> Result<String, RemoteError> {
        let (mut url, service) = (self.registry.clone(), authority(&self.registry));
        url.set_path("/oauth2/exchange");
        let name = format!("the token exchange of {service}");
        let fields = [
            ("grant_type", "access_token"),
            ("service", &service),
            ("tenant", &identity.tenant),
            ("access_token", access_token),
        ];
        let request = self.registry_http.post(url).form(&fields);
        let (status, body) = renewal::call(&name, request).await?;
        match status.as_u16() {
            200..300 => token_in(&body, "refresh_token", name),
            _ if renewal::is_temporary(status) => Err(RemoteError::Away(name, status.to_string())),
            401 => Err(RemoteError::Refused(name, format!("{status}; {ROLE_HINT}"))),
            403 => Err(RemoteError::Refused(
                name,
                format!("{status}; the registry's firewall must admit the node, and {ROLE_HINT}"),
            )),
            _ => Err(RemoteError::Refused(name, status.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use reqwest::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::net::remote::renewal::RETRY_INTERVAL;
    use crate::net::remote::tests::serve;

    #[test]
    fn the_identity_comes_from_the_variables_of_the_webhook() {
        let read = |authority: &str, missing: &str| {
            let identity = Identity::from_variables(|name| match name {
                _ if name == missing => None,
                "AZURE_AUTHORITY_HOST" => Some(authority.to_owned()),
                _ => Some("t".to_owned()),
            });
            identity.map_or_else(|error| error, |it| it.token_url.to_string())
        };
        for (authority, missing, expected) in [
            (
                "https://login.example/",
                "",
                "https://login.example/t/oauth2/v2.0/token",
            ),
            ("", "", "https://login.microsoftonline.com/t/"),
            (
                "http://login.example",
                "",
                "AZURE_AUTHORITY_HOST is not an https URL",
            ),
            (
                "",
                "AZURE_FEDERATED_TOKEN_FILE",
                "AZURE_FEDERATED_TOKEN_FILE is not set",
            ),
        ] {
            assert!(read(authority, missing).starts_with(expected), "{expected}");
        }
    }

    /// Returns a client for a server that acts as both Entra ID and the registry.
    fn client_of(address: &str, token_file: &tempfile::NamedTempFile) -> Acr {
        let mut acr = Acr::new(address, "").unwrap();
        Arc::get_mut(&mut acr.exchanges).unwrap().identity = Ok(Identity {
            token_url: format!("{address}/token").parse().unwrap(),
            tenant: "tenant".to_owned(),
            client_id: "client".to_owned(),
            token_file: token_file.path().to_owned(),
        });
        acr
    }

    #[tokio::test]
    async fn a_login_that_waits_for_entra_id_names_it() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let token_file = tempfile::NamedTempFile::new().unwrap();
        let acr = client_of(&format!("http://{address}"), &token_file);
        assert_eq!(acr.awaited_api(), None);
        let mut login = Box::pin(acr.login(Instant::now()));
        assert!(futures_util::poll!(&mut login).is_pending());
        assert_eq!(acr.awaited_api(), Some(format!("Entra ID at {address}")));
    }

    #[tokio::test]
    async fn a_failure_names_its_step_and_no_redirect_is_followed() {
        let failure = Arc::new(Mutex::new(("", 200, String::new())));
        let shared = failure.clone();
        let address = serve(axum::Router::new().fallback(move |uri: http::Uri| {
            let (path, status, body) = shared.lock().unwrap().clone();
            let granted = json!({"access_token": "entra", "refresh_token": "acr"}).to_string();
            let (status, body) = if uri.path() == path {
                (status, body)
            } else {
                (200, granted)
            };
            std::future::ready((
                StatusCode::from_u16(status).unwrap(),
                [("location", "/moved")],
                body,
            ))
        }))
        .await;
        let token_file = tempfile::NamedTempFile::new().unwrap();
        let acr = client_of(&address, &token_file);
        let denied = json!({"error_codes": [700_213], "error_description": "no match in tenant"});
        let mut now = Instant::now();
        for (path, status, body, step, cause) in [
            (
                "/token",
                401,
                denied.to_string(),
                "Entra ID",
                "AADSTS700213",
            ),
            ("/token", 307, String::new(), "Entra ID", "307"),
            ("/token", 503, String::new(), "Entra ID", "is unavailable"),
            (
                "/token",
                200,
                "<html>".to_owned(),
                "Entra ID",
                "no access_token",
            ),
            (
                "/oauth2/exchange",
                401,
                String::new(),
                "the token exchange",
                "AcrPull",
            ),
            (
                "/oauth2/exchange",
                308,
                String::new(),
                "the token exchange",
                "308",
            ),
        ] {
            *failure.lock().unwrap() = (path, status, body);
            let error = acr.login(now).await.err().unwrap().to_string();
            assert!(error.starts_with(step) && error.contains(cause), "{error}");
            assert!(!error.contains("tenant"), "{error}");
            now += RETRY_INTERVAL;
        }
        *failure.lock().unwrap() = ("", 200, String::new());
        assert!(acr.login(now).await.is_ok());
    }
}
