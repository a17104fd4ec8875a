//! Encodes extensions into log entries, and decodes them. No other module knows how they are stored.
//!
//! An extension is JSON inside a protobuf message, its *carrier*, under a name that no real object can
//! have. A carrier with malformed JSON stays an ordinary message, which is refused for its name.

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::machine::extension::Extension;

const CARRIER_NAME: &str = "+extension";

/// A decoded command or configuration step.
pub(crate) enum Decoded<'a, T> {
    Protobuf(&'a T),
    Extension(Extension),
}

impl<'a> From<&'a Body> for Decoded<'a, Body> {
    fn from(body: &'a Body) -> Self {
        let json = match body {
            Body::UpdateInUse(carrier) if carrier.name == CARRIER_NAME => carrier.added.first(),
            _ => None,
        };
        decode(body, json.map(String::as_str))
    }
}

impl<'a> From<&'a Step> for Decoded<'a, Step> {
    fn from(step: &'a Step) -> Self {
        let json = match step {
            Step::RemoveReplicationRule(carrier) => carrier.name.strip_prefix(CARRIER_NAME),
            _ => None,
        };
        decode(step, json)
    }
}

impl From<Extension> for Body {
    fn from(extension: Extension) -> Body {
        Body::UpdateInUse(pb::UpdateInUse {
            name: CARRIER_NAME.to_owned(),
            added: vec![encode(&extension)],
            ..pb::UpdateInUse::default()
        })
    }
}

impl From<Extension> for Step {
    fn from(extension: Extension) -> Step {
        let name = format!("{CARRIER_NAME}{}", encode(&extension));
        Step::RemoveReplicationRule(pb::RemoveReplicationRule { name })
    }
}

fn decode<'a, T>(message: &'a T, json: Option<&str>) -> Decoded<'a, T> {
    json.and_then(|json| serde_json::from_str(json).ok())
        .map_or(Decoded::Protobuf(message), Decoded::Extension)
}

fn encode(extension: &Extension) -> String {
    serde_json::to_string(extension).unwrap_or_default()
}
