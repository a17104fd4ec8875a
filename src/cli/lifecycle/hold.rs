//! `roadstead hold`: manages legal holds, which prevent the deletion of an image until a date.

use std::time::Duration;

use crate::api::endpoints::{ListHolds, PutHold, ReleaseHold};
use crate::api::types::{Hold, Holds, NewHold};
use crate::cli::images::image::retry_while_fetching;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::ImageName;
use crate::model::timestamp;

/// How long `hold set` waits for the server to fetch an incompletely cached image.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Place a legal hold on an image
    ///
    /// No user or retention rule can delete the image until the hold ends.
    #[command(after_help = "Examples:\n  roadstead hold set team/app:v1 --until 2030-12-31")]
    Set {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
        /// Hold the image until the end of this day (UTC), for example 2030-12-31
        #[arg(long, value_parser = parse_end_of_day, value_name = "DATE")]
        until: u64,
    },
    /// End a legal hold early
    #[command(visible_alias = "release")]
    #[command(after_help = "Examples:\n  roadstead hold end team/app:v1")]
    End {
        /// Image, as REPO:TAG or REPO@DIGEST
        image: ImageName,
    },
    /// List legal holds, when they end and who set them
    List,
}

/// Parses a `YYYY-MM-DD` date, and returns the end of that day (UTC) in Unix milliseconds.
fn parse_end_of_day(text: &str) -> Result<u64, String> {
    let date = timestamp::parse_date(text)
        .ok_or_else(|| format!("invalid date {text:?}: use YYYY-MM-DD, for example 2027-12-31"))?;
    timestamp::end_of_day(date).ok_or_else(|| "the date is in the past".to_owned())
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Set { image, until } => {
            let request = || PutHold {
                image: image.to_string(),
                body: NewHold { until_ms: until },
            };
            let before = client.send(ListHolds {}).await?;
            let held = retry_while_fetching(FETCH_TIMEOUT, || client.send(request())).await?;
            let is_same =
                |old: &&Hold| (&old.repository, &old.digest) == (&held.repository, &held.digest);
            if let Some(old) = before.holds.iter().find(is_same) {
                let end = output::time(old.until_ms);
                match old.until_ms > held.until_ms {
                    true => output::eprint(&format!(
                        "warning: this shortens the hold, which lasted until {end} UTC\n"
                    )),
                    false => format.note(&format!("this replaces the hold until {end} UTC")),
                }
            }
            format.show(&held, |held| {
                format!(
                    "{}@{} is on hold and cannot be deleted before {} UTC\n",
                    held.repository,
                    held.digest,
                    output::time(held.until_ms)
                )
            })
        }
        Command::End { image } => {
            let image = image.to_string();
            let ended = client.send(ReleaseHold { image }).await?;
            format.show(&ended, |hold| {
                format!("{}@{} is no longer on hold\n", hold.repository, hold.digest)
            })
        }
        Command::List => {
            let holds = client.send(ListHolds {}).await?;
            format.show(&holds, render)
        }
    }
}

fn render(holds: &Holds) -> String {
    output::Columns::of(&holds.holds)
        .column("IMAGE", |row| format!("{}@{}", row.repository, row.digest))
        .column("UNTIL", |row| output::time(row.until_ms))
        .column("BY", |row| &row.by)
        .render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_ends_at_end_of_given_day() {
        assert_eq!(parse_end_of_day("1970-01-01"), Ok(86_400_000));
        for bad in ["", "31.12.2027", "2027-02-30", "2027-12-31T00:00:00Z"] {
            assert!(parse_end_of_day(bad).is_err(), "{bad}");
        }
    }
}
