//! `roadstead region end-wait`: lets a new region pass its health checks before its first fill is
//! complete.

use crate::api::endpoints::EndWait;
use crate::api::types::WaitEnded;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

pub async fn run(region: &RegionName, client: &Client, format: Format) -> Result<(), Failure> {
    let name = region.to_string();
    format.show(&client.send(EndWait { name }).await?, render)
}

fn render(ended: &WaitEnded) -> String {
    let region = &ended.region;
    if !ended.was_waiting {
        return format!("{region} is not waiting for its first fill; nothing was changed\n");
    }
    format!(
        "{region} no longer waits for its first fill, and fetches missing blobs when clients pull them\n\
         next: run `roadstead status` to see how much of the registry it stores\n"
    )
}
