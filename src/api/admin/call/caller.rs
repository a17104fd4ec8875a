//! Authenticates admin API requests, checks admin permissions and writes the audit log.
//!
//! The router authenticates a [`Caller`] for every route that needs one. Handlers take it to check
//! the permissions that depend on the request, and to commit changes.
//!
//! Everything is allowed on the node's admin socket and in a registry without accounts. All other
//! requests must authenticate. A short-lived registry token has no admin permissions.

use std::io;
use std::sync::{Arc, Mutex};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use futures_util::FutureExt;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::cookie::{CONSOLE_HEADER, session_token};
use crate::api::admin::call::error::{
    ApiError, login_unavailable, node_stalled, quorum_hint, unavailable,
};
use crate::audit::{Event, Outcome};
use crate::auth::{Credentials, Denied, Sender};
use crate::consensus::WriteError;
use crate::model::access::networks::Networks;
use crate::model::access::{AccountName, Grant, Pattern, Principal, Rights, Who};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::AdminSocket;
use crate::state::View;
use crate::state::machine::access::authority::changes_access;
use crate::state::machine::version::sets_networks;
use crate::state::query::accounts::Account;
use crate::util::budget::Budget;
use crate::util::locks::Locked;

const BASIC_CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"registry\"");
const REVOKED: &str = "the credentials or their admin permission have been revoked";

/// The authenticated sender of a request.
#[derive(Clone)]
pub struct Caller {
    api: Api,
    pub principal: Principal,
    /// `None` on the admin socket and in a registry without accounts.
    pub account: Option<Account>,
    /// The repository patterns on which the caller has the admin permission.
    pub administers: Vec<Pattern>,
    /// Set if this node's view of the permissions is older than `registry.auth_max_stale`. Holds
    /// the message with which access to private repositories is denied.
    pub(super) stale_permissions_reason: Option<&'static str>,
    sender: Sender,
    /// Whether this node may have lacked revocations when it authenticated the caller.
    was_stale: bool,
    /// The networks to which the caller is limited, if any.
    pub networks: Option<Networks>,
    /// Whether the request carries a console session instead of credentials.
    pub is_session: bool,
    /// The identity of a CI token whose grant passed the latest check, if the token has several.
    permitted_by: Arc<Mutex<Option<AccountName>>>,
}

fn unauthorized(message: impl ToString) -> ApiError {
    let hint = "log in with `--user NAME` or `--token TOKEN`, or run `roadstead login`; on the \
        node's host, `--data-dir DIR` works without a password";
    ApiError::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message, hint)
        .with(header::WWW_AUTHENTICATE, BASIC_CHALLENGE)
}

impl FromRequestParts<Api> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, api: &Api) -> Result<Caller, ApiError> {
        if let Some(authenticated) = request.extensions.remove() {
            return Ok(authenticated);
        }
        // Boxed, so that the authentication code is not part of every handler's future.
        Caller::authenticate(request, api).boxed().await
    }
}

impl Caller {
    async fn authenticate(request: &Parts, api: &Api) -> Result<Caller, ApiError> {
        // No handler has run yet, so the client can safely send the request to another region.
        if !request.method.is_safe() && api.metadata.metadata_volume().is_stalled() {
            return Err(node_stalled());
        }
        let was_stale = api.metadata.check_fresh().is_err();
        let login = &api.login;
        let sender = login.request_origin(request).sender();
        let principal = match request.extensions.get::<AdminSocket>() {
            Some(AdminSocket) => {
                let rule = request.headers.get(Who::RULE_HEADER);
                Principal::new(Who::on_admin_socket(
                    rule.and_then(|name| name.to_str().ok()),
                ))
            }
            // `WWW-Authenticate` would make the browser show its own password prompt.
            None if request.headers.contains_key(CONSOLE_HEADER) => principal(api, request, sender)
                .await
                .map_err(|refused| refused.without(header::WWW_AUTHENTICATE))?,
            None => principal(api, request, sender).await?,
        };
        let stale_permissions_reason = match login.check_age(&principal).await {
            Err(Denied::Io(error)) => return Err(error.into()),
            // This node's state is too old to be sure that the permissions were not revoked.
            Err(Denied::NotYet(reason)) => Some(reason),
            _ => None,
        };
        let now_ms = api.metadata.wall_ms();
        let view = api.metadata.view();
        let account = match principal.account() {
            Some(name) => view.account(name)?,
            None => None,
        };
        let caller = Caller {
            networks: view.networks_of(&principal.who)?,
            administers: view.administers(&principal, now_ms)?,
            permitted_by: Arc::default(),
            api: api.clone(),
            principal,
            account,
            stale_permissions_reason,
            sender,
            was_stale,
            is_session: login.has_accounts() && session_token(&request.headers).is_some(),
        };
        let widest = caller
            .administers
            .iter()
            .max_by_key(|pattern| **pattern == Pattern::All);
        if let Some(pattern) = widest {
            caller.attribute(pattern, Rights::ADMIN)?;
        }
        Ok(caller)
    }
}

