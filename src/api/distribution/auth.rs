//! Authenticates distribution API requests and builds their 401 and 403 responses.
//!
//! Challenges follow RFC 6750 and the distribution token specification.
//!
//! Invariants:
//! - A 401 response carries exactly one challenge.
//! - A denial does not reveal whether the repository exists.
//! - Every denial of a caller that presented credentials is written to the audit log.

use http::request::Parts;
use http::{HeaderValue, StatusCode, header};

use crate::api::distribution::error::Failure;
use crate::api::distribution::headers;
use crate::api::distribution::route::Route;
use crate::audit::{Event, Outcome};
use crate::auth::{CI_USERNAME, Credentials, Denied, Login, RequestOrigin};
use crate::model::access::{Action, Principal, Scope, Who};
use crate::model::oci::RepositoryName;
use crate::model::topology::AdminSocket;
use crate::model::upstream::NAMES_HEADER;
use crate::registry;

/// `Retry-After` in seconds when the node is too busy to check a login.
const BUSY_RETRY_AFTER: HeaderValue = HeaderValue::from_static("5");

/// The challenge of `/token`, and of any request from which the registry's URL cannot be derived.
const BASIC_CHALLENGE: &str = "Basic realm=\"registry\"";

/// The authenticated sender of a request.
pub struct Caller {
    pub principal: Principal,
    pub origin: RequestOrigin,
    kind: CredentialKind,
}

/// The kind of credentials that a caller presented.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CredentialKind {
    Anonymous,
    /// Credentials with all of the account's permissions, so a new token would not grant more.
    Full,
    /// A short-lived token, whose scopes may be insufficient.
    Token,
}

/// The access that a route requires.
pub enum RequiredAccess<'a> {
    /// A request to `/token`.
    Token,
    /// Any valid login.
    Login,
    Catalog,
    Repository(&'a RepositoryName, Action),
    /// A mount into the first repository from the second.
    Mount(&'a RepositoryName, &'a RepositoryName),
}

impl RequiredAccess<'_> {
    /// Returns the token scope to name in a challenge.
    fn scope(&self) -> Option<String> {
        match self {
            RequiredAccess::Login | RequiredAccess::Token => None,
            RequiredAccess::Mount(name, from) => Some(format!(
                "repository:{name}:pull,push repository:{from}:pull"
            )),
            RequiredAccess::Catalog => Some("registry:catalog:*".to_owned()),
            RequiredAccess::Repository(name, action) => {
                Some(format!("repository:{name}:{}", action.scope_actions()))
            }
        }
    }
}

/// Returns the access that `route` requires, or `None` if it needs no prior authentication.
pub fn required_access(route: &Route) -> Option<RequiredAccess<'_>> {
    use RequiredAccess::Repository;
    Some(match route {
        Route::Health | Route::VersionOptions | Route::GetToken | Route::PostToken => return None,
        Route::Version => RequiredAccess::Login,
        Route::Catalog => RequiredAccess::Catalog,
        Route::GetBlob(name, _)
        | Route::GetManifest(name, _)
        | Route::Tags(name)
        | Route::Referrers(name, _) => Repository(name, Action::Pull),
        Route::PutManifest(name, _)
        | Route::StartUpload(name)
        | Route::UploadStatus(name, _)
        | Route::AppendUpload(name, _)
        | Route::FinishUpload(name, _)
        | Route::CancelUpload(name, _) => Repository(name, Action::Push),
        Route::DeleteBlob(name, _) | Route::DeleteManifest(name, _) => {
            Repository(name, Action::Delete)
        }
    })
}

/// Returns whether the route accepts blob data, and so may run for a long time.
pub fn is_upload(route: &Route) -> bool {
    matches!(
        route,
        Route::StartUpload(_) | Route::AppendUpload(..) | Route::FinishUpload(..)
    )
}

/// Builds the `WWW-Authenticate` value that directs a client to `/token`.
fn challenge(
    login: &Login,
    origin: &RequestOrigin,
    scope: Option<&str>,
    error: Option<&str>,
) -> HeaderValue {
    let Some(base_url) = &origin.origin else {
        return HeaderValue::from_static(BASIC_CHALLENGE);
    };
    let mut text = format!(
        "Bearer realm=\"{base_url}/token\",service=\"{}\"",
        login.service()
    );
    for (name, value) in [("scope", scope), ("error", error)] {
        if let Some(value) = value {
            text.push_str(&format!(",{name}=\"{value}\""));
        }
    }
    headers::value(text)
}

/// Converts a denial that is not caused by the caller's credentials to a 5xx response.
pub fn unavailable(denied: Denied) -> Failure {
    match denied {
        Denied::Io(error) => Failure::internal(&error),
        denied => not_yet(denied.to_string()),
    }
}

/// Returns the 503 of a login that cannot be checked now. Its causes have conditions of their own.
fn not_yet(message: String) -> Failure {
    Failure::from(registry::Error::Declined(message))
}

