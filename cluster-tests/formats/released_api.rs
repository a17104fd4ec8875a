//! Names the public Rust API of every release, so that removing a part of it fails the build.
//!
//! Nothing here runs. If a line stops compiling, restore the name in `src/compat/` instead of
//! editing the line. Protobuf types are covered by `fields.txt`, so only their modules are listed.

#![allow(deprecated, dead_code, unused_imports)]

use std::env::VarsOs;
use std::future::Ready;
use std::io;

use futures_util::stream::Empty;
use roadstead::{
    access, api, audit, backup, blobs, budget, certs, clock, cluster, config, durability, latest,
    login, metadata, node, oci, ops, peers, policy, rate_limit, registry, remote, request_id,
    scanner, server, tasks, telemetry, topology, traces, transfer, upstream, webhook,
};
use tokio::net::TcpStream;
use tracing_subscriber::layer::SubscriberExt;

/// Checks `module: item item;`. Types that the other lists name are not repeated here.
macro_rules! items {
    ($($($module:ident)::+: $($item:ident)+;)*) => {$(
        const _: () = {
            use roadstead::$($module)::+::{$($item),+};
        };
    )*};
}

/// Checks `Struct: field field;`.
macro_rules! fields {
    ($($struct:ty: $($field:ident)+;)*) => {$(
        const _: fn(&$struct) = |value| {
            $(let _ = &value.$field;)+
        };
    )*};
}

/// Checks `Enum: Variant Variant{field field};`.
macro_rules! variants {
    ($($enum:ty: $($variant:ident $({$($field:ident)+})?)+;)*) => {$(
        const _: fn(&$enum) = |value| {
            type Enum = $enum;
            $(let _ = matches!(value, Enum::$variant { $($($field: _,)+)? .. });)+
        };
    )*};
}

/// Checks `Type: method CONSTANT;`.
macro_rules! methods {
    ($($type:ty: $($method:ident)+;)*) => {$(
        const _: fn() = || {
            $(let _ = <$type>::$method;)+
        };
    )*};
}

/// Checks `Type: method(_, Argument);`. Naming a generic method requires its argument types.
macro_rules! generic_methods {
    ($($type:ty: $($method:ident($($argument:ty),+))+;)*) => {$(
        const _: fn() = || {
            $(let _: fn($($argument),+) -> _ = <$type>::$method;)+
        };
    )*};
}

items! {
    access: CredentialId GrantInvalid NameInvalid ProviderInvalid is_over is_web_address
        parse_scopes;
    api: STALENESS WALKS Walks failure_tolerance router routes;
    api::answers: BlobVerification Contents Extent FileCounts ImageRow Images OddFile Pin Pinned
        PinnedRegion Referrer RegionFiles RegionRisk Repositories RepositoryRow RepositoryShown Risk
        Traffic UnmetPush Where WhereRegion;
    api::backup: STALENESS;
    api::drills: DrillCheck DrillEvent DrillPlan DrillRegion DrillReport DrillRequest DrillStarted
        Drills GoOn Maintenance MaintenanceRequest Scenario;
    api::garbage: GarbageCount GarbagePause GarbagePaused GarbagePlan GarbageRun GarbageRuns
        GarbageStays GarbageThing RegionGarbage;
    api::members: Changed Drain DrainRequest Force RegionMember Regions Removal RoleRequest;
    api::places: Place PlaceRequest Placed;
    api::scrub: LostBlob RegionScrub ScrubPass ScrubReport;
    api::types: Event PolicyValues;
    api::untagged: UntaggedManifest UntaggedManifests;
    backup: BLOBS FILE LIST list_blobs restore sum verify;
    backup::recover: answering apply collect make;
    blobs: ByteStream PARTS TakenOver connect has_digest noted_bucket place_of stored_in_part
        take_over;
    budget: WRITE_HOLD;
    certs: TokenInvalid called_as certificate_pem certificates certified host in_host key_hash
        lifetime new_key refusal request shown_by write_private;
    cli: main;
    clock: wall_ms;
    cluster::bins: drop_for_good start;
    cluster::cached_images: start;
    cluster::days: day_ms left_ms look_every;
    cluster::distances: spawn start;
    cluster::enrolling: RenewError SignError answer check enroll hand_over_ca keep_certificate
        renew;
    cluster::enrollment: answer check enroll hand_over_ca keep_certificate renew;
    cluster::garbage: start;
    cluster::gauges: start;
    cluster::measures: Measures start;
    cluster::membership: join look_for_members meet;
    cluster::node_status: node_status;
    cluster::replication: start;
    cluster::retention: let_go start;
    cluster::retention_plan: MOST_TAGS due is_much plan;
    cluster::scanning: start test;
    cluster::unmet: start;
    cluster::untagged: left_ms start;
    cluster::webhooks: start;
    config: holds_state limits sample;
    console: router;
    durability: check_room check_room_for free give_room is_full sync_failed sync_parent
        takes_no_blobs volume;
    http: router;
    login: ADMIN PASSWORD_FILE PASSWORD_VARIABLE SECRET_PREFIX SESSION_SECONDS SIGN_IN_SECONDS
        Visitor hash_password is_bcrypt is_taken_over kept_password new_secret new_signing_key
        pbkdf2_hash secret_hash;
    metadata: COMMAND_VERSION Kv Profile SNAPSHOTS View open_store serve;
    metadata::accounts: Account Granted Group SigningKey credential_id password_id;
    metadata::backup: Contents read;
    metadata::identity: IdentityError belong_to found load_or_create new_cluster;
    metadata::keys: ACCOUNTS APPLIED BINNED BLOBS CA CLUSTER COPIES_WALKS DRILLS EVENTS EVENTS_THERE
        FEW GROUPS HASH HOLDS JOIN_TOKENS LINKS MISSING NODES PLACEMENTS PLACEMENTS_WITHIN POLICIES
        PROVIDERS REPOSITORIES SCANNERS SECRETS SIGNING_KEYS STATES TAGS TIME TRANSFERS UNMET
        UPSTREAMS USAGE USAGE_WALK USED WEBHOOKS account bin_of binned binned_of blob copies_walk
        drill event group held held_by hold holder holders holds identity in_repository index
        indexes join_token link links manifest manifest_bytes manifests_of manifests_under
        manifests_with missing missing_in named_by node outcome outcomes placement policy provider
        referrer referrers removed repository repository_manifest repository_of_bin requests scanner
        secret signing_key tag tag_histories tag_history tag_history_at tag_of tags tags_of
        take_digest take_node take_placement take_repository_manifest transfer unlinked unmet
        upstream usage used verdict webhook;
    metadata::kv: Pair Synced prefix_end;
    metadata::lineage: Founder Plan begin;
    metadata::membership::identity: belong_to found load_or_create new_cluster;
    metadata::network: Link;
    metadata::offline::backup: read;
    metadata::offline::lineage: begin;
    metadata::query::accounts: credential_id password_id;
    metadata::raft_types: Entry LogId Membership Raft SnapshotMeta StoredMembership TypeConfig Vote
        applied_from_pb applied_to_pb decode entry_from_pb entry_to_pb invalid log_id_from_pb
        log_id_to_pb membership_from_pb membership_to_pb node_from_pb node_to_pb required_vote
        stored_membership_from_pb stored_membership_to_pb vote_from_pb vote_to_pb;
    metadata::snapshot: FORMAT adopt identify keep_newest list name newest_bytes sync_dir;
    metadata::state: BINNED_MOST COMMAND_VERSION EXPIRED_MOST EXPIRE_MOST FORGET_MOST applied apply
        state_hash;
    metadata::state_machine: AppliedEvent;
    metadata::stopped: Exported Member Own Stopped;
    node: lock_data_dir run;
    oci: AlgorithmInvalid DigestInvalid ImageNameInvalid ManifestInvalid NameInvalid OCI_IMAGE
        OCI_INDEX TagInvalid attached_tags children_for children_of is_platform made_ms
        platform_of_config platforms referrers_tag signature_tag subject_of_tag;
    ops: router;
    peers: Io SIZE_HEADER;
    peers::envelope: REMOVED headers invitation invitation_headers of_another_lineage place request;
    policy: ALL Invalid PrefixInvalid count_copies matches_glob over_quota resolve upwards;
    proto::peer: v1;
    proto::state: v1;
    registry: Action ByteStream Read UploadId answer resolve_all;
    registry::garbage: grace_ms look_every;
    registry::garbage::judge: Stays judge;
    registry::scrub: percent;
    request_id: carried;
    rpc: router serve_connection;
    scanner: ScannerInvalid findings;
    server: ListenError bind;
    server::admin_socket: serve socket_in;
    server::local: serve socket_in;
    spelling: nearest;
    stderr: Lines abort exit flush lines;
    tasks: ToTheEnd blocking;
    telemetry: Held log_to_stderr;
    topology: Client NodeId NodeIdInvalid OwnSocket RegionNameInvalid Secure;
    traces: end go_on header;
    transfer: pack read_list;
    units: about bytes duration size;
    upstream: NotKept UpstreamInvalid meant owner parse_address;
    webhook: WebhookInvalid;
}

