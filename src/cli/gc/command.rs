//! Arguments and dispatch for `roadstead gc`, and the `pause` and `resume` subcommands.

use std::time::Duration;

use crate::api::endpoints::{PauseGc, ResumeGc};
use crate::api::types::{GarbagePause, GarbagePaused};
use crate::cli::gc::{collect, plan};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Preview garbage collection
    ///
    /// Shows what each region would delete, why other unreferenced blobs are kept, and what else uses its volume. Changes nothing.
    #[command(after_help = "Examples:\n  \
        roadstead gc plan\n  \
        roadstead gc plan --region r1 --list")]
    Plan(plan::Args),
    /// Run garbage collection in all regions now
    ///
    /// Blobs that were added or referenced within the grace period are kept, unless you pass --now.
    #[command(after_help = "Examples:\n  roadstead gc run --timeout 2h\n  roadstead gc run --now")]
    Run {
        /// Stop waiting after this time; garbage collection continues in the background
        #[arg(long, value_parser = output::duration, default_value = "1h", value_name = "TIME")]
        timeout: Duration,
        /// Free the space of deleted images without the grace period; shows a preview and asks first
        #[arg(long)]
        now: bool,
        /// Skip the confirmation prompt of --now
        #[arg(long, requires = "now")]
        yes: bool,
    },
    /// Pause garbage collection, retention, recycle bin expiry and cache eviction in all regions
    Pause,
    /// Resume garbage collection in all regions
    Resume,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Plan(args) => plan::run(args, client, format).await,
        Command::Run { timeout, now, yes } => {
            if now && !plan::confirm_now(client.clone(), yes, format).await? {
                return Ok(());
            }
            collect::run(&client, now, timeout, format).await
        }
        Command::Pause => format.show(&client.send(PauseGc {}).await?, render),
        Command::Resume => format.show(&client.send(ResumeGc {}).await?, render),
    }
}

fn render(state: &GarbagePaused) -> String {
    match &state.paused {
        None => "garbage collection is enabled in all regions\n".to_owned(),
        Some(GarbagePause { by, at_ms }) => format!(
            "garbage collection is paused in all regions (by {by} at {})\nto resume: roadstead gc resume\n",
            output::time(*at_ms)
        ),
    }
}
