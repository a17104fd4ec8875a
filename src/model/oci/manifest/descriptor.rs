//! Parses and validates descriptors: a manifest's references to blobs and other manifests.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::model::oci::digest::{Digest, has_unsupported_algorithm};
use crate::model::oci::manifest::media_type::{FOREIGN_LAYERS, FOREIGN_SUFFIXES, is_manifest_type};
use crate::model::oci::manifest::strict::{ManifestInvalid, Text, check_field_names, invalid};

/// The maximum length of a descriptor list. It exceeds any real image and bounds a push's cost.
pub const MAX_DESCRIPTORS: usize = 4096;
/// Sizes are signed 64-bit numbers in every client.
const MAX_SIZE: u64 = i64::MAX as u64;
/// The JSON names of the fields that are parsed.
const DESCRIPTOR_FIELDS: [&str; 8] = [
    "mediaType",
    "digest",
    "size",
    "urls",
    "annotations",
    "data",
    "platform",
    "artifactType",
];

/// A reference from a manifest to a blob or another manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor {
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
    /// Whether the descriptor lists external URLs for its content.
    pub has_urls: bool,
}

impl Descriptor {
    /// Returns whether the media type denotes a manifest.
    pub(crate) fn is_manifest(&self) -> bool {
        is_manifest_type(&self.media_type)
    }

    /// Returns whether this is a non-distributable layer, which clients may omit from a push.
    pub(crate) fn is_foreign(&self) -> bool {
        let suffix_after = |layer: &str| self.media_type.strip_prefix(layer);
        let mut suffixes = FOREIGN_LAYERS.into_iter().filter_map(suffix_after);
        self.has_urls || suffixes.any(|suffix| FOREIGN_SUFFIXES.contains(&suffix))
    }
}

/// The unparsed fields of a descriptor. Fields that only clients use are validated too, because a
/// single value of the wrong type makes the whole manifest unreadable for most clients.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDescriptor<'a> {
    #[serde(borrow)]
    media_type: Option<&'a RawValue>,
    #[serde(borrow)]
    digest: Option<&'a RawValue>,
    #[serde(borrow)]
    size: Option<&'a RawValue>,
    #[serde(borrow)]
    urls: Option<&'a RawValue>,
    #[serde(borrow)]
    annotations: Option<&'a RawValue>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    #[serde(borrow)]
    platform: Option<&'a RawValue>,
    #[serde(borrow)]
    artifact_type: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "only their types matter")]
struct Platform {
    architecture: Option<String>,
    os: Option<String>,
    variant: Option<String>,
    #[serde(rename = "os.version")]
    os_version: Option<String>,
    #[serde(rename = "os.features")]
    os_features: Option<Vec<String>>,
}

/// Parses a descriptor whose digest algorithm must be supported. `path` locates it in errors.
pub fn parse_descriptor(
    text: Text,
    raw: &RawValue,
    path: &str,
) -> Result<Descriptor, ManifestInvalid> {
    parse_descriptor_if_supported(text, raw, path)?.ok_or_else(|| {
        invalid(format!(
            "{path}.digest uses an unsupported algorithm; push with sha256 or sha512"
        ))
    })
}

/// Parses a descriptor. Returns `None` if its digest algorithm is unsupported, which means that
/// this registry cannot have its content. `path` locates it in errors.
pub fn parse_descriptor_if_supported(
    text: Text,
    raw: &RawValue,
    path: &str,
) -> Result<Option<Descriptor>, ManifestInvalid> {
    check_field_names(raw.get(), &DESCRIPTOR_FIELDS, path)?;
    let fields: RawDescriptor = text.read(raw, path)?;
    let missing = |field: &str| invalid(format!("{path} has no {field}"));
    let digest = fields.digest.ok_or_else(|| missing("digest"))?;
    let digest: String = text.read(digest, &format!("{path}.digest"))?;
    let size = fields.size.ok_or_else(|| missing("size"))?;
    let size: u64 = text.read(size, &format!("{path}.size"))?;
    if size > MAX_SIZE {
        return Err(invalid(format!("{path}: size {size} is too large")));
    }
    let field_path = |field: &str| format!("{path}.{field}");
    let media_type: Option<String> =
        text.read_optional(fields.media_type, &field_path("mediaType"))?;
    let urls: Option<Vec<String>> = text.read_optional(fields.urls, &field_path("urls"))?;
    text.read_optional::<BTreeMap<String, Option<String>>>(
        fields.annotations,
        &field_path("annotations"),
    )?;
    text.read_optional::<Platform>(fields.platform, &field_path("platform"))?;
    text.read_optional::<String>(fields.artifact_type, &field_path("artifactType"))?;
    let data: Option<String> = text.read_optional(fields.data, &field_path("data"))?;
    if data.is_some_and(|data| STANDARD.decode(data.replace(['\r', '\n'], "")).is_err()) {
        return Err(invalid(format!("{path}.data is not base64")));
    }
    if has_unsupported_algorithm(&digest) {
        return Ok(None);
    }
    Ok(Some(Descriptor {
        media_type: media_type.unwrap_or_default(),
        digest: digest
            .parse()
            .map_err(|error| invalid(format!("{path}.digest: {error}")))?,
        size,
        has_urls: urls.is_some_and(|urls| !urls.is_empty()),
    }))
}

/// Parses a list of descriptors with `parse_item`. `null` is an empty list.
pub fn parse_descriptors<'a, T>(
    text: Text<'a>,
    raw: &'a RawValue,
    path: &str,
    parse_item: impl Fn(Text<'a>, &'a RawValue, &str) -> Result<T, ManifestInvalid>,
) -> Result<Vec<T>, ManifestInvalid> {
    let items: Option<Vec<&RawValue>> = text.read(raw, path)?;
    let items = items.unwrap_or_default();
    if items.len() > MAX_DESCRIPTORS {
        return Err(invalid(format!(
            "{path}: too many descriptors: got {}, the limit is {MAX_DESCRIPTORS}",
            items.len()
        )));
    }
    let items = items.into_iter().enumerate();
    items
        .map(|(i, item)| parse_item(text, item, &format!("{path}[{i}]")))
        .collect()
}

/// Removes duplicate digests. Fails if one digest appears with two different sizes.
pub fn distinct(
    blobs: impl Iterator<Item = Descriptor>,
) -> Result<Vec<Descriptor>, ManifestInvalid> {
    let mut by_digest: BTreeMap<Digest, Descriptor> = BTreeMap::new();
    for blob in blobs {
        let (digest, size) = (blob.digest.clone(), blob.size);
        if by_digest.entry(digest.clone()).or_insert(blob).size != size {
            return Err(invalid(format!(
                "{digest} is referenced with two different sizes"
            )));
        }
    }
    Ok(by_digest.into_values().collect())
}
