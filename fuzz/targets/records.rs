//! Fuzzes stored records and the code that reads them.
//!
//! The first byte selects a record type, and the rest is its encoding, which must round-trip. A
//! first byte beyond the last type fills the state and log trees with arbitrary data instead.
//! Reading those trees may fail, but must not panic.

#![cfg_attr(fuzzing, no_main)]

use arbitrary::Result;
use arbitrary::Unstructured;
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use prost::Message;
use roadstead::consensus::fuzzing::LogStore;
use roadstead::consensus::fuzzing::state_hash;
use roadstead::db::kv::Batch;
use roadstead::db::kv::Kv;
use roadstead::db::kv::Tree;
use roadstead::model::access::AccountName;
use roadstead::model::access::CredentialId;
use roadstead::model::access::Principal;
use roadstead::model::access::Who;
use roadstead::model::oci::Algorithm;
use roadstead::model::oci::Digest;
use roadstead::model::oci::RepositoryName;
use roadstead::model::oci::Tag;
use roadstead::model::policy::Prefix;
use roadstead::model::policy::ReplicaRequirements;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::topology::NodeId;
use roadstead::state::View;
use roadstead::state::keys;
use std::fmt::Debug;

fn decode<T: Message + Default + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(message) = T::decode(bytes) else {
        return;
    };
    let encoded = message.encode_to_vec();
    assert_eq!(encoded.len(), message.encoded_len());
    assert_eq!(T::decode(encoded.as_slice()), Ok(message));
}

macro_rules! records {
    ($($record:ident)*) => { &[$(decode::<pb::$record>),*] };
}

const RECORDS: &[fn(&[u8])] = records! {
    LogId Vote Node VoterSet Membership StoredMembership Blank Entry RequestId Command CreateCluster
    Tick Acknowledged Boot BlobRef Receipt Precondition PutManifest DeleteManifest DeleteTag DeleteBlob
    Hold Lost Listed Gone Back GiveUp Probe Cached SetPolicy UnsetPolicy Outcome Done Refused
    NeedReceipts Abandoned Applied ClusterRecord TimeRecord ManifestRecord Absence
    RepositoryManifestRecord TagRecord BlobRecord HolderRecord NodeRecord PlacementRecord
    RepositoryRecord PolicyRecord RequestsRecord IdentityRecord LinkRecord UploadRecord SnapshotHeader
    PutCa CreateJoinToken UseJoinToken RevokeJoinToken CaRecord JoinTokenRecord
    ChangeDelegatedPolicy CountCopies WantedCopies CopiesWalkRecord StoredWrites StoredWrite
    Authority PutAccount RemoveAccount SetPassword RotateSecret SetGrant PutGroup RemoveGroup SetMember
    PutSigningKey Used Use AccountRecord SecretRecord GrantRecord CiTrust GroupRecord SigningKeyRecord
    UsedRecord RaiseVersion Drain Resume Remove Forget SetRole Release Met Pushed PreferLeader TakeOver
    PauseCollection ForgetBlobs ExpireUntagged Untagged CollectionPause ScrubRecord ScrubPass ScrubFinding
    StartMaintenance EndMaintenance MaintenanceRecord DrillRecord DrillAttempt RecordDrillAttempt ScheduleDrills DrillScheduleRecord PlaceRegion Place Pulled Pull CollectPulls PullsReported PullCoverageRecord
    PutUpstream RemoveUpstream CheckedTag NoteSighting SightingsRecord Sighting PulledManifest NoteAllowance Allowance UpstreamRecord Pin
    Import MigrateProvenance RecordSync SyncedTag DeleteImages DeleteStep ForgetHistory EcrAuth
    Restore TagMove EmptyBin Binned ExpireTags DueTag SetHold NoteTransfer RecordBackup TransferRecord CountUsage BinnedRecord HoldRecord UsageRecord UsageWalkRecord
    PutProvider RemoveProvider SignIn LinkAccount PutWebhook RemoveWebhook NoteDelivery DeliveryAttempt Trouble AnnounceWhole ForgetEvents PutScanner RemoveScanner NoteVerdict ScannerRecord VerdictRecord FindingsRecord Finding
    PutReplicationRule RemoveReplicationRule RequestReplicationRun AssignReplicationRun ReportReplicationRun ReplicationRuleRecord ReplicationSettings ReplicationRun
    RecordFailureDomain FailureDomainsRecord
    RecordBucket BucketRecord BucketClaim BlockRegion NoteInspection PutIssuerKeys UpdateInUse InUseRecord
    SetNetworks EncryptSecrets EncryptionRecord
    SetRunningCache RunningCache SetTokenHosts SetAcrLogin ExtendRobot PrefixAdmin SetCiSession ExpectRegion
    AwaitRegion RegionSettings MarkForeign ExpireImages MarkUnlisted RecordPaths Paths PathProbe NodeSetup
    SecretProblem NodeSurvey NodeCounts NodeLogin Strings UpdateRunning Running RunningImage RecordFetch
    FetchFailure RecordRetentionRun RetentionRun ConfirmRetentionRule SetFrozen SetBlock Block SetSigner
    Signer SignerRules
    ApplyConfiguration ConfigurationStep UpdateAccount
    NoteScan ScanRecord ScanFailure
    Identity ProviderRecord MappedGroup LdapRecord WebhookRecord EventsRecord EventRecord
    RejectEvent ForgetRejections ResolvePendingTags ResolvedTag RejectedEventRecord
};

