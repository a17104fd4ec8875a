//! Defines and dispatches `roadstead import` and its `finish` subcommand.

use std::sync::Arc;

use crate::cli::connection::Connection;
use crate::cli::output::Format;
use crate::cli::transfer::finish::Finish;
use crate::cli::transfer::import::ImportArgs;
use crate::client::Failure;
use crate::transfer::Counts;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:\n  \
    roadstead import old.example.com --dry-run\n  \
    roadstead import old.example.com --only 'team/*'\n  \
    roadstead import app.tar")]
pub struct Import {
    #[command(subcommand)]
    step: Option<Step>,
    #[command(flatten)]
    import_args: ImportArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// Finish a migration
    ///
    /// Copies the remaining images and verifies that every tag has the same digest in this cluster as at the
    /// source. Then removes the `--open` upstream that points to the source.
    #[command(
        after_help = "Examples:\n  roadstead import finish old.example.com --proof proof.txt"
    )]
    Finish(Box<Finish>),
}

pub async fn import(args: Import, connection: Connection, format: Format) -> Result<(), Failure> {
    let uses_local_socket = connection.data_dir.is_some();
    let client = &connection.open()?;
    if let Some(Step::Finish(finish)) = args.step {
        finish.import_args.check_link(uses_local_socket)?;
        return finish.run(client, format).await;
    }
    let (import_args, options) = (&args.import_args, &args.import_args.options);
    import_args.check_link(uses_local_socket)?;
    // One run of the import, which the schedule may repeat.
    let pass =
        async |counts: &Arc<Counts>| import_args.run_once(client, counts, options.dry_run).await;
    options
        .run_on_schedule(client, &import_args.name()?, format, pass)
        .await
}
