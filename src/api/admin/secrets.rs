//! Routes that show the encryption of the stored secrets, and encrypt them.

use std::time::Duration;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, Route, node_statuses, route, unavailable,
};
use crate::api::endpoints::{self, ENCRYPT_ACTION};
use crate::api::types::{NodeKeys, Secrets, WithEffects};
use crate::health::secrets::describe;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::util::budget::Budget;
use crate::util::tasks::blocking;

/// Longer than the interval at which nodes reload their key files.
const RELOAD_WAIT: Duration = Duration::from_secs(1);
const KEY_HINT: &str = "check with `roadstead secrets status` that every node responds and has the same secrets.key_file";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::GetSecrets, _>(show),
        route::<endpoints::EncryptSecrets, _>(encrypt),
    ]
}

/// Returns the state of the encryption, and the index up to which nodes must erase their files.
async fn read(api: &Api) -> Result<(Secrets, u64), ApiError> {
    let view = api.metadata.view();
    let (record, nodes) = (view.encryption_progress()?, view.nodes()?);
    let statuses = node_statuses(api, &Vec::from_iter(nodes.iter().map(|node| node.id))).await?;
    let secrets = describe(record.as_ref(), &nodes, &statuses);
    Ok((secrets, record.unwrap_or_default().erase_up_to))
}

async fn show(State(api): State<Api>) -> ApiResult<Secrets> {
    // A stale node could report that a needed key is not.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    Ok(Json(read(&api).await?.0))
}

/// Lists the nodes that lack `key`, and for a new key also those that may lack it.
fn obstacles(secrets: &Secrets, key: &String, is_new: bool) -> Vec<String> {
    let describe = |node: &NodeKeys| match &node.keys {
        Some(keys) if keys.contains(key) => None,
        Some(_) => Some(format!("region {} lacks key {key}", node.region)),
        None => is_new.then(|| format!("region {} is unreachable", node.region)),
    };
    secrets.nodes.iter().filter_map(describe).collect()
}

/// Returns the first key in this node's file.
async fn first_key(api: &Api) -> Result<String, ApiError> {
    let keyring = api.metadata.view().keyring;
    let ids = blocking(move || Ok(keyring.reload().map(|()| keyring.ids()))).await?;
    let first = ids
        .map_err(|error| ApiError::conflict(error, KEY_HINT))?
        .into_iter()
        .next();
    first.ok_or_else(|| ApiError::conflict("secrets.key_file is not set on this node", KEY_HINT))
}

async fn encrypt(State(api): State<Api>, caller: Caller) -> ApiResult<WithEffects<Secrets>> {
    // A stale member list could hide a node that lacks the key.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    let key = first_key(&api).await?;
    let (mut secrets, erase_up_to) = read(&api).await?;
    let is_new = secrets.key.as_ref() != Some(&key) || api.metadata.view().has_unredacted_text()?;
    if !obstacles(&secrets, &key, is_new).is_empty() {
        tokio::time::sleep(RELOAD_WAIT).await;
        let obstacles = obstacles(&read(&api).await?.0, &key, is_new).join("; ");
        if !obstacles.is_empty() {
            return Err(ApiError::conflict(
                format!("nothing was changed: {obstacles}"),
                KEY_HINT,
            ));
        }
    }
    let command = if is_new {
        let planned = api.metadata.view().plan_encryption(&key);
        Some((
            planned.map_err(|error| ApiError::conflict(error, KEY_HINT))?,
            "encrypted",
        ))
    } else if !secrets.is_finished && secrets.nodes.iter().all(|node| node.is_erased) {
        let finish = pb::EncryptSecrets {
            erased_up_to: erase_up_to,
            ..Default::default()
        };
        Some((finish, "earlier copies erased"))
    } else {
        None
    };
    if let Some((command, detail)) = command {
        let fingerprint = command.fingerprint.clone();
        let committed = caller
            .commit(
                ENCRYPT_ACTION,
                &key,
                detail,
                Command::EncryptSecrets(command),
            )
            .await;
        let is_outdated = || {
            let planned = api.metadata.view().plan_encryption(&key);
            is_new && planned.is_ok_and(|planned| planned.fingerprint != fingerprint)
        };
        // A new cluster creates its keys in the background. The client repeats a 503.
        if committed.is_err() && is_outdated() {
            return Err(unavailable("a secret changed while it was being encrypted"));
        }
        committed?;
        secrets = read(&api).await?.0;
    }
    let disagrees = |node: &NodeKeys| {
        let first = node
            .keys
            .as_ref()?
            .first()
            .filter(|first| **first != key && secrets.is_finished)?;
        Some(format!(
            "the first key in region {} is {first}, not {key}; if that is the new key, update every key file and run this command again",
            node.region
        ))
    };
    let effects = Vec::from_iter(secrets.nodes.iter().filter_map(disagrees));
    Ok(Json(WithEffects {
        value: secrets,
        effects,
    }))
}