const NAMES: [&str; 2] = ["a", "a/b"];
const TAGS: [&str; 2] = ["v1", "v2"];

fn digest(u: &mut Unstructured) -> Result<Digest> {
    let algorithm = *u.choose(&[Algorithm::Sha256, Algorithm::Sha512])?;
    Ok(Digest::of(algorithm, &[u.int_in_range(0..=2)?]))
}

fn node(u: &mut Unstructured) -> Result<NodeId> {
    u.int_in_range(0..=3).map(NodeId)
}

/// Generates a well-formed state key or arbitrary bytes.
fn key(u: &mut Unstructured) -> Result<Vec<u8>> {
    let (name, tag) = (*u.choose(&NAMES)?, *u.choose(&TAGS)?);
    Ok(match u.int_in_range(0..=32)? {
        0 => keys::APPLIED.into(),
        1 => keys::HASH.into(),
        2 => keys::CLUSTER.into(),
        3 => keys::TIME.into(),
        4 => keys::repository(name).into(),
        5 => keys::repository_manifest(name, &digest(u)?).into(),
        6 => keys::tag(name, tag).into(),
        7 => keys::tag_of(name, &digest(u)?, tag).into(),
        8 => keys::referrer(name, &digest(u)?, &digest(u)?).into(),
        9 => keys::link(&digest(u)?, name).into(),
        10 => keys::unlinked(name, &digest(u)?).into(),
        11 => keys::missing_in(name, &digest(u)?, &digest(u)?).into(),
        12 => keys::policy(name).into(),
        13 => keys::policy("*").into(),
        14 => keys::manifest(&digest(u)?).into(),
        15 => keys::manifest_bytes(&digest(u)?).into(),
        16 => keys::blob(&digest(u)?).into(),
        17 => keys::holder(&digest(u)?, node(u)?).into(),
        18 => keys::held(node(u)?, &digest(u)?).into(),
        19 => keys::placement(
            &[node(u)?, node(u)?],
            &ReplicaRequirements::from_byte(u.arbitrary()?),
        )
        .into(),
        20 => keys::node(node(u)?).into(),
        21 => keys::removed(node(u)?).into(),
        22 => keys::outcome(node(u)?, 1).into(),
        23 => keys::copies_walk(name).into(),
        24 => keys::account(name).into(),
        25 => keys::secret(&bytes(u)?).into(),
        26 => keys::group(name).into(),
        27 => keys::signing_key(tag).into(),
        28 => keys::CA.into(),
        29 => keys::join_token(name).into(),
        30 => keys::under_replicated(name, &digest(u)?).into(),
        31 => [b"W".to_vec(), bytes(u)?].concat(),
        _ => bytes(u)?,
    })
}

fn bytes(u: &mut Unstructured) -> Result<Vec<u8>> {
    let len = usize::from(u.arbitrary::<u8>()?).min(u.len());
    u.bytes(len).map(<[u8]>::to_vec)
}

