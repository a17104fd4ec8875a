//! Routes for groups, their members, and the grants of accounts and groups.
//!
//! A grant gives permissions on the repositories that match a pattern, as in `team/*:pull,push`
//! (`GrantOf` in requests). The state machine checks the caller's authority for each change.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, Query, State};

use crate::api::admin::accounts::consent;
use crate::api::admin::accounts::records::{
    allowed_changes, describe_grants, invalid, parse_grant, parse_grants,
};
use crate::api::admin::call::{Api, ApiResult, Body, Caller, QueryParams, Route, route};
use crate::api::endpoints;
use crate::api::types::{Changed, ConsentQuery, GrantOf, Group, Groups, NewGroup, RevocationQuery};
use crate::model::access::{Grant, Pattern};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::View;
use crate::state::machine::access::accounts::CallerAuthority;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListGroups, _>(list),
        route::<endpoints::CreateGroup, _>(create),
        route::<endpoints::DeleteGroup, _>(remove),
        route::<endpoints::GrantToGroup, _>(grant_to_group),
        route::<endpoints::RevokeFromGroup, _>(revoke_from_group),
        route::<endpoints::GrantToAccount, _>(grant_to_account),
        route::<endpoints::RevokeFromAccount, _>(revoke_from_account),
        route::<endpoints::AddGroupMember, _>(add_member),
        route::<endpoints::RemoveGroupMember, _>(remove_member),
    ]
}

/// Lists the groups that the caller belongs to or that have a grant that the caller administers.
async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Groups> {
    let view = api.metadata.view();
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for account in view.accounts()? {
        for group in view.groups_of(&account)? {
            let names = members.entry(group).or_default();
            names.push(account.name.to_string());
        }
    }
    let authority = CallerAuthority::of(Some(&caller.authority()));
    let mut groups = Vec::new();
    for group in view.groups()? {
        let name = group.name.to_string();
        let members = members.remove(&name).unwrap_or_default();
        let is_member = members
            .iter()
            .any(|member| member == caller.principal.as_str());
        // Members have all of the group's permissions. Other callers see only the grants that
        // they administer.
        let is_fully_visible = is_member || caller.is_global_admin();
        let mut grants = group.record.grants;
        let manage = authority.covers_all(&grants);
        grants.retain(|grant| is_fully_visible || caller.is_admin_of_grant(grant));
        if is_fully_visible || !grants.is_empty() {
            groups.push(Group {
                name,
                grants: describe_grants(&grants),
                members,
                allowed: Some(allowed_changes(&caller, &grants, manage, manage)),
            });
        }
    }
    Ok(Json(Groups { groups }))
}

async fn create(
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<NewGroup>,
) -> ApiResult<Changed> {
    let grants = parse_grants(&request.grants, caller.now_ms())?;
    let put = Command::PutGroup(pb::PutGroup {
        name: name.clone(),
        record: Some(pb::GroupRecord {
            grants: grants.iter().map(pb::GrantRecord::from).collect(),
            created_at_ms: caller.now_ms(),
        }),
        authority: Some(caller.authority()),
    });
    let detail: Vec<String> = grants.iter().map(Grant::to_string).collect();
    let index = caller
        .commit("group-add", &name, detail.join(" "), put)
        .await?;
    Ok(Json(Changed { name, index }))
}

async fn remove(caller: Caller, Path(name): Path<String>) -> ApiResult<Changed> {
    let remove = Command::RemoveGroup(pb::RemoveGroup {
        name: name.clone(),
        authority: Some(caller.authority()),
    });
    let index = caller.commit("group-remove", &name, "", remove).await?;
    Ok(Json(Changed { name, index }))
}

async fn set_member(
    caller: &Caller,
    group: String,
    account: String,
    member: bool,
) -> ApiResult<Changed> {
    let action = if member { "group-join" } else { "group-leave" };
    let set = Command::SetMember(pb::SetMember {
        group: group.clone(),
        account: account.clone(),
        member,
        authority: Some(caller.authority()),
    });
    let index = caller.commit(action, &group, account, set).await?;
    Ok(Json(Changed { name: group, index }))
}

async fn add_member(
    caller: Caller,
    Path((group, account)): Path<(String, String)>,
) -> ApiResult<Changed> {
    set_member(&caller, group, account, true).await
}

async fn remove_member(
    caller: Caller,
    Path((group, account)): Path<(String, String)>,
) -> ApiResult<Changed> {
    set_member(&caller, group, account, false).await
}

/// The account or group that receives or loses a grant.
enum Grantee {
    Account(String),
    Group(String),
}

/// Sets the grant for one repository pattern. A grant without rights revokes the existing one.
async fn set_grant(
    caller: &Caller,
    grantee: Grantee,
    grant: pb::GrantRecord,
    detail: String,
) -> ApiResult<Changed> {
    let action = if grant.rights == 0 {
        "grant-remove"
    } else {
        "grant-add"
    };
    let (name, account, group) = match grantee {
        Grantee::Account(name) => (name.clone(), name, String::new()),
        Grantee::Group(name) => (name.clone(), String::new(), name),
    };
    caller.guard_scanner_account(&account, action)?;
    let set = Command::SetGrant(pb::SetGrant {
        account,
        group,
        grant: Some(grant),
        authority: Some(caller.authority()),
    });
    let index = caller.commit(action, &name, detail, set).await?;
    Ok(Json(Changed { name, index }))
}

async fn add_grant(
    api: &Api,
    caller: &Caller,
    grantee: Grantee,
    query: QueryParams<ConsentQuery>,
    request: &GrantOf,
) -> ApiResult<Changed> {
    let grant = parse_grant(request, caller.now_ms())?;
    let (record, mut detail) = (pb::GrantRecord::from(&grant), grant.to_string());
    let check = |view: &View| match &grantee {
        Grantee::Account(name) => {
            view.consent_for_robot(name, |new| new.grants.push(record.clone()), caller.now_ms())
        }
        Grantee::Group(name) => view.consent_for_group(name, &record),
    };
    detail += &consent::require(api, caller, query, check).await?;
    set_grant(caller, grantee, record, detail).await
}

async fn revoke_grant(
    caller: &Caller,
    grantee: Grantee,
    query: QueryParams<RevocationQuery>,
) -> ApiResult<Changed> {
    let Ok(Query(query)) = query else {
        return Err(invalid("specify the grant's pattern with `?pattern=`"));
    };
    let pattern: Pattern = query.pattern.parse().map_err(invalid)?;
    let grant = pb::GrantRecord {
        pattern: pattern.to_string(),
        ..pb::GrantRecord::default()
    };
    set_grant(caller, grantee, grant, pattern.to_string()).await
}

async fn grant_to_account(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<ConsentQuery>,
    Body(request): Body<GrantOf>,
) -> ApiResult<Changed> {
    add_grant(&api, &caller, Grantee::Account(name), query, &request).await
}

async fn revoke_from_account(
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<RevocationQuery>,
) -> ApiResult<Changed> {
    revoke_grant(&caller, Grantee::Account(name), query).await
}

async fn grant_to_group(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<ConsentQuery>,
    Body(request): Body<GrantOf>,
) -> ApiResult<Changed> {
    add_grant(&api, &caller, Grantee::Group(name), query, &request).await
}

async fn revoke_from_group(
    caller: Caller,
    Path(name): Path<String>,
    query: QueryParams<RevocationQuery>,
) -> ApiResult<Changed> {
    revoke_grant(&caller, Grantee::Group(name), query).await
}
