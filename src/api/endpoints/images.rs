//! The endpoints for repositories, tags and images.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::endpoints::parameters::{image, parameter, repository};
use crate::api::types::{
    BlockChange, BlockPreview, Blocks, Contents, CopiedImage, CopyImage, CopyPlan, ImageComparison,
    ImageVerdicts, Images, NameLookup, NewBlock, Pin, Pinned, Pulls, Repositories, RepositoryShown,
    SearchResults, TagOrder, Where, WithEffects, WithUsers,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const IMAGE: Parameter = image("team/app:v1");
const BLOCKED: Parameter = parameter(
    "`DIGEST`, an image ID, `REPOSITORY@DIGEST`, or `REPOSITORY:TAG` for the tag's digest",
    "team/app:v1",
);
const PULLED: Parameter = parameter(
    "`REPOSITORY`, `REPOSITORY:TAG`, `REPOSITORY@DIGEST` or `DIGEST`",
    "team/app:v1",
);

endpoints! {
    ListRepositories: GET "/api/v1/repositories" {
        summary: "List repositories",
        access: Access::Authenticated,
        query: RepositoriesQuery,
        response: Repositories,
        errors: [422],
    }
    GetRepository: GET "/api/v1/repositories/{*name}" {
        summary: "Get a repository and its tags",
        access: Access::Pull("repo-show"),
        path: { name: repository("team/app") },
        query: TagQuery,
        response: RepositoryShown,
        errors: [422],
    }
    ListImages: GET "/api/v1/images" {
        summary: "List tags and the regions that store each image completely",
        access: Access::Authenticated,
        query: ImagesQuery,
        response: Images,
    }
    LocateImage: GET "/api/v1/images/{*image}" {
        summary: "Get an image's replication status in each region",
        access: Access::Pull("image-where"),
        path: { image: IMAGE },
        response: WithUsers<Where>,
        errors: [422],
    }
    GetContents: GET "/api/v1/contents/{*image}" {
        summary: "Get an image's manifest, config and referrers",
        access: Access::Pull("image-contents"),
        path: { image: IMAGE },
        response: Contents,
    }
    CompareImages: GET "/api/v1/comparison/{*image}" {
        summary: "Compare an image with another one, for each platform",
        access: Access::Pull("image-contents"),
        path: { image: IMAGE },
        query: ComparisonQuery,
        response: ImageComparison,
        errors: [422],
    }
    GetFindings: GET "/api/v1/findings/{*image}" {
        summary: "Get an image's scan results and signers",
        access: Access::Pull("image-findings"),
        path: { image: IMAGE },
        response: ImageVerdicts,
        errors: [422],
    }
    SearchImages: GET "/api/v1/search" {
        summary: "Find images by name, layer or vulnerability",
        access: Access::Authenticated,
        query: ImageSearchQuery,
        response: WithUsers<SearchResults>,
        errors: [503],
    }
    LookUpName: GET "/api/v1/names" {
        summary: "Count the repositories that a name covers, or suggest a correction",
        access: Access::Authenticated,
        query: NameQuery,
        response: NameLookup,
    }
    PinImage: POST "/api/v1/pins" {
        summary: "Pin an image to regions by creating replicas that are never evicted",
        access: Access::Custom("Requires the push permission on the repository."),
        body: Pin,
        response: Pinned,
        errors: [404, 409, 422],
    }
    CreateCopy: POST "/api/v1/copy" {
        summary: "Copy an image with its platforms, signatures and SBOMs",
        access: Access::Custom(
            "Requires the pull permission on both repositories, and the permissions of the \
             equivalent push to the destination: create for a tag that does not exist, and \
             overwrite to move a tag.",
        ),
        body: CopyImage,
        response: CopiedImage,
        errors: [404, 409],
    }
    PlanCopy: POST "/api/v1/copy/plan" {
        summary: "Check the destination of a copy, and show which image it would replace",
        access: Access::Custom("Requires the same permissions as the copy."),
        body: CopyImage,
        response: CopyPlan,
        errors: [404, 409],
    }
    ListBlocks: GET "/api/v1/blocks" {
        summary: "List blocked digests",
        access: Access::GlobalAdmin("image-blocks"),
        response: Blocks,
    }
    PreviewBlock: GET "/api/v1/blocks/{*image}" {
        summary: "List the images and clusters that a block affects",
        access: Access::GlobalAdmin("image-block"),
        path: { image: BLOCKED },
        response: BlockPreview,
        errors: [404, 409, 503],
    }
    BlockImage: PUT "/api/v1/blocks/{*image}" {
        summary: "Block an image and its platforms in every repository",
        access: Access::GlobalAdmin("image-block"),
        path: { image: BLOCKED },
        body: NewBlock,
        response: WithEffects<BlockChange>,
        errors: [404, 409, 503],
    }
    UnblockImage: DELETE "/api/v1/blocks/{*image}" {
        summary: "Lift a block",
        access: Access::GlobalAdmin("image-unblock"),
        path: { image: BLOCKED },
        response: WithEffects<BlockChange>,
        errors: [404, 409, 503],
    }
    ListPulls: GET "/api/v1/pulls/{*image}" {
        summary: "List who pulled an image",
        access: Access::Custom(
            "Requires the admin permission on the repository, or `*:admin` for a digest alone.",
        ),
        path: { image: PULLED },
        query: PullsQuery,
        response: Pulls,
        errors: [404, 503],
    }
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RepositoriesQuery {
    /// Return only names that contain this text
    pub search: Option<String>,
    /// `name` (default), or `newest` or `oldest` by the last push
    pub sort: Option<TagOrder>,
    /// The `last` value of the previous page
    pub last: Option<String>,
    /// Maximum number of repositories per page (up to 1000)
    pub limit: Option<usize>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagQuery {
    /// Return only tags that contain this text, in any case
    pub search: Option<String>,
    /// `name` (default), `newest` or `oldest`
    pub sort: Option<TagOrder>,
    /// `true` to include each tag's badges
    pub badges: Option<bool>,
    /// `true` to omit each tag's platforms and last pull, which is much faster
    pub brief: Option<bool>,
    /// The `last` value of the previous page
    pub last: Option<String>,
    /// Maximum number of tags per page (default 100; up to 1000, or 100 with `badges`)
    pub limit: Option<usize>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImagesQuery {
    /// Last `REPOSITORY:TAG` of the previous page
    pub last: Option<String>,
    // Accepted and ignored, as in earlier releases.
    pub search: Option<String>,
    /// `true` to omit each tag's platforms and last pull, which is much faster
    pub brief: Option<bool>,
    /// Maximum number of tags per page (default 100; up to 1000)
    pub limit: Option<usize>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImageSearchQuery {
    /// Text in the repository name or in `REPOSITORY:TAG`, or the start of the digest of a manifest, layer or config
    pub name: Option<String>,
    /// Digest of a layer or config that the image contains
    pub layer: Option<String>,
    /// ID of a vulnerability that the image has or may have; see each image's `status`
    pub cve: Option<String>,
    /// Repository prefix (whole path components), or `*` for all repositories
    pub prefix: Option<String>,
    /// The `last` value of the previous page
    pub last: Option<String>,
    /// Maximum number of images per page (up to 1000)
    pub limit: Option<usize>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NameQuery {
    /// A repository or `PREFIX/*`, with or without a host. Default: `*`
    pub name: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PullsQuery {
    /// Length of the period; default `30d`
    pub since: Option<String>,
    /// `true` to add up all days and accounts
    pub totals: Option<bool>,
    /// `true` to include the image's pulls from every repository that the caller administers
    pub all_repositories: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ComparisonQuery {
    /// Digest of the other image, in the same repository. Without it, every platform counts as added
    pub previous: Option<String>,
}
