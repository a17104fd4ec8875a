//! The endpoints of the sync ledger. They are declared below the API layer, because `net::remote`
//! calls them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::endpoint::{Access, Parameter, endpoints};
use crate::model::sync::decision::Direction;
use crate::model::sync::state::SyncState;

const IMAGE: Parameter = Parameter {
    description: "`REPOSITORY:TAG` or `REPOSITORY@DIGEST`",
    example: "team/app:v1",
};
const TAG: Parameter = Parameter {
    description: "`REPOSITORY:TAG`",
    example: "team/app:v1",
};

endpoints! {
    GetSyncState: GET "/api/v1/sync/{*image}" {
        summary: "Get a tag's sync state for an import or export",
        access: Access::Pull("sync"),
        path: { image: IMAGE },
        query: PeerQuery,
        response: SyncResponse,
    }
    RecordSync: PUT "/api/v1/sync/{*image}" {
        summary: "Record a tag's last synced digest for a peer; without the overwrite permission, \
                  the record applies only to the caller",
        access: Access::Pull("sync"),
        path: { image: TAG },
        query: PeerQuery,
        body: SyncedDigest,
        response: SyncedDigest,
        errors: [404, 409],
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PeerQuery {
    /// Remote repository, as `HOST/REPOSITORY` or `DIRECTORY/REPOSITORY`
    #[serde(default)]
    #[schemars(!default)]
    pub peer: String,
}

// A client decodes only the part that it needs, so a new `Origin` in the state cannot hide a block.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SyncState")]
pub struct SyncResponse {
    #[serde(flatten)]
    pub state: SyncState,
    #[serde(flatten)]
    pub image: ImageDetails,
}

// The part of a `SyncResponse` that does not depend on the peer.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ImageDetails {
    /// The manifests that the image lists, if it exists here.
    pub children: Option<Vec<String>>,
    /// Whether a block covers the image or one of its platforms.
    #[serde(default)]
    #[schemars(!default)]
    pub is_blocked: bool,
    /// The message that clients get in that case.
    pub block: Option<String>,
}

/// Request body of `PUT /api/v1/sync/{image}`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyncedDigest {
    /// A current or former digest of the tag, or with `pending`, the digest that it is about to get.
    pub digest: String,
    /// Announces that a transfer in this direction is about to move the target's tag, instead of
    /// recording an agreement. Has no effect on a tag without a ledger entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending: Option<Direction>,
}
