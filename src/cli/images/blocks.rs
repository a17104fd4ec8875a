//! `roadstead image block`, `unblock` and `blocks`: manages the digests that no client may pull.

use std::collections::BTreeSet;

use crate::api::endpoints::{BlockImage, ListBlocks, PreviewBlock, UnblockImage};
use crate::api::types::{BlockChange, BlockPreview, Blocks, NewBlock};
use crate::cli::output::{self, Columns, Format};
use crate::client::{Client, Failure};
use crate::model::access::Pattern;
use crate::model::conditions::RESTORE_QUORUM;
use crate::transfer::reference::TypedName;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Block an image in every repository and region
    ///
    /// No client can pull the image or its platforms, even if it is pushed or cached later. Nothing is
    /// deleted. Exits with code 1 if a region has not confirmed the block.
    #[command(
        after_help = "Examples:\n  roadstead image block team/app:v1 --reason 'Compromised, see INC-42'"
    )]
    Block {
        /// Manifest digest, image ID, or REPO:TAG for the digest that the tag has now
        #[arg(value_parser = parse_image)]
        image: String,
        /// Send this text to the clients whose pulls are refused
        #[arg(long, value_name = "TEXT", required_unless_present = "dry_run")]
        reason: Option<String>,
        /// List the affected tags and clusters without blocking the image
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
    /// Lift the block of an image
    Unblock {
        /// Manifest digest, image ID, or REPO:TAG for the digest that the tag has now
        #[arg(value_parser = parse_image)]
        image: String,
    },
    /// List blocked digests
    ///
    /// Exits with code 1 if a region has not confirmed them.
    Blocks,
}

/// Checks the syntax of an image as a Pod or `docker images` shows it. The registry resolves it.
pub(super) fn parse_image(text: &str) -> Result<String, String> {
    let name: TypedName = text.parse()?;
    name.host
        .as_deref()
        .map(str::parse::<crate::agent::host::Host>)
        .transpose()?;
    match name.pattern {
        Pattern::Only(_) => Ok(text.rsplit("://").next().unwrap_or_default().to_owned()),
        _ => Err("name one image or repository, not a prefix".to_owned()),
    }
}

pub async fn run(command: Command, client: &Client, format: Format) -> Result<(), Failure> {
    // A block does not depend on the name before a digest.
    let subject = |image: &str| image.rsplit('@').next().unwrap_or(image).to_owned();
    let pending = match command {
        Command::Block {
            image,
            reason,
            dry_run,
            yes,
        } => {
            let image = subject(&image);
            let preview = client.send(PreviewBlock { image }).await?;
            let Some(reason) = reason.filter(|_| !dry_run) else {
                return format.show(&preview, |it| {
                    render_preview(it) + "dry run: nothing was changed\n"
                });
            };
            match format {
                Format::Table => output::print(&render_preview(&preview))?,
                Format::Json => preview
                    .notes
                    .iter()
                    .for_each(|note| output::eprint(&format!("warning: {note}\n"))),
            }
            if !output::confirm(client.cluster(), "Block this image?", yes)? {
                return Ok(());
            }
            let change = place(client, &preview.digest, &reason).await?;
            let is_stored = !preview.images.is_empty();
            format.show(&change, |change| render_block(change, is_stored))?;
            change.pending_regions
        }
        Command::Unblock { image } => {
            let image = subject(&image);
            let change = client.send(UnblockImage { image }).await?.value;
            format.show(&change, |it| {
                format!("lifted the block of {}\n", changed(it).join(", "))
            })?;
            change.pending_regions
        }
        Command::Blocks => {
            let list = client.send(ListBlocks {}).await?;
            format.show(&list, |list| {
                Columns::of(&list.blocks)
                    .column("DIGEST", |it| &it.digest)
                    .column("SINCE", |it| output::time(it.at_ms))
                    .column("BY", |it| &it.by)
                    .column("REASON", |it| &it.reason)
                    .render()
            })?;
            pending_in(list)?
        }
    };
    require_none(pending)
}

/// Tries each server in turn. Unlike most changes, a block can safely be repeated.
async fn place(client: &Client, digest: &str, reason: &str) -> Result<BlockChange, Failure> {
    let mut remaining = client.filter_servers(|_| true);
    loop {
        let request = BlockImage {
            image: digest.to_owned(),
            body: NewBlock {
                reason: reason.to_owned(),
            },
        };
        match (remaining.send(request).await, remaining.servers()) {
            (Err(failure), [first, _, ..]) if !failure.is_refused() => {
                remaining = remaining.filter_servers(|server| server != first)
            }
            (result, _) => return result.map(|change| change.value),
        }
    }
}

/// Fails unless every region confirms that it has the current blocks.
pub async fn confirm_regions(client: &Client) -> Result<(), Failure> {
    require_none(pending_in(client.send(ListBlocks {}).await?)?)
}

fn pending_in(list: Blocks) -> Result<BTreeSet<String>, Failure> {
    match list.isolated_region {
        Some(region) => Err(Failure::other(
            format!(
                "{region} has no contact with a leader, so it may lack blocks and cannot check the other regions"
            ),
            format!(
                "ask a region that has a quorum with `--server`; if none has, {RESTORE_QUORUM}"
            ),
        )),
        None if !list.ineffective.is_empty() => Err(Failure::other(
            format!(
                "these blocks name an image ID that was unknown at the time, so the images are still served: {}",
                list.ineffective.join(", ")
            ),
            "repeat `roadstead image block` for each",
        )),
        None => Ok(list.pending_regions),
    }
}

fn require_none(pending_regions: BTreeSet<String>) -> Result<(), Failure> {
    if pending_regions.is_empty() {
        return Ok(());
    }
    Err(Failure::other(
        format!(
            "{} did not confirm the current blocks, and may serve a blocked image until reconnected",
            Vec::from_iter(pending_regions).join(", ")
        ),
        "reconnect or stop these regions, because clients try the next one after a refusal; check again with `roadstead image blocks`",
    ))
}

fn changed(change: &BlockChange) -> &[String] {
    change.manifests.as_deref().unwrap_or_default()
}

fn render_block(change: &BlockChange, is_stored: bool) -> String {
    let scope = if is_stored {
        ""
    } else {
        " as a manifest digest and an image ID, which no stored image has"
    };
    let mut text = format!("blocked {}{scope}\n", change.digest);
    text += "the block does not reach running containers, node caches, peer mirrors, edge sites, or clients that fall back to an upstream\n";
    text.extend(
        changed(change)
            .iter()
            .map(|digest| format!("undo: roadstead image unblock {digest}\n")),
    );
    text
}

fn render_preview(preview: &BlockPreview) -> String {
    let mut text = format!("digest: {}\n", preview.digest);
    for (label, names) in [
        ("affected images", &preview.images),
        ("other indexes that share a platform", &preview.sharing),
        ("clusters that report them as in use", &preview.clusters),
    ] {
        text += &format!("{label}:{}\n", if names.is_empty() { " none" } else { "" });
        text.extend(names.iter().map(|name| format!("  {name}\n")));
    }
    text.extend(
        preview
            .notes
            .iter()
            .map(|note| format!("warning: {note}\n")),
    );
    text
}
