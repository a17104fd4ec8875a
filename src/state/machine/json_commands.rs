//! Decodes the log commands that cluster versions 15 to 18 stored as JSON. Logs and backups of those
//! versions stay readable, so this module is permanent, and its list of commands is closed.
//!
//! The JSON is inside a protobuf message, its *carrier*, under a name that no real object can have.
//! A carrier with malformed JSON stays an ordinary message, which is refused for its name.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::model::consumer::PathRecord;
use crate::model::policy::SignerRules;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::running::{FetchFailure, RunningCache, RunningRecord};
use crate::model::wire::Wire;
use crate::state::json_records::{BlockRecord, RegionSettings, RetentionRun};

pub(super) const CARRIER_NAME: &str = "+extension";

/// Declares the JSON form of each command. Its fields are those of the protobuf message.
macro_rules! json_commands {
    ($($name:ident { $($field:ident: $type:ty),+ })+) => {
        #[derive(Serialize, Deserialize)]
        #[allow(clippy::large_enum_variant, reason = "a value is converted immediately")]
        pub(super) enum JsonCommand {
            $($name { $($field: $type),+ }),+
        }

        impl From<JsonCommand> for Body {
            fn from(command: JsonCommand) -> Body {
                match command {
                    $(JsonCommand::$name { $($field),+ } => {
                        Body::$name(pb::$name { $($field: Wire::to_wire($field)),+ })
                    })+
                }
            }
        }
    };
}

json_commands! {
    ExpectRegion { region: String, settings: Option<RegionSettings> }
    AwaitRegion { region: String, settings: RegionSettings }
    MarkForeign { store: u64, is_foreign: bool }
    MarkUnlisted { name: String, images: Vec<String>, grace_ms: u64 }
    RecordPaths { name: String, reporter: String, paths: PathRecord }
    UpdateRunning { name: String, reporter: String, added: Vec<RunningRecord>, removed: Vec<String> }
    RecordFetch { name: String, id: String, failure: Option<FetchFailure> }
    SetRunningCache { name: String, settings: RunningCache }
    SetTokenHosts { name: String, hosts: Vec<String> }
    SetAcrLogin { name: String, is_enabled: bool }
    SetFrozen { prefix: String, is_frozen: bool }
    SetBlock { digest: String, block: Option<BlockRecord> }
    SetSigner { name: String, signer: Option<(SignerRules, String)> }
    RecordRetentionRun { prefix: String, run: Option<RetentionRun> }
    ConfirmRetentionRule { prefix: String, keep: String }
    ExpireImages { repository: String, manifests: Vec<(String, u64)>, days: u32, at_ms: u64 }
    SetCiSession { name: String, seconds: u64 }
    ExtendRobot { name: String, expires_at_ms: u64, prefix_admin: Option<(String, Vec<String>)> }
}

/// Returns `body` with protobuf in place of any JSON.
pub(crate) fn decode(body: &Body) -> Cow<'_, Body> {
    let decoded = match body {
        Body::UpdateInUse(carrier) if carrier.name == CARRIER_NAME => {
            carrier.added.first().and_then(|json| parse(json))
        }
        Body::ApplyConfiguration(apply) => {
            let mut apply = apply.clone();
            for step in apply.steps.iter_mut().flat_map(|step| &mut step.body) {
                if let Some(decoded) = decode_step(step) {
                    *step = decoded;
                }
            }
            Some(Body::ApplyConfiguration(apply))
        }
        _ => None,
    };
    decoded.map_or(Cow::Borrowed(body), Cow::Owned)
}

fn decode_step(step: &Step) -> Option<Step> {
    let Step::RemoveReplicationRule(carrier) = step else {
        return None;
    };
    // No release has written another command as a step.
    Some(match parse(carrier.name.strip_prefix(CARRIER_NAME)?)? {
        Body::SetRunningCache(set) => Step::SetRunningCache(set),
        Body::SetTokenHosts(set) => Step::SetTokenHosts(set),
        Body::SetAcrLogin(set) => Step::SetAcrLogin(set),
        Body::SetFrozen(set) => Step::SetFrozen(set),
        Body::SetBlock(set) => Step::SetBlock(set),
        Body::SetSigner(set) => Step::SetSigner(set),
        Body::SetCiSession(set) => Step::SetCiSession(set),
        _ => return None,
    })
}

fn parse(json: &str) -> Option<Body> {
    let command = serde_json::from_str::<JsonCommand>(json);
    command.ok().map(Body::from)
}

impl Wire<pb::Signer> for (SignerRules, String) {
    fn to_wire(self) -> pb::Signer {
        let (rules, roots) = self;
        pb::Signer {
            rules: rules.to_wire(),
            roots,
        }
    }

    fn from_wire(signer: pb::Signer) -> Self {
        (Wire::from_wire(signer.rules), signer.roots)
    }
}

impl Wire<pb::Untagged> for (String, u64) {
    fn to_wire(self) -> pb::Untagged {
        let (digest, since_ms) = self;
        pb::Untagged { digest, since_ms }
    }

    fn from_wire(manifest: pb::Untagged) -> Self {
        (manifest.digest, manifest.since_ms)
    }
}

impl Wire<pb::PrefixAdmin> for (String, Vec<String>) {
    fn to_wire(self) -> pb::PrefixAdmin {
        let (actor, patterns) = self;
        pb::PrefixAdmin { actor, patterns }
    }

    fn from_wire(admin: pb::PrefixAdmin) -> Self {
        (admin.actor, admin.patterns)
    }
}
