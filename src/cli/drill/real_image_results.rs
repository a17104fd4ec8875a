//! Turns the reads of real images into the checks of a drill. Performs no I/O.
//!
//! Invariants:
//! - An image counts as pulled only if every address served it before and during the fault.
//! - Only [`ImageChecks::failures`] names images, because every account may read the rest of a report.

use crate::api::types::{DrillImage, DrillImages, ImageChecks, ImageFailure};
use crate::cli::drill::guarantees::{Checks, TOO_SHORT_HINT};
use crate::model::drill_checks::{Kind, SCRUB_HINT, Subject};

/// Describes the check of a drill that reads no real image.
pub const REAL_IMAGES_CHECK: &str = "real images can be pulled during the fault";
/// The space for failures in a stored report, which may have 64 KiB in all.
const MAX_FAILURES_BYTES: usize = 32 << 10;
const MAX_ERROR_CHARS: usize = 300;

/// The result of reading one image at one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    Unfinished,
    Served,
    Failed(String),
    /// The registry responded with 403 or 404: a policy denies the image, or the registry does not have it.
    Declined(String),
    /// The address rejected the drill's login or its request rate, which says nothing about the image.
    Rejected,
}

impl Read {
    /// Returns the error, if the address did not serve the image.
    fn error(&self) -> Option<&str> {
        match self {
            Read::Failed(error) | Read::Declined(error) => Some(error),
            Read::Served | Read::Unfinished | Read::Rejected => None,
        }
    }

    fn is_unreadable(&self) -> bool {
        matches!(self, Read::Failed(_))
    }
}

/// The results at one address, in the order of the selected images.
pub struct AddressReads {
    pub subject: Subject,
    pub before: Vec<Read>,
    /// Unfinished unless the image was served before the fault.
    pub during: Vec<Read>,
}

/// Adds a check for each address, and returns the results by image.
pub fn judge(checks: &mut Checks, selection: &DrillImages, reads: &[AddressReads]) -> ImageChecks {
    let mut images = ImageChecks {
        source: selection.source,
        total: selection.total,
        selected: selection.images.len() as u64,
        pulled: 0,
        lacking_platforms: 0,
        failed: 0,
        already_broken: 0,
        unreadable: count_unreadable(selection, reads),
        not_tested: 0,
        failures: Vec::new(),
        omitted_failures: 0,
    };
    let mut failures = Vec::new();
    for (index, image) in selection.images.iter().enumerate() {
        let failed = failure(image, index, reads, false);
        let broken = failure(image, index, reads, true);
        let is_served = |address: &AddressReads| address.during[index] == Read::Served;
        match (&failed, &broken) {
            (Some(_), _) => images.failed += 1,
            (None, Some(_)) => images.already_broken += 1,
            _ if !reads.is_empty() && reads.iter().all(is_served) => {
                images.pulled += 1;
                images.lacking_platforms += u64::from(image.lacks_platforms);
            }
            _ => images.not_tested += 1,
        }
        failures.extend(failed.into_iter().chain(broken));
    }
    failures.sort_by_key(|failure| failure.is_already_broken);
    let mut bytes = 0;
    for failure in failures {
        bytes += serde_json::to_vec(&failure).unwrap_or_default().len();
        if bytes <= MAX_FAILURES_BYTES {
            images.failures.push(failure);
        } else {
            images.omitted_failures += 1;
        }
    }
    for address in reads {
        judge_address(checks, address);
    }
    if selection.images.is_empty() {
        let reason = "no image is reported as in use or was recently pulled; pull one, wait two \
                      minutes, and repeat the drill";
        checks.skip(REAL_IMAGES_CHECK, reason);
    }
    if images.already_broken > 0 {
        let mut reason =
            "their pulls failed before the fault; repair them, and repeat the drill".to_owned();
        if images.unreadable > Some(0) {
            reason += &format!("; {SCRUB_HINT}");
        }
        let description = format!("{} of the {}", images.already_broken, images.source.noun());
        checks.skip(description, reason);
    }
    images
}

