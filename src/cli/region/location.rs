//! `roadstead region place`: sets or clears a region's location on the console map.

use reqwest::Method;

use crate::api::types::{PlaceRequest, Placed};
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
    let path = format!("/api/v1/regions/{}/place", args.region);
    let response: Placed = match args.place {
        Some(place) => {
            let request = PlaceRequest { place };
            client.send(Method::PUT, &path, &request).await?
        }
        None => client.call(Method::DELETE, &path).await?,
    };
    format.show(&response, |response| match &response.place {
        Some(place) => format!(
            "{} is at {}, {}\n",
            response.region, place.latitude, place.longitude
        ),
        None => format!("{} has no location set\n", response.region),
    })
}
