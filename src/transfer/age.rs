//! Determines the age of an imported tag. Retention policies keep the newest tags, and must not
//! rank imported images by the order in which they were copied.

use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::model::oci::{Digest, Platforms, Tag, children_of, made_ms, platforms};
use crate::model::timestamp;
use crate::transfer::error::TransferError;
use crate::transfer::source::Source;
use crate::util::clock::wall_ms;

/// 2001-01-01. Reproducible builds use fixed dates in 1970, 1980 or 2000.
const EARLIEST_MS: u64 = 978_307_200_000;
const MAX_CLOCK_SKEW_MS: u64 = 300_000;
/// The most manifests to read per image. Registries count these reads against their rate limits.
const MAX_MANIFESTS: usize = 4;

/// Returns `at_ms` unless it is a placeholder date or lies in the future.
fn plausible(at_ms: u64) -> Option<u64> {
    (EARLIEST_MS..=wall_ms() + MAX_CLOCK_SKEW_MS)
        .contains(&at_ms)
        .then_some(at_ms)
}

/// Returns the time in the manifest's `created` annotation, in milliseconds since the Unix epoch.
fn annotated_ms(manifest: &[u8]) -> Option<u64> {
    let manifest: Value = serde_json::from_slice(manifest).ok()?;
    let created = manifest["annotations"]["org.opencontainers.image.created"].as_str()?;
    plausible(timestamp::parse(created)?)
}

/// Maps an error to `None`, which leaves the time unknown. Outages are returned for a retry.
fn optional<T>(result: Result<T, TransferError>) -> Result<Option<T>, TransferError> {
    match result {
        Err(error) if error.is_outage() => Err(error),
        result => Ok(result.ok()),
    }
}

/// Returns when the source wrote the tag, or else when the image was created.
pub(super) async fn tagged_at_ms(
    source: &Source,
    repository: &str,
    tag: &Tag,
    manifest: &[u8],
) -> Result<Option<u64>, TransferError> {
    let modified = source.tag_modified(repository, tag.as_str()).await?;
    let since_epoch = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    match since_epoch.and_then(|time| plausible(time.as_millis().try_into().ok()?)) {
        Some(at_ms) => Ok(Some(at_ms)),
        None => created_ms(source, repository, manifest).await,
    }
}

/// Returns the later of the `created` annotations and the config's `created`. An index uses its
/// first dated child.
async fn created_ms(
    source: &Source,
    repository: &str,
    manifest: &[u8],
) -> Result<Option<u64>, TransferError> {
    let (mut manifest, mut latest) = (manifest.to_vec(), None);
    let mut children = VecDeque::<Digest>::new();
    for _ in 0..MAX_MANIFESTS {
        latest = latest.max(annotated_ms(&manifest));
        if let Platforms::InConfig(config) = platforms(&manifest) {
            let config = optional(source.config(repository, &config).await)?;
            // `made_ms` reads the config's `created` field, and returns 0 if there is none.
            latest = latest.max(config.and_then(|config| plausible(made_ms(&config))));
            if latest.is_some() {
                break;
            }
        }
        children.extend(children_of(&manifest, &[]));
        let Some(child) = children.pop_front() else {
            break;
        };
        let child = optional(source.manifest(repository, &child).await)?;
        manifest = child.map(|child| child.bytes.to_vec()).unwrap_or_default();
    }
    Ok(latest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_and_future_dates_are_unknown() {
        for (created, expected) in [
            ("2020-01-01T01:00:00.5+01:00", Some(1_577_836_800_500)),
            ("0001-01-01T00:00:00Z", None),
            ("1970-01-01T00:00:01Z", None),
            ("1980-01-01T00:00:01Z", None),
            ("2999-01-01T00:00:00Z", None),
            ("yesterday", None),
        ] {
            let manifest =
                serde_json::json!({"annotations": {"org.opencontainers.image.created": created}});
            let parsed = annotated_ms(manifest.to_string().as_bytes());
            assert_eq!(parsed, expected, "{created}");
        }
    }
}
