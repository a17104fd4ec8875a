//! The progress and results of a transfer: counters, skipped tags and remaining differences.
//!
//! A difference is an image that does not match at the target when the transfer ends. A transfer
//! can make several passes, for example one for each source registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use crate::model::oci::Digest;
use crate::transfer::selection::Selection;
use crate::transfer::selector::Rule;
use crate::util::locks::Locked;

/// The most differences and skipped tags that are listed. Further ones are only counted.
const MAX_LISTED: usize = 1000;

/// The progress of a transfer, shared by all of its passes and by the progress display.
#[derive(Default)]
pub struct Counts {
    /// The number of selected images found so far.
    pub found: AtomicU64,
    /// Whether the source has been listed completely, so that `found` is the total.
    pub are_all_found: AtomicBool,
    pub repositories: AtomicU64,
    /// Images that already matched at the target.
    pub same: AtomicU64,
    /// Images that were copied.
    pub copied: AtomicU64,
    /// Blob bytes that were sent or linked.
    pub bytes: AtomicU64,
    /// The part of `bytes` that was linked instead of sent.
    pub linked: AtomicU64,
    /// Images that still differ at the target or could not be copied.
    pub different: AtomicU64,
    /// The differences in which the target's tag was kept because someone else may have moved it.
    pub conflicts: AtomicU64,
    /// Tags that were left out on purpose. They are not differences.
    pub skipped: AtomicU64,
    skipped_images: Mutex<BTreeMap<String, &'static str>>,
    /// The refusal of each image that was skipped because of a block.
    blocks: Mutex<BTreeMap<String, String>>,
    /// The platforms that each image lists, but that the source lacks.
    absent_platforms: Mutex<BTreeMap<String, BTreeSet<String>>>,
    /// The digest of each image that already matched, if [`Counts::with_proof`] was used.
    verified: Option<Mutex<BTreeMap<String, Digest>>>,
    differences: Mutex<Vec<Difference>>,
    retry_reason: Mutex<Option<String>>,
    /// The target tags that are in use and the filters that have matched, across all passes.
    pub(super) selection: Selection,
}

/// An image that does not match at the target after the transfer.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Difference {
    /// The image's name at the target.
    pub image: String,
    /// The digest at the source, if known.
    pub source: Option<String>,
    /// The digest at the target, if the image exists there and its digest is known.
    pub target: Option<String>,
    /// The reason, for display.
    pub why: String,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

impl Counts {
    /// Reports each literal filter that matched no tag as a difference. Call after the last pass.
    pub(crate) fn report_unmatched(&self, filters: &[Rule]) {
        let mut seen = self.selection.matched();
        seen.extend(self.differences().into_iter().map(|entry| entry.image));
        for image in filters.iter().filter_map(Rule::literal) {
            if seen.insert(image.clone()) {
                let reason = "named in --only, but not found at the source";
                self.record_failure(image, reason.to_owned());
            }
        }
    }

    /// Creates counts that also record the digest of every image that already matches.
    pub(crate) fn with_proof() -> Counts {
        Counts {
            verified: Some(Mutex::default()),
            ..Counts::default()
        }
    }

    /// Removes and returns the recorded digests, keyed by the image's name at the target.
    pub(crate) fn take_proof(&self) -> BTreeMap<String, Digest> {
        let take =
            |verified: &Mutex<BTreeMap<String, Digest>>| std::mem::take(&mut *lock(verified));
        self.verified.as_ref().map(take).unwrap_or_default()
    }

    pub(super) fn record_same(&self, image: String, digest: Digest) {
        self.same.fetch_add(1, Ordering::Relaxed);
        if let Some(verified) = &self.verified {
            lock(verified).insert(image, digest);
        }
    }

    pub(super) fn record_linked(&self, bytes: u64) {
        self.record_sent(bytes);
        self.linked.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_sent(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the error after which the transfer is currently backing off.
    pub(crate) fn retry_reason(&self) -> Option<String> {
        lock(&self.retry_reason).clone()
    }

    pub(super) fn set_retry_reason(&self, reason: Option<String>) {
        *lock(&self.retry_reason) = reason;
    }

    /// Returns the first skipped tags with their reasons.
    pub(crate) fn skipped_images(&self) -> BTreeMap<String, &'static str> {
        lock(&self.skipped_images).clone()
    }

    /// Like [`Self::skipped_images`], and names each block.
    pub(crate) fn skip_reasons(&self) -> BTreeMap<String, String> {
        let reasons = self
            .skipped_images()
            .into_iter()
            .map(|(image, reason)| (image, reason.to_owned()));
        reasons.chain(lock(&self.blocks).clone()).collect()
    }

    pub(super) fn record_block(&self, image: String, refusal: String) {
        self.record_skip(image.clone(), "blocked by a registry administrator");
        if lock(&self.skipped_images).contains_key(&image) {
            lock(&self.blocks).insert(image, refusal);
        }
    }

    pub(super) fn record_skip(&self, image: String, reason: &'static str) {
        self.skipped.fetch_add(1, Ordering::Relaxed);
        let mut images = lock(&self.skipped_images);
        if images.len() < MAX_LISTED {
            images.insert(image, reason);
        }
    }

    pub(super) fn record_absent(&self, image: String, platforms: BTreeSet<String>) {
        let mut images = lock(&self.absent_platforms);
        if images.len() < MAX_LISTED {
            images.insert(image, platforms);
        }
    }

    /// Returns the first images that lack platforms, with the names of those.
    pub(crate) fn absent_platforms(&self) -> BTreeMap<String, BTreeSet<String>> {
        lock(&self.absent_platforms).clone()
    }

    /// Returns the number of images that now match at the target.
    pub fn completed(&self) -> u64 {
        self.same.load(Ordering::Relaxed) + self.copied.load(Ordering::Relaxed)
    }

    /// Returns the first `MAX_LISTED` differences that were found, sorted by image.
    pub fn differences(&self) -> Vec<Difference> {
        let mut differences = lock(&self.differences).clone();
        differences.sort_by(|a, b| a.image.cmp(&b.image));
        differences
    }

    /// Records a difference for an image whose digests are not known.
    pub(super) fn record_failure(&self, image: String, reason: String) {
        self.record_difference(Difference {
            image,
            source: None,
            target: None,
            why: reason,
        });
    }

    pub(super) fn record_difference(&self, difference: Difference) {
        self.different.fetch_add(1, Ordering::Relaxed);
        let mut differences = lock(&self.differences);
        if differences.len() < MAX_LISTED {
            differences.push(difference);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_do_not_depend_on_which_copy_ends_first() {
        let counts = Counts::default();
        for image in ["pay/web:1.4", "pay/api:2.0"] {
            counts.record_failure(image.to_owned(), "missing".to_owned());
        }
        let images = Vec::from_iter(counts.differences().into_iter().map(|it| it.image));
        assert_eq!(images, ["pay/api:2.0", "pay/web:1.4"]);
    }
}
