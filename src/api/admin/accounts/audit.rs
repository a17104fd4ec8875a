//! Serves the merged audit logs of all nodes, or only that of the node that handles the request. A
//! prefix administrator gets only the entries that the `delegate` policy allows.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::api::admin::accounts::records::HINT;
use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, parse_query, route,
};
use crate::api::endpoints;
use crate::api::types::{AuditLog, AuditLogQuery};
use crate::audit::{Event, Outcome};
use crate::auth::audit_query::AuditQuery;
use crate::auth::audit_scope::AuditScope;
use crate::model::topology::NodeId;

const NODE_TIMEOUT: Duration = Duration::from_secs(10);

pub fn routes() -> Vec<Route> {
    vec![route::<endpoints::GetAuditLog, _>(read)]
}

/// Returns the part of the log that the caller may read, or `None` for the whole log.
fn authorize(api: &Api, caller: &Caller) -> Result<Option<AuditScope>, ApiError> {
    if caller.is_global_admin() {
        return Ok(None);
    }
    let scope = AuditScope::new(caller.administers.clone(), api.metadata.view().policies()?);
    if scope.is_empty() {
        let reason = "requires the `*:admin` permission, or the admin permission on a prefix \
            whose audit entries are delegated";
        let event = caller.event("audit-read", "", Outcome::Denied);
        caller.audit(event.with_detail(reason));
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "DENIED",
            format!("this operation (audit-read) {reason}"),
            "a registry administrator can delegate them with `roadstead policy set PREFIX \
             delegate=audit`, or `delegate=retention,audit`",
        ));
    }
    caller.require_current_permissions()?;
    Ok(Some(scope))
}

async fn read(
    State(api): State<Api>,
    caller: Caller,
    options: QueryParams<AuditLogQuery>,
) -> ApiResult<AuditLog> {
    let scope = authorize(&api, &caller)?;
    caller.confirm_permissions("audit-read").await?;
    let options = parse_query(options, HINT)?;
    let scope = match scope {
        None => None,
        Some(scope) => {
            let now_ms = caller.now_ms();
            let with_members = api.walk(move |view| {
                let members = scope.members(view, now_ms)?;
                Ok((scope, members))
            });
            Some(with_members.await?)
        }
    };
    let query = AuditQuery {
        since_seconds: options.since_seconds.unwrap_or(24 * 3600),
        scope,
    };
    let mut log = AuditLog {
        region: api.metadata.identity().region().to_string(),
        events: Vec::new(),
        regions: None,
        gaps: None,
    };
    match options.all_nodes.unwrap_or(true) {
        true => merge_all_nodes(&api, &query, &mut log).await?,
        false => log.events = query.run(api.login.audit().clone()).await?,
    }
    Ok(Json(log))
}

async fn read_node(api: &Api, node: NodeId, query: &AuditQuery) -> anyhow::Result<Vec<Event>> {
    if node != api.metadata.identity().node() {
        return Ok(query.run_on(&api.peers, node, NODE_TIMEOUT).await?);
    }
    let read = query.clone().run(api.login.audit().clone());
    Ok(tokio::time::timeout(NODE_TIMEOUT, read).await??)
}

async fn merge_all_nodes(
    api: &Api,
    query: &AuditQuery,
    log: &mut AuditLog,
) -> Result<(), ApiError> {
    let nodes = api.metadata.view().nodes()?;
    let responses = join_all(nodes.iter().map(|node| read_node(api, node.id, query))).await;
    let (mut regions, mut gaps) = (BTreeSet::new(), Vec::new());
    for (node, response) in nodes.iter().zip(responses) {
        let problem = match response {
            Ok(entries) => {
                regions.insert(node.region.to_string());
                log.events.extend(entries);
                continue;
            }
            // The error can contain the node's address.
            Err(_) if query.scope.is_some() => {
                "did not respond, so its entries are missing".to_owned()
            }
            Err(error) => format!("did not respond, so its entries are missing: {error}"),
        };
        gaps.push(format!("{} (node {}) {problem}", node.region, node.id));
    }
    log.events
        .sort_by_cached_key(|event| event.at.parse::<Timestamp>().ok());
    gaps.sort();
    (log.regions, log.gaps) = (Some(Vec::from_iter(regions)), Some(gaps));
    Ok(())
}
