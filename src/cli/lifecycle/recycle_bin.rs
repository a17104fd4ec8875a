//! `roadstead recycle-bin`: lists and empties the recycle bin, which holds deleted images until they
//! expire.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::endpoints::{BinQuery, GetRepository, ListRecycleBin, PurgeRecycleBin, TagQuery};
use crate::api::types::{Bin, BinnedManifest, Emptied, WithUsers};
use crate::cli::images::delete::warn_if_in_use;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::access::Pattern;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Keeps the request line below the 8 KiB that common proxies accept.
const DIGESTS_PER_REQUEST: usize = 50;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the images in the recycle bin
    ///
    /// Shows who deleted each image and how long it can still be restored.
    #[command(
        after_help = "Examples:\n  roadstead recycle-bin list\n  roadstead recycle-bin list team/app\n  roadstead recycle-bin list 'team/*'"
    )]
    List {
        /// Repository name, or `PREFIX/*` for a prefix and everything under it [default: all repositories]
        repository: Option<Pattern>,
    },
    /// Permanently delete the images in the recycle bin of a repository or prefix
    #[command(
        after_help = "Examples:\n  roadstead recycle-bin empty team/app\n  roadstead recycle-bin empty 'team/*'"
    )]
    Empty {
        /// Repository name, `PREFIX/*` for a prefix and everything under it, or `*` for all repositories
        repository: Pattern,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::List { repository } => {
            let contents = list(&client, &repository.unwrap_or(Pattern::All), "list").await?;
            let hint = "\nto restore: roadstead undelete REPOSITORY:TAG, REPOSITORY@DIGEST or REPOSITORY\n";
            format.show(&contents, |contents| render(contents) + hint)
        }
        Command::Empty { repository, yes } => empty(&client, &repository, yes, format).await,
    }
}

/// Purges the bins that `pattern` selects. A repository that is refused does not stop the others.
async fn empty(
    client: &Client,
    pattern: &Pattern,
    yes: bool,
    format: Format,
) -> Result<(), Failure> {
    let contents = list(client, pattern, "empty").await?;
    if format == Format::Table && !contents.response.manifests.is_empty() {
        let note = "\nthese images will be deleted permanently, and cannot be restored\n";
        output::print(&(render(&contents) + note))?;
    }
    warn_if_in_use(&contents, "a purge cannot be undone");
    let listed = contents.response.manifests;
    if !listed.is_empty()
        && !output::confirm(client.cluster(), "Delete these images permanently?", yes)?
    {
        return Ok(());
    }
    let mut bins: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    // The list omits a repository that the caller may not pull from.
    if let Pattern::Only(name) = pattern {
        bins.insert(name.as_str(), Vec::new());
    }
    for row in &listed {
        bins.entry(&row.repository).or_default().push(&row.digest);
    }
    let mut emptied = Emptied {
        repository: pattern.to_string(),
        manifests: 0,
        bytes: 0,
    };
    let mut refused = Vec::new();
    for (repository, digests) in &bins {
        for selection in selections(digests, yes) {
            let name = format!("{repository}{selection}");
            match client.send(PurgeRecycleBin { name }).await {
                Ok(part) => {
                    emptied.manifests += part.response.manifests;
                    emptied.bytes += part.response.bytes;
                }
                Err(failure) if failure.is_refused() && bins.len() > 1 => {
                    refused.push(format!("{repository}: {}", failure.message()));
                    break;
                }
                Err(failure) => return Err(failure),
            }
        }
    }
    format.show(&emptied, render_emptied)?;
    if refused.is_empty() {
        return Ok(());
    }
    Err(Failure::other(
        format!("some bins were not emptied: {}", refused.join("; ")),
        "`roadstead recycle-bin list` shows the remaining images",
    ))
}

/// Returns a path suffix for each purge request. A confirmation covers only the listed images,
/// because more can enter the bin while the prompt is open.
fn selections(digests: &[&str], skips_prompt: bool) -> Vec<String> {
    if skips_prompt {
        return vec![String::new()];
    }
    let batches = digests.chunks(DIGESTS_PER_REQUEST);
    batches
        .map(|batch| format!("@{}", batch.join(",")))
        .collect()
}

/// Fetches all pages of the recycle bin, and keeps the images that `pattern` selects. `verb` is the
/// subcommand.
async fn list(client: &Client, pattern: &Pattern, verb: &str) -> Result<WithUsers<Bin>, Failure> {
    let page_after = |last| {
        let query = BinQuery {
            last,
            ..Default::default()
        };
        client.send(ListRecycleBin { query })
    };
    let mut contents = page_after(None).await?;
    while contents.response.last.is_some() {
        let page = page_after(contents.response.last).await?;
        contents.response.manifests.extend(page.response.manifests);
        contents.response.last = page.response.last;
        contents.in_use.extend(page.in_use);
    }
    let is_wanted = |name: &str| name.parse().is_ok_and(|name| pattern.matches(&name));
    let rows = &contents.response.manifests;
    if !rows.iter().any(|row| is_wanted(&row.repository)) {
        explain_no_match(client, pattern, rows, verb).await?;
    }
    contents
        .response
        .manifests
        .retain(|row| is_wanted(&row.repository));
    contents
        .in_use
        .retain(|image, _| image.split('@').next().is_some_and(is_wanted));
    Ok(contents)
}

/// Warns that `pattern` selects none of the images in the recycle bin, `rows`, unless it names an
/// existing repository. Refuses to empty a name that is only the prefix of other repositories.
async fn explain_no_match(
    client: &Client,
    pattern: &Pattern,
    rows: &[BinnedManifest],
    verb: &str,
) -> Result<(), Failure> {
    let warning = match pattern {
        Pattern::All => return Ok(()),
        Pattern::Under(_) => format!(
            "no repository in {pattern} that you may pull from has images in the recycle bin"
        ),
        Pattern::Only(name) => {
            let request = GetRepository {
                name: name.to_string(),
                query: TagQuery::default(),
            };
            let is_unknown = matches!(client.find(request).await, Ok(None));
            let prefix = format!("{name}/");
            let hint =
                format!("to cover the prefix, run `roadstead recycle-bin {verb} '{name}/*'`");
            let problem = format!("only repositories under {name} have images in the recycle bin");
            match rows.iter().any(|row| row.repository.starts_with(&prefix)) {
                true if is_unknown && verb == "empty" => {
                    return Err(Failure::refused(problem, hint));
                }
                true => format!("{problem}; {hint}"),
                false if is_unknown => format!(
                    "repository {name} does not exist, or you do not have permission to pull it"
                ),
                false => return Ok(()),
            }
        }
    };
    output::eprint(&format!("warning: {warning}\n"));
    Ok(())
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
        let digests = Vec::from_iter((0..51).map(|n| format!("d{n}")));
        let digests = Vec::from_iter(digests.iter().map(String::as_str));
        assert!(selections(&[], false).is_empty());
        assert_eq!(selections(&digests[..2], false), ["@d0,d1"]);
        assert_eq!(selections(&digests, false)[1..], ["@d50"]);
        assert_eq!(selections(&digests[..2], true), [""]);
    }
}
