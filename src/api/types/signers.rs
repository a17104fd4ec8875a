//! API types for keyless Sigstore signers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::api::types::settings::{
    SecretValues, Setting, is_default, object_settings, without_defaults,
};

object_settings! {
    /// A Sigstore identity whose keyless signatures are trusted.
    pub(crate) struct SignerSpec;

    /// The changes to a signer, with the fields of `SignerSpec`. Omitted fields keep their values.
    #[schemars(transform = without_defaults(&[
        "prefix", "trusted_root", "issuer", "identity", "source_repository", "provenance",
    ]))]
    pub(crate) struct SignerChange;

    /// The repository prefix for which the signatures count, or `*`.
    prefix: String => { prefix },
    /// The content of a `trusted_root.json`, or of several. A listing has its digest instead.
    trusted_root: FileContent => { trusted_root },
    /// The URL of the OIDC issuer.
    issuer: String => { issuer },
    /// The certificate's subject, such as a workflow URL or an email address. `*` matches any text.
    identity: String => { identity },
    /// The URL of the repository that was built. `*` matches any text. Required for GitHub Actions.
    source_repository: String => { source_repository },
    /// Whether a SLSA provenance attestation counts as a signature.
    provenance: bool => { provenance },
}

/// The keyless signers, by name.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct SignerList {
    pub signers: BTreeMap<String, SignerSpec>,
    /// When the newest certificate authority of each signer's root started, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub newest_authority_ms: BTreeMap<String, u64>,
    /// For each signer, the prefixes with `unsigned=refuse` that trust no other signer or key. Only listed for `*:admin`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sole_signer_of: BTreeMap<String, Vec<String>>,
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "write the content of the file, or {file: PATH}"
)]
pub(crate) enum FileContent {
    Text(String),
    /// A file that `roadstead apply` reads. A relative path is resolved from the YAML file's directory.
    Path {
        file: String,
    },
}

impl JsonSchema for FileContent {
    fn schema_name() -> Cow<'static, str> {
        "FileContent".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        // The CLI reads the file, so the API has only text, in responses and in its inlined requests.
        if generator.contract().is_serialize() || generator.settings().inline_subschemas {
            return json_schema!({"type": "string"});
        }
        json_schema!({
            "type": ["string", "object"],
            "properties": {"file": {"type": "string"}},
            "required": ["file"],
            "additionalProperties": false,
        })
    }
}

impl Default for FileContent {
    fn default() -> FileContent {
        FileContent::Text(String::new())
    }
}

impl FileContent {
    /// Returns the content, which is empty for a file that has not been read.
    pub fn text(&self) -> &str {
        match self {
            FileContent::Text(text) => text,
            FileContent::Path { .. } => "",
        }
    }
}

impl Setting for FileContent {
    type Value = String;

    fn set(&mut self, text: String, _: &mut SecretValues) {
        *self = FileContent::Text(text);
    }
}