fields! {
    access::Grant: expires_at_ms pattern rights;
    access::Principal: scopes until_s who;
    access::Provider: name settings;
    access::Scope: actions kind name;
    api::Api: has_registry_tls login metadata peers profile registry repair tasks walks;
    api::types::Account: ci created_at_ms created_by expires_at_ms grants groups kind name owner
        provider secrets used_at_ms;
    api::types::Accounts: accounts;
    api::types::Allowance: at_ms left most region window_seconds;
    api::types::AuditLog: events region;
    api::types::Bin: last manifests;
    api::types::BinnedManifest: bytes deleted_by deleted_seconds_ago digest repository seconds_left
        tags;
    api::types::BlobVerification: regions total verdict;
    api::types::Cancelled: region tokens;
    api::types::CatchingUp: done_bytes entries_behind eta_seconds total_bytes what;
    api::types::Changed: index name;
    api::types::Ci: audience claims issuer jwks;
    api::types::Contents: config config_error digest manifest media_type more_referrers reference
        referrers repository staleness_ms;
    api::types::DeviceAnswer: name state token;
    api::types::DeviceCode: device_code expires_in_seconds interval_seconds user_code
        verification_uri verification_uri_complete;
    api::types::DeviceRequest: device_code;
    api::types::Drain: blobs_left bytes_left grace_left_seconds links_left uploads_left;
    api::types::DrainRequest: grace_seconds;
    api::types::DrillCheck: detail ok what;
    api::types::DrillEvent: at_ms what;
    api::types::DrillPlan: checks region scenario seconds;
    api::types::DrillRegion: failed_pulls failed_pushes longest_outage_ms lost_pushes pulls pushes
        region;
    api::types::DrillReport: began_ms id passed problems region regions scenario seconds timeline
        write_outage_limit_ms write_outage_ms;
    api::types::DrillRequest: accept_single_copies region scenario seconds;
    api::types::DrillStarted: id plan;
    api::types::Drills: reports running;
    api::types::Emptied: bytes manifests repository;
    api::types::ErrorBody: error;
    api::types::ErrorDetail: code message next;
    api::types::Expire: keep tags;
    api::types::ExpireTag: index pulled_at_ms tag;
    api::types::Expired: left manifests repository tags;
    api::types::FileCounts: bytes files missing on_record unrecorded unreferenced wrong_size;
    api::types::Finding: fixed_in id package severity version;
    api::types::FindingCount: count severity;
    api::types::Force: force;
    api::types::FromTo: after before;
    api::types::GarbageCount: blobs bytes;
    api::types::GarbagePause: at_ms by;
    api::types::GarbagePaused: paused;
    api::types::GarbagePlan: paused regions;
    api::types::GarbageRun: awaited blobs boot bytes ended error looked_at name node obstacle
        percent;
    api::types::GarbageRuns: regions;
    api::types::GarbageStays: blobs bytes why;
    api::types::GarbageThing: digest repository seconds_left size stays;
    api::types::GoOn: away;
    api::types::Grant: expires_at_ms pattern rights;
    api::types::GrantOf: expires_in_seconds grant;
    api::types::Group: grants members name;
    api::types::Groups: groups;
    api::types::Growth: points prefix;
    api::types::GrowthPoint: at_ms bytes;
    api::types::Hold: by digest repository until_ms;
    api::types::Holds: holds;
    api::types::ImageRow: bytes complete_in digest media_type platforms pushed_at_ms pushed_by
        repository tag;
    api::types::ImageVerdict: counts digest findings objection scanned_at_ms scanner signers;
    api::types::ImageVerdicts: digest images reference repository;
    api::types::Images: images last staleness_ms;
    api::types::JoinInvitation: expires_at_ms join raft_profile region registry_tls role token
        tolerance;
    api::types::JoinTokenRequest: dry_run hours role;
    api::types::Ldap: base bind_dn filter group_base group_filter start_tls urls;
    api::types::LdapRequest: base bind_dn bind_password filter group_base group_filter start_tls
        urls;
    api::types::LostBlob: digest images more_images quarantined size;
    api::types::Made: name secret;
    api::types::Maintenance: by id region seconds_left what;
    api::types::MaintenanceRequest: region seconds;
    api::types::MetadataVerification: index nodes verdict;
    api::types::MovingBlobs: blobs_left bytes_left obstacle to_disk;
    api::types::NewAccount: ci expires_in_seconds grants groups kind owner password password_hash;
    api::types::NewGroup: grants;
    api::types::NewHold: until_ms;
    api::types::NewPassword: password;
    api::types::NewTransfer: name report;
    api::types::Node: applied_index id peer role state;
    api::types::NodeHash: hash index node region;
    api::types::NodeRelease: node reads region release;
    api::types::OddFile: digest what;
    api::types::Pin: image regions;
    api::types::Pinned: digest reference regions repository;
    api::types::PinnedRegion: blobs bytes name;
    api::types::Place: latitude longitude;
    api::types::PlaceRequest: place;
    api::types::Placed: place region;
    api::types::Policies: defaults policies staleness_ms;
    api::types::Policy: prefix set;
    api::types::PolicyAt: effective prefix set staleness_ms;
    api::types::PolicyChange: before effective prefix set warnings;
    api::types::PolicyValue: from value;
    api::types::PreferLeader: region;
    api::types::PreferredLeader: region warnings;
    api::types::PrefixUsage: blobs bytes prefix quota_bytes quota_tags tags;
    api::types::Probe: index;
    api::types::Provider: claims client_id groups groups_claim has_ca has_secret issuer ldap name
        name_claim people scopes stay_seconds title;
    api::types::ProviderOfAccount: provider;
    api::types::ProviderRequest: ca claims client_id client_secret groups groups_claim groups_url
        issuer ldap name_claim scopes stay_seconds title;
    api::types::ProviderTest: callbacks has_device_flow name why;
    api::types::Providers: providers;
    api::types::Referrer: annotations artifact_type digest;
    api::types::Region: applied_index blobs_held blobs_missing bytes_held catching_up disk_free
        disk_total in_bucket lag metadata_disk_free metadata_disk_total moving name nodes
        out_of_service place role round_trip_ms round_trips_ms scrub sole_copies state version;
    api::types::RegionChanged: region tolerance;
    api::types::RegionFiles: counts error name node odd;
    api::types::RegionGarbage: error goes grace_seconds more name node obstacle stays things;
    api::types::RegionMember: becomes drain leads region removing;
    api::types::RegionRisk: lose single_copy_blobs single_copy_bytes staleness_ms truncated
        unpullable_tags;
    api::types::RegionScrub: awaited error last lost lost_blobs name next_in_seconds node
        quarantine_bytes quarantine_files running waiting;
    api::types::Regions: regions;
    api::types::Removal: lost_blobs lost_bytes member refused tolerance waits_for;
    api::types::Repair: blobs_left bytes_left bytes_per_second eta_seconds;
    api::types::Repositories: last repositories staleness_ms;
    api::types::RepositoryRow: description manifests name pulled_at_ms pushed_at_ms;
    api::types::RepositoryShown: last repository staleness_ms tags;
    api::types::Restore: from name to;
    api::types::Restored: manifests repository tags;
    api::types::RetentionOf: from keep repository tags;
    api::types::RetentionPlan: going is_much prefix repositories tags;
    api::types::RetentionTag: digest index pulled_at_ms rule tag until_ms;
    api::types::RoleRequest: role;
    api::types::Rotation: expires_in_seconds keep_old_seconds;
    api::types::Scanner: account has_ca name prefix registry url;
    api::types::ScannerRequest: authorization ca prefix registry url;
    api::types::ScannerTest: name scanner why;
    api::types::Scanners: scanners;
    api::types::ScrubPass: asked began_ms bytes bytes_all bytes_per_second corrupt dropped ended_ms
        files files_all healed mended missing number percent unread;
    api::types::ScrubReport: regions;
    api::types::ScrubState: last_complete_ms lost percent waiting;
    api::types::Session: account;
    api::types::SignInChoice: name title;
    api::types::SignInChoices: providers;
    api::types::SigningKey: created_at_ms kid retired_at_ms;
    api::types::SigningKeys: keys;
    api::types::StateHash: hash index;
    api::types::Status: cluster_id failure_tolerance healthy leader lineage preferred_leader reasons
        regions repair state_hash term traffic under_replicated_blobs unmet_pushes warnings
        writable;
    api::types::StoreRequest: to;
    api::types::TagHistory: moves repository staleness_ms tag;
    api::types::TagMove: at_ms by digest how is_there region;
    api::types::Tolerance: data_regions failure_tolerance quorum voters warnings;
    api::types::Traffic: bytes from to;
    api::types::Transfer: at_ms by name report;
    api::types::TransferDifference: image why;
    api::types::TransferReport: bytes copied differences different error every_seconds images
        is_running same seconds;
    api::types::Transfers: transfers;
    api::types::UnmetPush: blobs_short digest repository;
    api::types::UntaggedManifest: digest pushed_at_ms seconds_left;
    api::types::UntaggedManifests: days last manifests repository staleness_ms;
    api::types::Upgrade: can_raise_to cluster_version nodes obstacles;
    api::types::Upstream: address allow allowances has_ca keep_seconds max_bytes mirrors name
        needs_login open pins prefix registry tag_age_seconds trouble user;
    api::types::UpstreamPin: image platforms;
    api::types::UpstreamRemoved: name prefix;
    api::types::UpstreamRequest: address allow ca keep_seconds max_bytes mirrors needs_login open
        password pins prefix registry tag_age_seconds user;
    api::types::UpstreamTest: name why;
    api::types::Upstreams: upstreams;
    api::types::Usage: is_counting last prefixes;
    api::types::Webhook: events format has_authorization has_ca is_signed name next_event prefix
        registry trouble url;
    api::types::WebhookReplay: from;
    api::types::WebhookRequest: authorization ca events format prefix registry secret url;
    api::types::WebhookTrouble: answer at_ms tries;
    api::types::Webhooks: first_event next_event webhooks;
    api::types::Where: digest reference regions repository staleness_ms;
    api::types::WhereRegion: blobs_held blobs_total bytes_held bytes_total counted name state;
    api::types::WhoAmI: administers grants groups kind name;
    audit::Event: action at detail from index outcome region request target who;
    backup::Count: blobs bytes;
    backup::ImageList: complete first_incomplete incomplete list;
    backup::Manifest: blobs cluster_id cluster_version format index lineage metadata missing regions
        staleness_ms state_hash taken_at_ms version with_blobs;
    backup::Restore<'static>: backup data_dir peer region;
    backup::Restored: bad blobs bytes cluster_id images index lineage node region taken_at_ms;
    backup::Snapshot: bytes file sha256;
    backup::Verified: bad good index missing named;
    backup::recover::Applied: first_region images is_first kept lineage node region;
    backup::recover::Collected: blobs cluster_id format keeps_blobs last lineage members metadata
        node quorums region vote_term;
    backup::recover::End: index term;
    backup::recover::Member: keeps_blobs node peer region;
    backup::recover::Plan: cluster_id end first format lost metadata new_lineage newest old_lineage
        others term;
    blobs::Access: ca endpoint redirects;
    blobs::Address: access url;
    blobs::Adopted: bad blobs bytes;
    blobs::BadCopy: digest is_noted;
    blobs::Connected: objects prefix signer;
    blobs::Quarantined: digest since_ms size;
    blobs::Stored: digest size;
    certs::Bound: cluster_id lineage node;
    certs::CertFiles: cert key;
    certs::JoinToken: ca cluster_id expires_at_ms id lineage region role secret;
    certs::Names: bound extra region;
    certs::PeerCertificate: bound not_after not_before region;
    certs::PeerFiles: ca own;
    certs::Report: dns_names for_clients for_servers ip_addresses is_ca issuer not_after not_before
        subject uris;
    cluster::gauges::Gauges: metadata metrics peers registry tls;
    cluster::retention_plan::Judged: digest fate index pulled_at_ms tag;
    cluster::retention_plan::Plan: from keep repository tags;
    config::Config: accounts adopt_blobs auth_max_stale bucket_access cache_max
        connections_per_address data_dir entrance external_urls finish force_new_cluster join_token
        log longest_drill meta_cache ops_listen others peer_advertise peer_listen peer_tls profile
        region registry_listen registry_tls repair_rate role scrub_rate snapshot_rate store traces
        trusted_proxies;
    config::Draft: adopt_blobs auth_max_stale bootstrap cache_max connections_per_address data_dir
        drills_enabled drills_max external_urls finish force_new_cluster join join_token log_json
        log_level meta_cache ops_listen peer_advertise peer_ca peer_cert peer_key peer_listen
        profile region registry_cert registry_key registry_listen repair_rate role scrub_rate
        snapshot_rate store store_ca store_endpoint store_redirect traces trusted_proxies;
    config::Log: json level;
    config::Problem: message place;
    config::Setting: about from key value;
    login::Device: device_code expires_in interval user_code verification_uri
        verification_uri_complete;
    login::Front: external_urls is_proxy;
    login::Issued: expires_in issued_at_ms refresh scopes token;
    login::Parts: audit data_dir front has_accounts max_stale metadata tasks;
    login::RequestOrigin: client origin;
    login::Returned<'static>: code issuer state;
    login::Session: seconds token;
    metadata::AppliedEvent: blobs index;
    metadata::Parts: clock identity kv metrics peers snapshot_rate snapshots tasks timing;
    metadata::RaftStatus: applied last_log leader members progress term voters writable;
    metadata::Read<String>: applied_index staleness value;
    metadata::Timing: election_max election_min heartbeat;
    metadata::backup::Taken: file index length staleness;
    metadata::kv::Batch: writes;
    metadata::kv::Write: replaces value;
    metadata::offline::backup::Contents: cluster_id cluster_version index keys lineage regions
        state_hash;
    metadata::offline::lineage::Founder: boot node place;
    metadata::offline::lineage::Plan<'static>: actor founder lineage snapshot snapshots term;
    metadata::offline::store::Exported: file members quorums;
    metadata::offline::store::Member: node peer region role;
    metadata::offline::store::OfflineNode: boot cluster_id last lineage node region removed role
        vote_term;
    metadata::query::Binned: digest record repository;
    metadata::query::Blob: holders refs size wanted;
    metadata::query::Cluster: ack cluster_id copies lineage;
    metadata::query::Copies: counted held held_bytes;
    metadata::query::Deleted: digest index tag;
    metadata::query::Held: digest record repository;
    metadata::query::Holder: counted node;
    metadata::query::Image: blobs manifests;
    metadata::query::Incomplete: missing;
    metadata::query::KeptManifest: blobs digest repository used_ms;
    metadata::query::Named: refs zero_since_ms;
    metadata::query::NodeInfo: boot drained_at_ms draining forgotten gone grace_ms id listed peer
        place region removing role store took_over_ms version wanted_role;
    metadata::query::Pause: actor at_ms;
    metadata::query::Placement: blobs bytes holders wanted;
    metadata::query::Referrer: annotations_json artifact_type digest media_type size;
    metadata::query::Risk: blobs bytes tags truncated;
    metadata::query::Short: blobs bytes;
    metadata::query::StoredManifest: bytes digest media_type;
    metadata::query::Unmet: digest repository short;
    metadata::query::Untagged: digest expired pushed_at_ms since_ms;
    metadata::query::accounts::Account: name record;
    metadata::query::accounts::Group: name record;
    metadata::query::accounts::SigningKey: kid record;
    metadata::snapshot::Reader: header trailer;
    metadata::snapshot::SnapshotFile: path;
    metadata::state::Applied: batch blobs outcome;
    node::certificates::Prepared: tls;
    node::member::Parts: certificates clock connector kv metrics snapshots source tasks;
    node::member::Place: entrance others peer_address profile region role snapshot_rate;
    oci::Descriptor: digest has_urls media_type size;
    oci::ImageName: reference repository;
    oci::Manifest: annotations artifact_type blobs children is_index media_type subject;
    peers::ClusterIdentity: cluster_id lineage;
    peers::UploadCall: at before_body digest id length principal repository verb;
    peers::envelope::Invitation: id region secret_hash;
    policy::CopyRules: copies data_regions regions;
    policy::Defaults: ack copies;
    policy::Demand: copies regions;
    policy::Effective: accept_unmet ack bin_days copies excepted findings immutable keep
        linearizable min_age_hours public quota_bytes quota_tags regions scanners signers sparse
        unsigned untagged_days;
    policy::Findings: from only_warns;
    policy::Found<String>: from value;
    policy::Settings: accept_unmet ack bin_days copies excepted findings immutable keep linearizable
        min_age_hours public quota_bytes quota_tags regions scanners signers sparse unsigned
        untagged_days;
    policy::TagFacts: digest moved_at_ms pulled_at_ms tag;
    registry::BlobBody: body range size source;
    registry::BlobStat: size source;
    registry::Chunk: at length;
    registry::ManifestPut: digest subject tags warnings;
    registry::Parts: audit bad_copies blobs bucket_access cache_bytes has_accounts metadata metrics
        peers repair_bytes_per_second scrub_bytes_per_second tasks;
    registry::Precondition: if_match if_none_match;
    registry::PutManifest: bytes content_type precondition reference tags;
    registry::garbage::judge::Case: grace_ms is_in_use is_named linked_until_ms now_ms
        pinned_until_ms stored_ms zero_since_ms;
    remote::Allowance: left most window_s;
    remote::Found: bytes digest;
    remote::Put<'static>: found media_type tag;
    scanner::Scanner: name settings;
    server::Connection: client stop;
    server::Limits: connections per_address per_loopback;
    telemetry::CopyResult: result;
    telemetry::Difference: kind;
    telemetry::FetchResult: result;
    telemetry::Found: kind;
    telemetry::Metrics: applied_index blob_blocks_bad blob_copies blob_fetches blobs_short
        cache_evicted_bytes certificate_expires_timestamp_seconds clock_ahead_seconds
        disk_free_bytes disk_total_bytes drill_last_passed_timestamp_seconds garbage_collected_blobs
        garbage_collected_bytes held_requests http_request_seconds http_requests
        inventory_differences is_leader leader_changes leader_questions marked_reads
        metadata_disk_free_bytes metadata_disk_total_bytes quarantine_bytes quarantine_files
        quotas_nearly_full region_bytes region_up round_trip_seconds scrub_bytes scrub_found
        scrub_last_complete_timestamp_seconds scrub_lost scrub_settled scrub_waiting
        snapshot_bytes_received snapshot_bytes_sent staleness_seconds state_differs
        unapplied_entries unmet_pushes upstream_bytes upstream_failures writable write_seconds;
    telemetry::QuestionKind: kind;
    telemetry::Region: to;
    telemetry::RegionBytes: from kind to;
    telemetry::Request: route status;
    telemetry::Route: route;
    telemetry::Settled: how;
    telemetry::Upstream: upstream;
    topology::Node: peer region role;
    transfer::Choice: except flatten only rules traits;
    transfer::Counts: are_all_found bytes copied different found linked repositories same;
    transfer::Difference: image source target why;
    transfer::Names: these without;
    transfer::Order: ca choice login registry unread;
    transfer::Rule: prefix repositories strip tags versions;
    transfer::Traits: labels platforms;
    upstream::Called<'static>: host is_own ns path;
    upstream::Pinned: platforms repository tag;
    upstream::Upstream: name prefix settings;
    webhook::Sent: body content_type;
    webhook::Webhook: format name settings;
}

