//! Encodes commands so that nodes of release 0.8.0 can apply them, until the upgrade is finalized.
//!
//! Only the rolling upgrade from 0.8.0 needs this module. Delete it in the next version.

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::wire::Wire;
use crate::state::machine::configuration::command_of;
use crate::state::machine::json_commands::{CARRIER_NAME, JsonCommand};
use crate::state::machine::version::VERSION_WITH_PROTOBUF_COMMANDS;

/// Returns `body` in the form that every node of a cluster at `version` can decode.
pub(crate) fn encode(mut body: Body, version: u32) -> Body {
    if version >= VERSION_WITH_PROTOBUF_COMMANDS {
        return body;
    }
    if let Body::ApplyConfiguration(apply) = &mut body {
        for step in apply.steps.iter_mut().flat_map(|step| &mut step.body) {
            if let Some(json) = command_of(step.clone()).as_ref().and_then(to_json) {
                let name = format!("{CARRIER_NAME}{json}");
                *step = Step::RemoveReplicationRule(pb::RemoveReplicationRule { name });
            }
        }
    }
    match to_json(&body) {
        Some(json) => Body::UpdateInUse(pb::UpdateInUse {
            name: CARRIER_NAME.to_owned(),
            added: vec![json],
            ..pb::UpdateInUse::default()
        }),
        None => body,
    }
}

/// Returns the JSON of a command that 0.8.0 knows only as JSON.
fn to_json(body: &Body) -> Option<String> {
    macro_rules! convert {
        ($($name:ident { $($field:ident),+ })+) => {
            match body {
                $(Body::$name(message) => {
                    let message = message.to_owned();
                    JsonCommand::$name { $($field: Wire::from_wire(message.$field)),+ }
                })+
                _ => return None,
            }
        };
    }
    let command = convert! {
        ExpectRegion { region, settings }
        AwaitRegion { region, settings }
        MarkForeign { store, is_foreign }
        MarkUnlisted { name, images, grace_ms }
        RecordPaths { name, reporter, paths }
        UpdateRunning { name, reporter, added, removed }
        RecordFetch { name, id, failure }
        SetRunningCache { name, settings }
        SetTokenHosts { name, hosts }
        SetAcrLogin { name, is_enabled }
        SetFrozen { prefix, is_frozen }
        SetBlock { digest, block }
        SetSigner { name, signer }
        RecordRetentionRun { prefix, run }
        ConfirmRetentionRule { prefix, keep }
        ExpireImages { repository, manifests, days, at_ms }
        SetCiSession { name, seconds }
        ExtendRobot { name, expires_at_ms, prefix_admin }
    };
    Some(serde_json::to_string(&command).expect("every map of a command has strings as keys"))
}
