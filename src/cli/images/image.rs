//! `roadstead image`: lists and deletes images, shows their replication status, and replicates them
//! to regions ahead of time.
//!
//! To pin an image is to request permanent replicas of it in given regions. A region can also hold
//! blobs as cached copies, which may be evicted. In the `Where` response, `counted` is the number
//! of a region's blobs that are replicas, and `unconfirmed` means that its numbers may be outdated.
//! `staleness_ms` is set if the responding region has lost contact with the leader.

use std::time::Duration;

use reqwest::Method;
use tokio::time::Instant;

use crate::api::types::{Extent, Images, Pin, Pinned, TagOrder, Where, WhereRegion, WithUsers};
use crate::cli::connection::Client;
use crate::cli::images::copy::CopyArgs;
use crate::cli::images::delete::DeleteArgs;
use crate::cli::images::tags::{
    REQUEST_TIMEOUT, all_tags, format_size, repository_tags, short_digest,
};
use crate::cli::images::{blocks, copy, delete, find, pulls, scan_results};
use crate::cli::output;
use crate::cli::output::{Failure, Format, Progress};
use crate::model::oci::{ImageName, RepositoryName};
use crate::model::topology::RegionName;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List images and the regions that have a complete replica
    #[command(after_help = "Examples:\n  \
        roadstead image list\n  \
        roadstead image list team/app --search pr- --sort newest")]
    List {
        /// Repository name [default: all repositories]
        repository: Option<RepositoryName>,
        /// List only tags that contain this text, ignoring case
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// Sort tags by name or by push time
        #[arg(long, value_enum, default_value = "name", value_name = "ORDER")]
        sort: TagOrder,
    },
    /// Find images by name, layer or vulnerability
    ///
    /// Searches the repositories that you may pull from, including untagged images and the recycle bin. An
    /// image must meet all given criteria. With `--cve`, an image without a complete scan result is listed as
    /// unknown.
    #[command(after_help = "Examples:\n  \
        roadstead image find app:v1\n  \
        roadstead image find --cve CVE-2021-44228 --prefix team")]
    Find(find::FindArgs),
    /// Show an image's replication status in each region
    #[command(visible_alias = "locate")]
    #[command(after_help = "Examples:\n  roadstead image where team/app:v1")]
    Where {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
    },
    /// Show an image's vulnerabilities and signatures
    ///
    /// Also shows whether policies allow the image to be pulled.
    #[command(visible_alias = "vulnerabilities")]
    #[command(after_help = "Examples:\n  roadstead image findings team/app:v1")]
    Findings {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
    },
    /// Wait until an image is fully replicated to the given regions
    ///
    /// Does not start replication; for that, use `roadstead image pin`. Exits with code 1 on timeout.
    #[command(
        after_help = "Examples:\n  roadstead image wait team/app:v1 --regions r2,r3 --timeout 10m"
    )]
    Wait {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
        /// Wait for these regions (comma-separated)
        #[arg(long, required = true, value_delimiter = ',', value_name = "REGION")]
        regions: Vec<RegionName>,
        /// Stop waiting after this time
        #[arg(long, value_parser = output::duration, default_value = "5m", value_name = "TIME")]
        timeout: Duration,
    },
    /// Copy an image to another repository or tag
    ///
    /// Copies the image within the cluster, including all its platforms, signatures and SBOMs. The
    /// destination tag is set only after the content is copied. To resume a failed copy, run the same
    /// command again.
    #[command(after_help = "Examples:\n  \
        roadstead image copy staging/web:v2 prod/web\n  \
        roadstead image copy prod/web:v2 prod/web:stable")]
    Copy(CopyArgs),
    /// Delete a tag or an image
    ///
    /// Deleting an image's last tag also deletes the image.
    #[command(after_help = "Examples:\n  \
        roadstead image delete team/app:v1 --dry-run\n  \
        roadstead image delete team/app:v1")]
    Delete {
        /// REPO:TAG for one tag, or REPO@DIGEST for an image and all its tags
        #[arg(required_unless_present = "incomplete")]
        image: Option<ImageName>,
        /// Delete every image that needs a blob that no region has
        #[arg(long, conflicts_with = "image")]
        incomplete: bool,
        #[command(flatten)]
        how: DeleteArgs,
    },
    #[command(flatten)]
    Blocks(blocks::Command),
    /// Show who pulled an image
    ///
    /// Includes the image's platforms. Warnings name the nodes that did not respond or lack records.
    #[command(after_help = "Examples:\n  roadstead image pulls team/app:v1 --since 7d")]
    Pulls(pulls::PullsArgs),
    /// Replicate an image to regions ahead of time
    ///
    /// The replicas remain until the image is deleted. To protect an image from pull-through cache eviction,
    /// use `roadstead upstream pin`.
    #[command(after_help = "Examples:\n  roadstead image pin team/app:v1 --regions r2,r3")]
    Pin {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
        /// Replicate the image to these regions (comma-separated)
        #[arg(long, required = true, value_delimiter = ',', value_name = "REGION")]
        regions: Vec<RegionName>,
        /// Return without waiting; replication continues in the background
        #[arg(long)]
        no_wait: bool,
        /// Stop waiting after this time; replication continues in the background
        #[arg(long, value_parser = output::duration, default_value = "1h", conflicts_with = "no_wait", value_name = "TIME")]
        timeout: Duration,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::List {
            repository,
            search,
            sort,
        } => {
            let search = search.unwrap_or_default();
            let mut response = match repository {
                None => all_tags(&client).await?,
                Some(repository) => {
                    let response = repository_tags(&client, &repository, &search).await?;
                    Images {
                        images: response.tags,
                        last: None,
                        staleness_ms: response.staleness_ms,
                    }
                }
            };
            search_and_sort(&mut response, &search, sort);
            format.show(&response, render_list)
        }
        Command::Blocks(command) => blocks::run(command, &client, format).await,
        Command::Pulls(args) => pulls::run(&client, &args, format).await,
        Command::Find(args) => find::run(&client, &args, format).await,
        Command::Where { image } => {
            let found: WithUsers<Where> = client.get(&format!("/api/v1/images/{image}")).await?;
            format.show(&found, |found| {
                let users = found
                    .clusters()
                    .map(|names| format!("\nin use in: {names}\n"));
                render_status(&found.response) + &users.unwrap_or_default()
            })
        }
        Command::Findings { image } => scan_results::show(&client, &image, format).await,
        Command::Copy(args) => {
            let request = || copy::request(&client, &args);
            let copied = retry_while_fetching(args.timeout, request).await?;
            copy::show(&copied, &args, format)
        }
        Command::Delete {
            image: None, how, ..
        } => delete::give_up(client, &how, format).await,
        Command::Delete {
            image: Some(image),
            how,
            ..
        } => delete::run(&client, &image.to_string(), &how, format).await,
        Command::Wait {
            image,
            regions,
            timeout,
        } => {
            let wait = ReplicationWait {
                is_pinned: false,
                image: &image,
                regions: &regions,
                timeout,
                is_satisfied: |region| region.state == Extent::Complete,
            };
            wait.run(&client, format).await
        }
        Command::Pin {
            image,
            regions,
            no_wait,
            timeout,
        } => {
            let started = Instant::now();
            let fetch_timeout = if no_wait { Duration::ZERO } else { timeout };
            let pinned =
                retry_while_fetching(fetch_timeout, || pin(&client, &image, &regions)).await?;
            let timeout = timeout.saturating_sub(Duration::from_secs(started.elapsed().as_secs()));
            if no_wait {
                return format.show(&pinned, |pinned| render_pinned(pinned, &image, &regions));
            }
            let wait = ReplicationWait {
                is_pinned: true,
                image: &image,
                regions: &regions,
                timeout,
                is_satisfied: |region| {
                    region.state == Extent::Complete && region.counted == region.blobs_total
                },
            };
            wait.run(&client, format).await
        }
    }
}