/// Builds the response to a failed login, and records the failure in the audit log.
pub fn login_failed(
    login: &Login,
    origin: &RequestOrigin,
    credentials: Option<&Credentials>,
    required: &RequiredAccess<'_>,
    denied: &Denied,
) -> Failure {
    let message = denied.to_string();
    let unauthorized = |error| {
        let challenge = match required {
            RequiredAccess::Token => HeaderValue::from_static(BASIC_CHALLENGE),
            _ => challenge(login, origin, required.scope().as_deref(), error),
        };
        Failure::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message.clone())
            .with_header(header::WWW_AUTHENTICATE, challenge)
    };
    let mut failure = match denied {
        Denied::Wrong | Denied::Malformed(_) => unauthorized(None),
        Denied::Token(_) => unauthorized(Some("invalid_token")),
        Denied::Busy => Failure::new(
            StatusCode::TOO_MANY_REQUESTS,
            "TOOMANYREQUESTS",
            message.clone(),
        )
        .with_header(header::RETRY_AFTER, BUSY_RETRY_AFTER),
        // This node cannot check the credentials right now.
        Denied::NotYet(_) => return not_yet(message),
        Denied::Io(error) => return Failure::internal(error),
    };
    if failure.status() == StatusCode::UNAUTHORIZED {
        failure.lapsed = credentials
            .and_then(|it| login.lapsed(it, denied, origin.sender()))
            .map(Box::new);
    }
    let account = credentials.and_then(Credentials::name).unwrap_or("token");
    let event = Event::new(account, "login", "", Outcome::Denied);
    let detail = login.audit_detail(credentials, denied);
    login
        .audit()
        .write(event.from(origin.client).with_detail(detail));
    failure
}

/// Returns whether the request has the headers of a `hosts.toml` with a Kubernetes node's token.
pub(super) fn is_node_login(request: &Parts) -> bool {
    request.headers.contains_key(NAMES_HEADER)
        && Credentials::in_headers(&request.headers).is_ok_and(|it| it.name() == Some(CI_USERNAME))
}

/// Identifies the caller. Rejects anonymous callers on routes that require a login.
pub async fn authenticate(
    login: &Login,
    request: &Parts,
    origin: &RequestOrigin,
    required: &RequiredAccess<'_>,
) -> Result<Caller, Failure> {
    let origin = origin.clone();
    if let Some(AdminSocket) = request.extensions.get() {
        let rule = request.headers.get(Who::RULE_HEADER);
        let who = Who::on_admin_socket(rule.and_then(|name| name.to_str().ok()));
        return Ok(Caller {
            principal: Principal::new(who),
            origin,
            kind: CredentialKind::Full,
        });
    }
    let credentials = match Credentials::in_headers(&request.headers) {
        Ok(credentials) => credentials,
        // With authentication disabled, malformed credentials are ignored.
        Err(_) if !login.has_accounts() => Credentials::Nothing,
        Err(error) => return Err(login_failed(login, &origin, None, required, &error)),
    };
    let principal = login.principal(&credentials, origin.sender()).await;
    let is_ignored = match (&principal, required) {
        // containerd cannot leave out the header, so its failure must not end anonymous access.
        (Err(_), RequiredAccess::Repository(name, Action::Pull)) if is_node_login(request) => {
            login.admits_anonymously(name, origin.sender())
        }
        (Err(Denied::Wrong | Denied::Token(_)), RequiredAccess::Repository(name, Action::Pull)) => {
            login.ignores(&credentials, name, origin.sender())
        }
        _ => Ok(false),
    };
    if is_ignored.map_err(|error| Failure::internal(&error))? {
        if credentials.name().is_some() {
            login_failed(login, &origin, Some(&credentials), required, &Denied::Wrong);
        }
        return Ok(Caller {
            principal: Principal::new(Who::Anonymous),
            origin,
            kind: CredentialKind::Anonymous,
        });
    }
    let principal = principal
        .map_err(|error| login_failed(login, &origin, Some(&credentials), required, &error))?;
    let kind = match (&credentials, &principal.scopes) {
        (Credentials::Nothing, _) => CredentialKind::Anonymous,
        (_, Some(_)) => CredentialKind::Token,
        _ => CredentialKind::Full,
    };
    let caller = Caller {
        principal,
        origin,
        kind,
    };
    let scopes = caller.principal.scopes.as_deref();
    let denial = match required {
        RequiredAccess::Login | RequiredAccess::Catalog
            if kind == CredentialKind::Anonymous && !caller.principal.is_unrestricted() =>
        {
            "authentication required; log in first"
        }
        RequiredAccess::Catalog if scopes.is_some_and(|all| !all.iter().any(Scope::is_catalog)) => {
            "the token lacks the scope registry:catalog:*; request a new token with that scope"
        }
        _ => return Ok(caller),
    };
    Err(caller.deny(login, required, denial))
}

/// Returns the user name that a client sent to a registry without accounts.
pub fn unverified_name(principal: &Principal, request: &Parts) -> Option<String> {
    // `Everyone` is the principal of all clients if authentication is disabled.
    if principal.who != Who::Everyone {
        return None;
    }
    let credentials = Credentials::in_headers(&request.headers).ok()?;
    credentials.name().map(str::to_owned)
}

impl Caller {
    /// Builds a denial: 401 with a challenge if another token could help, and 403 otherwise.
    pub fn deny(&self, login: &Login, required: &RequiredAccess<'_>, message: &str) -> Failure {
        let scope = required.scope();
        let with_challenge = |error| {
            let challenge = challenge(login, &self.origin, scope.as_deref(), error);
            Failure::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message)
                .with_header(header::WWW_AUTHENTICATE, challenge)
        };
        let failure = match self.kind {
            CredentialKind::Anonymous => return with_challenge(None),
            CredentialKind::Token => with_challenge(Some("insufficient_scope")),
            CredentialKind::Full => Failure::new(StatusCode::FORBIDDEN, "DENIED", message),
        };
        if let RequiredAccess::Repository(name, action) = required {
            let account = self.principal.as_str();
            let event = Event::new(account, action.scope_actions(), name, Outcome::Denied);
            login
                .audit()
                .of(&self.principal)
                .write(event.from(self.origin.client).with_detail(message));
        }
        failure
    }
}