fn check_keys(key: &[u8]) {
    if let Some((digest, rest)) = keys::take_digest(key) {
        let rebuilt = keys::blob(&digest);
        assert_eq!([&rebuilt[1..], rest].concat(), key);
    }
    if let Some((node, rest)) = keys::take_node(key) {
        let rebuilt = keys::node(node);
        assert_eq!([&rebuilt[1..], rest].concat(), key);
    }
}

/// Runs the state queries and ignores their results.
fn run_queries(tree: &Tree) {
    let view = View::new(tree.clone());
    let _ = state_hash(tree);
    let _ = (
        view.applied_index(),
        view.cluster(),
        view.log_time_ms(),
        view.repositories(None, 3),
    );
    let _ = (
        view.nodes(),
        view.placements(),
        view.data_regions(),
        view.under_replicated(),
    );
    let _ = (view.accounts(), view.groups(), view.signing_keys());
    let account_name: AccountName = NAMES[0].parse().unwrap();
    if let Ok(Some(account)) = view.account(&account_name) {
        let credential = account.credentials(1).into_iter().next();
        let credential = credential.unwrap_or(CredentialId(String::new()));
        let principal = Principal::new(Who::Account {
            name: account_name,
            credential,
        });
        let _ = (
            view.administers(&principal, 1),
            view.may_pull_under(&principal, 1),
        );
        let _ = view.rights(&principal, &NAMES[1].parse().unwrap(), 1);
    }
    let _ = (view.ca(), view.join_token("a"));
    let _ = (
        view.policies(),
        view.policy_defaults(),
        view.copy_rules(),
        view.under_replicated_pushes(None, 3),
        view.policy(&Prefix::All),
    );
    for name in NAMES {
        let name: RepositoryName = name.parse().unwrap();
        let _ = (
            view.has_repository(&name),
            view.tags(&name, None, 3),
            view.tags(&name, Some("v1"), 3),
        );
        let _ = (
            view.ack_needed(&name),
            view.regions(&name),
            view.policy_set(&Prefix::from(&name)),
        );
        for tag in TAGS {
            let tag: Tag = tag.parse().unwrap();
            let _ = (view.tag(&name, &tag), view.manifest_by_tag(&name, &tag));
        }
        for blob in [0u8, 1].map(|n| Digest::of(Algorithm::Sha256, &[n])) {
            let _ = (
                view.manifest(&name, &blob),
                view.referrers(&name, &blob, &[], Some(&blob)),
                view.manifests_missing_blob(&name, &blob, None, 3),
            );
            let _ = (
                view.is_blob_linked(&name, &blob),
                view.blob_unlinked_at(&name, &blob),
            );
            let _ = (
                view.blob(&blob),
                view.manifest_record(&blob),
                view.repositories_with(&blob, 3),
            );
            let _ = (
                view.blobs(Some(&blob), 3),
                view.held_by(NodeId(1), Some(&blob), 3),
            );
        }
    }
    let _ = (view.blobs(None, 3), view.held_by(NodeId(1), None, 3));
    let _ = (view.node(NodeId(1)), view.is_removed(NodeId(1)));
    let _ = (view.copies_walk(), view.has_absent_blobs());
}

/// Fills the trees with arbitrary keys and values, and reads them back.
fn check_arbitrary_trees(mut u: Unstructured) -> Result<()> {
    let kv = Kv::memory();
    let [state, log, meta] =
        ["state-0", "raft_log", "raft_meta"].map(|name| kv.tree(name).unwrap());
    while !u.is_empty() {
        let (tree, key) = match u.int_in_range(0..=9)? {
            0 => (&log, u.arbitrary::<u64>()?.to_be_bytes().to_vec()),
            1 => (
                &meta,
                u.choose(&["vote", "committed", "purged", "state_tree"])?
                    .as_bytes()
                    .to_vec(),
            ),
            2 => (&log, bytes(&mut u)?),
            _ => (&state, key(&mut u)?),
        };
        check_keys(&key);
        let mut batch = Batch::default();
        batch.put(key, bytes(&mut u)?);
        tree.apply(batch).unwrap();
    }
    run_queries(&state);
    let _ = LogStore::open(&kv);
    Ok(())
}

pub fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else {
        return;
    };
    match RECORDS.get(usize::from(*kind)) {
        Some(record) => record(bytes),
        // Running out of input only shortens the test case.
        None => drop(check_arbitrary_trees(Unstructured::new(bytes))),
    }
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
