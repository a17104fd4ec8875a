//! Routes for the caller's identity and for the console's cookie-based browser sessions.

use std::io;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use secrecy::ExposeSecret;

use crate::api::admin::accounts::records::{describe_grants, kind_name};
use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Caller, Route, SESSION_COOKIE, unavailable,
};
use crate::api::types::{Session, WhoAmI};
use crate::auth::audit_scope::AuditScope;
use crate::model::access::Pattern;
use crate::model::proto::state::v1 as pb;

const SESSION_PATH: &str = "/api/v1/session";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/whoami", who_am_i, Access::Authenticated)
            .summary("Get the caller's identity and permissions")
            .response::<WhoAmI>(),
        Route::post(SESSION_PATH, log_in, Access::Authenticated)
            .summary(
                "Start a browser session; its cookie is accepted only with the \
                 `Roadstead-Console` header",
            )
            .response::<WhoAmI>(),
        Route::get(SESSION_PATH, show, Access::Anyone)
            .summary("Get the account of the current browser session")
            .response::<Session>(),
        Route::delete(SESSION_PATH, log_out, Access::Authenticated)
            .summary("Log out by clearing the session cookie")
            .response::<WhoAmI>(),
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
fn cookie(api: &Api, request: Request, token: &str, seconds: u64) -> Result<HeaderValue, ApiError> {
    let (parts, _) = request.into_parts();
    let origin = api.login.request_origin(&parts).origin.unwrap_or_default();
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

fn with_cookie(
    identity: ApiResult<WhoAmI>,
    cookie: Option<HeaderValue>,
) -> Result<Response, ApiError> {
    let mut response = identity?.into_response();
    if let Some(cookie) = cookie {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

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

async fn log_in(
    State(api): State<Api>,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let session = api.login.begin_session(&caller.principal);
    let session = session.map_err(|denied| unavailable(&denied.to_string()))?;
    let cookie = session.map(|session| {
        let token = session.token.expose_secret();
        cookie(&api, request, token, session.seconds)
    });
    let cookie = cookie.transpose()?;
    with_cookie(who_am_i(State(api), caller).await, cookie)
}

/// Clears the session cookie. The token is not revoked: a copy of it stays valid until it expires
/// or the account's password changes.
async fn log_out(
    State(api): State<Api>,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let cookie = cookie(&api, request, "", 0)?;
    with_cookie(who_am_i(State(api), caller).await, Some(cookie))
}
