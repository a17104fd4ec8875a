//! Proves that every address works before a drill injects its fault, so that a later failure is the
//! result of that fault.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;

use crate::cli::drill::image_probe::{Attempt, reference};
use crate::cli::drill::probe::{Images, Probe};
use crate::cli::test_policy::Naming;
use crate::client::Failure;
use crate::client::test_image::Image;

/// The limit for each push and pull, which no working address comes near.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Takes the place of the drill's ID in the tag, because the drill has not started yet.
const TAG_PREFIX: &str = "d-baseline";

/// Completes a push and a pull at every address. Returns the images that the probes pull, which each
/// address has then served once.
pub async fn establish(probes: &[Probe], naming: Naming) -> Result<Images, Failure> {
    let first = Image::random();
    let images = Images {
        reference: reference(naming, TAG_PREFIX, &first),
        first,
        latest: RefCell::default(),
    };
    let pushes = probes.iter().map(|probe| async {
        let pushed = probe.push(&images.reference, &images.first, TIMEOUT).await;
        (&probe.server.url, pushed)
    });
    require_all("push", join_all(pushes).await)?;
    let pulls = probes.iter().map(|probe| async {
        let pulled = probe.pull(&images.reference, &images.first, TIMEOUT).await;
        (&probe.server.url, pulled)
    });
    require_all("pull", join_all(pulls).await)?;
    Ok(images)
}

fn require_all(operation: &str, attempts: Vec<(&String, Attempt)>) -> Result<(), Failure> {
    let describe = |(url, attempt): (&String, Attempt)| {
        Some(format!("a {operation} at {url} failed: {}", attempt.error?))
    };
    let failures = Vec::from_iter(attempts.into_iter().filter_map(describe));
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        format!("cannot start the drill; {}", failures.join("; ")),
        "repair that address, or remove it from `--server`; no fault was injected",
    ))
}
