//! `roadstead image pulls`: shows who pulled an image.

use std::time::Duration;

use crate::api::endpoints::{ListPulls, PullsQuery};
use crate::api::types::Pulls;
use crate::cli::images::blocks::parse_image;
use crate::cli::images::tags::short_digest;
use crate::cli::output::{self, Columns, Format};
use crate::client::{Client, Failure};

#[derive(Debug, clap::Args)]
pub struct PullsArgs {
    /// REPO, REPO@DIGEST, REPO:TAG for the tag's latest image, or a digest or image ID for all repositories
    #[arg(value_parser = parse_image)]
    reference: String,
    /// Include the days (UTC) of this period
    #[arg(long, value_parser = output::duration, default_value = "30d", value_name = "TIME")]
    since: Duration,
}

pub async fn run(client: &Client, args: &PullsArgs, format: Format) -> Result<(), Failure> {
    let request = ListPulls {
        image: args.reference.clone(),
        query: PullsQuery {
            since: Some(format!("{}s", args.since.as_secs())),
            ..PullsQuery::default()
        },
    };
    format.show(&client.send(request).await?, render)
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
        .unless_empty("SUBJECT", |row| &row.puller.subject)
        .column("REGION", |row| &row.region)
        .column("PULLS", |row| row.tally.count)
        .column("CHECKS", |row| row.tally.checks)
        .optional("LAST ADDRESS", |row| row.tally.last_address)
        .render();
    if let Some(note) = &found.note {
        text = format!("{note}\n");
    }
    if !found.refused.is_empty() {
        text += "\nThese clients were refused. One that uses a mirror may have pulled from the upstream instead.\n";
        text += &Columns::of(&found.refused)
            .column("LAST REFUSED", |it| output::time(it.row.tally.last_at_ms))
            .column("REPOSITORY", |it| &it.row.puller.repository)
            .column("ACCOUNT", |it| &it.row.puller.account)
            .column("CLIENT", |it| &it.row.puller.subject)
            .column("REGION", |it| &it.row.region)
            .column("REQUESTS", |it| it.row.tally.count + it.row.tally.checks)
            .column("REASON", |it| &it.reason)
            .render();
    }
    text.extend(found.gaps.iter().map(|gap| format!("warning: {gap}\n")));
    text
}
