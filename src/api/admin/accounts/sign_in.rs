//! Single sign-on through OpenID Connect providers: the provider list, the browser redirect flow,
//! and the device flow of `roadstead login --provider`.

use axum::Json;
use axum::extract::{Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use secrecy::ExposeSecret;
use serde::Deserialize;

use crate::api::admin::accounts::session::set_cookie_value;
use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, QueryParams, Route, SESSION_COOKIE, find_cookie,
    login_unavailable, route, unavailable,
};
use crate::api::endpoints;
use crate::api::types::{
    DeviceAnswer, DeviceCode, DeviceRequest, DeviceState, SignInChoice, SignInChoices,
};
use crate::audit::{Event, Outcome};
use crate::auth::{CallbackParams, DevicePoll, SIGN_IN_SECONDS, Session, SignInError};
use crate::model::access::Principal;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListSignInChoices, _>(list_providers),
        route::<endpoints::StartDeviceSignIn, _>(begin_device),
        route::<endpoints::PollDeviceSignIn, _>(finish_device),
    ]
}

/// Name of the cookie that holds the state of a browser sign-in until the provider redirects back.
const SIGN_IN_COOKIE: &str = "roadstead-sign-in";
const SIGN_IN_PATH: &str = "/console/sign-in";

/// Returns the routes of the browser flow. They respond with a redirect even if sign-in fails.
pub fn browser_routes(api: Api) -> axum::Router {
    axum::Router::new()
        .route("/console/sign-in/{provider}", get(begin_browser))
        .route("/console/sign-in/{provider}/callback", get(finish_browser))
        .with_state(api)
}

/// Returns the redirect URI that must be registered with the provider.
pub fn callback(origin: &str, provider: &str) -> String {
    format!("{origin}{SIGN_IN_PATH}/{provider}/callback")
}

impl From<SignInError> for ApiError {
    fn from(reason: SignInError) -> ApiError {
        let hint = "contact the registry administrator, or log in with a password or an access key";
        match reason {
            SignInError::Io(error) => error.into(),
            SignInError::Unreachable(reason) => login_unavailable(&reason),
            SignInError::Unknown(_) => ApiError::unknown(
                reason,
                "list the identity providers with `GET /api/v1/sign-in`",
            ),
            // `Taken`: the account name is in use. `Stray`: the sign-in has expired or was not
            // started here.
            SignInError::Taken(reason) => ApiError::conflict(reason, hint),
            SignInError::Stray(_) | SignInError::Refused(_) => {
                ApiError::new(StatusCode::FORBIDDEN, "DENIED", reason, hint)
            }
        }
    }
}

/// Returns the error code that the console displays a message for. Only a fixed code is passed, so
/// that the console never displays text from an untrusted source.
fn error_code(reason: &SignInError) -> &'static str {
    match reason {
        SignInError::Stray(_) => "stray",
        SignInError::Refused(_) => "refused",
        SignInError::Taken(_) => "taken",
        SignInError::Unreachable(_) => "unreachable",
        SignInError::Unknown(_) => "unknown",
        SignInError::Io(_) => "failed",
    }
}

/// Records a sign-in attempt in the audit log.
fn audit_sign_in(
    api: &Api,
    parts: &Parts,
    provider: &str,
    result: Result<&Principal, &SignInError>,
) {
    let (actor, outcome) = match result {
        Ok(principal) => (principal.as_str(), Outcome::Done),
        Err(_) => ("anonymous", Outcome::Denied),
    };
    let provider: String = provider.chars().take(128).collect();
    let mut event = Event::new(actor, "sign-in", provider, outcome);
    if let Err(reason) = result {
        event = event.with_detail(reason);
    }
    api.login
        .audit()
        .write(event.from(api.login.request_origin(parts).client));
}

async fn list_providers(State(api): State<Api>) -> ApiResult<SignInChoices> {
    let providers = if api.login.has_accounts() {
        api.metadata.view().providers()?
    } else {
        Vec::new()
    };
    let choice = |provider: crate::model::access::Provider| SignInChoice {
        name: provider.name.to_string(),
        title: provider.title().to_owned(),
    };
    // LDAP users sign in with the password form instead.
    let providers = providers
        .into_iter()
        .filter(|provider| provider.settings.ldap.is_none());
    let providers = providers.map(choice).collect();
    Ok(Json(SignInChoices { providers }))
}

/// Redirects to the console's sign-in error page.
fn redirect_to_error(reason: &SignInError) -> Redirect {
    Redirect::to(&format!("/#/sign-in/{}", error_code(reason)))
}

fn with_cookies(redirect: Redirect, cookies: impl IntoIterator<Item = HeaderValue>) -> Response {
    let mut response = redirect.into_response();
    let headers = response.headers_mut();
    for cookie in cookies {
        headers.append(header::SET_COOKIE, cookie);
    }
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    );
    response
}

