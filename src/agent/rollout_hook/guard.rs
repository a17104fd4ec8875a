//! Refuses values that turn off turns as a side effect, such as a removed administrator token.
//!
//! In shared values, that change would restart all regions together. The guard is part of the hook
//! that checks the configuration, and needs no access to the Kubernetes API.

use crate::agent::rollout_hook::facts;
use crate::client::Failure;

/// The environment variable that names the region's headless Service. The chart sets it if
/// `restarts.takeTurns` is `auto`, and the new values take no turns.
pub const VARIABLE: &str = "CHART_WITHOUT_TURNS";

/// Fails if the nodes behind the Service `members` take turns with other regions.
pub async fn run(members: String) -> Result<(), Failure> {
    let nodes = facts::nodes(&members)
        .await
        .map_err(|error| Failure::failed("query the region's nodes", error.as_ref()))?;
    if nodes.iter().all(|node| node.regions.len() <= 1) {
        return Ok(());
    }
    Err(Failure::refused(
        "this region takes turns, but the new values would turn them off, so all regions could restart together",
        "keep cluster.adminTokenSecret and all regions in cluster.regions, or set restarts.takeTurns=true with a \
         jobs.tokenSecret that has `*:admin`; to turn off turns deliberately, set restarts.takeTurns=false",
    ))
}
