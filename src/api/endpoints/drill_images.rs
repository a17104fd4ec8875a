//! The endpoint that selects the real images for a drill.

use crate::api::types::DrillImages;
use crate::model::endpoint::{Access, endpoints};

endpoints! {
    ListDrillImages: GET "/api/v1/drill-images" {
        summary: "Select the images that a drill reads during its fault",
        access: Access::GlobalAdmin("drill"),
        response: DrillImages,
    }
}
