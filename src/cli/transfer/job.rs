//! Lets another command, such as `roadstead harbor`, run an `import` or `export` from a generated
//! argument list.

use std::sync::Arc;

use clap::Parser;

use crate::cli::transfer::export::Export;
use crate::cli::transfer::import::ImportArgs;
use crate::cli::transfer::options::TransferOptions;
use crate::cli::transfer::report::Report;
use crate::cli::transfer::schedule::Schedule;
use crate::client::{Client, Failure};
use crate::transfer::Counts;

#[derive(Parser)]
#[command(no_binary_name = true)]
pub enum Job {
    Import(ImportArgs),
    Export(Export),
}

impl Job {
    /// Parses an argument list that starts with `import` or `export`. On failure, returns the
    /// first line of the usage error.
    pub fn from_args(args: &[String]) -> Result<Job, String> {
        let mut job = Job::try_parse_from(args).map_err(|error| {
            let message = error.to_string();
            let first_line = message.lines().next().unwrap_or_default();
            first_line.trim_start_matches("error: ").to_owned()
        })?;
        match &mut job {
            Job::Import(import) => import.options.allows_unmatched = true,
            Job::Export(export) => export.options.allows_unmatched = true,
        }
        Ok(job)
    }

    fn options(&self) -> &TransferOptions {
        match self {
            Job::Import(import) => &import.options,
            Job::Export(export) => &export.options,
        }
    }

    pub fn schedule(&self) -> &Schedule {
        &self.options().schedule
    }

    /// Runs the job once, ignoring its schedule. `roadstead transfers` lists it as `name`.
    pub async fn run(&self, client: &Client, name: &str) -> Result<Report, Failure> {
        let options = self.options();
        let pass = async |counts: &Arc<Counts>| match self {
            Job::Import(import) => import.run_once(client, counts, options.dry_run).await,
            Job::Export(export) => export.run_once(client, counts).await,
        };
        let counts = options.run(client, name, pass).await?;
        Ok(Report::from_counts(&counts, options.dry_run))
    }
}
