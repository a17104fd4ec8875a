//! The traversal of an image with its platforms and attachments, for every kind of copy.
//!
//! An *attachment* is a manifest that describes another one, such as a signature or an SBOM. The
//! caller reads each manifest, so the walk serves the local state and remote registries alike.

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use crate::model::oci::digest::Digest;

/// The maximum number of manifests in one image, including attachments.
pub(crate) const MAX_WALKED_MANIFESTS: usize = 4096;

/// The next step of an [`ImageWalk`].
pub(crate) enum Visit<T> {
    /// Read this manifest, and pass it to [`ImageWalk::expand`] if it exists.
    Enter { digest: Digest, is_attachment: bool },
    /// The children of this manifest have been left. Its attachments follow.
    Leave(T),
}

/// Visits each manifest of an image once: first the image and its platforms, then the attachments.
pub(crate) struct ImageWalk<T> {
    stack: Vec<Visit<T>>,
    attachments: VecDeque<Digest>,
    seen: BTreeSet<Digest>,
    is_in_attachments: bool,
}

impl<T> ImageWalk<T> {
    pub fn new(digest: Digest) -> ImageWalk<T> {
        ImageWalk {
            stack: vec![Visit::Enter {
                digest,
                is_attachment: false,
            }],
            attachments: VecDeque::new(),
            seen: BTreeSet::new(),
            is_in_attachments: false,
        }
    }

    /// Continues below the manifest that was just entered. Returns false if the image is too large.
    #[must_use]
    pub fn expand(&mut self, manifest: T, children: Vec<Digest>, attachments: Vec<Digest>) -> bool {
        let is_attachment = self.is_in_attachments;
        self.stack.push(Visit::Leave(manifest));
        self.stack
            .extend(children.into_iter().rev().map(|digest| Visit::Enter {
                digest,
                is_attachment,
            }));
        self.attachments.extend(attachments);
        self.seen.len() <= MAX_WALKED_MANIFESTS
    }
}

impl<T> Iterator for ImageWalk<T> {
    type Item = Visit<T>;

    fn next(&mut self) -> Option<Visit<T>> {
        loop {
            let visit = self.stack.pop().or_else(|| {
                self.is_in_attachments = true;
                Some(Visit::Enter {
                    digest: self.attachments.pop_front()?,
                    is_attachment: true,
                })
            })?;
            if !matches!(&visit, Visit::Enter { digest, .. } if !self.seen.insert(digest.clone())) {
                return Some(visit);
            }
        }
    }
}

/// Returns the layers and children of a manifest. They include annotations, because cosign's
/// signatures of one image differ only there.
pub(crate) fn entries(manifest: &[u8]) -> BTreeSet<String> {
    let manifest: Value = serde_json::from_slice(manifest).unwrap_or_default();
    let lists = [&manifest["layers"], &manifest["manifests"]].into_iter();
    let entries = lists.filter_map(Value::as_array).flatten();
    entries.map(Value::to_string).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn signatures_with_the_same_payload_are_distinct() {
        let manifest = |signatures: &[&str]| {
            let layer = |text: &&str| json!({"digest": "sha256:0", "annotations": {"sig": text}});
            let layers: Vec<Value> = signatures.iter().map(layer).collect();
            entries(json!({ "layers": layers }).to_string().as_bytes())
        };
        assert!(manifest(&["a"]).is_subset(&manifest(&["b", "a"])));
        assert!(!manifest(&["a"]).is_subset(&manifest(&["b"])));
    }
}
