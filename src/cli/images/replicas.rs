//! `roadstead image where`, `wait` and `pin`: shows, awaits and requests the replicas of an image.
//!
//! To pin an image is to request permanent replicas of it in given regions. A region can also hold
//! blobs as cached copies, which may be evicted. In the `Where` response, `counted` is the number
//! of a region's blobs that are replicas, and `unconfirmed` means that its numbers may be outdated.
//! `staleness_ms` is set if the responding region has lost contact with the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::{LocateImage, PinImage};
use crate::api::types::{Extent, Pin, Pinned, Where, WhereRegion};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure, Progress};
use crate::model::oci::ImageName;
use crate::model::topology::RegionName;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn render_status(status: &Where) -> String {
    let image = if status.reference == status.digest {
        format!("{}@{}", status.repository, status.digest)
    } else {
        format!("{}:{}", status.repository, status.reference)
    };
    let row = |region: &WhereRegion| {
        let state = match region.state {
            Extent::Complete if region.unconfirmed => "unconfirmed",
            Extent::Complete => "complete",
            Extent::Partial => "partial",
            Extent::Metadata => "metadata",
        };
        vec![
            region.name.clone(),
            state.to_owned(),
            format!("{}/{}", region.blobs_held, region.blobs_total),
            region.counted.to_string(),
            format!(
                "{} of {}",
                output::bytes(region.bytes_held),
                output::bytes(region.bytes_total)
            ),
        ]
    };
    let header = ["REGION", "STATE", "BLOBS", "REPLICAS", "BYTES"];
    let rows = status.regions.iter().map(row).collect();
    let mut text = format!("{image}\n{}\n\n", status.digest) + &output::table(&header, rows);
    // A smaller shortfall can hide behind the blobs that several regions store.
    let held: u64 = status.regions.iter().map(|region| region.blobs_held).sum();
    if status
        .regions
        .iter()
        .any(|region| held < region.blobs_total)
    {
        text += "\nwarning: no region has reported some of the blobs; a pull-through cache reports them seconds after a pull, but any other image must be pushed again\n";
    }
    if !status.absent_platforms.is_empty() {
        text += &format!(
            "\nwarning: no region has {}; a pull for such a platform fails unless an upstream has it\n",
            status.absent_platforms.join(", ")
        );
    }
    text + &render_outlook(status) + &output::staleness_warning(status.staleness_ms)
}

/// Reports which of the regions without the complete image will receive it, and why the others will not.
fn render_outlook(status: &Where) -> String {
    let mut groups: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    for region in &status.regions {
        let outlook = match &region.no_replica_reason {
            _ if region.state == Extent::Complete => continue,
            Some(reason) => ("not in", format!("{reason}; ")),
            None if region.excluded => continue,
            None if region.pending => (
                "not yet in",
                "the replicas are created in the background; ".to_owned(),
            ),
            None => ("not in", String::new()),
        };
        groups.entry(outlook).or_default().push(&region.name);
    }
    let mut text = String::new();
    for ((label, reason), regions) in groups {
        let regions = regions.join(", ");
        text += &format!("\n{label} {regions}: {reason}a pull fetches the missing blobs\n");
    }
    text
}

/// Returns why replication alone will not end the wait for the region, as a clause to append.
fn reason_clause(region: &WhereRegion) -> String {
    let reason = region.no_replica_reason.as_ref();
    reason.map_or_else(String::new, |reason| format!(", and {reason}"))
}

pub(super) async fn pin(
    client: &Client,
    image: &ImageName,
    regions: &[RegionName],
) -> Result<Pinned, Failure> {
    let body = Pin {
        image: image.to_string(),
        regions: regions.iter().map(RegionName::to_string).collect(),
    };
    client.send(PinImage { body }).await
}

pub(super) fn render_pinned(pinned: &Pinned, image: &ImageName, regions: &[RegionName]) -> String {
    let table = output::Columns::of(&pinned.regions)
        .column("REGION", |region| &region.name)
        .column("BLOBS TO FETCH", |region| region.blobs)
        .column("BYTES", |region| output::bytes(region.bytes))
        .render();
    let regions: Vec<&str> = regions.iter().map(RegionName::as_str).collect();
    let regions = regions.join(",");
    format!("{table}\nto wait for replication: roadstead image wait {image} --regions {regions}\n")
}

