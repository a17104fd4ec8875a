//! The top-level modules of earlier releases, which the crate root re-exports.
//!
//! Each one re-exports the released items of the module that replaced it, plus the items that have
//! since been renamed or moved elsewhere.

pub use crate::api::{console, distribution as http, ops, peer as rpc};
pub use crate::model::{proto, scanner, spelling};
pub use crate::util::{audit, clock, rate_limit, traces};

pub mod access {
    pub use crate::model::access::{
        AccountName, Action, CredentialId, Grant, GrantInvalid, GroupName, NameInvalid, Pattern,
        Principal, Provider, ProviderInvalid, ProviderName, Rights, Scope, Who,
        has_expired as is_over, has_expired, is_secure_url as is_web_address, is_secure_url,
        parse_scopes,
    };
}

pub mod backup {
    pub use crate::node::backup::{
        BLOB_LIST_FILE as LIST, BLOB_LIST_FILE, BLOBS_DIR as BLOBS, BLOBS_DIR, Count, Error,
        ImageList, MANIFEST_FILE as FILE, MANIFEST_FILE, Manifest, Restore, Restored, Snapshot,
        Verified, checksum as sum, checksum, list_blobs, restore, verify,
    };

    pub mod recover {
        pub use crate::node::backup::recover::files::{LogPosition as End, Member};
        pub use crate::node::backup::recover::probe::responding_members as answering;
        pub use crate::node::backup::recover::{
            Applied, Collected, Plan, apply, collect, create_plan as make, create_plan,
        };
    }
}

pub mod budget {
    pub use crate::util::budget::{Budget, REQUEST_BUDGET as WRITE_HOLD, REQUEST_BUDGET};
}

pub mod certs {
    pub use crate::net::certs::{
        Authority, CertFiles, FileError, JoinToken, ListenerTls, Material, NodeBinding as Bound,
        NodeBinding, PeerCertificate, PeerFiles, PeerTls, Report, Store, SubjectNames as Names,
        SubjectNames, TokenInvalid, Wire, certificate_pem, certificates, certified, host, key_hash,
        lifetime, new_key, parse_host as in_host, parse_host, probe_certificate as shown_by,
        probe_certificate, read_server_name as called_as, read_server_name,
        rejection_reason as refusal, rejection_reason, signing_request as request, signing_request,
        write_private,
    };
}

pub mod config {
    pub use crate::node::config::{
        Config, Draft, JoinMode as Entrance, JoinMode, JoinTokenSource, Log, Networks, Problem,
        Profile, Setting, holds_state, sample, startup_problems as limits, startup_problems,
    };
}

pub mod durability {
    pub use crate::util::durability::{
        WriteKind as Room, WriteKind, abort_on_sync_failure as sync_failed, abort_on_sync_failure,
        check_free_space as check_room, check_free_space, check_free_space_for as check_room_for,
        check_free_space_for, free, is_full, is_too_full_for_blobs as takes_no_blobs,
        is_too_full_for_blobs, preallocate as give_room, preallocate, sync_parent,
        volume_space as volume, volume_space,
    };
}

pub mod latest {
    pub use crate::util::last_used::LastUsed as Latest;
}

pub mod login {
    pub use crate::auth::{
        ADMIN, CallbackParams as Returned, CallbackParams, Credentials as Shown, Credentials,
        Denied, DeviceAuthorization as Device, DeviceAuthorization, DevicePoll as Typed,
        DevicePoll, IssuedTokens as Issued, IssuedTokens, Login, PASSWORD_FILE, PASSWORD_VARIABLE,
        Parts, RequestOrigin as Visitor, RequestOrigin, ReverseProxies as Front, ReverseProxies,
        SECRET_PREFIX, SIGN_IN_SECONDS, Session, SignInError as NotSignedIn, SignInError,
        hash_password, initial_password as kept_password, initial_password, is_bcrypt,
        is_imported_hash as is_taken_over, is_imported_hash, new_secret, new_signing_key,
        pbkdf2_hash, secret_hash,
    };
    pub use crate::compat::removed::SESSION_SECONDS;
}

pub mod metadata {
    pub use crate::consensus::offline::lineage;
    pub use crate::consensus::{
        AppliedEvent, Error, Metadata, Parts, Profile, RaftStatus, Read, SNAPSHOTS, StartError,
        Timing, WriteError, offline, open_store,
    };
    pub use crate::db::kv::Kv;
    pub use crate::state::query::accounts;
    pub use crate::state::{COMMAND_VERSION, View};

    pub mod backup {
        pub use crate::consensus::offline::backup::{Contents, read};
        pub use crate::consensus::snapshot::backup::OpenSnapshot as Taken;
    }

    pub mod identity {
        pub use crate::consensus::membership::identity::{
            IdentityError, load_or_create, new_cluster, record_founded_cluster as found,
            record_founded_cluster, record_joined_cluster as belong_to, record_joined_cluster,
        };
    }

