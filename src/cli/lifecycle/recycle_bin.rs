//! `roadstead recycle-bin`: lists and empties the recycle bin, which holds deleted images until they
//! expire.

use std::time::Duration;

use reqwest::Method;

use crate::api::types::{Bin, BinnedManifest, Emptied, WithUsers};
use crate::cli::connection::Client;
use crate::cli::images::delete::warn_if_in_use;
use crate::cli::output;
use crate::cli::output::{Failure, Format};
use crate::model::oci::RepositoryName;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Keeps the request line below the 8 KiB that common proxies accept.
const DIGESTS_PER_REQUEST: usize = 50;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the images in the recycle bin
    ///
    /// Shows who deleted each image and how long it can still be restored.
    #[command(
        after_help = "Examples:\n  roadstead recycle-bin list\n  roadstead recycle-bin list team/app"
    )]
    List {
        /// Repository name [default: all repositories]
        repository: Option<RepositoryName>,
    },
    /// Permanently delete the images in a repository's recycle bin
    #[command(after_help = "Examples:\n  roadstead recycle-bin empty team/app")]
    Empty {
        /// Repository name
        repository: RepositoryName,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::List { repository } => {
            let contents = list(&client, repository.as_ref()).await?;
            let hint = "\nto restore: roadstead undelete REPOSITORY:TAG, REPOSITORY@DIGEST or REPOSITORY\n";
            format.show(&contents, |contents| render(contents) + hint)
        }
        Command::Empty { repository, yes } => {
            let contents = list(&client, Some(&repository)).await?;
            if format == Format::Table && !contents.response.manifests.is_empty() {
                output::print(&render(&contents))?;
            }
            warn_if_in_use(&contents, "a purge cannot be undone");
            let contents = contents.response;
            let question = "Delete these images permanently?";
            if !contents.manifests.is_empty() && !output::confirm(question, yes)? {
                return Ok(());
            }
            let path = format!("/api/v1/bin/{repository}");
            let mut emptied = Emptied {
                repository: repository.to_string(),
                manifests: 0,
                bytes: 0,
            };
            for selection in selections(&contents, yes) {
                let path = format!("{path}{selection}");
                let part: Emptied = client.call(Method::DELETE, &path).await?;
                emptied.manifests += part.manifests;
                emptied.bytes += part.bytes;
            }
            format.show(&emptied, render_emptied)
        }
    }
}

/// Returns a path suffix for each purge request. A confirmation covers only the listed images,
/// because more can enter the bin while the prompt is open.
fn selections(listed: &Bin, skips_prompt: bool) -> Vec<String> {
    if skips_prompt {
        return vec![String::new()];
    }
    let digests: Vec<&str> = listed.manifests.iter().map(|row| &*row.digest).collect();
    let batches = digests.chunks(DIGESTS_PER_REQUEST);
    batches
        .map(|batch| format!("@{}", batch.join(",")))
        .collect()
}

/// Fetches all pages of the recycle bin, optionally filtered to one repository.
async fn list(
    client: &Client,
    repository: Option<&RepositoryName>,
) -> Result<WithUsers<Bin>, Failure> {
    let path = "/api/v1/bin";
    let mut contents: WithUsers<Bin> = client.get(path).await?;
    while let Some(last) = contents.response.last.take() {
        let page: WithUsers<Bin> = client.get(&format!("{path}?last={last}")).await?;
        contents.response.manifests.extend(page.response.manifests);
        contents.response.last = page.response.last;
        contents.in_use.extend(page.in_use);
    }
    let is_wanted = |name: &str| repository.is_none_or(|repository| name == repository.as_str());
    contents
        .response
        .manifests
        .retain(|row| is_wanted(&row.repository));
    contents
        .in_use
        .retain(|image, _| image.split('@').next().is_some_and(is_wanted));
    Ok(contents)
}

fn render(contents: &WithUsers<Bin>) -> String {
    let tags = |row: &BinnedManifest| Some(row.tags.join(",")).filter(|tags| !tags.is_empty());
    let ago = |seconds| format!("{} ago", output::approximate_duration(seconds));
    let expiry = |row: &BinnedManifest| match contents
        .in_use
        .get(&format!("{}@{}", row.repository, row.digest))
    {
        Some(clusters) => format!(
            "not while in use in {}",
            Vec::from_iter(clusters.clone()).join(",")
        ),
        None => format!("in {}", output::approximate_duration(row.seconds_left)),
    };
    output::Columns::of(&contents.response.manifests)
        .column("REPOSITORY", |row| &row.repository)
        .optional("TAGS", tags)
        .column("IMAGE", |row| &row.digest)
        .column("SIZE", |row| output::bytes(row.bytes))
        .column("DELETED", |row| ago(row.deleted_seconds_ago))
        .column("BY", |row| &row.deleted_by)
        .column("EXPIRES", expiry)
        .render()
}

fn render_emptied(emptied: &Emptied) -> String {
    format!(
        "{}: permanently deleted {} image(s), leaving {} for garbage collection; run `roadstead gc plan` to see when the space will be freed\n",
        emptied.repository,
        emptied.manifests,
        output::bytes(emptied.bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_covers_only_the_listed_images() {
        let row = |n: usize| BinnedManifest {
            repository: "app".to_owned(),
            digest: format!("d{n}"),
            tags: Vec::new(),
            deleted_by: String::new(),
            deleted_seconds_ago: 0,
            seconds_left: 0,
            bytes: 0,
            allowed: Default::default(),
        };
        let bin = |count| Bin {
            manifests: (0..count).map(row).collect(),
            last: None,
        };
        assert!(selections(&bin(0), false).is_empty());
        assert_eq!(selections(&bin(2), false), ["@d0,d1"]);
        assert_eq!(selections(&bin(51), false)[1..], ["@d50"]);
        assert_eq!(selections(&bin(2), true), [""]);
    }
}