variants! {
    access::Action: Delete Pull Push;
    access::Pattern: All Only Under;
    access::Who: Account{credential name} Anonymous Everyone Local;
    api::types::CatchingUpBy: Log Snapshot;
    api::types::DeviceState: Pending SignedIn SlowDown;
    api::types::Extent: Complete Metadata Partial;
    api::types::Risk: All{regions unmet_pushes} One;
    api::types::Scenario: LeaderMove Partition RegionDown RegionDrain;
    api::types::State: Draining Joining Unreachable Up;
    api::types::Verdict: Different Equal Unknown;
    audit::Outcome: Denied Done Failed;
    backup::Error: Blobs Certificate Damaged{path why} Io{path source what} Metadata
        NotABackup{path why} NotEmpty{path} Refused{next why} Sign Store TooNew{raised reads};
    blobs::Claim: Keeps Reads;
    blobs::FinishError: DigestMismatch{actual expected} Io;
    blobs::OpenError: Bucket{name why} Io{path source} NoBucket OtherNode{expected found path}
        OtherPlace{expected found} Unused;
    blobs::Place: Bucket Directory;
    blobs::Progress: Done{len} Failed Growing{len};
    blobs::ReadError: Io Unknown;
    blobs::Verdict: Bad Gone Good Mended;
    blobs::Way: IntoBucket ToDisk;
    certs::FileError: Mismatch{cert key} NoCertificate{path} NoKey{path} Read{path source}
        Unusable{path why} Write{path source};
    certs::Wire: Plain Tls;
    clock::Clock: Simulated System;
    cluster::enrollment::RenewError: File Sign;
    cluster::enrollment::SignError: Io Refused Unavailable;
    cluster::membership::JoinError: Certificate Io Refused Stopped;
    config::Entrance: Bootstrap Inside Join;
    config::JoinTokenSource: File Word;
    config::Profile: Continental Global Local;
    durability::Room: Blobs Manifests;
    login::Denied: Busy Io Malformed NotYet Token Wrong;
    login::NotSignedIn: Io Refused Stray Taken Unknown Unreachable;
    login::Shown: Basic{name password} Bearer Nothing;
    login::Typed: AskLessOften By NotYet;
    metadata::Error: Io NoRoom{free needed} NotRaised{needed now} OutcomeUnknown Stopping
        Unavailable;
    metadata::StartError: Io Kv Raft TooOld{raised reads};
    metadata::kv::Kv: Disk Memory;
    metadata::kv::OpenError: Busy{path} Damaged{path what} Index{path what} Io{path source};
    metadata::kv::Tree: Deferred Direct Noted;
    metadata::membership::identity::IdentityError: Io OtherRegion{configured found} RegionMissing
        Removed{node region};
    metadata::state::ApplyError: Io Unknown{index};
    node::NodeError: Audit Blobs Bootstrap Certificate ClusterExists{region who}
        DataDir{path source} Identity InUse{path} Join Listen Metadata NoCertificate
        OtherCertificate{expected found path} OtherLineage{expected found path}
        OtherNode{expected found path} OtherRole{expected found} OtherToken{expected found} Outside
        Peers Serve State Store Tls Token;
    node::certificates::Certificates: Configured Issued{store token} Plain;
    oci::Algorithm: Sha256 Sha512;
    oci::Hasher: Sha256 Sha512;
    oci::Platforms: InConfig Listed;
    oci::Reference: Digest Tag;
    oci::ReferenceInvalid: Digest Tag;
    ops::Purpose: Reads Writes;
    peers::Channel: Append Calls Snapshot Votes;
    peers::PeerError: NotThere Refused Unclear Unreachable;
    peers::UploadVerb: Append Cancel Finish Offset;
    peers::envelope::Mismatch: Boot{boot node} Cluster{found me} From Lineage{found me} NotYet
        Protocol{found} Target{found me};
    policy::Fate: Goes Stays StaysUntil;
    policy::Immutable: All Matching None;
    policy::Key: Ack Bin Copies Excepted Findings Immutable Keep MinAge OnUnmet Quota QuotaTags
        Regions Scanners SignedBy Sparse TagReads Unsigned Untagged Visibility;
    policy::Prefix: All Under;
    policy::Regions: Any Within;
    policy::Severity: Critical High Low Medium Negligible Unknown;
    policy::Signers: Anyone Of;
    policy::Unsigned: Allow Refuse Warn;
    registry::Error: BlobInUse BlobUnknown ClientGone Denied DigestMismatch DiskFull Internal
        ManifestInvalid ManifestUnknown NotAllowed{action repository} PreconditionFailed
        RangeNotSatisfiable{size} ReferencesUnknown RepositoryUnknown SizeMismatch TooMany
        Unavailable UploadOffset{expected} UploadUnknown;
    registry::RangeSpec: From FromTo Last;
    registry::Source: Local Peer Upstream;
    registry::Step: Append Cancel Finish Length Offset;
    registry::garbage::judge::Reason: Grace InUse Linked Named Receipt;
    remote::Login: Password{password user} Token;
    remote::Mount<'static>: File{path size} Repository;
    remote::RemoteError: Away Limited NotThere Refused Wrong;
    topology::Role: Learner Standby Voter Witness;
    transfer::Pattern: Exactly Glob Regex;
    transfer::TransferError: Broken File NotThere Remote;
    webhook::Format: CloudEvents Distribution Harbor;
    webhook::Kind: Delete Push Whole;
}

