//! Replicates the images that a cluster reports as in use to this node, if the report names this
//! region as *warm*. The replicas are like those of `roadstead image pin`.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::model::oci::ImageName;
use crate::model::topology::RegionName;
use crate::registry::error::Error;
use crate::registry::placement::queue::SizedBlob;
use crate::registry::placement::repair::Repairer;
use crate::state::View;
use crate::util::loops::Loop;
use crate::util::tasks::join_error;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval of passes while no report changes, which finds moved tags and retries failures.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// After a pass, the node pauses this many times as long as it spent reading the state.
const PAUSE_FACTOR: u32 = 20;
const MAX_CONCURRENT_FETCHES: usize = 4;

/// The reports that name a region as warm, each with the revision of its last addition.
type WarmReports = BTreeMap<String, u64>;

/// Returns the cold blobs of one page of reported images, and the cursor for the next page.
fn cold_page(
    view: &View,
    reports: &WarmReports,
    region: &RegionName,
    after: Option<&ImageName>,
) -> io::Result<(HashSet<SizedBlob>, Option<ImageName>)> {
    let (mut blobs, mut last) = (HashSet::new(), None);
    for (image, clusters) in view.reported_images(after)? {
        if clusters.iter().any(|name| reports.contains_key(name))
            && view.regions(&image.repository)?.has(region)
            && let Some(digest) = view.resolve_image(&image)?
        {
            let parts = view.image_with_signatures(&image.repository, &digest)?;
            blobs.extend(view.blobs_without_replica_in(&parts, region)?);
        }
        last = Some(image);
    }
    Ok((blobs, last))
}

impl Repairer {
    /// Runs a pass whenever a report adds images, and periodically.
    pub fn start_warming(self: &Arc<Self>, warming: Loop) {
        let state = (self.clone(), WarmReports::new(), Instant::now());
        warming.every(POLL_INTERVAL, state, |(repairer, handled, handled_at)| {
            let pass = repairer.warm_if_due(handled, handled_at);
            async {
                pass.await
                    .context("failed to find the images in use that this region lacks")
            }
            .boxed()
        });
    }

    /// `handled` has the reports of the last pass, which ended at `handled_at`.
    async fn warm_if_due(
        &self,
        handled: &mut WarmReports,
        handled_at: &mut Instant,
    ) -> Result<(), Error> {
        let reports = self.warm_reports()?;
        if !reports.is_empty() && (reports != *handled || handled_at.elapsed() > PASS_INTERVAL) {
            *handled = reports;
            let reading_time = self.replicate_reported(handled).await;
            *handled_at = Instant::now();
            tokio::time::sleep(reading_time? * PAUSE_FACTOR).await;
        }
        Ok(())
    }

    /// Returns no reports while this node accepts no new replicas.
    fn warm_reports(&self) -> io::Result<WarmReports> {
        let node = &self.node;
        let mut reports = node.view().in_use_reports()?;
        reports.retain(|(_, record)| {
            record
                .warm_regions
                .iter()
                .any(|name| name == node.region().as_str())
        });
        if reports.is_empty()
            || !node.is_inventory_registered()?
            || node.drain_record()?.is_some()
            || !node.peers.can_store(node.id())
        {
            return Ok(WarmReports::new());
        }
        Ok(reports
            .into_iter()
            .map(|(name, record)| (name, record.changed))
            .collect())
    }

    /// Fetches the missing blobs of the reports, and returns the time spent reading the state.
    async fn replicate_reported(&self, reports: &WarmReports) -> Result<Duration, Error> {
        let (mut after, mut reading_time) = (None, Duration::ZERO);
        loop {
            let (view, region, reports) = (
                self.node.view(),
                self.node.region().clone(),
                reports.clone(),
            );
            let started_at = Instant::now();
            let page = self
                .node
                .tasks
                .spawn_blocking(move || cold_page(&view, &reports, &region, after.as_ref()));
            let blobs;
            (blobs, after) = page.await.map_err(join_error)??;
            reading_time += started_at.elapsed();
            let fetch = |(digest, size): SizedBlob| async move {
                if let Err(error) = self.replicate_here(&digest, size).await
                    && self.node.record_failed_fetch(&digest)
                {
                    tracing::info!(%digest, %error, "failed to replicate a blob of an image in use; will retry");
                }
            };
            stream::iter(blobs)
                .for_each_concurrent(MAX_CONCURRENT_FETCHES, fetch)
                .await;
            if after.is_none() {
                return Ok(reading_time);
            }
        }
    }
}