/// Repeats a request while the server is fetching the image from its upstream.
pub async fn retry_while_fetching<T, F>(
    timeout: Duration,
    request: impl Fn() -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let started = Instant::now();
    loop {
        match request().await {
            Err(failure) if failure.is_pending() && started.elapsed() < timeout => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Searches and sorts a complete listing that is in name order. Doing this in the client works
/// across repositories, and spares the server a pass over all tags for every page.
fn search_and_sort(list: &mut Images, search: &str, order: TagOrder) {
    let (images, search) = (&mut list.images, search.to_lowercase());
    images.retain(|row| row.tag.to_lowercase().contains(&search));
    images.sort_by_key(|row| order.rank(row.pushed_at_ms));
}

fn render_list(list: &Images) -> String {
    output::Columns::of(&list.images)
        .column("IMAGE", |row| format!("{}:{}", row.repository, row.tag))
        .column("DIGEST", |row| short_digest(&row.digest))
        .column("SIZE", |row| format_size(row.bytes))
        .column("COMPLETE IN", |row| row.complete_in.join(","))
        .render()
        + "\nto see an image's status in each region: roadstead image where IMAGE\n"
        + &output::staleness_warning(list.staleness_ms)
}

fn render_status(status: &Where) -> String {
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
    let missing = status
        .regions
        .iter()
        .filter(|region| region.state != Extent::Complete && !region.excluded);
    let missing: Vec<&str> = missing.map(|region| region.name.as_str()).collect();
    // A smaller shortfall can hide behind the blobs that several regions store.
    let held: u64 = status.regions.iter().map(|region| region.blobs_held).sum();
    if status
        .regions
        .iter()
        .any(|region| held < region.blobs_total)
    {
        text += "\nwarning: some blobs are in no region; unless an upstream registry has them, push the image again\n";
    }
    if !missing.is_empty() {
        text += &format!(
            "\nnot yet in {}: the policy's replicas are created in the background, and a pull fetches what is missing\n",
            missing.join(", ")
        );
    }
    text + &output::staleness_warning(status.staleness_ms)
}

async fn pin(
    client: &Client,
    image: &ImageName,
    regions: &[RegionName],
) -> Result<Pinned, Failure> {
    let request = Pin {
        image: image.to_string(),
        regions: regions.iter().map(RegionName::to_string).collect(),
    };
    client.send(Method::POST, "/api/v1/pins", &request).await
}

fn render_pinned(pinned: &Pinned, image: &ImageName, regions: &[RegionName]) -> String {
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
struct ReplicationWait<'a> {
    /// Whether replication was requested with `image pin`. Affects only the advice on timeout.
    is_pinned: bool,
    image: &'a ImageName,
    regions: &'a [RegionName],
    timeout: Duration,
    /// Returns whether a region needs no further waiting.
    is_satisfied: fn(&WhereRegion) -> bool,
}

impl ReplicationWait<'_> {
    /// Polls until every region has the image or the timeout expires, retrying transient errors.
    async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        let path = format!("/api/v1/images/{}", self.image);
        let mut response = match client.get(&path).await {
            // A wrong `--server` fails immediately.
            Err(failure) if failure.is_transient() && !failure.is_no_server() => {
                client.poll(&path, deadline).await?
            }
            response => response?,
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
            let message = format!("{} to replicate to {names}", output::bytes(remaining));
            progress.update_with_eta(remaining, &message);
            if Instant::now() + POLL_INTERVAL >= deadline {
                progress.finish();
                let details = missing.iter().map(|region| {
                    if has_stale_tag(&response) {
                        return format!("the state of {} is unknown, because the server has no contact with the leader and the tag may have moved", region.name);
                    }
                    if region.unconfirmed {
                        return format!("{} is down or has not finished its blob inventory", region.name);
                    }
                    if region.blobs_total == 0 {
                        return format!("{} has none of the index's platforms", region.name);
                    }
                    format!(
                        "{} has {} of {} blobs (replicas: {})",
                        region.name, region.blobs_held, region.blobs_total, region.counted
                    )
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
            response = client.poll(&path, deadline).await?;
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

    #[test]
    fn searches_and_sorts_tags() {
        let row = |(tag, pushed_at_ms): (&str, u64)| {
            json!({
                "repository": "team/app", "tag": tag, "digest": "sha256:ab", "media_type": "m",
                "platforms": [], "pushed_at_ms": pushed_at_ms, "pushed_by": "", "complete_in": [],
            })
        };
        let rows = [("PR-1", 2), ("pr-2", 3), ("pr-3", 1), ("v1", 4)].map(row);
        for (order, expected) in [
            (TagOrder::Name, ["PR-1", "pr-2", "pr-3"]),
            (TagOrder::Newest, ["pr-2", "PR-1", "pr-3"]),
            (TagOrder::Oldest, ["pr-3", "PR-1", "pr-2"]),
        ] {
            let mut list: Images = serde_json::from_value(json!({"images": rows})).unwrap();
            search_and_sort(&mut list, "Pr", order);
            let tags: Vec<&str> = list.images.iter().map(|row| row.tag.as_str()).collect();
            assert_eq!(tags, expected);
        }
    }

    fn sample_status() -> Where {
        serde_json::from_value(json!({
            "repository": "team/app", "reference": "v1", "digest": "sha256:0123456789abcdef",
            "regions": [
                {"name": "r1", "state": "complete", "blobs_held": 3, "blobs_total": 3, "counted": 2,
                 "bytes_held": 2048, "bytes_total": 2048},
                {"name": "r3", "state": "metadata", "blobs_held": 0, "blobs_total": 3, "counted": 0,
                 "bytes_held": 0, "bytes_total": 2048},
            ],
            "staleness_ms": null,
        }))
        .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn retries_only_while_fetching() {
        for (is_pending, waited) in [(true, 5 * POLL_INTERVAL), (false, Duration::ZERO)] {
            let started = Instant::now();
            let failure = if is_pending {
                Failure::pending
            } else {
                Failure::other
            };
            let result = retry_while_fetching(5 * POLL_INTERVAL, || async {
                Err::<(), _>(failure("", ""))
            });
            assert_eq!(result.await, Err(failure("", "")));
            assert_eq!(started.elapsed(), waited);
        }
    }

    #[test]
    fn where_suggests_pin_for_missing_regions() {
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
    fn where_warns_about_blobs_in_no_region() {
        let mut status = sample_status();
        assert!(!render_status(&status).contains("in no region"));
        (status.regions[0].state, status.regions[0].blobs_held) = (Extent::Partial, 2);
        assert!(render_status(&status).contains("in no region"));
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
