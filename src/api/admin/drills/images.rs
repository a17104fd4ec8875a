//! Selects the real images that a drill reads, and lists their manifests and blobs.

use std::collections::{BTreeSet, HashSet};
use std::io;

use axum::Json;
use axum::extract::State;
use rand::seq::SliceRandom;

use crate::api::admin::call::{Api, ApiResult, Route, route};
use crate::api::endpoints::ListDrillImages;
use crate::api::types::{DrillImage, DrillImages, DrillReport, ImageSource};
use crate::model::oci::{
    Digest, ImageName, Manifest, Reference, RepositoryName, platform_children,
};
use crate::model::policy::{Prefix, TEST_REPOSITORY};
use crate::state::View;

/// The sample ends at this many images, or with the image that reaches [`MAX_PARTS`].
const MAX_IMAGES: usize = 100;
/// The manifests and blobs, each of which takes one request at each address.
const MAX_PARTS: usize = 2000;
/// How long ago an image may have been pulled to count as recent.
const MAX_PULL_AGE_MS: u64 = 7 * 24 * 3600 * 1000;
/// The most indexes that are read for one platform.
const MAX_INDEXES: usize = 100;

pub fn routes() -> Vec<Route> {
    vec![route::<ListDrillImages, _>(list)]
}

async fn list(State(api): State<Api>) -> ApiResult<DrillImages> {
    let now_ms = api.metadata.wall_ms();
    Ok(Json(api.walk(move |view| select(view, now_ms)).await?))
}

fn select(view: &View, now_ms: u64) -> io::Result<DrillImages> {
    let mut names = in_use(view)?;
    let mut source = ImageSource::InUse;
    if names.is_empty() {
        names = recently_pulled(view, now_ms.saturating_sub(MAX_PULL_AGE_MS))?;
        source = ImageSource::RecentlyPulled;
    }
    Ok(DrillImages {
        is_supported: view.has_safe_defaults()?,
        source,
        total: names.len() as u64,
        images: sample(names, &last_unreadable(view)?, |name| describe(view, name))?,
    })
}

/// Returns the images that the last drill of real images could not read. A sample without them would
/// end their warning.
fn last_unreadable(view: &View) -> io::Result<BTreeSet<String>> {
    let last = view.drills()?.iter().find_map(|stored| {
        let report: DrillReport = serde_json::from_slice(stored).ok()?;
        report.images.filter(|images| images.unreadable.is_some())
    });
    let failures = last.into_iter().flat_map(|images| images.failures);
    let unreadable = failures.filter(|failure| failure.is_unreadable);
    Ok(unreadable.map(|failure| failure.image).collect())
}

/// Describes a selection of `names` that is within the limits, ordered by name. It takes the `preferred`
/// images first, and the others at random.
fn sample(
    mut names: Vec<ImageName>,
    preferred: &BTreeSet<String>,
    describe: impl Fn(&ImageName) -> io::Result<DrillImage>,
) -> io::Result<Vec<DrillImage>> {
    names.shuffle(&mut rand::rng());
    names.sort_by_cached_key(|name| !preferred.contains(&name.to_string()));
    let mut images = Vec::new();
    let mut parts = HashSet::new();
    for name in names.iter().take(MAX_IMAGES) {
        let image = describe(name)?;
        let digests = image.manifests.iter().chain(&image.blobs);
        parts.extend(digests.map(|digest| (&name.repository, digest.clone())));
        images.push(image);
        if parts.len() >= MAX_PARTS {
            break;
        }
    }
    images.sort_by_cached_key(|image| (image.repository.clone(), image.reference.clone()));
    Ok(images)
}

fn in_use(view: &View) -> io::Result<Vec<ImageName>> {
    let mut names = Vec::new();
    let mut after = None;
    loop {
        let page = view.reported_images(after.as_ref())?;
        let Some((last, _)) = page.last() else {
            return Ok(names);
        };
        after = Some(last.clone());
        let reported = page
            .into_iter()
            .filter(|(_, clusters)| !clusters.is_empty());
        names.extend(reported.map(|(name, _)| name));
    }
}

