//! `roadstead image`: defines the subcommands, and lists images.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::LocateImage;
use crate::api::types::{Extent, Images, TagOrder};
use crate::cli::images::copy::CopyArgs;
use crate::cli::images::delete::DeleteArgs;
use crate::cli::images::replicas::{
    POLL_INTERVAL, ReplicationWait, pin, render_pinned, render_status,
};
use crate::cli::images::tags::{
    Detail, REQUEST_TIMEOUT, all_tags, format_size, repository_tags, short_digest,
};
use crate::cli::images::{blocks, copy, delete, find, pulls, scan_results};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::{ImageName, RepositoryName};
use crate::model::topology::RegionName;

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
            let detail = match format {
                Format::Table => Detail::Brief,
                Format::Json => Detail::Full,
            };
            let mut response = match repository {
                None => all_tags(&client, detail).await?,
                Some(repository) => {
                    let response = repository_tags(&client, &repository, &search, detail).await?;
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
            let image = image.to_string();
            let found = client.send(LocateImage { image }).await?;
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
}