/// Authenticates a request by its session cookie or its `Authorization` header.
async fn principal(api: &Api, request: &Parts, sender: Sender) -> Result<Principal, ApiError> {
    let login = &api.login;
    if login.has_accounts()
        && let Some(token) = session_token(&request.headers)
    {
        return match login.authenticate_session(&token, sender).await {
            Err(Denied::Io(error)) => Err(error.into()),
            principal => principal.map_err(unauthorized),
        };
    }
    let credentials = match Credentials::in_headers(&request.headers) {
        Err(_) if !login.has_accounts() => Ok(Credentials::Nothing),
        credentials => credentials,
    };
    let principal = match &credentials {
        Ok(credentials) => login.principal(credentials, sender).await,
        Err(_) => Err(Denied::Wrong),
    };
    let denied = match principal {
        Ok(Principal {
            who: Who::Anonymous,
            ..
        }) => return Err(unauthorized("authentication required")),
        Ok(principal) => return Ok(principal),
        Err(Denied::Io(error)) => return Err(error.into()),
        Err(Denied::NotYet(reason)) => return Err(login_unavailable(reason)),
        Err(denied) => denied,
    };
    let credentials = credentials.ok();
    if let Some(lapsed) = credentials
        .as_ref()
        .and_then(|it| login.lapsed(it, &denied, sender))
    {
        login.record_rejection(&lapsed);
    }
    let actor = credentials
        .as_ref()
        .and_then(Credentials::name)
        .unwrap_or("token");
    let event = Event::new(actor, "login", request.uri.path(), Outcome::Denied);
    let detail = login.audit_detail(credentials.as_ref(), &denied);
    login
        .audit()
        .write(event.from(sender.ip).with_detail(detail));
    let error = |status, code, hint| ApiError::new(status, code, &denied, hint);
    Err(if matches!(denied, Denied::Busy) {
        let hint = "try again in a few seconds";
        error(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", hint)
            .with(header::RETRY_AFTER, HeaderValue::from_static("5"))
    } else {
        let hint = "check the credentials, or log in again with `roadstead login`";
        error(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", hint)
            .with(header::WWW_AUTHENTICATE, BASIC_CHALLENGE)
    })
}

impl Caller {
    /// Returns the wall-clock time in Unix milliseconds, against which expirations are checked.
    pub fn now_ms(&self) -> u64 {
        self.api.metadata.wall_ms()
    }

    /// Returns the caller's groups, including those mapped from its identity provider.
    pub fn groups(&self) -> io::Result<Vec<String>> {
        let account = self.account.as_ref();
        let groups = account.map(|account| self.api.metadata.view().groups_of(account));
        Ok(groups.transpose()?.unwrap_or_default())
    }

    /// Returns the account's effective grants, including those of its groups.
    pub(crate) fn permissions(&self) -> io::Result<Vec<Grant>> {
        let granted = self
            .api
            .metadata
            .view()
            .granted_to(&self.principal.who, self.now_ms())?;
        Ok(granted.effective(self.now_ms()))
    }

    pub fn is_global_admin(&self) -> bool {
        self.administers.contains(&Pattern::All)
    }

    pub fn is_admin_of(&self, pattern: &Pattern) -> bool {
        self.administers.iter().any(|own| own.covers(pattern))
    }

    /// Returns whether the caller administers the repositories that `grant` applies to.
    pub fn is_admin_of_grant(&self, grant: &pb::GrantRecord) -> bool {
        let pattern = grant.pattern.parse::<Pattern>();
        pattern.is_ok_and(|pattern| self.is_admin_of(&pattern))
    }

    /// Fails with 403, and audits the denial of `action`, unless the caller has `*:admin`.
    pub fn require_global_admin(&self, action: &str) -> Result<(), ApiError> {
        self.require(self.is_global_admin(), action, "*:admin")
    }

    /// Fails with 403, and audits the denial of `action`, unless the caller administers `pattern`.
    pub fn require_admin(&self, pattern: &Pattern, action: &str) -> Result<(), ApiError> {
        self.attribute(pattern, Rights::ADMIN)?;
        let permission = format!("{pattern}:admin");
        self.require(self.is_admin_of(pattern), action, &permission)
    }

    /// Fails with 403, and audits the denial of `action`, unless the caller administers anything.
    pub(crate) fn require_any_admin(&self, action: &str) -> Result<(), ApiError> {
        self.require(!self.administers.is_empty(), action, "admin")
    }

    /// Fails with 503 if this node's permissions are older than `registry.auth_max_stale`.
    pub(crate) fn require_current_permissions(&self) -> Result<(), ApiError> {
        match self.stale_permissions_reason {
            Some(reason) => Err(login_unavailable(reason)),
            None => Ok(()),
        }
    }

    /// Returns whether the caller is valid in `view`, and has lost none of its admin permissions.
    fn is_unrevoked(&self, view: &View) -> io::Result<bool> {
        let administers = view.administers(&self.principal, self.now_ms())?;
        let is_kept = |own: &Pattern| administers.iter().any(|pattern| pattern.covers(own));
        Ok(view.is_live(&self.principal, self.now_ms())? && self.administers.iter().all(is_kept))
    }

    /// Checks the caller again, on state that has every acknowledged revocation. Fails with 503 if
    /// this node cannot be sure of that. The admin socket needs no such check.
    pub(crate) async fn confirm_permissions(&self, action: &str) -> Result<(), ApiError> {
        if self.principal.account().is_none() {
            return Ok(());
        }
        let metadata = &self.api.metadata;
        let check = |view: &View| self.is_unrevoked(view);
        let read = metadata.read(check).boxed().await?;
        let confirmed = match read.staleness {
            None => Ok(read.value),
            // Waits for the end of an election.
            Some(_) => metadata.confirm(Budget::default(), check).boxed().await,
        };
        let (reason, error) = match confirmed {
            Ok(true) => return Ok(()),
            Ok(false) => (REVOKED, unauthorized(REVOKED)),
            Err(_) => {
                let reason = "no leader confirms that this node knows every revoked credential";
                let message = format!("this operation ({action}) is unavailable, because {reason}");
                let locally = "run the command on this node's host with `--data-dir DIR`";
                let hint = match metadata.others_can_have_quorum() {
                    true => quorum_hint(&format!("use a region that has a quorum, or {locally}")),
                    false => quorum_hint(locally),
                };
                (reason, ApiError::service_unavailable(message, &hint))
            }
        };
        self.audit(self.event(action, "", Outcome::Denied).with_detail(reason));
        Err(error)
    }

    /// Requires `*:admin` if the account `name` belongs to a scanner.
    pub fn guard_scanner_account(&self, name: &str, action: &str) -> Result<(), ApiError> {
        if self.api.metadata.view().is_scanner_account(name)? {
            self.require_global_admin(&format!("{action} for a scanner's account"))?;
        }
        Ok(())
    }

    /// Requires `*:admin` if a credential for the account `name` would bypass the pull policies.
    pub fn guard_exempt_account(&self, name: &str, action: &str) -> Result<(), ApiError> {
        self.guard_scanner_account(name, action)?;
        let view = self.api.metadata.view();
        if let Ok(name) = name.parse::<AccountName>()
            && let Some(account) = view.account(&name)?
            && view.is_exempt_anywhere(&account, self.now_ms())?
        {
            self.require_global_admin(&format!(
                "{action} for an account that is exempt from pull policies"
            ))?;
        }
        Ok(())
    }

    fn require(&self, is_allowed: bool, action: &str, permission: &str) -> Result<(), ApiError> {
        if is_allowed {
            return Ok(());
        }
        let event = self.event(action, "", Outcome::Denied);
        self.audit(event.with_detail(format!("requires the `{permission}` permission")));
        Err(ApiError::denied(format!(
            "this operation ({action}) requires the `{permission}` permission"
        )))
    }

    /// Attributes the request to the identity that has the rights `needed` on `scope`.
    pub(crate) fn attribute(&self, scope: &Pattern, needed: Rights) -> io::Result<()> {
        if let Some(name) = self.api.metadata.view().permitting_identity(
            &self.principal,
            scope,
            needed,
            self.now_ms(),
        )? {
            *self.permitted_by.locked() = Some(name);
        }
        Ok(())
    }

    /// Returns the name under which the caller's changes are recorded.
    pub(crate) fn actor(&self) -> String {
        let name = self.permitted_by.locked();
        name.as_ref()
            .map_or(self.principal.as_str(), AccountName::as_str)
            .to_owned()
    }

    /// Creates an audit event with the caller as its actor.
    pub fn event(&self, action: &str, target: impl ToString, outcome: Outcome) -> Event {
        Event::new(&self.actor(), action, target, outcome)
    }

    /// Writes `event` to the audit log, with the client's address.
    pub fn audit(&self, event: Event) {
        self.api
            .login
            .audit()
            .of(&self.principal)
            .write(event.from(self.sender.ip));
    }

    /// Runs `write`, and records it in the audit log if the client disconnects before it ends.
    pub(crate) async fn audit_if_canceled<T>(
        &self,
        action: &str,
        target: impl ToString,
        write: impl Future<Output = T>,
    ) -> T {
        let event = self
            .event(action, target, Outcome::Failed)
            .from(self.sender.ip);
        self.api
            .login
            .audit()
            .of(&self.principal)
            .if_canceled(|| event, write)
            .await
    }

    /// Returns the caller's admin scope, which the state machine checks when it applies a command.
    pub fn authority(&self) -> pb::Authority {
        let is_user = |account: &Account| account.kind() == pb::AccountKind::User;
        pb::Authority {
            actor: self.actor(),
            everything: self.is_global_admin(),
            patterns: self.administers.iter().map(Pattern::to_string).collect(),
            // Whether the caller may change their own password and access keys.
            own: self.principal.scopes.is_none() && self.account.as_ref().is_some_and(is_user),
        }
    }

    /// Refuses a change of access after which no administrator can log in from the caller's address.
    pub fn lockout(&self, view: &View, command: &Command) -> io::Result<Option<pb::Refused>> {
        let client = self.api.login.rule_address(self.sender);
        let is_locked_out = self.account.is_some()
            && self.is_global_admin()
            && view.locks_out(command, self.principal.as_str(), client, self.now_ms())?;
        Ok(is_locked_out.then(|| pb::Refused {
            reason: pb::Reason::Invalid.into(),
            message: format!(
                "the change would lock out the last administrator who can log in from {}; include \
                 that address, or run the command from the new network or with `--data-dir`",
                client.map_or(
                    "behind a proxy that is not trusted or forwards no address".to_owned(),
                    |client| client.to_string()
                )
            ),
        }))
    }

    /// Warns about the proxies that a network rule contains.
    pub fn proxy_warnings(&self, rule: &Networks) -> Vec<String> {
        let login = &self.api.login;
        let untrusted = login.untrusted_proxy_warning(rule, self.sender);
        Vec::from_iter(login.proxy_warning(rule).into_iter().chain(untrusted))
    }

    /// Commits a command. Checks the access guards first, because the state machine does not know which administrators have expired.
    async fn write(&self, command: Command) -> Result<u64, WriteError> {
        let (metadata, budget) = (&self.api.metadata, Budget::default());
        if changes_access(&command) || sets_networks(&command) {
            let check = |view: &View| {
                // The request may have waited for the end of a partition.
                if self.was_stale && !self.is_unrevoked(view)? {
                    let refused = pb::Refused {
                        reason: pb::Reason::NotAllowed.into(),
                        message: REVOKED.to_owned(),
                    };
                    return Ok((Some(refused), view.applied_index()?));
                }
                let guarded = changes_access(&command)
                    .then(|| view.check_access_change(&command, self.now_ms()));
                let refused = guarded
                    .transpose()?
                    .flatten()
                    .or(self.lockout(view, &command)?);
                Ok((refused, view.applied_index()?))
            };
            if let (Some(refused), index) = metadata
                .confirm(budget, check)
                .await
                .map_err(WriteError::Failed)?
            {
                return Err(WriteError::Refused(refused, index));
            }
        }
        metadata.commit(command, budget).await
    }

    /// Commits a command, records the outcome in the audit log, and returns the log index.
    ///
    /// `detail` goes into the audit log and must not contain secrets.
    pub async fn commit(
        &self,
        action: &str,
        target: impl ToString,
        detail: impl ToString,
        command: Command,
    ) -> Result<u64, ApiError> {
        if changes_access(&command) || sets_networks(&command) {
            self.api.await_first_account().boxed().await?;
        }
        let event = |outcome| self.event(action, target.to_string(), outcome);
        let write = self.audit_if_canceled(action, target.to_string(), self.write(command).boxed());
        match write.await {
            Ok(index) => {
                self.audit(event(Outcome::Done).with_detail(detail).at_index(index));
                Ok(index)
            }
            Err(WriteError::Failed(error)) => {
                self.audit(event(Outcome::Failed).with_detail(&error));
                Err(error.into())
            }
            Err(WriteError::Refused(refused, index)) => {
                let event = event(match refused.reason() {
                    pb::Reason::NotAllowed | pb::Reason::NameUnknown => Outcome::Denied,
                    _ => Outcome::Failed,
                });
                self.audit(event.with_detail(&refused.message).at_index(index));
                Err(ApiError::from_rejection(&refused))
            }
            Err(WriteError::NotApplied(_)) => {
                let reason = "the change was not confirmed and may or may not have been applied";
                self.audit(event(Outcome::Failed).with_detail(reason));
                Err(unavailable(reason))
            }
        }
    }
}