/// Counts the images that were unreadable before the fault. Returns 0 only if each image has a result.
fn count_unreadable(selection: &DrillImages, reads: &[AddressReads]) -> Option<u64> {
    let mut count = 0;
    let mut is_complete = true;
    for index in 0..selection.images.len() {
        let results = || reads.iter().map(|address| &address.before[index]);
        count += u64::from(results().any(Read::is_unreadable));
        is_complete &= results().any(|read| !matches!(read, Read::Unfinished | Read::Rejected));
    }
    (count > 0 || is_complete).then_some(count)
}

/// Returns the addresses that did not serve an image, either before or during the fault.
fn failure(
    image: &DrillImage,
    index: usize,
    reads: &[AddressReads],
    is_before: bool,
) -> Option<ImageFailure> {
    let errors = Vec::from_iter(reads.iter().filter_map(|address| {
        let results = if is_before {
            &address.before
        } else {
            &address.during
        };
        let read = &results[index];
        Some((address.subject.name(), read.error()?, read.is_unreadable()))
    }));
    let (_, error, _) = errors.first()?;
    let separator = if image.reference.contains(':') {
        '@'
    } else {
        ':'
    };
    Some(ImageFailure {
        image: format!("{}{separator}{}", image.repository, image.reference),
        digest: image.digest.clone(),
        error: error.chars().take(MAX_ERROR_CHARS).collect(),
        addresses: Vec::from_iter(errors.iter().map(|(name, ..)| (*name).to_owned())),
        is_already_broken: is_before,
        is_unreadable: errors.iter().any(|(.., is_unreadable)| *is_unreadable),
    })
}

