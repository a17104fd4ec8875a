//! `roadstead image pulls`: shows who pulled an image.

use std::time::Duration;

use crate::api::types::Pulls;
use crate::cli::connection::Client;
use crate::cli::images::tags::short_digest;
use crate::cli::output::{self, Columns, Failure, Format};
use crate::model::oci::{ImageName, RepositoryName};

#[derive(Debug, clap::Args)]
pub struct PullsArgs {
    /// REPO, REPO@DIGEST, REPO:TAG for the tag's latest image, or DIGEST for all repositories
    #[arg(value_parser = parse_reference)]
    reference: String,
    /// Include the days (UTC) of this period
    #[arg(long, value_parser = output::duration, default_value = "30d", value_name = "TIME")]
    since: Duration,
}

fn parse_reference(text: &str) -> Result<String, String> {
    if text.parse::<RepositoryName>().is_err() {
        text.parse::<ImageName>()
            .map_err(|error| error.to_string())?;
    }
    Ok(text.to_owned())
}

pub async fn run(client: &Client, args: &PullsArgs, format: Format) -> Result<(), Failure> {
    let path = format!(
        "/api/v1/pulls/{}?since={}s",
        args.reference,
        args.since.as_secs()
    );
    format.show(&client.get(&path).await?, render)
}

fn render(found: &Pulls) -> String {
    let mut text = Columns::of(&found.pulls)
        .column("DAY", |row| {
            format!("{:.10}", output::time(row.puller.day_ms))
        })
        .column("IMAGE", |row| {
            format!(
                "{}@{}",
                row.puller.repository,
                short_digest(&row.puller.digest)
            )
        })
        .column("ACCOUNT", |row| &row.puller.account)
        .optional("SUBJECT", |row| {
            Some(&row.puller.subject).filter(|it| !it.is_empty())
        })
        .column("REGION", |row| &row.region)
        .column("PULLS", |row| row.tally.count)
        .column("CHECKS", |row| row.tally.checks)
        .optional("LAST ADDRESS", |row| row.tally.last_address)
        .render();
    text.extend(found.gaps.iter().map(|gap| format!("warning: {gap}\n")));
    text
}
