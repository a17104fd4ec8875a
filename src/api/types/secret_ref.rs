//! The reference that stands for a secret in the settings of an object.

use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::api::types::settings::{SecretValues, Setting, is_default};

/// A reference to a secret. Set exactly one of `env`, `file` or `remove`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretRef {
    /// The environment variable that holds the secret.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: Option<String>,
    /// The file that holds the secret. A relative path is resolved from the YAML file's directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file: Option<String>,
    /// Keep the stored secret if the variable or file is missing or empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional: bool,
    /// Remove the stored secret.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remove: bool,
}

impl SecretRef {
    /// Returns `env:NAME` or `file:PATH`, the key of the secret's value in a request.
    pub fn source(&self) -> Option<String> {
        let env = self.env.as_ref().map(|name| format!("env:{name}"));
        env.or_else(|| self.file.as_ref().map(|path| format!("file:{path}")))
    }

    /// Names the source in an error. An unconventional variable name may be the secret itself.
    pub fn label(&self) -> String {
        let is_conventional = |name: &String| !name.contains(char::is_lowercase);
        let source = self
            .source()
            .filter(|_| self.env.iter().all(is_conventional));
        source.unwrap_or_else(|| "the environment variable".to_owned())
    }

    fn from_value(value: Value) -> Option<SecretRef> {
        let Value::Object(entries) = value else {
            return None;
        };
        let mut secret = SecretRef::default();
        for (key, value) in entries {
            match (key.as_str(), value) {
                ("env", Value::String(name)) => secret.env = Some(name),
                ("file", Value::String(path)) => secret.file = Some(path),
                ("optional", Value::Bool(flag)) => secret.optional = flag,
                ("remove", Value::Bool(flag)) => secret.remove = flag,
                _ => return None,
            }
        }
        let choices = [secret.env.is_some(), secret.file.is_some(), secret.remove];
        (choices.into_iter().filter(|is_set| *is_set).count() == 1).then_some(secret)
    }
}

// A derived implementation would quote a secret that was written in place of a reference.
impl<'de> Deserialize<'de> for SecretRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SecretRef, D::Error> {
        let value = Value::deserialize(deserializer)?;
        SecretRef::from_value(value).ok_or_else(|| {
            D::Error::custom("a secret must be {env: NAME}, {file: PATH} or {remove: true}")
        })
    }
}

impl Setting for Option<SecretRef> {
    type Value = String;

    /// Adds `value` to `secrets` and refers to it. An empty value removes the stored secret.
    fn set(&mut self, value: String, secrets: &mut SecretValues) {
        let reference = SecretRef {
            env: (!value.is_empty()).then(|| secrets.len().to_string()),
            remove: value.is_empty(),
            ..SecretRef::default()
        };
        secrets.extend(reference.source().map(|source| (source, value)));
        *self = Some(reference);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_secret_gets_its_own_reference_and_an_empty_one_is_a_removal() {
        let mut secrets = SecretValues::new();
        let [first, second, removal] = ["a", "b", ""].map(|value| {
            let mut setting: Option<SecretRef> = None;
            setting.set(value.to_owned(), &mut secrets);
            setting.unwrap()
        });
        assert_eq!(secrets[&first.source().unwrap()], "a");
        assert_eq!(secrets[&second.source().unwrap()], "b");
        assert!(removal.remove && removal.source().is_none());
    }
}