/// Returns the images that were pulled after `since_ms`. An index stands for its platforms.
fn recently_pulled(view: &View, since_ms: u64) -> io::Result<Vec<ImageName>> {
    let mut names = Vec::new();
    for repository in view.repositories_under(&Prefix::All)? {
        let record = view.repository(&repository)?.unwrap_or_default();
        if record.pulled_at_ms <= since_ms || repository.as_str() == TEST_REPOSITORY {
            continue;
        }
        let mut pulled = view.pulls(&repository)?;
        pulled.retain(|_, at_ms| *at_ms > since_ms);
        for digest in pulled.keys() {
            let indexes = view.indexes_listing(&repository, digest, MAX_INDEXES)?;
            if !indexes.iter().any(|index| pulled.contains_key(index)) {
                names.push(ImageName {
                    repository: repository.clone(),
                    reference: Reference::Digest(digest.clone()),
                });
            }
        }
    }
    Ok(names)
}

fn describe(view: &View, name: &ImageName) -> io::Result<DrillImage> {
    let digest = view.resolve_image(name)?;
    let mut pending = Vec::from_iter(digest.clone());
    let mut manifests = BTreeSet::new();
    let mut blobs = BTreeSet::new();
    let mut lacks_platforms = false;
    while let Some(next) = pending.pop() {
        if !manifests.insert(next.to_string()) {
            continue;
        }
        let Some(stored) = view.manifest(&name.repository, &next)? else {
            continue;
        };
        let Ok(manifest) = Manifest::parse(Some(&stored.media_type), &stored.bytes) else {
            continue;
        };
        let layers = manifest.blobs.iter().filter(|blob| !blob.is_foreign());
        blobs.extend(layers.map(|blob| blob.digest.to_string()));
        let (children, is_partial) = platforms(view, &name.repository, &manifest, &stored.bytes)?;
        pending.extend(children);
        lacks_platforms |= is_partial;
    }
    Ok(DrillImage {
        repository: name.repository.to_string(),
        reference: name.reference.to_string(),
        digest: digest.as_ref().map(Digest::to_string).unwrap_or_default(),
        manifests: Vec::from_iter(manifests),
        blobs: Vec::from_iter(blobs),
        lacks_platforms,
    })
}

/// Returns the children of an index that a drill reads, and whether they omit a platform. A cached or
/// imported index has only the platforms that are needed. If it has none, all are returned, so that the
/// image counts as broken.
fn platforms(
    view: &View,
    repository: &RepositoryName,
    index: &Manifest,
    bytes: &[u8],
) -> io::Result<(Vec<Digest>, bool)> {
    // No runtime pulls an attestation, which names no platform.
    let mut children = Vec::from_iter(platform_children(bytes).into_iter().map(|(child, _)| child));
    if children.is_empty() {
        let listed = index.children.iter().filter(|child| child.is_manifest());
        children.extend(listed.map(|child| child.digest.clone()));
    }
    let mut stored = Vec::new();
    for child in &children {
        if view.has_all_parts(repository, child)? {
            stored.push(child.clone());
        }
    }
    if stored.is_empty() {
        return Ok((children, false));
    }
    let is_partial = stored.len() < children.len();
    Ok((stored, is_partial))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_has_the_preferred_image_and_ends_at_either_limit() {
        let selected = |count: usize, blobs: usize, are_shared: bool| {
            let names = (0..count).map(|number| format!("app:v{number}").parse().unwrap());
            let describe = |name: &ImageName| {
                let reference = name.reference.to_string();
                let owner = if are_shared { "base" } else { &reference };
                Ok(DrillImage {
                    repository: name.repository.to_string(),
                    blobs: Vec::from_iter((0..blobs).map(|number| format!("{owner}-{number}"))),
                    reference,
                    digest: String::new(),
                    manifests: Vec::new(),
                    lacks_platforms: false,
                })
            };
            let preferred = BTreeSet::from(["app:v3".to_owned()]);
            let images = sample(names.collect(), &preferred, describe).unwrap();
            assert!(images.iter().any(|image| image.reference == "v3"));
            images.len()
        };
        assert_eq!(selected(7, 10, false), 7);
        assert_eq!(selected(MAX_IMAGES + 1, 1, false), MAX_IMAGES);
        assert_eq!(selected(7, MAX_PARTS / 2, false), 2);
        assert_eq!(selected(7, MAX_PARTS / 2, true), 7);
        assert_eq!(selected(MAX_IMAGES, MAX_PARTS, false), 1);
    }
}
