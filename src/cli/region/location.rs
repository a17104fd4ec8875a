//! `roadstead region place`: sets or clears a region's location on the console map.

use crate::api::endpoints::{DeleteRegionLocation, PutRegionLocation};
use crate::api::types::PlaceRequest;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Region name
    region: RegionName,
    /// City (frankfurt), cloud provider region (eu-central-1) or LATITUDE,LONGITUDE (50.1,8.7)
    #[arg(
        required_unless_present = "none",
        allow_hyphen_values = true,
        value_name = "LOCATION"
    )]
    place: Option<String>,
    /// Clear the location
    #[arg(long, conflicts_with = "place")]
    none: bool,
}

pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let name = args.region.to_string();
    let response = match args.place {
        Some(place) => {
            let body = PlaceRequest { place };
            client.send(PutRegionLocation { name, body }).await?
        }
        None => client.send(DeleteRegionLocation { name }).await?,
    };
    format.show(&response, |response| match &response.place {
        Some(place) => format!(
            "{} is at {}, {}\n",
            response.region, place.latitude, place.longitude
        ),
        None => format!("{} has no location set\n", response.region),
    })
}