fn judge_address(checks: &mut Checks, address: &AddressReads) {
    let id = Kind::Images.of(&address.subject);
    let is_failed = |read: &&Read| read.error().is_some();
    let failed = address.during.iter().filter(is_failed).count();
    let broken = address.before.iter().filter(is_failed).count();
    let served = address.during.iter().filter(|read| **read == Read::Served);
    let served = served.count();
    let unfinished = address.during.len() - failed - broken - served;
    let reads = address.before.iter().chain(&address.during);
    let rejected = reads.filter(|read| **read == Read::Rejected).count();
    if failed > 0 {
        let mut reason = format!("{failed} image(s) pulled before the fault, but not during it");
        if address.during.iter().any(Read::is_unreadable) {
            reason += &format!("; {SCRUB_HINT}");
        }
        checks.record(id, Err(reason));
    } else if rejected > 0 {
        let reason = format!(
            "the reads of {rejected} image(s) were rejected with 401 or 429; run the drill with a \
             robot account's secret"
        );
        checks.skip(id, reason);
    } else if unfinished > 0 {
        let reason = format!("{unfinished} image(s) were not read in time; {TOO_SHORT_HINT}");
        checks.skip(id, reason);
    } else if served > 0 {
        checks.record(id, Ok(()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::ImageSource;

    /// Judges one history for each address, with a character for each image: served throughout (`+`),
    /// failed during the fault (`-`) or before it (`x`), rejected during (`!`) or before it (`#`), and
    /// unfinished during (`?`) or before it (`.`), and declined before it (`d`). The fifth image lacks a platform.
    fn judged(histories: &[&str]) -> (ImageChecks, Checks) {
        let image = |number: usize| DrillImage {
            repository: "team/app".to_owned(),
            reference: format!("v{number}"),
            digest: format!("sha256:{number:064}"),
            manifests: Vec::new(),
            blobs: Vec::new(),
            lacks_platforms: number == 4,
        };
        let selection = DrillImages {
            is_supported: true,
            source: ImageSource::InUse,
            total: 500,
            images: (0..histories[0].len()).map(image).collect(),
        };
        let failed = || Read::Failed("503: team/app ".repeat(100));
        let reads = Vec::from_iter(histories.iter().zip(1..).map(|(history, number)| {
            let results = history.chars().map(|result| match result {
                '+' => (Read::Served, Read::Served),
                '-' => (Read::Served, failed()),
                'x' => (failed(), Read::Unfinished),
                'd' => (Read::Declined("403".to_owned()), Read::Unfinished),
                '!' => (Read::Served, Read::Rejected),
                '#' => (Read::Rejected, Read::Unfinished),
                '?' => (Read::Served, Read::Unfinished),
                _ => (Read::Unfinished, Read::Unfinished),
            });
            let (before, during) = results.unzip();
            AddressReads {
                subject: Subject::Region(format!("r{number}")),
                before,
                during,
            }
        }));
        let mut checks = Checks::default();
        (judge(&mut checks, &selection, &reads), checks)
    }

    #[test]
    fn only_an_image_that_stops_pulling_fails_the_drill() {
        let (images, checks) = judged(&["+x-?", "+++-"]);
        assert_eq!(
            images.summary(),
            "images in use: 1 of 4 pulled during the fault, 2 FAILED, 1 already broken (a random \
             sample of all 500)"
        );
        let listed = images.failures.iter();
        let listed = listed.map(|failure| format!("{} {}", failure.image, failure.addresses[0]));
        let expected = ["team/app:v2 r1", "team/app:v3 r2", "team/app:v1 r1"];
        assert_eq!(Vec::from_iter(listed), expected);
        assert_eq!(checks.problems.len(), 2);
        assert!(!checks.problems.concat().contains("team/app"));

        let (images, checks) = judged(&["+x", "++"]);
        assert_eq!((images.pulled, images.already_broken), (1, 1));
        assert_eq!((checks.problems.len(), checks.not_tested.len()), (0, 1));
    }

    #[test]
    fn an_address_passes_only_if_every_read_finished() {
        for history in ["+?", "+.", "xx"] {
            let (images, checks) = judged(&[history]);
            assert!(images.pulled < 2 && checks.results.is_empty(), "{history}");
            assert_eq!(checks.not_tested.len(), 1, "{history}");
        }
        let (_, checks) = judged(&["++"]);
        assert!(checks.results[0].ok && checks.not_tested.is_empty());
    }

    #[test]
    fn a_rejected_read_makes_an_image_neither_broken_nor_fine() {
        let (images, checks) = judged(&["+!#"]);
        assert_eq!((images.pulled, images.not_tested), (1, 2));
        assert!(images.failures.is_empty() && checks.results.is_empty());
        assert!(
            checks.not_tested[0]
                .detail
                .contains("2 image(s) were rejected")
        );
    }

    #[test]
    fn a_drill_without_real_images_has_not_tested_them() {
        let (_, checks) = judged(&["", ""]);
        assert!(checks.results.is_empty());
        assert_eq!(checks.not_tested.len(), 1);
        assert_eq!(checks.not_tested[0].what, REAL_IMAGES_CHECK);
    }

    #[test]
    fn the_summary_counts_the_images_with_unread_platforms() {
        let (images, _) = judged(&["+++++"]);
        let part = "5 of 5 pulled during the fault (1 of them only for the platforms";
        assert!(images.summary().contains(part), "{}", images.summary());
    }

    #[test]
    fn the_failures_fit_into_a_stored_report() {
        let (images, _) = judged(&[&"-".repeat(100)]);
        assert_eq!(images.failures.len() as u64 + images.omitted_failures, 100);
        assert!(serde_json::to_vec(&images).unwrap().len() < MAX_FAILURES_BYTES + 1000);
    }

    #[test]
    fn only_an_image_that_the_registry_should_serve_is_unreadable() {
        for (history, broken, unreadable) in [
            ("+x.", 1, Some(1)),
            ("+d", 1, Some(0)),
            ("+?", 0, Some(0)),
            ("+.", 0, None),
            ("+#", 0, None),
        ] {
            let (images, checks) = judged(&[history]);
            let counts = (images.already_broken, images.unreadable);
            assert_eq!(counts, (broken, unreadable), "{history}");
            let mut untested = checks.not_tested.iter();
            let has_remedy = untested.any(|check| check.detail.contains(SCRUB_HINT));
            assert_eq!(has_remedy, unreadable == Some(1), "{history}");
        }
        assert!(judged(&["-"]).1.problems[0].contains(SCRUB_HINT));
    }
}