/// Starts a browser sign-in by redirecting to the provider.
async fn begin_browser(
    State(api): State<Api>,
    Path(provider): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, _) = request.into_parts();
    let source = api.login.request_origin(&parts);
    let sender = source.sender();
    let origin = source.origin.unwrap_or_default();
    let callback = callback(&origin, &provider);
    let started = api.login.begin_sign_in(&provider, &callback, sender);
    match started.await {
        Ok((authorization_url, sign_in_state)) => {
            let sign_in_state = sign_in_state.expose_secret();
            // `Lax`, because the cookie must survive the provider's cross-site redirect.
            let cookie = format!(
                "{SIGN_IN_COOKIE}={sign_in_state}; Path={SIGN_IN_PATH}; Max-Age={SIGN_IN_SECONDS}; SameSite=Lax"
            );
            let cookie = set_cookie_value(&cookie, &origin)?;
            Ok(with_cookies(Redirect::to(&authorization_url), [cookie]))
        }
        Err(reason) => {
            audit_sign_in(&api, &parts, &provider, Err(&reason));
            Ok(with_cookies(redirect_to_error(&reason), []))
        }
    }
}

/// The query parameters of an authorization response (RFC 6749, section 4.1.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct CallbackQuery {
    code: String,
    state: String,
    iss: Option<String>,
    error: String,
    error_description: String,
}

/// Handles the provider's redirect: completes the sign-in and starts a console session.
async fn finish_browser(
    State(api): State<Api>,
    Path(provider): Path<String>,
    query: QueryParams<CallbackQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, _) = request.into_parts();
    let source = api.login.request_origin(&parts);
    let sender = source.sender();
    let origin = source.origin.unwrap_or_default();
    let Query(query) = query.unwrap_or_default();
    let sign_in_state = find_cookie(&parts.headers, SIGN_IN_COOKIE);
    let signed_in = match (&*query.error, sign_in_state) {
        ("", Some(sign_in_state)) => {
            let params = CallbackParams {
                code: &query.code,
                state: &query.state,
                issuer: query.iss.as_deref(),
            };
            let callback = callback(&origin, &provider);
            api.login
                .finish_sign_in(&provider, &callback, &sign_in_state, &params, sender)
                .await
        }
        ("", None) => Err(SignInError::Stray("the sign-in cookie is missing")),
        (error, _) => {
            let message = format!("{error} {}", query.error_description);
            let message = message.chars().filter(|c| !c.is_control()).take(300);
            Err(SignInError::Refused(message.collect()))
        }
    };
    audit_sign_in(&api, &parts, &provider, signed_in.as_ref());
    // The sign-in cookie is single-use.
    let clear_cookie = set_cookie_value(
        &format!("{SIGN_IN_COOKIE}=; Path={SIGN_IN_PATH}; Max-Age=0; SameSite=Lax"),
        &origin,
    )?;
    let principal = match signed_in {
        Ok(principal) => principal,
        Err(reason) => return Ok(with_cookies(redirect_to_error(&reason), [clear_cookie])),
    };
    let session = api.login.begin_session(&principal);
    let session = session.map_err(|denied| unavailable(&denied.to_string()))?;
    let account_deleted = || unavailable("the account was deleted during sign-in");
    let Session { token, seconds } = session.ok_or_else(account_deleted)?;
    let token = token.expose_secret();
    let session =
        format!("{SESSION_COOKIE}={token}; Path=/api/v1; Max-Age={seconds}; SameSite=Strict");
    let session = set_cookie_value(&session, &origin)?;
    Ok(with_cookies(Redirect::to("/"), [clear_cookie, session]))
}

async fn begin_device(
    State(api): State<Api>,
    Path(provider): Path<String>,
    parts: Parts,
) -> ApiResult<DeviceCode> {
    let client = api.login.request_origin(&parts).sender();
    let device = api.login.begin_device(&provider, client).await?;
    Ok(Json(DeviceCode {
        device_code: device.device_code,
        user_code: device.user_code,
        verification_uri: device.verification_uri,
        verification_uri_complete: device.verification_uri_complete,
        expires_in_seconds: device.expires_in,
        interval_seconds: device.interval,
    }))
}

async fn finish_device(
    State(api): State<Api>,
    Path(provider): Path<String>,
    parts: Parts,
    Body(poll): Body<DeviceRequest>,
) -> ApiResult<DeviceAnswer> {
    let client = api.login.request_origin(&parts).sender();
    let result = api
        .login
        .finish_device(&provider, &poll.device_code, client)
        .await;
    let pending = |state| DeviceAnswer {
        state,
        name: None,
        token: None,
    };
    Ok(Json(match result {
        // The user has not entered the code yet, or has signed in (`By`).
        Ok(DevicePoll::NotYet) => pending(DeviceState::Pending),
        Ok(DevicePoll::AskLessOften) => pending(DeviceState::SlowDown),
        Ok(DevicePoll::By(principal)) => {
            audit_sign_in(&api, &parts, &provider, Ok(&principal));
            // `true` requests a refresh token, which the CLI stores.
            let issued = api.login.issue(&principal, Vec::new(), true);
            let issued = issued.map_err(|denied| unavailable(&denied.to_string()))?;
            DeviceAnswer {
                state: DeviceState::SignedIn,
                name: Some(principal.as_str().to_owned()),
                token: issued.refresh.map(|token| token.expose_secret().to_owned()),
            }
        }
        Err(reason) => {
            audit_sign_in(&api, &parts, &provider, Err(&reason));
            return Err(reason.into());
        }
    }))
}
