//! The endpoints for regions and their nodes.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{
    Cancelled, DrainRequest, JoinInvitation, JoinTokenRequest, PlaceRequest, Placed, PreferLeader,
    PreferredLeader, PrefixReclaimed, ReclaimQuery, RegionChanged, RegionMember, Regions,
    RegistryAddresses, Removal, RemovalPreviewQuery, RemovalQuery, Replacement, RoleRequest,
    StoreQuery, StoreRequest, WaitEnded,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const REGION: Parameter = parameter("Region name", "r1");
const NEW_REGION: Parameter = parameter("Region name", "r9");

endpoints! {
    ListRegions: GET "/api/v1/regions" {
        summary: "List regions and their pending changes",
        access: Access::Authenticated,
        response: Regions,
    }
    GetRegion: GET "/api/v1/regions/{name}" {
        summary: "Get a region",
        access: Access::Authenticated,
        path: { name: REGION },
        response: RegionMember,
        errors: [404],
    }
    ListAddresses: GET "/api/v1/addresses" {
        summary: "List the addresses at which the regions serve clients",
        access: Access::Authenticated,
        response: RegistryAddresses,
    }

    CreateJoinToken: POST "/api/v1/regions/{name}/join-token" {
        summary: "Create a join token for a new region or for a region's standby nodes",
        access: Access::GlobalAdmin("region-add"),
        path: { name: NEW_REGION },
        body: JoinTokenRequest,
        response: JoinInvitation,
        errors: [409],
    }
    CancelJoins: DELETE "/api/v1/regions/{name}/join-token" {
        summary: "Cancel a region's pending joins and revoke its standby tokens",
        access: Access::GlobalAdmin("region-add-cancel"),
        path: { name: NEW_REGION },
        response: Cancelled,
    }
    EndWait: POST "/api/v1/regions/{name}/end-wait" {
        summary: "Let a new region pass its health checks before its first fill is complete",
        access: Access::GlobalAdmin("region-end-wait"),
        path: { name: REGION },
        response: WaitEnded,
        errors: [404],
    }

    DrainRegion: POST "/api/v1/regions/{name}/drain" {
        summary: "Drain a region",
        access: Access::GlobalAdmin("region-drain"),
        path: { name: REGION },
        body: DrainRequest,
        response: RegionChanged,
        errors: [404, 409],
    }
    ResumeRegion: POST "/api/v1/regions/{name}/resume" {
        summary: "Stop draining a region",
        access: Access::GlobalAdmin("region-resume"),
        path: { name: REGION },
        response: RegionChanged,
        errors: [404, 409],
    }
    PreviewRemoval: GET "/api/v1/regions/{name}/removal" {
        summary: "Preview the removal of a region",
        access: Access::Authenticated,
        path: { name: REGION },
        query: RemovalPreviewQuery,
        response: Removal,
        errors: [404],
    }
    RemoveRegion: DELETE "/api/v1/regions/{name}" {
        summary: "Remove a region",
        access: Access::GlobalAdmin("region-remove"),
        path: { name: REGION },
        query: RemovalQuery,
        response: RegionChanged,
        errors: [404, 409],
    }
    RemoveStandby: DELETE "/api/v1/regions/{name}/nodes/{node}" {
        summary: "Remove a standby node",
        access: Access::GlobalAdmin("region-remove-node"),
        path: { name: REGION, node: parameter("Node ID", "0000000000000001") },
        response: RegionChanged,
        errors: [404, 409],
    }
    PreviewReplacement: GET "/api/v1/regions/{name}/replacement" {
        summary: "Check whether a failed region can be replaced",
        access: Access::GlobalAdmin("region-replace"),
        path: { name: REGION },
        response: Replacement,
        errors: [404, 409],
    }
    PrepareReplacement: PUT "/api/v1/regions/{name}/replacement" {
        summary: "Save the role and settings of a failed region for its replacement",
        access: Access::GlobalAdmin("region-replace"),
        path: { name: REGION },
        response: Replacement,
        errors: [404, 409],
    }

    PutRegionRole: PUT "/api/v1/regions/{name}/role" {
        summary: "Change a region's role",
        access: Access::GlobalAdmin("region-role"),
        path: { name: REGION },
        body: RoleRequest,
        response: RegionChanged,
        errors: [404, 409],
    }
    SetRemote: PUT "/api/v1/regions/{name}/remote" {
        summary: "Make a learner remote",
        access: Access::GlobalAdmin("region-remote"),
        path: { name: REGION },
        response: RegionChanged,
        errors: [404, 409],
    }
    UnsetRemote: DELETE "/api/v1/regions/{name}/remote" {
        summary: "Make a remote learner store replicas again",
        access: Access::GlobalAdmin("region-remote"),
        path: { name: REGION },
        response: RegionChanged,
        errors: [404, 409],
    }
    PutRegionLocation: PUT "/api/v1/regions/{name}/place" {
        summary: "Set a region's location on the map",
        access: Access::GlobalAdmin("region-place"),
        path: { name: REGION },
        body: PlaceRequest,
        response: Placed,
        errors: [409],
    }
    DeleteRegionLocation: DELETE "/api/v1/regions/{name}/place" {
        summary: "Unset a region's location on the map",
        access: Access::GlobalAdmin("region-place"),
        path: { name: REGION },
        response: Placed,
        errors: [409],
    }

    MoveBlobs: PUT "/api/v1/regions/{name}/store" {
        summary: "Move a region's blobs to object storage or local disk without downtime, or \
            cancel a move by naming its source",
        access: Access::GlobalAdmin("region-move-blobs"),
        path: { name: REGION },
        query: StoreQuery,
        body: StoreRequest,
        response: StoreRequest,
        errors: [404, 409],
    }
    ReclaimBlobs: POST "/api/v1/regions/{name}/reclaim" {
        summary: "Let a region delete the blobs that another cluster wrote to its store",
        access: Access::GlobalAdmin("region-reclaim-blobs"),
        path: { name: REGION },
        query: ReclaimQuery,
        response: PrefixReclaimed,
        errors: [404, 409],
    }

    GetPreferredLeader: GET "/api/v1/preferred-leader" {
        summary: "Get the preferred leader region",
        access: Access::Authenticated,
        response: PreferredLeader,
    }
    PutPreferredLeader: PUT "/api/v1/preferred-leader" {
        summary: "Set the preferred leader region",
        access: Access::GlobalAdmin("prefer-leader"),
        body: PreferLeader,
        response: PreferredLeader,
    }
    DeletePreferredLeader: DELETE "/api/v1/preferred-leader" {
        summary: "Unset the preferred leader region",
        access: Access::GlobalAdmin("prefer-leader"),
        response: PreferredLeader,
    }
}
