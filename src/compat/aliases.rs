//! Former items of the modules that still exist under their released names.
//!
//! Each module here is glob-imported by its namesake: `api_types` by `crate::api::types`, and so
//! on. An item of the namesake, even a private one, shadows an alias with the same name.

pub(crate) mod api {
    pub use crate::api::admin::{Api, STALENESS, Walks, router, routes};
    pub use crate::api::{
        types as answers, types as drills, types as garbage, types as places, types as scrub,
        types as untagged,
    };
    pub use crate::compat::removed::{WALKS, failure_tolerance};

    pub mod backup {
        pub use crate::api::admin::STALENESS;
    }

    pub mod members {
        pub use crate::api::types::{
            Account, Accounts, Allowance, AllowedActions, AuditLog, Badges, Bin, BinnedManifest,
            BlobVerification, BrokenLink, Cancelled, CatchingUp, CatchingUpBy, Ci, Configuration,
            ConfigurationAction, ConfigurationChange, ConfigurationPlan, ConfigurationProblem,
            ConfigurationRequest, Contents, CopiedImage, CopyImage, DeleteReport, DeleteRequest,
            DeletionPreview, DeviceAnswer, DeviceCode, DeviceRequest, DeviceState, Drain,
            DrainRequest, DrillCheck, DrillEvent, DrillPlan, DrillRegion, DrillReport,
            DrillRequest, DrillStarted, Drills, Emptied, ErrorBody, ErrorDetail, Event, Expire,
            ExpireTag, Expired, Extent, FieldChange, FileCounts, Finding, FindingCount, Force,
            FoundImage, FromTo, GarbageCount, GarbagePause, GarbagePaused, GarbagePlan, GarbageRun,
            GarbageRuns, GarbageStays, GarbageThing, GoOn, Grant, GrantOf, Group, GroupSpec,
            Groups, Growth, GrowthPoint, Hold, Holds, ImageRow, ImageScan, ImageVerdict,
            ImageVerdicts, Images, Job, JobFailure, JobState, Jobs, JoinInvitation,
            JoinTokenRequest, Ldap, LdapRequest, LdapSpec, LostBlob, Made, Maintenance,
            MaintenanceRequest, MetadataVerification, MovingBlobs, NOTHING_DELETED, NewAccount,
            NewGroup, NewHold, NewPassword, NewTransfer, Node, NodeHash, NodeRelease,
            ObjectStorage, OddFile, ParentIndex, Pin, Pinned, PinnedRegion, Place, PlaceRequest,
            Placed, PlannedDeletion, Policies, Policy, PolicyAt, PolicyChange, PolicySpec,
            PolicyValue, PolicyValues, PreferLeader, PreferredLeader, PrefixReclaimed, PrefixUsage,
            Probe, Provider, ProviderOfAccount, ProviderRequest, ProviderSpec, ProviderTest,
            Providers, PullDecision, Referrer, Region, RegionChanged as Changed, RegionChanged,
            RegionFiles, RegionGarbage, RegionMember, RegionRisk, RegionScrub, Regions,
            RejectedEvent, RejectedEvents, Removal, Repair, ReplicationDirection, ReplicationRule,
            ReplicationRuleRequest, ReplicationRules, ReplicationSpec, Repositories, RepositoryRow,
            RepositoryShown, Restore, Restored, RetentionOf, RetentionPlan, RetentionTag, Risk,
            RobotSpec, RoleRequest, Rotation, STILL_FETCHING, Scanner, ScannerRequest, ScannerSpec,
            ScannerStatus, ScannerTest, Scanners, Scenario, ScrubPass, ScrubReport, ScrubState,
            SearchResults, SecretRef, Session, SignInChoice, SignInChoices, SigningKey,
            SigningKeys, StalledVolume, State, StateHash, Status, StoreOperation, StoreRequest,
            StoreState, SyncedDigest, TagHistory, TagMove, TagOrder, Tolerance, Traffic, Transfer,
            TransferDifference, TransferReport, Transfers, UnmetPush, UntaggedManifest,
            UntaggedManifests, Upgrade, Upstream, UpstreamPin, UpstreamRemoved, UpstreamRequest,
            UpstreamSpec, UpstreamTest, Upstreams, Usage, UserSpec, Verdict, VolumeKind,
            VulnerabilityStatus, Webhook, WebhookDelivery, WebhookReplay, WebhookRequest,
            WebhookSpec, WebhookTrouble, Webhooks, Where, WhereRegion, WhoAmI,
        };
    }
}

