//! `roadstead import`, and `roadstead import finish`.

use super::finish::Finish;
use super::import::Inward;
use crate::cli::connection::Connection;
use crate::cli::output::{Failure, Format};
use crate::transfer::Counts;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Import {
    #[command(subcommand)]
    step: Option<Step>,
    #[command(flatten)]
    inward: Inward,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// End a move: copy the rest, prove that every tag names the same digest here, and ask the old registry no more
    Finish(Box<Finish>),
}

pub async fn import(args: Import, connection: Connection, format: Format) -> Result<(), Failure> {
    let is_by_socket = connection.data_dir.is_some();
    let client = &connection.open()?;
    if let Some(Step::Finish(finish)) = args.step {
        finish.inward.check_link(is_by_socket)?;
        return finish.run(client, format).await;
    }
    let (inward, how) = (&args.inward, &args.inward.how);
    inward.check_link(is_by_socket)?;
    let pass = async |counts: &Arc<Counts>| inward.pass(client, counts, how.dry_run).await;
    how.repeat(client, &inward.name()?, format, pass).await
}
