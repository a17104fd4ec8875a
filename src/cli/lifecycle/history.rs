//! `roadstead tag` shows a tag's history and rolls the tag back. `roadstead undelete` restores tags
//! and images from the recycle bin.
//!
//! A `TagMove` is one entry in a tag's history. Its `how` is the kind of change, such as `push`,
//! and `is_there` says whether the image still exists in the repository or the recycle bin.

use std::time::Duration;

use crate::api::endpoints::{GetTagHistory, RestoreImages};
use crate::api::types::{Restore, Restored, TagHistory, TagMove};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::{Digest, ImageName};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the history of a tag
    ///
    /// Lists the time, account, region and image of each change, newest first.
    #[command(after_help = "Examples:\n  roadstead tag history team/app:main")]
    History {
        /// Tag, as REPO:TAG
        #[arg(value_name = "TAG")]
        image: ImageName,
    },
    /// Roll a tag back to an earlier image
    #[command(after_help = "Examples:\n  roadstead tag rollback team/app:main --to 1")]
    Rollback {
        /// Tag, as REPO:TAG
        #[arg(value_name = "TAG")]
        image: ImageName,
        /// Roll back to this digest, or to this entry number from `roadstead tag history` (0 is the newest
        /// entry)
        #[arg(long, value_name = "TARGET")]
        to: String,
        /// Roll back only if `--to` resolves to this digest; entry numbers shift with every push
        #[arg(long, value_name = "DIGEST")]
        expect: Option<Digest>,
    },
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  roadstead undelete team/app:v1\n  roadstead undelete team/app"
)]
pub struct Undelete {
    /// Tag (REPO:TAG) or image (REPO@DIGEST) to restore, or REPO to restore its entire recycle bin
    name: String,
    /// Restore the tags and images deleted at or after this log index; delete commands print the index
    #[arg(long, value_name = "INDEX")]
    since: Option<u64>,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::History { image } => format.show(&history(&client, &image).await?, render),
        Command::Rollback { image, to, expect } => {
            let history = history(&client, &image).await?;
            let target = resolve_target(&history, &to)?;
            if let Some(expected) = expect.filter(|expected| expected.to_string() != target) {
                return Err(Failure::refused(
                    format!(
                        "--to {to} would point {image} to {target}, not to the expected {expected}"
                    ),
                    format!("the tag was not changed; check `roadstead tag history {image}`"),
                ));
            }
            let body = Restore {
                since: None,
                name: image.to_string(),
                to: Some(target),
                // The server refuses the rollback if the tag no longer points to this digest.
                from: history
                    .moves
                    .first()
                    .and_then(|current| current.digest.clone()),
            };
            restore(&client, body, format).await
        }
    }
}

pub async fn undelete(args: Undelete, client: Client, format: Format) -> Result<(), Failure> {
    let body = Restore {
        name: args.name,
        to: None,
        from: None,
        since: args.since,
    };
    restore(&client.with_timeout(REQUEST_TIMEOUT), body, format).await
}

async fn history(client: &Client, image: &ImageName) -> Result<TagHistory, Failure> {
    let image = image.to_string();
    client.send(GetTagHistory { image }).await
}

async fn restore(client: &Client, body: Restore, format: Format) -> Result<(), Failure> {
    let restored = client.send(RestoreImages { body }).await?.value;
    format.show(&restored, render_restored)
}

/// Resolves `--to`, which is a digest or an entry number in `history`, to a digest.
fn resolve_target(history: &TagHistory, to: &str) -> Result<String, Failure> {
    if to.parse::<Digest>().is_ok() {
        return Ok(to.to_owned());
    }
    let row = to.parse::<usize>().ok().and_then(|n| history.moves.get(n));
    let name = format!("{}:{}", history.repository, history.tag);
    let next_step = format!("list the entry numbers with `roadstead tag history {name}`");
    match row {
        None => Err(Failure::refused(
            format!("{to:?} is neither an entry number in the history of {name} nor a full digest"),
            next_step,
        )),
        Some(TagMove { digest: None, .. }) => {
            let message =
                format!("entry {to} in the history of {name} is a deletion and has no image");
            Err(Failure::refused(message, next_step))
        }
        Some(TagMove {
            digest: Some(digest),
            ..
        }) => Ok(digest.clone()),
    }
}

fn render(history: &TagHistory) -> String {
    let row = |(number, row): (usize, &TagMove)| {
        let image = match (&row.digest, row.is_there) {
            (None, _) => "-".to_owned(),
            (Some(digest), true) => digest.clone(),
            (Some(digest), false) => format!("{digest} (permanently deleted)"),
        };
        vec![
            number.to_string(),
            output::or_dash(row.at_ms.map(output::time)),
            row.how.clone(),
            row.by.clone(),
            output::or_dash(row.region.as_ref()),
            image,
        ]
    };
    let header = ["NUMBER", "TIME", "ACTION", "BY", "REGION", "IMAGE"];
    let rows = history.moves.iter().enumerate().map(row).collect();
    let name = format!("{}:{}", history.repository, history.tag);
    output::table(&header, rows)
        + &format!("\nto roll back: roadstead tag rollback {name} --to NUMBER\n")
        + &output::staleness_warning(history.staleness_ms)
}

fn render_restored(restored: &Restored) -> String {
    let name = &restored.repository;
    let mut text = match restored.manifests.len() {
        0 => String::new(),
        count => format!("{name}: restored {count} manifest(s)\n"),
    };
    for tag in &restored.tags {
        let action = if restored.to.is_some() {
            "rolled back"
        } else {
            "restored"
        };
        text += &format!("{action} {name}:{tag}\n");
    }
    if let Some(to) = &restored.to {
        text += &format!(
            "from: {}\nto:   {to}\n",
            restored.from.as_deref().unwrap_or("(deleted)")
        );
    }
    for digest in &restored.missing {
        text += &format!(
            "warning: platform {digest} was deleted permanently or never stored, so pulls of it fail\n"
        );
    }
    for tag in &restored.expiring {
        text += &format!(
            "warning: no retention rule keeps {name}:{tag}, so the next run deletes it again; change the `keep` \
             policy or use `roadstead hold set`\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_rollback_target() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let moved = |digest: Option<&String>| TagMove {
            digest: digest.cloned(),
            at_ms: None,
            by: "ann".into(),
            region: None,
            how: "push".into(),
            is_there: true,
        };
        let history = TagHistory {
            repository: "team/app".into(),
            tag: "v1".into(),
            moves: vec![moved(None), moved(Some(&digest))],
            staleness_ms: None,
        };
        assert_eq!(resolve_target(&history, "1").unwrap(), digest);
        assert_eq!(resolve_target(&history, &digest).unwrap(), digest);
        for bad in ["0", "2", "-1", "v1"] {
            assert!(resolve_target(&history, bad).is_err(), "{bad}");
        }
    }
}
