//! API types for `import` and `export`, which copy images between registries.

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

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferQuery {
    /// Name of the transfer
    pub name: String,
}
