//! Finds the reported images that could not be pulled if a region were lost now.

use std::collections::{BTreeMap, HashMap};
use std::io;

use crate::api::types::UnpullableInUse;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::state::View;
use crate::state::query::Serving;

const MAX_LISTED_IMAGES: usize = 1000;

/// Returns the unpullable images for each region whose loss has any. A replica or a cached copy on
/// another `serving` node keeps a blob pullable.
pub(crate) fn unpullable_in_use(
    view: &View,
    serving: &Serving,
) -> io::Result<BTreeMap<String, UnpullableInUse>> {
    let mut found: BTreeMap<String, UnpullableInUse> = BTreeMap::new();
    if view
        .placements()?
        .iter()
        .all(|placement| serving.replicas(placement) > 1)
    {
        return Ok(found);
    }
    let mut nodes = view.nodes()?;
    nodes.retain(|node| node.keeps_blobs());
    let mut after = None;
    loop {
        let page = view.reported_images(after.as_ref())?;
        let Some((last, _)) = page.last() else {
            return Ok(found);
        };
        after = Some(last.clone());
        // The serving nodes that store each blob. The images of one page share many layers.
        let mut sources: HashMap<Digest, Vec<NodeId>> = HashMap::new();
        for (image, clusters) in page {
            let Some(digest) = view.resolve_image(&image)? else {
                continue;
            };
            let blobs = view.blobs_for_pull(&image.repository, &digest)?;
            for blob in &blobs {
                if !sources.contains_key(blob) {
                    let holders = view.blob(blob)?.into_iter().flat_map(|blob| blob.holders);
                    let holders = holders
                        .map(|holder| holder.node)
                        .filter(|node| serving.has(*node));
                    sources.insert(blob.clone(), holders.collect());
                }
            }
            for lost in &nodes {
                if blobs
                    .iter()
                    .any(|blob| sources[blob].iter().all(|node| *node == lost.id))
                {
                    let region = found.entry(lost.region.to_string()).or_default();
                    region.count += 1;
                    if region.images.len() < MAX_LISTED_IMAGES {
                        region.images.insert(image.to_string(), clusters.clone());
                    }
                }
            }
        }
    }
}
