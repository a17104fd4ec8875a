//! Routes that report who can use a repository, and what a change of access would do.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::accounts::networks;
use crate::api::admin::accounts::records::{describe_grants, invalid, kind_name, parse_grant};
use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, invalid_image, parse_query, route,
};
use crate::api::endpoints;
use crate::api::types::{
    self, AccessChange, AccessChangeKind, AccessCheck, AccessCheckQuery, AccessHolder, AccessPlan,
    GrantOf, GrantSource,
};
use crate::audit::Outcome;
use crate::model::access::{Action, Grant, Pattern, Rights};
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::query::access::holders::{Holder, Question, Viewer};

const PERMISSION_HINT: &str = "`permission` must be pull, push, delete or admin";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::CheckAccess, _>(check),
        route::<endpoints::PlanAccessChange, _>(plan),
    ]
}

fn viewer(caller: &Caller) -> Viewer {
    Viewer {
        account: caller.principal.account().cloned(),
        administers: caller.administers.clone(),
    }
}

fn describe(grants: &[Grant]) -> Vec<types::Grant> {
    describe_grants(&Vec::from_iter(grants.iter().map(pb::GrantRecord::from)))
}

fn describe_holder(holder: Holder) -> AccessHolder {
    let record = holder.account.record;
    let sources = holder.sources.into_iter().filter_map(|(group, grant)| {
        let grant = describe(&[grant]).pop()?;
        Some(GrantSource { group, grant })
    });
    AccessHolder {
        name: holder.account.name.to_string(),
        kind: kind_name(record.kind()).to_owned(),
        owner: Some(record.owner).filter(|owner| !owner.is_empty()),
        sources: sources.collect(),
        obstacle: holder.access.clone().err(),
        limits: holder.access.unwrap_or_default(),
    }
}

async fn check(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<AccessCheckQuery>,
) -> ApiResult<AccessCheck> {
    let repository: RepositoryName = name.parse().map_err(invalid_image)?;
    let needed = match parse_query(query, PERMISSION_HINT)?.permission.as_deref() {
        None | Some("pull") => Action::Pull.rights(),
        Some("push") => Action::Push.rights(),
        Some("delete") => Action::Delete.rights(),
        Some("admin") => Rights::ADMIN,
        Some(_) => return Err(ApiError::invalid("unknown permission", PERMISSION_HINT)),
    };
    api.metadata.refresh().await;
    let (viewer, now_ms) = (viewer(&caller), caller.now_ms());
    let sees_policies = caller.is_admin_of(&Pattern::Under(repository.clone()));
    let is_complete = caller.is_global_admin();
    let principal = caller.principal.clone();
    let checked = api.walk(move |view| {
        let question = Question {
            repository: &repository,
            needed,
            now_ms,
        };
        let holders = view.permission_holders(&question, &viewer)?;
        let is_change = needed == Rights::PUSH || needed == Rights::DELETE;
        let mut obstacle = None;
        if is_change && !view.rights(&principal, &repository, now_ms)?.is_empty() {
            obstacle = view.freeze_of(&repository)?;
            if needed == Rights::PUSH && view.read_only_upstream(&repository)?.is_some() {
                obstacle = Some(format!(
                    "{repository} is a pull-through cache and does not accept pushes"
                ));
            }
        }
        let anonymous_from = view.anonymous_from(repository.as_str())?.0.items();
        Ok(AccessCheck {
            accounts: holders.into_iter().map(describe_holder).collect(),
            is_complete,
            is_public: view.policy(&(&repository).into())?.public.value,
            anonymous_from: sees_policies.then_some(anonymous_from),
            obstacle,
        })
    });
    Ok(Json(checked.await?))
}

