//! Routes that create and revoke the join tokens with which new regions and standbys join.
//!
//! A new node exchanges its token for a certificate from the cluster's built-in CA.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, Route, UnreadBody, active_node, node_statuses, route,
    unavailable,
};
use crate::api::admin::regions::expected_fill::expected_fill;
use crate::api::admin::regions::node::{arbiter_setup, has_on_unmet, member_node};
use crate::api::admin::regions::tolerance::{ArbiterSetup, tolerance};
use crate::api::endpoints::{CancelJoins, CreateJoinToken};
use crate::api::types::{Cancelled, JoinInvitation, JoinTokenRequest};
use crate::cluster::enrollment::{new_join_token, signing_ca};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{RegionName, Role};
use crate::model::wire::Wire;
use crate::net::certs::JoinToken;
use crate::state::json_records::RegionSettings;
use crate::state::query::NodeInfo;

pub fn routes() -> Vec<Route> {
    vec![
        route::<CreateJoinToken, _>(create),
        route::<CancelJoins, _>(cancel),
    ]
}

const HINT: &str =
    "list the regions with `roadstead status`; see docs/operate/regions.md for how to add one";
const NO_JOIN_TOKENS: &str =
    "this cluster does not sign certificates itself, so it cannot issue join tokens";
const DEFAULT_LIFETIME_HOURS: u64 = 24;
/// Two weeks. A token admits a node to the cluster, so it should not stay valid for long.
const MAX_LIFETIME_HOURS: u64 = 24 * 14;
/// Ten years. A standby that loses its disk rejoins with the same token.
const MAX_STANDBY_LIFETIME_HOURS: u64 = 24 * 3653;

/// Creates a join token, or only previews the effect of the join if `dry_run` is set. A cluster
/// that issues no tokens unblocks the region's name instead.
async fn create(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    body: UnreadBody<JoinTokenRequest>,
) -> ApiResult<JoinInvitation> {
    let region = name.parse::<RegionName>();
    let region = region.map_err(|error| ApiError::invalid(error, HINT))?;
    let request = body.read_or_default(HINT).await?;
    let hours = request.hours.unwrap_or(DEFAULT_LIFETIME_HOURS);
    let expected = api.metadata.view().expected_region(&name)?;
    let chosen = request.role.or(expected.map(|it| it.role));
    let role = chosen.unwrap_or(Role::Voter);
    let max_hours = match role {
        Role::Standby => MAX_STANDBY_LIFETIME_HOURS,
        _ => MAX_LIFETIME_HOURS,
    };
    if !(1..=max_hours).contains(&hours) {
        let message = format!(
            "the lifetime of this join token must be between 1 and {max_hours} hours, not {hours}"
        );
        return Err(ApiError::invalid(message, HINT));
    }
    if role == Role::Standby {
        require_bucket(&api, region.as_str()).await?;
    }
    api.metadata.refresh().await;
    let arbiter = arbiter_setup(&api).await?;
    let mut invitation = plan_join(&api, &region, role, &arbiter)?;
    invitation.is_role_open = chosen.is_none();
    if let Some(encryption) = api.metadata.view().encryption()? {
        invitation.tolerance.warnings.push(format!(
            "the new node needs key {}: copy a member's key file (by default, secrets-key in its \
             data directory), and set secrets.key_file or ROADSTEAD_SECRETS__KEY_FILE",
            encryption.key_id
        ));
    }
    if request.dry_run {
        if invitation.needs_own_certificate {
            let mut warning = format!("{NO_JOIN_TOKENS}; {}", own_certificate_steps(&region));
            if api.metadata.view().is_region_blocked(region.as_str())? {
                warning +=
                    "; this name is blocked, so first repeat the command without `--dry-run`";
            }
            invitation.tolerance.warnings.push(warning);
        }
        return Ok(Json(invitation));
    }
    if invitation.needs_own_certificate && api.metadata.view().is_region_blocked(region.as_str())? {
        if chosen.is_some() {
            expect_role(&api, &caller, &region, role).await?;
        }
        set_blocked(&caller, "region-add", &region, false).await?;
        return Ok(Json(invitation));
    }
    let token = create_token(&api, &caller, &region, role, hours).await?;
    if expected.is_some() || invitation.is_listed && chosen == Some(Role::Voter) {
        expect_role(&api, &caller, &region, role).await?;
    }
    invitation.token = Some(token.expose());
    invitation.expires_at_ms = Some(token.expires_at_ms);
    Ok(Json(invitation))
}

/// Records the previewed role where no token does, or where `region replace` has recorded another.
async fn expect_role(
    api: &Api,
    caller: &Caller,
    region: &RegionName,
    role: Role,
) -> Result<(), ApiError> {
    let view = api.metadata.view();
    let is_recorded = view
        .expected_region(region.as_str())?
        .is_some_and(|settings| settings.role == role);
    if !is_recorded && role != Role::Standby {
        let settings = Some(RegionSettings {
            role,
            is_remote: false,
            place: None,
        });
        let command = Body::ExpectRegion(pb::ExpectRegion {
            region: region.to_string(),
            settings: settings.to_wire(),
        });
        caller.commit("region-add", region, role, command).await?;
    }
    Ok(())
}

async fn set_blocked(
    caller: &Caller,
    action: &str,
    region: &RegionName,
    blocked: bool,
) -> Result<(), ApiError> {
    let detail = if blocked {
        "name blocked"
    } else {
        "name unblocked"
    };
    let block = Body::BlockRegion(pb::BlockRegion {
        region: region.to_string(),
        blocked,
    });
    caller.commit(action, region, detail, block).await.map(drop)
}

