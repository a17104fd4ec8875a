//! The log commands from cluster version 15 on.
//!
//! The protobuf `Body` is public, so a new variant would break programs that match it. An extension
//! is therefore JSON inside an `UpdateInUse` whose name no report can have. The names of variants and
//! fields are part of the stored log format.

use serde::{Deserialize, Serialize};

use crate::model::consumer::PathRecord;
use crate::model::policy::SignerRules;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::topology::Role;
use crate::state::machine::images::blocks::BlockRecord;

const CARRIER_NAME: &str = "+extension";

/// The settings that a region keeps when its node is replaced. Stored as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RegionSettings {
    pub role: Role,
    pub is_remote: bool,
    /// The latitude and longitude.
    pub place: Option<(i32, i32)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Extension {
    /// Sets or clears the settings with which `region` joins next.
    ExpectRegion {
        region: String,
        settings: Option<RegionSettings>,
    },
    /// Records that the store with this ID has the blobs of another cluster, or releases them.
    MarkForeign { store: u64, is_foreign: bool },
    /// Starts the grace period of images that the report `name` no longer lists.
    MarkUnlisted {
        name: String,
        images: Vec<String>,
        grace_ms: u64,
    },
    /// Replaces the probes of the report `name`, if `reporter` still owns it.
    RecordPaths {
        name: String,
        reporter: String,
        paths: PathRecord,
    },
    /// Blocks a digest, or lifts its block.
    SetBlock {
        digest: String,
        block: Option<BlockRecord>,
    },
    /// Stores a keyless signer with its trusted roots, or removes it.
    SetSigner {
        name: String,
        signer: Option<(SignerRules, String)>,
    },
}

impl Extension {
    /// Returns the extension that a step of `ApplyConfiguration` carries.
    pub fn of_step(step: &Step) -> Option<Extension> {
        match step {
            Step::RemoveReplicationRule(carrier) => {
                serde_json::from_str(carrier.name.strip_prefix(CARRIER_NAME)?).ok()
            }
            _ => None,
        }
    }

    /// Returns the extension that `body` carries. A malformed one is refused as an invalid report.
    pub fn of(body: &Body) -> Option<Extension> {
        match body {
            Body::UpdateInUse(carrier) if carrier.name == CARRIER_NAME => {
                serde_json::from_str(carrier.added.first()?).ok()
            }
            _ => None,
        }
    }
}

/// The protobuf `Step` is public too, so the JSON follows a name that no replication rule can have.
impl From<Extension> for Step {
    fn from(extension: Extension) -> Step {
        let json = serde_json::to_string(&extension).unwrap_or_default();
        Step::RemoveReplicationRule(pb::RemoveReplicationRule {
            name: format!("{CARRIER_NAME}{json}"),
        })
    }
}

impl From<Extension> for Body {
    fn from(extension: Extension) -> Body {
        Body::UpdateInUse(pb::UpdateInUse {
            name: CARRIER_NAME.to_owned(),
            added: Vec::from_iter(serde_json::to_string(&extension)),
            ..pb::UpdateInUse::default()
        })
    }
}