/// Returns the audit action and the command of a change, after the checks that its own route makes.
fn command(caller: &Caller, change: &AccessChange) -> Result<(&'static str, Command), ApiError> {
    let (account, group) = (change.account.clone(), change.group.clone());
    let authority = Some(caller.authority());
    Ok(match change.change {
        AccessChangeKind::Grant | AccessChangeKind::Revoke => {
            let (action, grant) = if change.change == AccessChangeKind::Grant {
                let request = GrantOf {
                    grant: change.grant.clone(),
                    expires_in_seconds: change.expires_in_seconds,
                };
                let grant = parse_grant(&request, caller.now_ms())?;
                ("grant-add", pb::GrantRecord::from(&grant))
            } else {
                let pattern: Pattern = change.pattern.parse().map_err(invalid)?;
                let revocation = pb::GrantRecord {
                    pattern: pattern.to_string(),
                    ..pb::GrantRecord::default()
                };
                ("grant-remove", revocation)
            };
            caller.require_any_admin(action)?;
            caller.guard_scanner_account(&account, action)?;
            let set = pb::SetGrant {
                account,
                group,
                grant: Some(grant),
                authority,
            };
            (action, Command::SetGrant(set))
        }
        AccessChangeKind::Join | AccessChangeKind::Leave => {
            let member = change.change == AccessChangeKind::Join;
            let action = if member { "group-join" } else { "group-leave" };
            caller.require_any_admin(action)?;
            let set = pb::SetMember {
                group,
                account,
                member,
                authority,
            };
            (action, Command::SetMember(set))
        }
        AccessChangeKind::Limit => {
            let limit = networks::parse(&change.from)?;
            caller.guard_exempt_account(&account, networks::ACTION)?;
            networks::require_within_own(caller, networks::ACTION, &account, limit.as_ref())?;
            let (set, _) = networks::command(caller, &account, limit.as_ref());
            (networks::ACTION, Command::SetNetworks(set))
        }
        AccessChangeKind::RemoveAccount => {
            caller.guard_scanner_account(&account, "account-remove")?;
            let remove = pb::RemoveAccount {
                name: account,
                authority,
            };
            ("account-remove", Command::RemoveAccount(remove))
        }
        AccessChangeKind::RemoveProvider => {
            caller.require_global_admin("provider-remove")?;
            let remove = pb::RemoveProvider {
                name: change.provider.clone(),
                now_ms: caller.now_ms(),
            };
            ("provider-remove", Command::RemoveProvider(remove))
        }
    })
}

async fn plan(
    State(api): State<Api>,
    caller: Caller,
    Body(change): Body<AccessChange>,
) -> ApiResult<AccessPlan> {
    let (action, command) = command(&caller, &change)?;
    api.metadata.refresh().await;
    let (view, now_ms) = (api.metadata.view(), caller.now_ms());
    let planned = match view.plan_access_change(&command, &viewer(&caller), now_ms)? {
        Ok(plan) => caller.lockout(&view, &command)?.map_or(Ok(plan), Err),
        refused => refused,
    };
    let plan = planned.map_err(|refused| {
        // A plan must not be a way to try names unrecorded.
        if matches!(
            refused.reason(),
            pb::Reason::NotAllowed | pb::Reason::NameUnknown
        ) {
            let event = caller.event(action, "", Outcome::Denied);
            caller.audit(event.with_detail(format!("in a preview: {}", refused.message)));
        }
        ApiError::from_rejection(&refused)
    })?;
    let mut warnings = Vec::new();
    if let (Some(old), Ok(new)) = (&plan.replaced, change.grant.parse::<Grant>())
        && old.is_valid_at(now_ms)
    {
        warnings.extend(new.replacement_warning(old.rights));
    }
    if change.change == AccessChangeKind::Limit {
        let limit = networks::parse(&change.from)?;
        warnings.extend(networks::effects(&api, &caller, &change.account, limit)?);
    }
    Ok(Json(AccessPlan {
        replaced: describe(plan.replaced.as_slice()).pop(),
        permissions: describe(&plan.permissions),
        gained: describe(&plan.gained),
        lost: describe(&plan.lost),
        extended: describe(&plan.extended),
        shortened: describe(&plan.shortened),
        is_complete: caller.is_global_admin(),
        was_member: plan.membership.map(|(before, _)| before),
        is_member: plan.membership.map(|(_, after)| after),
        lost_admin: plan.lost_admin.iter().map(Pattern::to_string).collect(),
        warnings,
    }))
}
