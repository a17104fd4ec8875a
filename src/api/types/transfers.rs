//! API types for `import` and `export`, which copy images between registries: progress reports, and
//! the sync ledger, which records the digest on which both sides last agreed for each tag.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use crate::transfer::{TransferReport, TransferStatus as Transfer};

/// Response of `GET` and `DELETE /api/v1/transfers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transfers {
    pub transfers: Vec<Transfer>,
}

/// Request body of `POST /api/v1/transfers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTransfer {
    pub name: String,
    pub report: TransferReport,
}

/// Request body of `PUT /api/v1/sync/{image}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyncedDigest {
    /// A current or former digest of the tag.
    pub digest: String,
}
