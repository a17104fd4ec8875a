//! Selects images by their labels, annotations and platforms.

use serde_json::Value;

use crate::model::oci::{
    Digest, Platforms, children_of, matches_platform, platform_of_config, platforms,
};
use crate::model::policy::matches_glob;
use crate::transfer::error::TransferError;
use crate::transfer::source::Source;

/// The labels and platforms that an image must have. An index is copied with all of its platforms
/// or not at all, because a subset would have another digest and no valid signature.
#[derive(Clone, Debug, Default)]
pub struct AttributeFilter {
    /// Keys with a glob for their value. The image must have each as a label or an annotation.
    pub labels: Vec<(String, String)>,
    /// The image must support one of these platforms, unless the list is empty.
    pub platforms: Vec<String>,
}

/// Parses `KEY[=PATTERN]`. A key without a pattern matches any value.
pub fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=').unwrap_or((text, "*")) {
        ("", _) => Err("expected KEY or KEY=VALUE"),
        (key, value) => Ok((key.to_owned(), value.to_owned())),
    }
}

/// Parses `OS/ARCH[/VARIANT]` into lowercase.
pub fn parse_platform(text: &str) -> Result<String, &'static str> {
    let components: Vec<&str> = text.trim().split('/').collect();
    if (2..=3).contains(&components.len()) && !components.contains(&"") {
        Ok(components.join("/").to_ascii_lowercase())
    } else {
        Err("expected a platform such as linux/amd64 or linux/arm/v7")
    }
}

fn parse_json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

impl AttributeFilter {
    /// Returns whether there are no requirements.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.platforms.is_empty()
    }

    /// Returns whether the image, or one platform of an index, meets the requirements.
    pub(super) async fn matches(
        &self,
        source: &Source,
        repository: &str,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        if self.is_empty() {
            return Ok(true);
        }
        let manifest = source.manifest(repository, digest).await?.bytes;
        // A single image states its platform in its config. Anything else is treated as an index.
        if let Platforms::InConfig(config) = platforms(&manifest) {
            let config = source.config(repository, &config).await?;
            let has_platform = platform_of_config(&config)
                .is_some_and(|platform| matches_platform(&platform, &self.platforms));
            return Ok((has_platform || self.platforms.is_empty())
                && self.has_labels(&[&manifest, &config]));
        }
        let children = children_of(&manifest, &self.platforms);
        if (self.platforms.is_empty() || !children.is_empty()) && self.has_labels(&[&manifest]) {
            return Ok(true);
        }
        for child in children {
            let image = match source.manifest(repository, &child).await {
                Err(error) if error.is_not_found() => continue,
                found => found?.bytes,
            };
            if let Platforms::InConfig(config) = platforms(&image) {
                let config = source.config(repository, &config).await?;
                if self.has_labels(&[&manifest, &image, &config]) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns whether each required label is in one of `documents` (manifests and configs).
    fn has_labels(&self, documents: &[&[u8]]) -> bool {
        let documents: Vec<Value> = documents.iter().map(|bytes| parse_json(bytes)).collect();
        self.labels.iter().all(|(key, glob)| {
            let values = documents.iter().flat_map(|document| {
                [
                    &document["annotations"][key],
                    &document["config"]["Labels"][key],
                ]
            });
            values
                .filter_map(Value::as_str)
                .any(|value| matches_glob(glob.as_bytes(), value.as_bytes()))
        })
    }
}