    pub mod keys {
        pub use crate::state::keys::{
            ACCOUNTS, APPLIED, BINNED, BLOBS, CA, CLUSTER, COPIES_WALKS, DRILLS,
            EVENT_RANGE as EVENTS_THERE, EVENT_RANGE, EVENTS, GROUPS, HASH, HOLDS, JOIN_TOKENS,
            LINKS, MISSING, NODES, PENDING_TAGS, PLACEMENTS, PLACEMENTS_WITHIN, POLICIES,
            PROVENANCE_MIGRATION, PROVIDERS, PULL_COVERAGE, REJECTED_EVENTS, REPLICATION_RULES,
            REPOSITORIES, REPOSITORY_MANIFESTS, SCANNERS, SECRETS, SIGNING_KEYS,
            SMALL_KINDS as FEW, SMALL_KINDS, STATE_TREE_PREFIX as STATES, STATE_TREE_PREFIX,
            TAG_HISTORIES, TAGS, TIME, TRANSFERS, UNDER_REPLICATED as UNMET, UNDER_REPLICATED,
            UPSTREAMS, USAGE, USAGE_WALK, USED, WEBHOOKS, account, bin_of, binned, binned_of, blob,
            blob_reference as named_by, blob_reference, copies_walk, drill, event, group, held,
            held_by, hold, holder, holders, holds, identity, in_repository, index, indexes,
            join_token, link, links, manifest, manifest_bytes, manifests_of, manifests_under,
            manifests_with, missing, missing_in, node, outcome, outcomes, pending_tag, placement,
            policy, provider, referrer, referrers, rejected_event, rejected_events, removed,
            replication_rule, repository, repository_manifest, repository_of_bin, requests,
            scan_results as verdict, scan_results, scanner, secret, signing_key, synced_tag, tag,
            tag_histories, tag_history, tag_history_at, tag_of, tags, tags_of, take_digest,
            take_event, take_node, take_placement, take_repository, take_repository_manifest,
            transfer, under_replicated as unmet, under_replicated, unlinked, upstream, usage, used,
            webhook,
        };
    }

    pub mod kv {
        pub use crate::db::kv::batch::{MergedWrites as Merged, Pair, Write, prefix_end};
        pub use crate::db::kv::{Batch, Kv, OpenError, STATE_TREE_PREFIX, Tree};
        pub use crate::db::wal::group_commit::OnSynced as Synced;
    }

    pub mod log_store {
        pub use crate::consensus::raft::log_store::{LogExtent, LogStore};
    }

    pub mod membership {
        pub mod identity {
            pub use crate::consensus::membership::identity::{
                IdentityError, load_or_create, new_cluster, record_founded_cluster as found,
                record_founded_cluster, record_joined_cluster as belong_to, record_joined_cluster,
            };
        }
    }

    pub mod network {
        pub use crate::consensus::raft::network::{Link, Network};
    }

    pub mod query {
        pub use crate::state::query::{
            Binned, Blob, BlobReferences as Named, BlobReferences, CachedImage as KeptManifest,
            CachedImage, Cluster, Copies, DeletedTag as Deleted, DeletedTag, GcPause as Pause,
            GcPause, Holder, Image, Incomplete, LegalHold as Held, LegalHold, NodeInfo, Placement,
            Referrer, RestorePlan, RestoreScope, Risk, ScanResult, StoredManifest, SyncPeer,
            UnderReplicated as Short, UnderReplicated, UnderReplicatedPush as Unmet,
            UnderReplicatedPush, Untagged, View, accounts,
        };
    }

    pub mod raft_types {
        pub use crate::consensus::node::Raft;
        pub use crate::consensus::raft::types::{
            Entry, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote,
            applied_from_pb, applied_to_pb, entry_from_pb, entry_to_pb, log_id_from_pb,
            log_id_to_pb, membership_from_pb, membership_to_pb, node_from_pb, node_to_pb,
            required_vote, stored_membership_from_pb, stored_membership_to_pb, vote_from_pb,
            vote_to_pb,
        };
        pub use crate::db::decode::{decode, invalid};
    }

    pub mod serve {}

    pub mod snapshot {
        pub use crate::compat::removed::sync_dir;
        pub use crate::consensus::snapshot::file::{
            FORMAT, Reader, SnapshotFile, Writer, adopt, identify, keep_newest, list, name,
            newest_bytes,
        };
    }

    pub mod state {
        pub use crate::state::machine::applied::{last_applied as applied, state_hash};
        pub use crate::state::machine::commands::{Applied, ApplyError, apply};
        pub use crate::state::machine::deletion::gc::MAX_BLOBS_PER_ENTRY as FORGET_MOST;
        pub use crate::state::machine::transaction::Pending;
        pub use crate::state::machine::{
            COMMAND_VERSION, MAX_DELETE_STEPS, MAX_EXPIRED_PER_ENTRY as EXPIRED_MOST,
            MAX_EXPIRED_PER_ENTRY, MAX_FORGOTTEN_TAGS, MAX_RECYCLED_PER_ENTRY as BINNED_MOST,
            MAX_RECYCLED_PER_ENTRY, MAX_UNTAGGED_PER_ENTRY as EXPIRE_MOST, MAX_UNTAGGED_PER_ENTRY,
            StateHash, is_precondition_met,
        };
    }

