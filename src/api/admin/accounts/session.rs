//! Routes for the caller's identity and for the console's cookie-based browser sessions.

use std::io;

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use secrecy::ExposeSecret;

use crate::api::admin::accounts::records::{describe_grants, kind_name};
use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, Input, Route, SESSION_COOKIE, route, unavailable,
};
use crate::api::endpoints;
use crate::api::types::{Session, WhoAmI};
use crate::auth::audit_scope::AuditScope;
use crate::model::access::Pattern;
use crate::model::proto::state::v1 as pb;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::GetWhoAmI, _>(who_am_i),
        route::<endpoints::StartSession, _>(log_in),
        route::<endpoints::GetSession, _>(show),
        route::<endpoints::EndSession, _>(log_out),
    ]
}

async fn who_am_i(State(api): State<Api>, caller: Caller) -> ApiResult<WhoAmI> {
    let may_read_audit = caller.is_global_admin()
        || !AuditScope::new(caller.administers.clone(), api.metadata.view().policies()?).is_empty();
    let account = caller.account.as_ref();
    let permissions: Vec<pb::GrantRecord> = caller.permissions()?.iter().map(Into::into).collect();
    Ok(Json(WhoAmI {
        name: caller.principal.as_str().to_owned(),
        kind: account.map(|account| kind_name(account.kind()).to_owned()),
        grants: account
            .map(|account| describe_grants(&account.record.grants))
            .unwrap_or_default(),
        permissions: describe_grants(&permissions),
        groups: caller.groups()?,
        administers: caller.administers.iter().map(Pattern::to_string).collect(),
        may_read_audit,
    }))
}

/// Builds the `Set-Cookie` value for a console session that lasts `seconds`.
fn cookie(api: &Api, parts: &Parts, token: &str, seconds: u64) -> Result<HeaderValue, ApiError> {
    let origin = api.login.request_origin(parts).origin.unwrap_or_default();
    let value =
        format!("{SESSION_COOKIE}={token}; Path=/api/v1; Max-Age={seconds}; SameSite=Strict");
    set_cookie_value(&value, &origin)
}

/// Builds a `Set-Cookie` value that is `HttpOnly`, and also `Secure` if `origin` uses HTTPS.
pub fn set_cookie_value(cookie: &str, origin: &str) -> Result<HeaderValue, ApiError> {
    let secure = if origin.starts_with("https:") {
        "; Secure"
    } else {
        ""
    };
    let cookie = format!("{cookie}; HttpOnly{secure}");
    let mut cookie = HeaderValue::try_from(cookie).map_err(io::Error::other)?;
    cookie.set_sensitive(true);
    Ok(cookie)
}

type WithCookie = Result<(HeaderMap, Json<WhoAmI>), ApiError>;

fn with_cookie(identity: ApiResult<WhoAmI>, cookie: Option<HeaderValue>) -> WithCookie {
    let headers = HeaderMap::from_iter(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
    Ok((headers, identity?))
}

impl Input<endpoints::GetSession> for Result<Caller, ApiError> {}

/// Returns the session's account. An unauthenticated caller gets a null account instead of an
/// error, because every console visit starts with this request.
async fn show(api: State<Api>, caller: Result<Caller, ApiError>) -> ApiResult<Session> {
    let external_url = api.login.proxies().external_urls.first().cloned();
    let account = match caller {
        Ok(caller) => Some(who_am_i(api, caller).await?.0),
        Err(error) if error.status() == StatusCode::UNAUTHORIZED => None,
        Err(error) => return Err(error),
    };
    Ok(Json(Session {
        account,
        external_url,
    }))
}

async fn log_in(State(api): State<Api>, caller: Caller, parts: Parts) -> WithCookie {
    let session = api.login.begin_session(&caller.principal);
    let session = session.map_err(|denied| unavailable(&denied.to_string()))?;
    let cookie = session.map(|session| {
        let token = session.token.expose_secret();
        cookie(&api, &parts, token, session.seconds)
    });
    let cookie = cookie.transpose()?;
    with_cookie(who_am_i(State(api), caller).await, cookie)
}

/// Clears the session cookie. The token is not revoked: a copy of it stays valid until it expires
/// or the account's password changes.
async fn log_out(State(api): State<Api>, caller: Caller, parts: Parts) -> WithCookie {
    let cookie = cookie(&api, &parts, "", 0)?;
    with_cookie(who_am_i(State(api), caller).await, Some(cookie))
}
