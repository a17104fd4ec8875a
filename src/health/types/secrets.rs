//! API types for the encryption of stored secrets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of the encryption. Response of `GET /api/v1/secrets`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Secrets {
    /// The ID of the key that encrypts the secrets; null if they are stored in plain text.
    pub key: Option<String>,
    /// The IDs of the keys that must stay in every node's key file. Earlier backups may need other keys.
    pub needed_keys: Vec<String>,
    /// Whether the secrets are encrypted, and no node has an earlier copy of them.
    pub is_finished: bool,
    pub nodes: Vec<NodeKeys>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NodeKeys {
    pub region: String,
    pub node: String,
    /// The IDs of the keys in the node's key file, in its order; null if the node did not respond.
    pub keys: Option<Vec<String>>,
    /// Whether the node is known to have erased its earlier copies of the secrets.
    pub is_erased: bool,
}