/// Revokes the region's tokens, and blocks the name of a region that has not joined. Members are
/// not affected.
async fn cancel(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Cancelled> {
    let tokens = revoke_all(&api, &caller, &name).await?;
    if api.metadata.view().expected_region(&name)?.is_some() {
        let command = Body::ExpectRegion(pb::ExpectRegion {
            region: name.clone(),
            settings: None,
        });
        caller
            .commit("region-add-cancel", &name, "", command)
            .await?;
    }
    let can_block = active_node(&api, &name)?.is_none();
    let blocked = name.parse::<RegionName>().ok().filter(|_| can_block);
    if let Some(region) = &blocked {
        set_blocked(&caller, "region-add-cancel", region, true).await?;
    }
    Ok(Json(Cancelled {
        region: name,
        tokens,
        is_blocked: blocked.is_some(),
    }))
}

/// Revokes every token that could still admit a node to `region`, and returns their number.
pub(super) async fn revoke_all(
    api: &Api,
    caller: &Caller,
    region: &str,
) -> Result<usize, ApiError> {
    // The token may have been created through another node a moment ago.
    api.metadata.refresh().await;
    let ids = api.metadata.view().revocable_join_tokens(region)?;
    for id in &ids {
        let revoke = Body::RevokeJoinToken(pb::RevokeJoinToken { id: id.clone() });
        caller
            .commit("region-add-cancel", region, id, revoke)
            .await?;
    }
    Ok(ids.len())
}

/// Builds an invitation without a token: the join settings and the effect on failure tolerance.
fn plan_join(
    api: &Api,
    region: &RegionName,
    role: Role,
    arbiter: &ArbiterSetup,
) -> Result<JoinInvitation, ApiError> {
    let nodes = api.metadata.view().nodes()?;
    if role != Role::Standby && nodes.iter().any(|node| node.region == *region) {
        let message =
            format!("region {region} is already a member; remove it first, or choose another name");
        return Err(ApiError::conflict(message, HINT));
    }
    let effective_role = match role {
        // A standby does not change failure tolerance.
        Role::Standby => active_node(api, region.as_str())?.map(|node| node.target_role()),
        _ => Some(role),
    };
    let fill = role
        .stores_blobs()
        .then(|| expected_fill(&api.metadata.view(), region));
    Ok(JoinInvitation {
        region: region.to_string(),
        role,
        token: None,
        expires_at_ms: None,
        join: join_addresses(api, &nodes),
        raft_profile: api.profile.as_str().to_owned(),
        registry_tls: api.has_registry_tls,
        tolerance: tolerance(
            &nodes,
            region.as_str(),
            effective_role,
            arbiter,
            has_on_unmet(api)?,
        ),
        is_listed: api.metadata.identity().is_listed(),
        is_role_open: false,
        needs_own_certificate: signing_ca(&api.metadata)?.is_none(),
        expected_fill: fill.transpose()?,
    })
}

/// Fails unless the region uses object storage, through which standbys read its blobs.
async fn require_bucket(api: &Api, region: &str) -> Result<(), ApiError> {
    let node = member_node(api, region)?;
    let statuses = node_statuses(api, &[node.id]).await?;
    let reason = match statuses.get(&node.id) {
        // `store` is 0 if the node keeps its blobs on disk.
        Some(status) if status.store > 0 => return Ok(()),
        Some(_) => "stores its blobs on local disk, but standby nodes require object storage",
        None => {
            let reason = "is unreachable, so the cluster cannot verify that it uses object storage";
            return Err(unavailable(&format!("region {region} {reason}")));
        }
    };
    let hint = "see docs/install/object-storage.md for how to move a region to object storage";
    Err(ApiError::conflict(
        format!("region {region} {reason}"),
        hint,
    ))
}

/// Returns the peer addresses to join through, starting with this node's.
fn join_addresses(api: &Api, nodes: &[NodeInfo]) -> Vec<String> {
    let local_id = api.metadata.identity().node();
    let mut present: Vec<&NodeInfo> = nodes.iter().filter(|node| !node.gone).collect();
    present.sort_by_key(|node| (node.id != local_id, node.id));
    present.iter().map(|node| node.peer.clone()).collect()
}

fn own_certificate_steps(region: &RegionName) -> String {
    format!(
        "the new node needs its own certificate and `cluster.join`: issue a certificate with \
         `roadstead certs issue --ca DIR --region {region} --out DIR`, then start the node \
         with `peer.ca`, `peer.cert`, `peer.key` and `cluster.join` (`--join HOST:PORT`); \
         nodes on loopback with `--dev` or `--no-auth` need no certificates"
    )
}

async fn create_token(
    api: &Api,
    caller: &Caller,
    region: &RegionName,
    role: Role,
    hours: u64,
) -> Result<JoinToken, ApiError> {
    let (lifetime_ms, actor) = (hours * 3600 * 1000, &caller.actor());
    let Some((token, create)) = new_join_token(&api.metadata, (region, role), lifetime_ms, actor)?
    else {
        let (status, hint) = (StatusCode::CONFLICT, own_certificate_steps(region));
        return Err(ApiError::new(status, "NO_CA", NO_JOIN_TOKENS, &hint));
    };
    let detail = format!("{role}, valid for {hours} h");
    caller.commit("region-add", region, detail, create).await?;
    Ok(token)
}