pub(crate) mod api_types {
    pub use crate::compat::api_types::{
        Accounts, AuditLog, Configuration, ConfigurationRequest, ProviderSpec, Providers, Regions,
        Risk, RobotSpec, UpstreamSpec, UserSpec,
    };
    pub use crate::util::audit::Event;
}

pub(crate) mod blobs {
    pub use crate::blobs::{
        Adopted as TakenOver, Backend as Place, MigrationDirection as Way, SHARD_COUNT as PARTS,
        StoredBlob as Stored, UploadReader as Growing, Verification as Reading,
        VerificationResult as Verdict, adopt_store as take_over, list_shard as stored_in_part,
        recorded_bucket as noted_bucket, relative_path as place_of,
    };
}

pub(crate) mod cluster {
    pub use crate::cluster::under_replicated as unmet;
    pub use crate::jobs::retention::cached_images;
    pub use crate::jobs::{gc as garbage, webhooks};

    pub mod bins {
        pub use crate::jobs::retention::recycle_bin::{
            prune_history, purge_entries as drop_for_good, purge_entries, start,
        };
    }

    pub mod days {
        pub use crate::jobs::retention::days::{
            check_interval as look_every, check_interval, day_ms, remaining_ms as left_ms,
            remaining_ms,
        };
    }

    pub mod distances {
        pub use crate::cluster::latency::{start as spawn, start};
    }

    pub mod enrolling {
        pub use crate::cluster::enrollment::{
            RenewError, SignError, check_join_token as check, check_join_token, enroll,
            handle_enroll_request as answer, handle_enroll_request, renew,
            start_ca_replication as hand_over_ca, start_ca_replication,
            start_renewal as keep_certificate, start_renewal,
        };
    }

    pub mod measures {
        pub use crate::cluster::gauges::{Gauges as Measures, Gauges, start};
    }

    pub mod retention {
        pub use crate::compat::removed::let_go;
        pub use crate::jobs::retention::tags::{RunError, delete_tags, start};
    }

    pub mod retention_plan {
        pub use crate::jobs::retention::plan::{
            MAX_PLAN_TAGS as MOST_TAGS, MAX_PLAN_TAGS, Plan, PlannedTag as Judged, PlannedTag,
            Planner, due_tags, exceeds_automatic_limit as is_much, exceeds_automatic_limit,
            needs_confirmation, plan, to_due_tag as due, to_due_tag,
        };
    }

    pub mod scanning {
        pub use crate::jobs::scanning::{start, test_connection as test, test_connection};
    }

    pub mod untagged {
        pub use crate::jobs::retention::untagged::{remaining_ms as left_ms, remaining_ms, start};
    }
}

pub(crate) mod cluster_enrollment {
    pub use crate::cluster::enrollment::{
        check_join_token as check, handle_enroll_request as answer,
        start_ca_replication as hand_over_ca, start_renewal as keep_certificate,
    };
}

pub(crate) mod cluster_membership {
    pub use crate::cluster::membership::{
        discover_cluster as meet, rediscover_members as look_for_members,
    };
}

pub(crate) mod node {
    pub use crate::node::lifecycle::Node;
}

pub(crate) mod node_member {
    pub use crate::node::member::MemberConfig as Place;
}

pub(crate) mod registry {
    pub use crate::consensus::Read;

    pub mod garbage {
        pub use crate::registry::gc::{
            decision, grace_ms, pass_interval as look_every, pass_interval,
        };

        pub mod judge {
            pub use crate::registry::gc::decision::{
                FileFacts as Case, FileFacts, Reason as Stays, Reason, reason_to_keep as judge,
                reason_to_keep,
            };
        }
    }
}

pub(crate) mod transfer {
    pub use crate::transfer::{
        AttributeFilter as Traits, ImageSelector as Choice, NameFilter as Names, SyncPass as Order,
    };
}

pub(crate) mod model_oci {
    pub use crate::compat::hasher::Hasher;
}