    pub mod state_machine {
        pub use crate::consensus::AppliedEvent;
        pub use crate::consensus::state_machine::handle::StateHandle;
        pub use crate::consensus::state_machine::machine::StateMachine;
    }

    pub mod stopped {
        pub use crate::consensus::offline::store::{
            Exported, Member, OfflineNode as Own, OfflineNode, OfflineStore as Stopped,
            OfflineStore,
        };
    }
}

pub mod oci {
    pub use crate::model::oci::{
        Algorithm, AlgorithmInvalid, Descriptor, Digest, DigestInvalid, Hasher, ImageName,
        ImageNameInvalid, Manifest, ManifestInvalid, NameInvalid, OCI_IMAGE, OCI_INDEX, Platforms,
        Reference, ReferenceInvalid, RepositoryName, Tag, TagInvalid, attached_tags,
        children_for_present_platforms as children_for, children_for_present_platforms,
        children_of, made_ms, matches_platform as is_platform, matches_platform,
        platform_of_config, platforms, referrers_tag, signature_tag, subject_of_tag,
    };
}

pub mod peers {
    pub use crate::net::peers::{
        Channel, ClusterIdentity, Connector, Identity, Io, Isolation, LinkFault, LinkFaults,
        PeerError, Peers, SIZE_HEADER, UploadCall, UploadVerb,
    };

    pub mod envelope {
        pub use crate::net::peers::envelope::{
            Guard, Invitation, Mismatch, REMOVED_HEADER as REMOVED, REMOVED_HEADER,
            advertised_address as place, advertised_address,
            caller_from_other_lineage as of_another_lineage, caller_from_other_lineage, headers,
            invitation, invitation_headers, request_id as request, request_id,
        };
    }
}

pub mod policy {
    pub use crate::model::policy::{
        ALL, Admission, Blocking, Candidate, CopyRules, Defaults, Delegate, Demand, Effective,
        Excepted, Findings, Immutable, Invalid, Keep, Key, KeyHelp, PULL_RESOLUTION_MS, Prefix,
        PrefixInvalid, PullCoverage, RankClass, Regions, ReplicaRequirements as Wanted,
        ReplicaRequirements, Resolved as Found, Resolved, RetentionDecision as Fate,
        RetentionDecision, Scanners, Settings, Severity, Signers, TagFacts, TagPattern, Unsigned,
        Version, admission, ancestors as upwards, ancestors, blocking,
        count_replicas as count_copies, count_replicas, matches_glob,
        quota_exceeded_message as over_quota, quota_exceeded_message, resolve, vulnerabilities,
    };
}

pub mod remote {
    pub use crate::net::remote::{
        Ecr, FetchedManifest as Found, FetchedManifest, Login, ManifestPush as Put, ManifestPush,
        Mount, RateLimitQuota as Allowance, RateLimitQuota, Remote, RemoteError, Upload,
    };
}

pub mod request_id {
    pub use crate::util::request_id::{RequestId, propagate as carried, propagate};
}

pub mod server {
    pub use crate::net::server::{Connection, Limits, ListenError, Routes, Server, bind};

    pub mod admin_socket {
        pub use crate::net::server::admin_socket::{serve, socket_path as socket_in, socket_path};
    }

    pub mod local {
        pub use crate::net::server::admin_socket::{serve, socket_path as socket_in, socket_path};
    }
}

pub mod stderr {
    pub use crate::util::log_writer::{
        LogWriter as Lines, LogWriter, abort, exit, flush, writer as lines, writer,
    };
}

pub mod tasks {
    pub use crate::util::tasks::{RunToCompletion as ToTheEnd, RunToCompletion, Tasks, blocking};
}

pub mod telemetry {
    pub use crate::util::telemetry::{
        CopyResult, DeltaResult, FetchResult, Found, HeldRequestGuard as Held, HeldRequestGuard,
        HttpMetrics, InventoryDifference as Difference, InventoryDifference, JobName,
        LeaderQueryKind as QuestionKind, LeaderQueryKind, Metrics, Region, RegionBytes, Request,
        Route, ScrubResolution as Settled, ScrubResolution, Upstream, VolumeName, log_to_stderr,
    };
}

pub mod topology {
    pub use crate::model::topology::{
        AdminSocket as OwnSocket, AdminSocket, Client, DeltaMode, Node, NodeId, NodeIdInvalid,
        RegionName, RegionNameInvalid, Role, Secure,
    };
}

pub mod units {
    pub use crate::model::units::{
        approximate_duration as about, approximate_duration, bytes, duration, size,
    };
}

pub mod upstream {
    pub use crate::model::upstream::{
        EcrApi, Pinned, UnknownUpstream as NotKept, UnknownUpstream, Upstream, UpstreamInvalid,
        UpstreamSelector as Called, UpstreamSelector, owner, parse_address,
        select_upstream as meant, select_upstream,
    };
}

pub mod webhook {
    pub use crate::model::webhook::{
        Format, Kind, RequestBody as Sent, RequestBody, Webhook, WebhookInvalid,
    };
}
