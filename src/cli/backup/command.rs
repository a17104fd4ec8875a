//! `roadstead backup`: creates, lists, verifies and restores backups.
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.

use rustix::fs::Mode;
use rustix::process::umask;

use crate::cli::backup::location::Location;
use crate::cli::backup::{create, list, restore, verify};
use crate::cli::connection::Connection;
use crate::cli::output::Format;
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Back up a running cluster to a directory or bucket
    ///
    /// Adds a generation with the metadata and all blobs that it references. Generations share their blobs, so
    /// only new blobs are downloaded. The backup contains cluster secrets. Bucket credentials come from the
    /// environment.
    #[command(
        after_help = "Examples:\n  roadstead backup create /backups/registry\n  \
        roadstead backup create s3://backups/registry --keep 14"
    )]
    Create(create::Args),
    /// List the generations in a backup location
    ///
    /// Does not need a running server.
    #[command(after_help = "Examples:\n  roadstead backup list s3://backups/registry")]
    List(Location),
    /// Verify a backup against its digests
    ///
    /// Reads one whole generation, and marks corrupt blobs so that the next backup replaces them. Does not need a
    /// running server.
    #[command(after_help = "Examples:\n  roadstead backup verify /backups/registry")]
    Verify(verify::Args),
    /// Restore a backup into an empty data directory
    ///
    /// Restores into the directory given with `--data-dir`. The restored node is the first node of a new
    /// lineage (cluster history), which nodes of the old cluster cannot join. Does not need a running server.
    #[command(
        after_help = "Examples:\n  roadstead backup restore /backups/registry --data-dir /var/lib/roadstead \\\n    \
        --region r1 --peer-advertise 192.0.2.1:5010"
    )]
    Restore(restore::Args),
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    // Backups contain cluster secrets, so only the owner may access the files.
    umask(Mode::RWXG | Mode::RWXO);
    match command {
        Command::Create(args) => create::run(args, connection.open()?, format).await,
        Command::List(location) => list::run(&location, format).await,
        Command::Verify(args) => verify::run(args, format).await,
        Command::Restore(args) => restore::run(args, connection.data_dir, format).await,
    }
}
