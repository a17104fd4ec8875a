//! Account routes for users, robot accounts, access keys and trusted CI systems.
//!
//! A robot account has the kind `Token`. An access key (`Key`) acts as the user who owns it.
//! `Made` is the response to a change, and carries a newly generated secret.
//!
//! Handlers validate a request before they propose it. The state machine checks the caller's
//! authority when it applies the change.

use std::io;

use axum::Json;
use axum::extract::{Path, State};
use secrecy::{ExposeSecret, SecretString};

use crate::api::admin::accounts::records::{
    HINT, allowed_changes, describe_grants, expiration_ms, invalid, kind_name, parse_grants,
    parse_kind,
};
use crate::api::admin::accounts::{consent, networks};
use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, route};
use crate::api::admin::configuration::{ci_session, parse_ci_trust, validate_password};
use crate::api::endpoints;
use crate::api::types;
use crate::api::types::{
    Accounts, Changed, Ci, ConsentQuery, CreatedAccount, Made, NewAccount, NewExpiry, NewPassword,
    ProviderOfAccount, Rotation,
};
use crate::auth::{hash_password, is_imported_hash, new_secret, secret_hash};
use crate::model::access::{AccountName, Grant};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::AccountKind;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::machine::access::accounts::CallerAuthority;
use crate::state::query::View;
use crate::state::query::accounts::Account;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListAccounts, _>(list),
        route::<endpoints::GetAccount, _>(show),
        route::<endpoints::CreateAccount, _>(create),
        route::<endpoints::DeleteAccount, _>(remove),
        route::<endpoints::SetPassword, _>(set_password),
        route::<endpoints::LinkAccount, _>(link),
        route::<endpoints::UnlinkAccount, _>(unlink),
        route::<endpoints::ExtendAccount, _>(extend),
        route::<endpoints::RotateSecret, _>(rotate),
    ]
}

fn check_password(text: &str) -> Result<SecretString, ApiError> {
    validate_password(text).map_err(invalid)?;
    Ok(text.to_owned().into())
}

/// Hashes a password on a blocking thread, because the hash is slow by design.
async fn hash_in_background(api: &Api, password: SecretString) -> Result<String, ApiError> {
    let hashing = api
        .tasks
        .spawn_blocking(move || hash_password(&password))
        .await;
    Ok(hashing.map_err(io::Error::other)??)
}

