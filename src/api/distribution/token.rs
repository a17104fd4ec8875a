//! The `/token` endpoint, which exchanges passwords, refresh tokens and CI identity tokens for
//! short-lived access tokens.
//!
//! GET follows the distribution token specification. POST follows OAuth 2.0 (RFC 6749, RFC 8693).

use axum::response::Response;
use http::request::Parts;
use http::{StatusCode, header};
use secrecy::{ExposeSecret, SecretString};
use serde_json::json;

use crate::api::distribution::auth::RequiredAccess;
use crate::api::distribution::body::Incoming;
use crate::api::distribution::error::Failure;
use crate::api::distribution::handlers::{WithHeader, json_response};
use crate::api::distribution::resolve::resolve_scopes;
use crate::api::distribution::{auth, headers};
use crate::auth::CI_USERNAME;
use crate::auth::{Credentials, IssuedTokens, Login, RequestOrigin, Sender};
use crate::model::access::{Principal, Scope, Who, parse_scopes};
use crate::model::timestamp;
use crate::registry::Registry;
use crate::util::budget::Budget;

const MAX_FORM_SIZE: usize = 64 << 10;
const TOKEN_EXCHANGE_GRANT: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

fn auth_disabled() -> Failure {
    let message = "authentication is disabled on this registry; no token is needed";
    Failure::new(StatusCode::NOT_FOUND, "UNSUPPORTED", message)
}

fn token_response(issued: &IssuedTokens) -> Response {
    let issued_at = timestamp::format_seconds(issued.issued_at_ms);
    let scope = issued
        .scopes
        .iter()
        .map(|scope| format!("{}:{}:{}", scope.kind, scope.name, scope.actions.join(",")));
    let token = issued.token.expose_secret();
    let mut body = json!({
        "token": token,
        "access_token": token,
        "expires_in": issued.expires_in,
        "issued_at": issued_at,
        "scope": scope.collect::<Vec<_>>().join(" "),
        "token_type": "Bearer",
        // Required by RFC 8693 for token exchange, and ignored by other clients.
        "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
    });
    if let Some(refresh) = &issued.refresh {
        body["refresh_token"] = json!(refresh.expose_secret());
    }
    json_response(&body).with_header(header::CACHE_CONTROL, "no-store")
}

/// The parameters of a token request.
struct TokenRequest {
    /// Each scope as it was written, and resolved.
    scopes: Vec<Vec<Scope>>,
    /// Whether the client wants a refresh token, as `docker login` does.
    offline: bool,
    client: Sender,
}

/// Handles `GET /token`. A request without credentials gets a token for public repositories.
pub async fn get(
    registry: &Registry,
    login: &Login,
    request: &Parts,
    origin: &RequestOrigin,
) -> Result<Response, Failure> {
    if !login.has_accounts() {
        return Err(auth_disabled());
    }
    let caller = auth::authenticate(login, request, origin, &RequiredAccess::Token).await;
    let query = Form::parse(request.uri.query().unwrap_or_default().as_bytes());
    let token_request = TokenRequest {
        scopes: resolve_scopes(registry, request, parse_scopes(query.values("scope"))),
        offline: query.get("offline_token") == Some("true"),
        client: origin.sender(),
    };
    match caller.map(|caller| caller.principal) {
        Ok(principal) if principal.scopes.is_some() => {
            let message =
                "a token cannot be used to request another token; use the account's credentials";
            Err(Failure::new(StatusCode::FORBIDDEN, "DENIED", message))
        }
        Ok(principal) => {
            issue(login, &principal, token_request).map(|issued| token_response(&issued))
        }
        Err(login_error) => issue_as_anonymous(login, token_request, login_error),
    }
}

