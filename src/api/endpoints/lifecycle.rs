//! The endpoints for deletions, tag history, the recycle bin, holds, retention and usage.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::endpoints::parameters::{image, parameter, prefix};
use crate::api::types::{
    Bin, DeleteReport, DeleteRequest, Emptied, Expire, ExpireImages, Expired, Growth, Hold, Holds,
    NewHold, Restore, Restored, RetentionPlan, TagHistory, Usage, WithEffects, WithUsers,
};
use crate::model::endpoint::{Access, Parameter, endpoints};
pub(crate) use crate::model::untagged::{ListUntagged, UntaggedQuery};

const IMAGE: Parameter = image("team/app:v1");
const TAG: Parameter = parameter("`REPOSITORY:TAG`, with slashes unescaped", "team/app:v1");
const REPOSITORY: Parameter = parameter("Repository name", "team/app");
const PURGED: Parameter = parameter(
    "Repository name; append `@DIGEST,DIGEST` to purge only those manifests",
    "team/app",
);

endpoints! {
    DeleteImages: POST "/api/v1/deletions" {
        summary: "Delete a tag, image or repository, or preview the deletion",
        access: Access::Custom("Requires the delete permission on the repository."),
        body: DeleteRequest,
        response: WithUsers<DeleteReport>,
        errors: [404, 409],
    }
    GetTagHistory: GET "/api/v1/history/{*image}" {
        summary: "Get a tag's history, with the time, account and region of each change",
        access: Access::Pull("tag-history"),
        path: { image: TAG },
        response: TagHistory,
    }
    RestoreImages: POST "/api/v1/restore" {
        summary: "Restore a deleted tag, image or repository, or roll back a tag",
        access: Access::Custom(
            "Requires the pull permission on the repository, and the permissions of the equivalent \
             push: create for a tag that does not exist, and overwrite to move a tag. An undelete, \
             or a rollback to an image in the recycle bin, also requires delete.",
        ),
        body: Restore,
        response: WithEffects<Restored>,
        errors: [404, 409],
    }
    ListRecycleBin: GET "/api/v1/bin" {
        summary: "List the images in the recycle bin",
        access: Access::Authenticated,
        query: BinQuery,
        response: WithUsers<Bin>,
    }
    PurgeRecycleBin: DELETE "/api/v1/bin/{*name}" {
        summary: "Permanently delete a repository's images from the recycle bin",
        access: Access::Delete("bin-empty"),
        path: { name: PURGED },
        response: WithUsers<Emptied>,
        errors: [409],
    }
    ListHolds: GET "/api/v1/holds" {
        summary: "List legal holds",
        access: Access::Authenticated,
        response: Holds,
    }
    PutHold: PUT "/api/v1/holds/{*image}" {
        summary: "Place a legal hold that protects an image from deletion until a date",
        access: Access::RepositoryAdmin("hold"),
        path: { image: IMAGE },
        body: NewHold,
        response: Hold,
        errors: [404, 409],
    }
    ReleaseHold: DELETE "/api/v1/holds/{*image}" {
        summary: "Release a legal hold early",
        access: Access::GlobalAdmin("hold-end"),
        path: { image: IMAGE },
        response: Hold,
        errors: [404],
    }
    PlanRetention: GET "/api/v1/retention/{*prefix}" {
        summary: "Preview retention under a prefix: the tags to delete, and the rule that keeps \
            each other tag",
        access: Access::PrefixAdmin("retention-plan"),
        path: { prefix: prefix("team") },
        response: RetentionPlan,
        errors: [422],
    }
    RunRetention: POST "/api/v1/retention/{*prefix}" {
        summary: "Delete the tags that a retention plan selected in a repository",
        access: Access::RepositoryAdmin("retention-run"),
        path: { prefix: REPOSITORY },
        body: Expire,
        response: Expired,
        errors: [409],
    }
    ExpireUntagged: POST "/api/v1/untagged/{*name}" {
        summary: "Delete untagged images that the `untagged` policy has made due",
        access: Access::RepositoryAdmin("retention-run"),
        path: { name: REPOSITORY },
        body: ExpireImages,
        response: Expired,
        errors: [409],
    }
    ListUsage: GET "/api/v1/usage" {
        summary: "List storage and quota usage by prefix",
        access: Access::Authenticated,
        query: UsageQuery,
        response: Usage,
    }
    GetGrowth: GET "/api/v1/usage/{*prefix}" {
        summary: "Get a prefix's storage growth over time, counting only images that still exist",
        access: Access::PrefixAdmin("usage-show"),
        path: { prefix: prefix("team") },
        response: Growth,
    }
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BinQuery {
    /// Return only this repository's manifests
    pub repository: Option<String>,
    /// The `last` value of the previous page
    pub last: Option<String>,
    /// Maximum number of manifests per page (up to 1000)
    pub limit: Option<usize>,
    /// `name` (default), or `newest` for the latest deletion first. With `repository`, `newest` also lists the
    /// deleted tags of images that are still in the repository
    pub sort: Option<BinOrder>,
    /// With `sort=newest`, return only entries whose name contains this text, or whose digest starts with it
    pub search: Option<String>,
}

/// The order of a listing of the recycle bin.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BinOrder {
    #[default]
    Name,
    Newest,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// The `last` value of the previous page
    pub last: Option<String>,
    // Accepted and ignored, as in earlier releases.
    pub search: Option<String>,
    /// `true` to leave `untagged` empty, which is much faster
    pub brief: Option<bool>,
    /// Maximum number of prefixes per page (up to 1000)
    pub limit: Option<usize>,
}