methods! {
    access::AccountName: as_str;
    access::Action: rights words;
    access::Grant: is_good rights_to;
    access::GroupName: as_str;
    access::Pattern: covers matches;
    access::Principal: account as_str is_unbound limit new;
    access::Provider: groups_of read title;
    access::ProviderName: as_str;
    access::Rights: ADMIN CREATE DELETE NONE OVERWRITE PULL PUSH bits from_bits has has_any
        is_empty;
    access::Scope: is_catalog limited parse repository rights;
    api::Api: registry_of;
    api::types::DrillPlan: failed;
    api::types::Scenario: aside cuts_off of word;
    audit::Audit: open read write;
    audit::Event: at_index from;
    backup::Error: is_refusal next;
    backup::Manifest: load new save;
    blobs::BlobStore: adopt begin_into begin_to_disk check count delete discard disk home judge list
        lock move_on open open_blob open_with part part_of pins quarantined quarantined_since_ms
        read_through reconcile set_aside set_keeps shed signed staging start_verification stat
        touched_ms unfinished;
    blobs::Bucket: checksums delete download name new open owner part put read set_owner signed
        signs size sweep tasks;
    blobs::Growing: progress read_at sum;
    blobs::Pins: expire pin pinned_until_ms ttl_ms;
    blobs::Place: parse;
    blobs::Reading: inode next;
    blobs::Staged: digest size;
    blobs::Staging: check_room_for create discard link parked_len reopen;
    blobs::Upload: append finish flush follow is_empty len name park sync;
    budget::Budget: capped deadline is_spent new remaining;
    certs::Authority: certificate create issue key load sign;
    certs::JoinToken: expose secret_hash;
    certs::ListenerTls: open;
    certs::Material: ca leaf load pinned;
    certs::PeerCertificate: is_to_be_renewed left node parse;
    certs::PeerTls: client is_to_be_renewed material new set watch;
    certs::Report: parse;
    certs::Store: ca_key files forget_ca_key found is_filled key new save save_certificate;
    clock::Clock: now simulated;
    cluster::repair::Repair: progress run;
    cluster::retention_plan::Plan: going;
    config::Config: has_certificates is_peer_open;
    config::Draft: add_file check set_text settings with_gaps_filled;
    config::Networks: contains is_empty parse;
    config::Profile: advice as_str for_round_trip reach timing;
    latest::Latest<String>: note of;
    login::Front: is_external request_origin visitor;
    login::Login: admit audit begin_device begin_session begin_sign_in by_ci_token by_refresh_token
        by_session check_age finish_device finish_sign_in has_accounts is_called issue origins
        principal request_origin service start test_provider turn used_at_ms visitor;
    login::Shown: in_headers name;
    metadata::Metadata: applied boot_applied bootstrap catch_up events has_caught_up hear_leader
        hears_a_quorum identity is_fresh leader leads local may_be_fresh node_status refresh
        serve_append serve_applied serve_commit_index serve_join serve_propose serve_snapshot_held
        serve_transfer_leader serve_vote shutdown snapshots_installed staleness start status store
        sync take_snapshot until_damaged until_removed view volume wall_ms write;
    metadata::kv::Batch: is_empty write;
    metadata::kv::Kv: after_power_cut close compact_notes damaged directory drop_tree memory
        note_damage open_sled sync sync_then tree tree_names;
    metadata::kv::Merged: add get is_empty iter range;
    metadata::kv::Tree: apply apply_in_order deferred get last page prefix_page settle;
    metadata::log_store::LogExtent: bytes last;
    metadata::log_store::LogStore: extent has open synced;
    metadata::network::Network: new;
    metadata::offline::store::OfflineStore: close copy_local export node open own;
    metadata::query::Image: bytes;
    metadata::query::NodeInfo: is_live keeps_blobs new of read to_be;
    metadata::query::View: account account_of_identity account_of_secret accounts ack_needed
        administers applied_index binned binned_of blob blob_size blob_unlinked_at blobs ca cluster
        cluster_version collection_pause comes_back_with copies_of copies_walk copy_rules
        counts_usage_still data_regions deleted_tags drill_passed_at_ms drills event events_there
        goes_with granted groups groups_of growth has_accounts has_manifest has_repository
        has_signing_key held_by held_manifest held_manifests holds image is_any_missing is_binned
        is_blob_linked is_in_index is_live is_raised is_removed is_short is_signed_by is_whole
        join_token joined_by judge_join_token kept_of live_regions log_time_ms maintenance manifest
        manifest_by_tag manifest_record may_pull_under missed_by named nearly_full nearly_full_for
        needed_under new no_room_for node nodes not_counted_in on_hold only_in_bin placements
        policies policy policy_defaults policy_set preferred_region provider providers pulls
        pushed_under referrers region_aside regions regions_with_blobs repositories
        repositories_seen_by repositories_under repositories_with repository rights risk scanners
        short_without signing_keys state_hash tag tag_history tag_record tag_records tags tags_with
        transfers under_replicated unmet unnamed_since untagged unused_join_tokens upstream
        upstream_of upstreams usage usages used_at_ms verdict webhook webhooks;
    metadata::query::accounts::Account: credentials grants identity_id is_expired kind password_at;
    metadata::query::accounts::Granted: patterns rights_to;
    metadata::snapshot::Reader: open pairs;
    metadata::snapshot::Writer: create finish pair;
    metadata::state::Pending<'static>: add get into_batch new;
    metadata::state::StateHash: add as_bytes read remove;
    metadata::state_machine::StateHandle: applied current events hashes installed;
    metadata::state_machine::StateMachine: handle open;
    node::Node: enter start stop;
    node::NodeError: is_refusal next;
    node::certificates::Certificates: of prepare;
    node::certificates::Prepared: enroll keep;
    node::member::Member: enter identity metadata peers repair router start tls;
    oci::Algorithm: as_str hex_len;
    oci::Descriptor: is_foreign;
    oci::Digest: algorithm bytes from_bytes hex of;
    oci::Hasher: algorithm finish new update;
    oci::Manifest: is_only_said parse;
    oci::RepositoryName: as_str;
    oci::Tag: as_str;
    ops::Health: stopping;
    peers::Connector: tcp;
    peers::Identity: boot cluster new node peer_address region role set_cluster;
    peers::Isolation: allow begins cut_off ends heal is_on longest refuses_clients;
    peers::Peers: address append applied ask_for bring by_distance cancel_copy check_blob claim
        clocks_ahead collection commit_index compare cut_off encoded_round_trips enroll finish_copy
        hear_place hello identity is_prompt is_reachable is_strained is_worth_a_try isolation join
        keep_only learn look_at mount move_blobs moves new new_addresses node_status ping
        plan_collection pre_vote propose read_blob receipts removed round_trip round_trips scrub
        send_copy silent_for snapshot_held stat take_copies told_round_trips transfer_leader trusts
        upload vote vouched wall_ms;
    peers::envelope::Guard: check;
    policy::CopyRules: allows number short short_of;
    policy::Demand: is_by_default;
    policy::Effective: demand rows;
    policy::Excepted: as_str has none;
    policy::Immutable: as_str holds;
    policy::Keep: all as_str asks_for_pulls is_all judge;
    policy::Key: ALL as_str;
    policy::Prefix: as_str;
    policy::Regions: from_names has named to_names;
    policy::Scanners: as_str has none;
    policy::Settings: change get is_empty set unset;
    policy::Severity: ALL as_str read;
    policy::Signers: each from_keys have_signed to_keys;
    policy::TagPattern: as_str matches;
    policy::Unsigned: as_str;
    policy::Wanted: from_byte from_bytes has_regions of to_byte to_bytes;
    rate_limit::RateLimit: new take;
    registry::Registry: ask_for_peer authorize blob_for_backup blob_for_peer bring bucket_of
        cancel_copy check_blob check_upstream collection compare_with_record disk finish_copy
        for_peer grant index_token is_aside link_arrivals local_blob local_stat metadata move_blobs
        moving_blobs plan_collection prefetch pulled_at_ms receipts_for receive_copy region
        repositories scrub scrub_status start take_copies takes_pulls takes_pushes test_upstream
        traffic upstream_trouble upstream_troubles upstreams vouched;
    registry::Repository: check_room_for delete_blob delete_manifest freshen head_blob is_public
        judge link_file manifest mount_blob mount_here name only_whole open_blob put_blob
        put_manifest referrers signed_blob signed_by small_blob start_upload stat_blob tags
        upload_step upload_step_here;
    registry::garbage::judge::Reason: as_str;
    remote::Remote: allowance begin_upload blob blob_size digest has_blob is_limited is_own
        listed_referrers manifest named new own put_manifest referrers repositories rests small_blob
        tags test trouble upload;
    remote::Upload: is_needed;
    request_id::RequestId: current random span;
    scanner::Scanner: looks_at read;
    server::Limits: ops peer registry;
    server::Server: address stop;
    tasks::Tasks: is_stopping new stop_and_wait stop_token stopped;
    telemetry::HttpMetrics: note;
    telemetry::Metrics: bytes_between encode fetched_from hold http new traffic upstream_failed;
    topology::RegionName: as_str;
    topology::Role: keeps_blobs serves_registry votes;
    traces::Traces: stop to;
    transfer::Counts: arrived differences take_proof with_proof;
    transfer::Source: blob bucket digest has_manifest manifest path referrers registry repositories
        tags;
    transfer::Target: directory registry;
    transfer::Traits: are_none;
    transfer::Transfer: at_most linking new only_adding only_comparing overwriting run with_history;
    transfer::TransferError: is_of_all;
    upstream::Upstream: allows meets name_here name_there pins read tag_age;
    webhook::Format: WORDS as_str;
    webhook::Kind: WORDS as_str;
    webhook::Webhook: body read wants wants_kind;
}

