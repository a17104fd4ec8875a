//! Dispatches `roadstead dev`: runs a cluster, or sends a subcommand to one that is running.

use crate::cli::dev::arguments::{Args, Command};
use crate::cli::dev::control::{ClusterState, Request, send_request};
use crate::cli::dev::supervisor;
use crate::cli::output::Format;
use crate::client::Failure;

pub async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let request = match args.command {
        None => return supervisor::run(args, format).await,
        Some(Command::Status) => Request::Status,
        Some(Command::Kill { region }) => Request::Kill { region },
        Some(Command::Start { region }) => Request::Start { region },
    };
    let state = send_request(&args.data_dir, &request).await?;
    format.show(&state, ClusterState::render)
}