/// Returns whether the response may describe an earlier image of the requested tag.
fn has_stale_tag(status: &Where) -> bool {
    status.staleness_ms.is_some() && status.reference != status.digest
}

/// Waits for an image to reach a set of regions, for `image wait` and `image pin`.
pub(super) struct ReplicationWait<'a> {
    /// Whether replication was requested with `image pin`. Affects only the advice on timeout.
    pub is_pinned: bool,
    pub image: &'a ImageName,
    pub regions: &'a [RegionName],
    pub timeout: Duration,
    /// Returns whether a region needs no further waiting.
    pub is_satisfied: fn(&WhereRegion) -> bool,
}

impl ReplicationWait<'_> {
    /// Polls until every region has the image or the timeout expires, retrying transient errors.
    pub(super) async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        let request = || LocateImage {
            image: self.image.to_string(),
        };
        let mut response = match client.send(request()).await {
            // A wrong `--server` fails immediately.
            Err(failure) if failure.is_transient() && !failure.is_no_server() => {
                client.poll(request(), deadline).await?.response
            }
            located => located?.response,
        };
        let mut progress = Progress::new("waiting");
        loop {
            let missing = self.missing(&response)?;
            if missing.is_empty() {
                progress.finish();
                return format.show(&response, render_status);
            }
            let remaining = missing
                .iter()
                .map(|region| region.bytes_total.saturating_sub(region.bytes_held))
                .fold(0, u64::saturating_add);
            let names: Vec<&str> = missing.iter().map(|region| region.name.as_str()).collect();
            let names = names.join(",");
            // A pin creates the replicas that no policy requires.
            let unplanned = missing
                .iter()
                .find(|region| !self.is_pinned && region.no_replica_reason.is_some());
            let message = match unplanned {
                Some(region) => format!("{} lacks the image{}", region.name, reason_clause(region)),
                None => format!("{} to replicate to {names}", output::bytes(remaining)),
            };
            progress.update_with_eta(remaining, &message);
            if Instant::now() + POLL_INTERVAL >= deadline {
                progress.finish();
                let details = missing.iter().map(|region| {
                    if has_stale_tag(&response) {
                        return format!(
                            "the state of {} is unknown, because the server has no contact with \
                             the leader and the tag may have moved",
                            region.name
                        );
                    }
                    if region.unconfirmed {
                        return format!(
                            "{} is down or has not finished its blob inventory",
                            region.name
                        );
                    }
                    if region.blobs_total == 0 {
                        return format!("{} has none of the index's platforms", region.name);
                    }
                    let mut detail = format!(
                        "{} has {} of {} blobs (replicas: {})",
                        region.name, region.blobs_held, region.blobs_total, region.counted
                    );
                    if !self.is_pinned {
                        detail += &reason_clause(region);
                    }
                    detail
                });
                let details: Vec<String> = details.collect();
                format.show(&response, render_status)?;
                return Err(Failure::other(
                    format!(
                        "timed out after {:?} waiting for the image: {}",
                        self.timeout,
                        details.join("; ")
                    ),
                    self.timeout_hint(&names),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            response = client.poll(request(), deadline).await?.response;
        }
    }

    /// Returns the advice shown on timeout. `names` lists the regions that lack the image.
    fn timeout_hint(&self, names: &str) -> String {
        let image = self.image;
        if self.is_pinned {
            format!(
                "replication continues in the background; check that the regions are up with `roadstead status`, then wait with `roadstead image wait {image} --regions {names}`"
            )
        } else {
            format!(
                "check that the regions are up with `roadstead status`; to replicate the image to them, run `roadstead image pin {image} --regions {names}`"
            )
        }
    }

    /// Returns the requested regions that are not known to have the image. Fails if one is unknown.
    fn missing<'f>(&self, status: &'f Where) -> Result<Vec<&'f WhereRegion>, Failure> {
        let mut missing = Vec::new();
        for name in self.regions {
            let region = status.regions.iter().find(|r| r.name == name.as_str());
            let region = region.ok_or_else(|| {
                let available: Vec<&str> = status.regions.iter().map(|r| r.name.as_str()).collect();
                Failure::refused(
                    format!("region {name} does not exist or does not store blobs"),
                    format!("choose from these regions: {}", available.join(",")),
                )
            })?;
            if !(self.is_satisfied)(region) || region.unconfirmed || has_stale_tag(status) {
                missing.push(region);
            }
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cli::images::tags::short_digest;

    fn sample_status() -> Where {
        serde_json::from_value(json!({
            "repository": "team/app", "reference": "v1", "digest": "sha256:0123456789abcdef",
            "regions": [
                {"name": "r1", "state": "complete", "blobs_held": 3, "blobs_total": 3, "counted": 2,
                 "bytes_held": 2048, "bytes_total": 2048},
                {"name": "r3", "state": "metadata", "blobs_held": 0, "blobs_total": 3, "counted": 0,
                 "bytes_held": 0, "bytes_total": 2048, "pending": true},
            ],
            "staleness_ms": null,
        }))
        .unwrap()
    }

    #[test]
    fn where_names_missing_regions() {
        let text = render_status(&sample_status());
        assert!(
            text.contains("r1      complete  3/3    2         2.0 KiB of 2.0 KiB\n"),
            "{text}"
        );
        assert!(
            text.contains("not yet in r3:") && !text.contains("image pin"),
            "{text}"
        );
        assert_eq!(short_digest(&sample_status().digest), "sha256:0123456789ab");
    }

    #[test]
    fn where_promises_only_replicas_that_will_come() {
        let mut status = sample_status();
        // Release 0.8.0 reports neither field.
        status.regions[1].pending = false;
        let text = render_status(&status);
        assert!(text.contains("\nnot in r3: a pull fetches"), "{text}");
        let reason = "the policy copies=1 puts no replica there";
        status.regions[1].no_replica_reason = Some(reason.to_owned());
        let text = render_status(&status);
        assert!(text.contains(&format!("\nnot in r3: {reason};")), "{text}");
        assert!(!text.contains("background"), "{text}");
    }

    #[test]
    fn where_warns_about_blobs_in_no_region() {
        let mut status = sample_status();
        assert!(!render_status(&status).contains("no region has reported"));
        (status.regions[0].state, status.regions[0].blobs_held) = (Extent::Partial, 2);
        assert!(render_status(&status).contains("no region has reported"));
    }

    #[test]
    fn where_does_not_suggest_excluded_regions() {
        let mut status = sample_status();
        status.regions[1].excluded = true;
        let text = render_status(&status);
        assert!(!text.contains("not yet"), "{text}");
    }

    #[test]
    fn stale_state_does_not_end_wait() {
        let (image, regions) = ("team/app:v1".parse().unwrap(), ["r1".parse().unwrap()]);
        let wait = ReplicationWait {
            is_pinned: false,
            image: &image,
            regions: &regions,
            timeout: Duration::ZERO,
            is_satisfied: |region| region.state == Extent::Complete,
        };
        let mut unconfirmed = sample_status();
        unconfirmed.regions[0].unconfirmed = true;
        assert_eq!(wait.missing(&unconfirmed).unwrap().len(), 1);
        let mut stale = sample_status();
        stale.staleness_ms = Some(60_000);
        assert_eq!(wait.missing(&stale).unwrap().len(), 1);
        stale.reference = stale.digest.clone();
        assert!(wait.missing(&stale).unwrap().is_empty());
    }

    #[test]
    fn cached_copy_satisfies_wait_but_not_pin() {
        let (image, status) = ("team/app:v1".parse().unwrap(), sample_status());
        let regions = ["r1".parse().unwrap()];
        let wait = |is_satisfied| ReplicationWait {
            is_pinned: true,
            image: &image,
            regions: &regions,
            timeout: Duration::ZERO,
            is_satisfied,
        };
        let complete = wait(|region| region.state == Extent::Complete);
        assert!(complete.missing(&status).unwrap().is_empty());
        let counted = wait(|region| region.counted == region.blobs_total);
        assert_eq!(counted.missing(&status).unwrap()[0].name, "r1");
        let regions = ["r9".parse().unwrap()];
        let unknown = ReplicationWait {
            regions: &regions,
            ..wait(|_| true)
        };
        let refused = unknown.missing(&status).unwrap_err();
        assert!(refused.message().contains("r9"), "{refused:?}");
    }
}