generic_methods! {
    api::Api: walk(_, fn(&_) -> io::Result<()>);
    audit::Event: because(_, String) new(_, _, String, _);
    blobs::Staging: sweep(_, fn(&str) -> bool);
    certs::ListenerTls: accept(_, TcpStream);
    certs::PeerTls: accept(_, TcpStream) connect(_, TcpStream, _) look(_, TcpStream);
    config::Draft: add_environment(_, VarsOs);
    latest::Latest<String>: news(_, _, _, fn(&String) -> io::Result<u64>);
    metadata::Metadata: confirm(_, _, fn(&_) -> io::Result<()>)
        confirmed_read(_, _, fn(&_) -> io::Result<()>) read(_, fn(&_) -> io::Result<()>)
        report_usage(_, _, fn() -> _) serve_snapshot(_, Empty<_>) tell_noticed(_, _, fn() -> _);
    metadata::kv::Batch: delete(_, Vec<u8>) put(_, Vec<u8>, Vec<u8>);
    metadata::kv::Tree: each_page(_, _, fn(_) -> _);
    metadata::query::View: sort_images(_, fn(&_, _) -> _, fn(&_, &_, &[String], _) -> _);
    ops::Health: entered(_, fn(_) -> _);
    peers::Peers: snapshot(_, _, Empty<_>);
    request_id::RequestId: serve(_, _, Ready<()>);
    server::Routes: new(fn(_) -> _);
    server::Server: http(_, _, _, _, axum::Router) start(_, _, _, fn(_, _) -> Ready<()>);
    tasks::Tasks: spawn(_, Ready<()>) spawn_blocking(_, fn()) spawn_until_stop(_, Ready<()>)
        to_the_end(_, Ready<()>);
}

// `Traces::layer` is generic in its return type, which only a use of the result can determine.
const _: fn(&traces::Traces) = |traces| {
    let _ = tracing_subscriber::registry().with(traces.layer());
};

// The length of an array is part of its type.
const _: [policy::Key; 19] = policy::Key::ALL;
const _: fn(&policy::Effective) = |effective| {
    let _: [_; 19] = effective.rows();
};
