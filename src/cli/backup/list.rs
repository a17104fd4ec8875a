//! `roadstead backup list`: shows the generations in a backup location.
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.
//! Its `Manifest` is the summary in `backup.json`, not an OCI manifest. A lineage is one history of
//! a cluster; each restore or recovery starts a new one.

use serde::Serialize;

use crate::cli::backup::location::Location;
use crate::cli::backup::report::location_failure;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::Failure;
use crate::node::backup;
use crate::node::backup::{Generation, Manifest};

#[derive(Serialize)]
struct Listing<'a> {
    generations: Vec<Row<'a>>,
}

#[derive(Serialize)]
struct Row<'a> {
    generation: &'a str,
    state: &'static str,
    /// The reason that the generation is unreadable.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
    #[serde(flatten)]
    manifest: Option<&'a Manifest>,
}

pub async fn run(location: &Location, format: Format) -> Result<(), Failure> {
    let store = location.open()?;
    if store.directory().is_some_and(|dir| !dir.is_dir()) {
        return Err(Failure::refused(
            format!("{store} is not a directory"),
            "specify the location of a completed `roadstead backup create`",
        ));
    }
    let generations = backup::list_generations(&store).await;
    let generations = generations.map_err(location_failure)?;
    let listing = Listing {
        generations: generations.iter().map(row).collect(),
    };
    format.show(&listing, render)
}

fn row(generation: &Generation) -> Row<'_> {
    let state = match &generation.manifest {
        Err(_) => "unreadable",
        Ok(_) if generation.is_complete() => "complete",
        Ok(manifest) if manifest.with_blobs => "incomplete",
        Ok(_) => "metadata-only",
    };
    Row {
        generation: &generation.id,
        state,
        error: generation.manifest.as_ref().err(),
        manifest: generation.manifest.as_ref().ok(),
    }
}

fn render(listing: &Listing<'_>) -> String {
    if listing.generations.is_empty() {
        return "no backups found\n".to_owned();
    }
    let lineage = |manifest: &Manifest| manifest.lineage.chars().take(8).collect::<String>();
    let mut text = output::Columns::of(&listing.generations)
        .column("GENERATION", |row| row.generation)
        .optional("TAKEN (UTC)", |row| {
            Some(output::time(row.manifest?.taken_at_ms))
        })
        .column("STATE", |row| row.state)
        .optional("LOG INDEX", |row| Some(row.manifest?.index))
        .optional("BLOBS", |row| Some(row.manifest?.blobs.blobs))
        .optional("SIZE", |row| Some(output::bytes(row.manifest?.blobs.bytes)))
        .optional("LINEAGE", |row| row.manifest.map(lineage))
        .optional("SECRETS KEY", |row| row.manifest?.secrets_key.as_ref())
        .render();
    for row in &listing.generations {
        if let Some(error) = row.error {
            text += &format!("warning: {} is unreadable: {error}\n", row.generation);
        }
    }
    text
}
