//! `roadstead region prefer`: shows, sets or clears the preferred leader region.

use crate::api::endpoints::{DeletePreferredLeader, GetPreferredLeader, PutPreferredLeader};
use crate::api::types::{PreferLeader, PreferredLeader};
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

#[derive(Debug, clap::Args)]
#[group(required = false, multiple = false)]
pub struct Args {
    /// Preferred region; becomes the leader whenever it has been healthy for one minute
    region: Option<RegionName>,
    /// Clear the preference, so that any region can be the leader
    #[arg(long)]
    none: bool,
}

pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let preferred = match (args.region, args.none) {
        (Some(region), _) => {
            let region = region.to_string();
            let body = PreferLeader { region };
            client.send(PutPreferredLeader { body }).await?
        }
        (None, true) => client.send(DeletePreferredLeader {}).await?,
        (None, false) => client.send(GetPreferredLeader {}).await?,
    };
    format.show(&preferred, render)
}

fn render(preferred: &PreferredLeader) -> String {
    let mut text = match &preferred.region {
        Some(region) => format!("preferred leader: {region}\n"),
        None => "preferred leader: none\n".to_owned(),
    };
    for warning in &preferred.warnings {
        text.push_str(&format!("warning: {warning}\n"));
    }
    text
}
