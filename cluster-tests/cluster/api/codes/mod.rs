//! Error codes for client errors. A rejected request must not change stored data.

mod blobs;
mod manifests;
mod requests;

use crate::api::Api;
use crate::harness::client::Image;

/// Starts a registry with one image, `app:v1`.
async fn with_image() -> (Api, Image) {
    let api = Api::start().await;
    let image = Image::small("codes");
    api.push("app", "v1", &image).await;
    (api, image)
}