/// Describes an account as the caller may see it, or returns `None` if it is hidden.
///
/// The account's owner and `*:admin` see everything. Other callers see only the grants on
/// repositories that they administer.
fn describe_account(
    api: &Api,
    caller: &Caller,
    account: &Account,
) -> Result<Option<types::Account>, ApiError> {
    let record = &account.record;
    let is_own = caller.principal.account().is_some_and(|own| {
        *own == account.name || record.kind() == AccountKind::Key && own.as_str() == record.owner
    });
    let is_fully_visible = is_own || caller.is_global_admin();
    let mut grants = record.grants.clone();
    grants.retain(|grant| is_fully_visible || caller.is_admin_of_grant(grant));
    if !is_fully_visible && grants.is_empty() {
        return Ok(None);
    }
    let ci = record.ci.clone().filter(|_| is_fully_visible).map(|ci| Ci {
        issuer: ci.issuer,
        audience: ci.audience,
        claims: ci.claims,
        jwks: None,
    });
    let networks = api
        .metadata
        .view()
        .account_networks(account.name.as_str())?;
    let session_seconds = api.metadata.view().ci_session(account.name.as_str())?;
    let authority = CallerAuthority::of(Some(&caller.authority()));
    let manage = authority.can_manage(account.name.as_str(), record);
    let accepts_grants = manage || record.kind() == AccountKind::User;
    let account = types::Account {
        allowed: Some(allowed_changes(caller, &grants, manage, accepts_grants)),
        name: account.name.to_string(),
        kind: kind_name(record.kind()).to_owned(),
        grants: describe_grants(&grants),
        groups: if is_fully_visible {
            api.metadata.view().groups_of(account)?
        } else {
            Vec::new()
        },
        provider: record.identity.clone().map(|identity| identity.provider),
        owner: Some(record.owner.clone()).filter(|owner| !owner.is_empty()),
        expires_at_ms: (record.expires_at_ms != 0).then_some(record.expires_at_ms),
        created_at_ms: record.created_at_ms,
        created_by: record.created_by.clone(),
        used_at_ms: api.login.used_at_ms(&account.name)?,
        secrets: record.secrets.len(),
        ci,
        from: networks.unwrap_or_default().items(),
        session_seconds: Some(session_seconds).filter(|seconds| *seconds > 0),
    };
    Ok(Some(account))
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Accounts> {
    let mut accounts = Vec::new();
    for account in api.metadata.view().accounts()? {
        accounts.extend(describe_account(&api, &caller, &account)?);
    }
    Ok(Json(Accounts { accounts }))
}

async fn create(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(mut request): Body<NewAccount>,
) -> ApiResult<CreatedAccount> {
    let from = request.from.take();
    let session_seconds = request.session_seconds;
    let name: AccountName = name.parse().map_err(invalid)?;
    let (kind, now_ms) = (parse_kind(&request.kind)?, caller.now_ms());
    let grants = parse_grants(&request.grants, now_ms)?;
    let mut record = pb::AccountRecord {
        kind: kind.into(),
        grants: grants.iter().map(pb::GrantRecord::from).collect(),
        groups: request.groups.clone(),
        expires_at_ms: expiration_ms(request.expires_in_seconds, now_ms)?,
        created_at_ms: now_ms,
        created_by: caller.actor(),
        ..pb::AccountRecord::default()
    };
    let mut secret = None;
    let check_field = |given: bool, field: &str, required_for: AccountKind| match given {
        true if kind != required_for => Err(invalid(format!(
            "`{field}` is only valid for a {} account",
            kind_name(required_for)
        ))),
        false if kind == required_for => Err(invalid(format!(
            "a {} account requires `{field}`",
            kind_name(required_for)
        ))),
        _ => Ok(()),
    };
    let has_password = request.password.is_some() || request.password_hash.is_some();
    check_field(has_password, "password", AccountKind::User)?;
    check_field(request.ci.is_some(), "ci", AccountKind::Ci)?;
    if session_seconds.is_some() {
        check_field(true, "session_seconds", AccountKind::Ci)?;
    }
    let session = session_seconds.map(|seconds| ci_session(name.as_str(), seconds));
    let session = session
        .transpose()
        .map_err(|error| error.into_response(HINT))?;
    record.password = match (&request.password, request.password_hash) {
        (None, None) => String::new(),
        (Some(password), None) => hash_in_background(&api, check_password(password)?).await?,
        (None, Some(hash)) if is_imported_hash(&hash) => hash,
        (None, Some(_)) => return Err(invalid("`password_hash` must be a bcrypt or PBKDF2 hash")),
        (Some(_), Some(_)) => {
            return Err(invalid(
                "set either `password` or `password_hash`, not both",
            ));
        }
    };
    record.ci = request
        .ci
        .map(parse_ci_trust)
        .transpose()
        .map_err(invalid)?;
    match kind {
        AccountKind::Key => {
            let caller_name = caller.principal.as_str().to_owned();
            record.owner = request.owner.clone().unwrap_or(caller_name);
        }
        _ if request.owner.is_some() => {
            return Err(invalid("`owner` is only valid for an access key"));
        }
        AccountKind::Token if record.grants.is_empty() => {
            return Err(invalid("a robot account requires at least one grant"));
        }
        _ => {}
    }
    if matches!(kind, AccountKind::Token | AccountKind::Key) {
        let generated = new_secret();
        record.secrets = vec![pb::SecretRecord {
            hash: secret_hash(generated.expose_secret()).into(),
            created_at_ms: now_ms,
            expires_at_ms: 0,
        }];
        secret = Some(generated);
    }
    let overlap = match &record.ci {
        Some(trust) => api.metadata.view().identity_overlap(name.as_str(), trust)?,
        None => None,
    };
    let action = format!("{}-add", kind_name(kind));
    // A user's own access key follows the networks of that user.
    let is_own_key = kind == AccountKind::Key && record.owner == caller.principal.as_str();
    let is_inherited = from.is_none();
    let limit = match from {
        Some(from) => networks::parse(&from)?,
        None => caller
            .networks
            .clone()
            .filter(|_| secret.is_some() && !is_own_key),
    };
    if !is_own_key {
        networks::require_within_own(&caller, &action, name.as_str(), limit.as_ref())?;
    }
    let mut detail: Vec<String> = grants.iter().map(Grant::to_string).collect();
    let mut effects = Vec::from_iter(overlap);
    let command = match &limit {
        Some(limit) => {
            let (set, text) = networks::command(&caller, name.as_str(), Some(limit));
            detail.push(text);
            effects.extend(caller.proxy_warnings(limit));
            effects.extend(
                is_inherited.then(|| format!("like you, {name} is limited to {}", limit.rule())),
            );
            Command::SetNetworks(pb::SetNetworks {
                create: Some(record),
                ..set
            })
        }
        None => Command::PutAccount(pb::PutAccount {
            name: name.to_string(),
            record: Some(record),
            authority: Some(caller.authority()),
            only_first: false,
        }),
    };
    caller
        .commit(&action, &name, detail.join(" "), command)
        .await?;
    if let Some(session) = session {
        let detail = format!("session={}s", session.seconds);
        caller
            .commit("ci-update", &name, detail, Command::SetCiSession(session))
            .await?;
    }
    let made = Made {
        name: name.to_string(),
        secret: secret.map(|s| s.expose_secret().to_owned()),
    };
    Ok(Json(CreatedAccount { made, effects }))
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<types::Account> {
    if let Ok(parsed) = name.parse::<AccountName>()
        && let Some(account) = api.metadata.view().account(&parsed)?
        && let Some(response) = describe_account(&api, &caller, &account)?
    {
        return Ok(Json(response));
    }
    let message =
        format!("account {name:?} does not exist, or you do not have permission to view it");
    Err(ApiError::unknown_account(message))
}

async fn remove(caller: Caller, Path(name): Path<String>) -> ApiResult<Made> {
    caller.guard_scanner_account(&name, "account-remove")?;
    let remove = Command::RemoveAccount(pb::RemoveAccount {
        name: name.clone(),
        authority: Some(caller.authority()),
    });
    caller.commit("account-remove", &name, "", remove).await?;
    Ok(Json(Made { name, secret: None }))
}

async fn set_password(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<NewPassword>,
) -> ApiResult<Made> {
    caller.guard_exempt_account(&name, "user-password")?;
    if caller.is_session && caller.principal.as_str() == name {
        return Err(ApiError::denied(
            "a console session cannot change its own password; authenticate with the current password",
        ));
    }
    let set = Command::SetPassword(pb::SetPassword {
        name: name.clone(),
        password: hash_in_background(&api, check_password(&request.password)?).await?,
        authority: Some(caller.authority()),
    });
    caller.commit("user-password", &name, "", set).await?;
    Ok(Json(Made { name, secret: None }))
}

/// Returns the expiry that the account has after a rotation, or 0 for none.
async fn expiry_after(
    api: &Api,
    caller: &Caller,
    name: &str,
    rotation: &Rotation,
) -> Result<u64, ApiError> {
    match (rotation.expires_in_seconds, rotation.no_expiry) {
        (Some(_), true) => {
            return Err(invalid(
                "set either `expires_in_seconds` or `no_expiry`, not both",
            ));
        }
        (None, false) => {}
        (seconds, _) => return expiration_ms(seconds, caller.now_ms()),
    }
    // The state machine refuses to rotate an unknown account.
    let Ok(name) = name.parse::<AccountName>() else {
        return Ok(0);
    };
    let account = api
        .metadata
        .confirm(Budget::default(), |view| view.account(&name));
    let Some(account) = account.await? else {
        return Ok(0);
    };
    if account.is_expired(caller.now_ms()) && describe_account(api, caller, &account)?.is_some() {
        let message = format!("account {name} has expired, so a new secret would not work");
        return Err(ApiError::conflict(
            message,
            "set a new expiry with `--expires`, or use `--no-expiry`",
        ));
    }
    Ok(account.record.expires_at_ms)
}

/// Fails if a new secret or expiry for the account `name` would lift a limit of the caller.
fn guard_renewal(api: &Api, caller: &Caller, name: &str, action: &str) -> Result<(), ApiError> {
    caller.guard_exempt_account(name, action)?;
    let view = api.metadata.view();
    if let Ok(parsed) = name.parse()
        && let Some(account) = view.account(&parsed)?
        && account.kind() == AccountKind::Token
        && describe_account(api, caller, &account)?.is_some()
    {
        networks::require_within_own(caller, action, name, view.account_networks(name)?.as_ref())?;
    }
    Ok(())
}

async fn extend(
    State(api): State<Api>,
    query: QueryParams<ConsentQuery>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<NewExpiry>,
) -> ApiResult<Changed> {
    guard_renewal(&api, &caller, &name, "token-extend")?;
    let (seconds, now_ms) = (request.expires_in_seconds, caller.now_ms());
    let expires_at_ms = expiration_ms(Some(seconds), now_ms)?;
    let check = |view: &View| {
        view.consent_for_robot(&name, |new| new.expires_at_ms = expires_at_ms, now_ms)
    };
    let consent = consent::require(&api, &caller, query, check).await?;
    let authority = caller.authority();
    let command = Command::ExtendRobot(pb::ExtendRobot {
        name: name.clone(),
        expires_at_ms,
        prefix_admin: (!authority.everything).then_some(pb::PrefixAdmin {
            actor: authority.actor,
            patterns: authority.patterns,
        }),
    });
    let detail = format!("valid for {seconds} s{consent}");
    let index = caller
        .commit("token-extend", &name, detail, command)
        .await?;
    Ok(Json(Changed { name, index }))
}

async fn rotate(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(rotation): Body<Rotation>,
) -> ApiResult<Made> {
    guard_renewal(&api, &caller, &name, "token-rotate")?;
    let (secret, now_ms) = (new_secret(), caller.now_ms());
    let keep_old_until_ms = match rotation.keep_old_seconds {
        // A time in the past, so the old secret stops working immediately.
        None | Some(0) => 1,
        seconds => expiration_ms(seconds, now_ms)?,
    };
    let rotate = Command::RotateSecret(pb::RotateSecret {
        name: name.clone(),
        hash: secret_hash(secret.expose_secret()).into(),
        keep_old_until_ms,
        expires_at_ms: expiry_after(&api, &caller, &name, &rotation).await?,
        now_ms,
        authority: Some(caller.authority()),
    });
    let detail = format!(
        "old secret valid for {} s",
        rotation.keep_old_seconds.unwrap_or(0)
    );
    caller.commit("token-rotate", &name, detail, rotate).await?;
    Ok(Json(Made {
        name,
        secret: Some(secret.expose_secret().to_owned()),
    }))
}

async fn link(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<ProviderOfAccount>,
) -> ApiResult<Changed> {
    if request.subject.as_deref() == Some("") {
        return Err(invalid("the subject must not be empty"));
    }
    // Users of OpenID Connect can often choose their name, so a name identifies nobody.
    if request.subject.is_none()
        && caller.is_global_admin()
        && let Some(provider) = api.metadata.view().provider(&request.provider)?
        && provider.settings.ldap.is_none()
    {
        return Err(ApiError::invalid(
            "a link to an OpenID Connect provider requires the user's subject",
            "add `--subject` with the user's `sub` claim; after the user has tried to sign in, \
             `roadstead audit --outcome denied` shows the complete command",
        ));
    }
    let subject = request.subject.unwrap_or_default();
    change_link(&caller, name, request.provider, subject).await
}

async fn unlink(caller: Caller, Path(name): Path<String>) -> ApiResult<Changed> {
    change_link(&caller, name, String::new(), String::new()).await
}

/// Links an account to an identity provider, or unlinks it if `provider` is empty.
async fn change_link(
    caller: &Caller,
    name: String,
    provider: String,
    subject: String,
) -> ApiResult<Changed> {
    let detail = match subject.is_empty() {
        true if provider.is_empty() => "unlinked".to_owned(),
        true => provider.clone(),
        false => format!("{provider}, subject {subject:?}"),
    };
    let command = Command::LinkAccount(pb::LinkAccount {
        name: name.clone(),
        provider,
        subject,
        authority: Some(caller.authority()),
    });
    let index = caller.commit("user-link", &name, detail, command).await?;
    Ok(Json(Changed { name, index }))
}
