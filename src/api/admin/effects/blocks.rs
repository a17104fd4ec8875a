//! The images and Kubernetes clusters that the block of a digest affects.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::admin::effects::transition::examples;
use crate::api::types::BlockPreview;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::Prefix;
use crate::state::View;

/// The time for all previews of one request. A search must not hold up the response to an incident.
pub(crate) const PREVIEW_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LISTED: usize = 1000;

pub(crate) fn preview(view: &View, digest: &Digest, deadline: Instant) -> io::Result<BlockPreview> {
    let mut preview = BlockPreview {
        digest: digest.to_string(),
        ..BlockPreview::default()
    };
    let with_id = view.manifests_with_config(digest)?;
    if with_id.is_empty() && view.manifest_record(digest)?.is_none() {
        preview.notes.push(match view.blob_size(digest)? {
            Some(_) => format!(
                "this is the digest of a layer, which a block does not cover; find \
                 the images with `roadstead image find --layer {digest}`"
            ),
            None => "no stored manifest has this digest or image ID; if it is an index, its \
                     platforms are covered only once it is pushed or requested"
                .to_owned(),
        });
    }
    let mut parts = view.block_parts(digest)?;
    parts.extend(with_id);
    let mut is_complete = Instant::now() < deadline;
    if is_complete {
        // The repositories that are quick to find come first.
        let known = view
            .images_with_id(digest)?
            .into_iter()
            .map(|image| image.repository);
        for repository in known.chain(view.repositories_under(&Prefix::All)?) {
            is_complete =
                is_complete && add_repository(view, &repository, &parts, &mut preview, deadline)?;
        }
    }
    if !is_complete {
        preview.notes.push(
            "the search stopped early, so more images and clusters may be affected".to_owned(),
        );
    }
    Ok(preview)
}

/// Adds the images of one repository that are or contain one of `parts`. Returns false at a limit.
fn add_repository(
    view: &View,
    name: &RepositoryName,
    parts: &BTreeSet<Digest>,
    preview: &mut BlockPreview,
    deadline: Instant,
) -> io::Result<bool> {
    let (mut pending, mut seen) = (Vec::from_iter(parts.clone()), parts.clone());
    while let Some(digest) = pending.pop() {
        let indexes = view.indexes_listing(name, &digest, MAX_LISTED)?;
        if view.has_manifest(name, &digest)? {
            let list = if parts.contains(&digest) {
                &mut preview.images
            } else {
                &mut preview.sharing
            };
            let tags = view.manifest_tags(name, &digest, MAX_LISTED)?;
            list.extend(tags.iter().map(|tag| format!("{name}:{tag}")));
            if tags.is_empty() && indexes.is_empty() {
                list.insert(format!("{name}@{digest}"));
            }
        }
        preview.clusters.extend(view.clusters_using(name, &digest)?);
        pending.extend(
            indexes
                .into_iter()
                .filter(|index| seen.insert(index.clone())),
        );
        if Instant::now() >= deadline || preview.images.len() + preview.sharing.len() >= MAX_LISTED
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Summarizes a preview for a plan.
pub(crate) fn warnings(preview: BlockPreview) -> Vec<String> {
    let lists = [
        ("the change blocks pulls of", preview.images),
        ("the change blocks a platform of", preview.sharing),
        ("new Pods can fail in", preview.clusters),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    lists
        .map(|(label, names)| format!("{label} {}", examples(&Vec::from_iter(names))))
        .chain(preview.notes)
        .collect()
}
