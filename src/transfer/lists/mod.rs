//! Reads the sync lists of other tools unchanged: `skopeo sync`, regsync, and the `sync` section of
//! zot's configuration. Unsupported settings are reported with their line number.
//!
//! A sync list is a file that names the images to copy. It is translated into passes, each of which
//! is one transfer from one source registry.

mod pass;
mod regsync;
mod skopeo;
#[cfg(test)]
mod tests;
mod zot;

use std::path::Path;

pub use pass::SyncPass;
use pass::{Entries, parse};
use serde::de::IgnoredAny;

use crate::transfer::error::TransferError;
use crate::util::input_file;

/// Detects the format of the list at `path` and returns the passes that it requires. `prefix` is
/// prepended to every repository name at the target.
pub fn read(path: &Path, prefix: &str) -> Result<Vec<SyncPass>, TransferError> {
    let text = input_file::read_to_string(path);
    let text = text.map_err(|error| TransferError::file(path, &error))?;
    let text = text.as_str();
    let dir = path.parent().unwrap_or(Path::new("."));
    let read = || {
        let keys = parse::<Entries<Option<IgnoredAny>>>(text)?.0;
        let has = |name: &str| keys.iter().any(|(key, _)| key.value == name);
        if keys.iter().all(|(_, value)| value.is_none()) {
            Ok(Vec::new())
        } else if has("sync") {
            regsync::parse_passes(text, prefix)
        } else if has("extensions") {
            zot::parse_passes(text, dir, prefix)
        } else {
            skopeo::parse_passes(text, prefix)
        }
    };
    let invalid = |reason: String| TransferError::File(path.display().to_string(), reason);
    let passes = read().map_err(invalid)?;
    // `choice` holds the rules that select a pass's images.
    if passes.iter().all(|pass| pass.choice.rules.is_empty()) {
        return Err(invalid("the list contains no images".to_owned()));
    }
    Ok(passes)
}
