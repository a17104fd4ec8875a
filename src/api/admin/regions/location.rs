//! Routes that set and unset a region's location on the console's map.

use axum::Json;
use axum::extract::Path;

use crate::api::admin::call::{ApiError, ApiResult, Body, Caller, Route, route};
use crate::api::endpoints::{DeleteRegionLocation, PutRegionLocation};
use crate::api::types::{PlaceRequest, Placed};
use crate::health::locations::{location_record, parse_location, region_location};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::topology::RegionName;

pub fn routes() -> Vec<Route> {
    vec![
        route::<PutRegionLocation, _>(set),
        route::<DeleteRegionLocation, _>(unset),
    ]
}

const HINT: &str = "specify a city (frankfurt), a cloud provider's region (eu-central-1) or \
    LATITUDE,LONGITUDE (50.1,8.7)";

async fn set(
    caller: Caller,
    Path(region): Path<String>,
    Body(request): Body<PlaceRequest>,
) -> ApiResult<Placed> {
    let location = parse_location(&request.place);
    let location = location.ok_or_else(|| {
        let message = format!("unknown location {:?}", request.place);
        ApiError::invalid(message, HINT)
    })?;
    set_location(&caller, &region, Some(location_record(location))).await
}

async fn unset(caller: Caller, Path(region): Path<String>) -> ApiResult<Placed> {
    set_location(&caller, &region, None).await
}

async fn set_location(
    caller: &Caller,
    region: &str,
    location: Option<pb::Place>,
) -> ApiResult<Placed> {
    let name: RegionName = region
        .parse()
        .map_err(|error| ApiError::invalid(error, "list the regions with `roadstead status`"))?;
    let region = name.to_string();
    let command = Command::PlaceRegion(pb::PlaceRegion {
        region: region.clone(),
        place: location,
    });
    caller.commit("region-place", &region, "", command).await?;
    let place = region_location(&region, location);
    Ok(Json(Placed { region, place }))
}
