//! `roadstead repo`: lists and deletes repositories, and shows their tags and untagged manifests.
//!
//! In a paginated response, `last` is the cursor for the next page. `staleness_ms` is set if the
//! responding region has lost contact with the leader.

use crate::api::endpoints::{ListRepositories, ListUntagged, RepositoriesQuery, UntaggedQuery};
use crate::api::types::{Repositories, RepositoryShown, UntaggedManifests};
use crate::cli::images::delete;
use crate::cli::images::delete::DeleteArgs;
use crate::cli::images::tags::{
    Detail, REQUEST_TIMEOUT, format_size, repository_tags, short_digest,
};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::RepositoryName;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the repositories that you can pull from
    List,
    /// List the tags in a repository
    ///
    /// Shows each tag's digest, size and platforms, who pushed it and when, and the regions that have a
    /// complete replica.
    #[command(after_help = "Examples:\n  roadstead repo show team/app")]
    Show {
        /// Repository name
        repository: RepositoryName,
    },
    /// Delete a repository with all its tags and manifests
    #[command(
        after_help = "Examples:\n  roadstead repo delete team/app --dry-run\n  roadstead repo delete team/app"
    )]
    Delete {
        /// Repository name
        repository: RepositoryName,
        #[command(flatten)]
        how: DeleteArgs,
    },
    /// List untagged manifests
    ///
    /// Lists the manifests that no tag or other manifest references. If a policy such as `untagged=30d` applies, also
    /// shows when each one expires.
    #[command(after_help = "Examples:\n  roadstead repo untagged team/app")]
    Untagged {
        /// Repository name
        repository: RepositoryName,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::List => {
            let page_after = |last| {
                let query = RepositoriesQuery {
                    last,
                    ..Default::default()
                };
                client.send(ListRepositories { query })
            };
            let mut list = page_after(None).await?;
            while list.last.is_some() {
                let page = page_after(list.last).await?;
                list.repositories.extend(page.repositories);
                list.staleness_ms = list.staleness_ms.max(page.staleness_ms);
                list.last = page.last;
            }
            format.show(&list, render_list)
        }
        Command::Show { repository } => {
            let response = repository_tags(&client, &repository, "", Detail::Full).await?;
            format.show(&response, render)
        }
        Command::Delete { repository, how } => {
            delete::run(&client, repository.as_str(), &how, format).await
        }
        Command::Untagged { repository } => {
            let page_after = |last| {
                let name = repository.to_string();
                let query = UntaggedQuery {
                    last,
                    ..Default::default()
                };
                client.send(ListUntagged { name, query })
            };
            let mut list = page_after(None).await?;
            while list.last.is_some() {
                let page = page_after(list.last).await?;
                list.manifests.extend(page.manifests);
                list.last = page.last;
            }
            format.show(&list, render_untagged)
        }
    }
}

fn render_untagged(response: &UntaggedManifests) -> String {
    let expiry = |seconds| format!("in {}", output::approximate_duration(seconds));
    let table = output::Columns::of(&response.manifests)
        .column("MANIFEST", |manifest| &manifest.digest)
        .column("PUSHED", |manifest| output::time(manifest.pushed_at_ms))
        .optional("EXPIRES", |manifest| manifest.seconds_left.map(expiry))
        .render();
    let name = &response.repository;
    let policy = match response.days {
        Some(days) => format!(
            "untagged manifests are deleted after {days} day(s); to keep them: roadstead policy set {name} untagged=keep"
        ),
        None => format!(
            "untagged manifests are kept; to delete them after 30 days: roadstead policy set {name} untagged=30d"
        ),
    };
    let count = response.manifests.len();
    format!("{name}: {count} untagged manifest(s)\n\n{table}\n{policy}\n")
        + &output::staleness_warning(response.staleness_ms)
}

fn render_list(response: &Repositories) -> String {
    output::Columns::of(&response.repositories)
        .column("REPOSITORY", |row| &row.repository.name)
        .column("MANIFESTS", |row| row.repository.manifests)
        .optional("PUSHED", |row| {
            row.repository.pushed_at_ms.map(output::time)
        })
        .optional("PULLED", |row| {
            row.repository.pulled_at_ms.map(output::time)
        })
        .column("DESCRIPTION", |row| &row.repository.description)
        .render()
        + "\nto list a repository's tags: roadstead repo show REPOSITORY\n"
        + &output::staleness_warning(response.staleness_ms)
}

fn render(response: &RepositoryShown) -> String {
    let name = &response.repository.name;
    let table = output::Columns::of(&response.tags)
        .column("TAG", |row| &row.tag)
        .column("DIGEST", |row| short_digest(&row.digest))
        .column("SIZE", |row| format_size(row.bytes))
        .column("PLATFORMS", |row| row.platforms.join(","))
        .column("PUSHED", |row| output::time(row.pushed_at_ms))
        .column("BY", |row| &row.pushed_by)
        .column("COMPLETE IN", |row| row.complete_in.join(","))
        .render();
    let (tags, manifests) = (response.tags.len(), response.repository.manifests);
    format!("{name}: {tags} tag(s), {manifests} manifest(s)\n\n{table}")
        + &format!("\nto see an image's status in each region: roadstead image where {name}:TAG\n")
        + &output::staleness_warning(response.staleness_ms)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn renders_all_tag_columns() {
        let response: RepositoryShown = serde_json::from_value(json!({
            "name": "team/app", "manifests": 3, "last": null, "staleness_ms": null,
            "is_public": false, "is_frozen": false, "has_anonymous_networks": false,
            "tags": [{
                "repository": "team/app", "tag": "v1", "digest": "sha256:0123456789abcdef",
                "media_type": "m", "bytes": 1536, "platforms": ["linux/amd64", "linux/arm64"],
                "pushed_at_ms": 0, "pushed_by": "ann", "complete_in": ["r1", "r2"],
            }],
        }))
        .unwrap();
        let text = render(&response);
        let row = "v1   sha256:0123456789ab  1.5 KiB  linux/amd64,linux/arm64  1970-01-01 00:00:00  ann  r1,r2\n";
        assert!(text.contains(row), "{text}");
    }

    #[test]
    fn renders_untagged_expiry_and_policy_hint() {
        let response: UntaggedManifests = serde_json::from_value(json!({
            "repository": "team/app", "days": 30, "last": null, "staleness_ms": null,
            "manifests": [{"digest": "sha256:ab", "pushed_at_ms": 0, "seconds_left": 7200}],
        }))
        .unwrap();
        let text = render_untagged(&response);
        assert!(
            text.contains("sha256:ab  1970-01-01 00:00:00  in 2 h\n"),
            "{text}"
        );
        assert!(text.contains("set team/app untagged=keep"), "{text}");
    }
}