/// Falls back to an anonymous token after a failed login, if that grants every requested scope.
///
/// Clients send their stored credentials even for public images, and those may have expired. An
/// explicit login still gets the original error.
fn issue_as_anonymous(
    login: &Login,
    token_request: TokenRequest,
    login_error: Failure,
) -> Result<Response, Failure> {
    let requested_scopes = token_request.scopes.clone();
    if login_error.status() != StatusCode::UNAUTHORIZED
        || token_request.offline
        || requested_scopes.is_empty()
        // Everyone may list the catalog, but an anonymous client would get a shorter list.
        || requested_scopes.iter().flatten().any(Scope::is_catalog)
    {
        return Err(login_error);
    }
    let issued = issue(login, &Principal::new(Who::Anonymous), token_request)?;
    if !requested_scopes
        .iter()
        .all(|forms| forms.iter().any(|scope| issued.scopes.contains(scope)))
    {
        return Err(login_error);
    }
    let mut response = token_response(&issued);
    let warning = "the supplied credentials are no longer valid; issued an anonymous token instead";
    headers::add_warnings(response.headers_mut(), [warning]);
    Ok(response)
}

fn issue(
    login: &Login,
    principal: &Principal,
    token_request: TokenRequest,
) -> Result<IssuedTokens, Failure> {
    let mut scopes = token_request.scopes.concat();
    scopes.dedup();
    login
        .issue_to(
            principal,
            token_request.client,
            scopes,
            token_request.offline,
        )
        .map_err(auth::unavailable)
}

/// Decoded `application/x-www-form-urlencoded` fields.
struct Form(Vec<(String, String)>);

impl Form {
    fn parse(text: &[u8]) -> Form {
        Form(form_urlencoded::parse(text).into_owned().collect())
    }

    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let field = self.0.iter().filter(move |(field, _)| field == name);
        field.map(|(_, value)| value.as_str())
    }

    fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(field, _)| field == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    fn secret(&self, name: &str) -> Option<SecretString> {
        self.get(name).map(|value| value.to_owned().into())
    }
}

/// Handles `POST /token` for the password, refresh token and token exchange grants.
pub async fn post(
    registry: &Registry,
    login: &Login,
    request: &Parts,
    origin: &RequestOrigin,
    body: Incoming,
) -> Result<Response, Failure> {
    if !login.has_accounts() {
        return Err(auth_disabled());
    }
    let is_form = headers::text(&request.headers, header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type.starts_with("application/x-www-form-urlencoded"));
    let bad_request = |message: &str| Failure::bad_request("UNSUPPORTED", message);
    if !is_form {
        return Err(bad_request(
            "POST /token requires Content-Type application/x-www-form-urlencoded",
        ));
    }
    let (bytes, _permit, _) = body.collect(MAX_FORM_SIZE, Budget::default()).await?;
    let form = Form::parse(&bytes);
    let missing = |field: &str| bad_request(&format!("this grant_type requires {field}"));
    let secret = |field: &str| form.secret(field).ok_or_else(|| missing(field));
    let (credentials, principal) = match form.get("grant_type") {
        Some("password") => {
            let name = form.get("username").ok_or_else(|| missing("username"))?;
            let credentials = Credentials::Basic {
                name: name.to_owned(),
                password: secret("password")?,
            };
            let principal = login.principal(&credentials, origin.sender()).await;
            (Some(credentials), principal)
        }
        Some("refresh_token") => {
            let token = secret("refresh_token")?;
            (
                Some(Credentials::Bearer(token.clone())),
                login
                    .authenticate_refresh_token(&token, origin.sender())
                    .await,
            )
        }
        Some(TOKEN_EXCHANGE_GRANT) => {
            let credentials = Credentials::Basic {
                name: CI_USERNAME.to_owned(),
                password: secret("subject_token")?,
            };
            let principal = login.principal(&credentials, origin.sender()).await;
            (Some(credentials), principal)
        }
        Some(_) => {
            return Err(bad_request(
                "unsupported grant_type; use password, refresh_token or \
                 urn:ietf:params:oauth:grant-type:token-exchange",
            ));
        }
        None => return Err(bad_request("grant_type is required")),
    };
    let token_request = TokenRequest {
        scopes: resolve_scopes(registry, request, parse_scopes(form.values("scope"))),
        offline: form.get("access_type") == Some("offline"),
        client: origin.sender(),
    };
    match principal {
        Ok(principal) => {
            issue(login, &principal, token_request).map(|issued| token_response(&issued))
        }
        Err(error) => {
            let (credentials, required) = (credentials.as_ref(), &RequiredAccess::Token);
            let login_error = auth::login_failed(login, origin, credentials, required, &error);
            issue_as_anonymous(login, token_request, login_error)
        }
    }
}
