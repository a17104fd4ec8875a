//! Routes that return, plan and apply the declarative configuration.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, Route, UnreadBody, route};
use crate::api::admin::call::{QueryParams, parse_query};
use crate::api::admin::configuration::kind::{Context, STORED_SECRET, registry_url};
use crate::api::admin::configuration::plan::{Planned, dump, plan};
use crate::api::admin::effects::{Transition, blocks};
use crate::api::endpoints::{self, APPLY_ACTION, DUMP_ACTION, PLAN_ACTION};
use crate::api::types::{ConfigurationAction, MAX_CONFIGURATION_BYTES};
use crate::api::types::{
    ConfigurationChange, ConfigurationPlan, ConfigurationProblem, ConfigurationRequest, Dump,
    DumpQuery,
};
use crate::audit::Outcome;
use crate::model::proto::state::v1::command::Body as Command;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::GetConfiguration, _>(show),
        route::<endpoints::PlanConfiguration, _>(preview),
        route::<endpoints::ApplyConfiguration, _>(apply),
    ]
}

/// Waits until this node has every acknowledged write, which may include the caller's revocation.
async fn catch_up(api: &Api, caller: &Caller, action: &str) -> Result<(), ApiError> {
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    caller.confirm_permissions(action).await
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<DumpQuery>,
) -> ApiResult<Dump> {
    let query = parse_query(query, "see `roadstead dump --help`")?;
    catch_up(&api, &caller, DUMP_ACTION).await?;
    let mut configuration = api.walk(dump).await?;
    // An earlier client cannot parse or apply these sections.
    configuration.ci.retain(|_, _| query.ci);
    configuration.blocks.retain(|_, _| query.blocks);
    configuration.signers.retain(|_, _| query.signers);
    Ok(Json(Dump::of(&configuration)))
}

/// Plans a request. Also returns the ID of the plan that the client reviewed.
async fn plan_request(
    api: &Api,
    caller: &Caller,
    parts: &Parts,
    body: UnreadBody<ConfigurationRequest>,
) -> Result<(Planned, Option<String>), ApiError> {
    let origin = registry_url(api, parts).unwrap_or_default();
    let request = body.read_up_to(MAX_CONFIGURATION_BYTES).await?;
    // The plan must see `admin`, which the file may declare too.
    api.await_first_account().await?;
    catch_up(api, caller, PLAN_ACTION).await?;
    let context = Context::new(api, caller, origin, request.secrets, request.prune);
    let configuration = request.configuration;
    let caller = caller.clone();
    let planned = api.walk(move |view| {
        let mut planned = plan(&context, configuration)?;
        let lockout =
            caller.lockout(view, &Command::ApplyConfiguration(planned.command.clone()))?;
        planned
            .plan
            .problems
            .extend(lockout.map(|refused| ConfigurationProblem {
                path: Vec::new(),
                message: refused.message,
            }));
        Ok(planned)
    });
    let planned = planned.await?;
    Ok((planned, request.plan))
}

/// Audits a plan that replaces secrets. Such a plan tells the caller that a supplied secret is not
/// the stored one, so repeated plans could be used to guess a password.
fn audit_secret_comparison(caller: &Caller, plan: &ConfigurationPlan) {
    let mut names = Vec::new();
    for change in &plan.changes {
        for field in &change.fields {
            if field.before.as_deref() == Some(STORED_SECRET) && field.after.is_some() {
                names.push(format!(
                    "{}.{}.{}",
                    change.section, change.name, field.field
                ));
            }
        }
    }
    if !names.is_empty() {
        let detail = format!("{} secret(s) differ: {}", names.len(), names.join(", "));
        caller.audit(
            caller
                .event(PLAN_ACTION, "", Outcome::Done)
                .with_detail(detail),
        );
    }
}

/// Adds its warnings and deletions to each change of a valid plan.
async fn add_effects(api: &Api, caller: &Caller, planned: &mut Planned) -> Result<(), ApiError> {
    let Some(after) = planned.after.take() else {
        return Ok(());
    };
    let all = Transition::new(api.metadata.view(), after)?
        .effects(api, caller)
        .await?;
    let deadline = tokio::time::Instant::now() + blocks::PREVIEW_TIMEOUT;
    for change in &mut planned.plan.changes {
        if let ("blocks", ConfigurationAction::Create, Ok(digest)) =
            (change.section.as_str(), &change.action, change.name.parse())
        {
            change.warnings = blocks::warnings(
                api.walk(move |view| blocks::preview(view, &digest, deadline))
                    .await?,
            );
        }
    }
    for ((section, name), effects) in all {
        let mut changes = planned.plan.changes.iter_mut();
        if let Some(change) =
            changes.find(|change| change.section == section && change.name == name)
        {
            change.warnings.extend(effects.warnings);
            change.deletions = effects.deletions.unwrap_or_default().items;
        }
    }
    Ok(())
}

async fn preview(
    State(api): State<Api>,
    caller: Caller,
    parts: Parts,
    body: UnreadBody<ConfigurationRequest>,
) -> ApiResult<ConfigurationPlan> {
    let (mut planned, _) = plan_request(&api, &caller, &parts, body).await?;
    audit_secret_comparison(&caller, &planned.plan);
    add_effects(&api, &caller, &mut planned).await?;
    Ok(Json(planned.plan))
}

/// Lists the changed fields. Omits URLs, which can contain tokens, and certificates.
fn audit_detail(change: &ConfigurationChange) -> String {
    let fields = change
        .fields
        .iter()
        .map(|field| match (field.field.as_str(), &field.after) {
            (name, None) => format!("{name} removed"),
            (name @ ("url" | "ca"), Some(_)) => format!("{name} set"),
            (name, Some(value)) => format!("{name}={value}"),
        });
    fields.collect::<Vec<_>>().join(", ")
}

async fn apply(
    State(api): State<Api>,
    caller: Caller,
    parts: Parts,
    body: UnreadBody<ConfigurationRequest>,
) -> ApiResult<ConfigurationPlan> {
    let (mut planned, reviewed) = plan_request(&api, &caller, &parts, body).await?;
    // A client that has reviewed the plan has seen the effects.
    if reviewed.is_none() {
        add_effects(&api, &caller, &mut planned).await?;
    }
    let mut plan = planned.plan;
    if let Some(problem) = plan.problems.first() {
        let mut parts = problem.path.clone();
        parts.push(problem.message.clone());
        let hint = "list all problems with `roadstead apply --dry-run`";
        return Err(ApiError::invalid(parts.join(": "), hint));
    }
    // This is also the response to a repeated request whose first response was lost.
    if plan.changes.is_empty() {
        return Ok(Json(plan));
    }
    if reviewed.is_some_and(|id| id != plan.id) {
        audit_secret_comparison(&caller, &plan);
        return Err(ApiError::conflict(
            "the cluster's configuration changed after the plan was made, so nothing was applied",
            "run the command again",
        ));
    }
    let detail = format!("{} change(s)", plan.changes.len());
    let command = Command::ApplyConfiguration(planned.command);
    let index = caller.commit(APPLY_ACTION, "", detail, command).await?;
    for (change, action) in plan.changes.iter().zip(planned.audit_actions) {
        let event = caller.event(action, &change.name, Outcome::Done);
        caller.audit(event.with_detail(audit_detail(change)).at_index(index));
    }
    plan.applied = true;
    Ok(Json(plan))
}
