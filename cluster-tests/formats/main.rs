//! Checks that stored records and peer messages stay compatible with earlier releases. Formats may
//! only gain fields (I7), so each protobuf type is compared with its recorded fields (`fields.txt`)
//! and with recorded sample encodings (`golden.txt`).
//!
//! Both files are append-only. `ROADSTEAD_BLESS=1` adds what is new in the schema. An existing line
//! never changes, and the tests fail if it no longer matches.

// Tests fail by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use roadstead::model::proto::peer::v1 as peer;
use roadstead::model::proto::state::v1 as state;

/// The depth to which nested messages are populated in samples.
const MAX_SAMPLE_DEPTH: usize = 4;

/// The protobuf messages and enums, by fully qualified name.
struct Schema {
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
}

impl Schema {
    fn read() -> Schema {
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("proto");
        let files = ["state.proto", "peer.proto"].map(|file| root.join(file));
        let set: FileDescriptorSet = protox::compile(files, [root]).unwrap();
        let mut schema = Schema {
            messages: BTreeMap::new(),
            enums: BTreeMap::new(),
        };
        for file in set.file {
            let package = format!(".{}", file.package());
            for message in file.message_type {
                schema.add(&package, message);
            }
            for descriptor in file.enum_type {
                schema
                    .enums
                    .insert(format!("{package}.{}", descriptor.name()), descriptor);
            }
        }
        schema
    }

    fn add(&mut self, parent: &str, message: DescriptorProto) {
        let name = format!("{parent}.{}", message.name());
        for nested in &message.nested_type {
            self.add(&name, nested.clone());
        }
        for descriptor in &message.enum_type {
            self.enums
                .insert(format!("{name}.{}", descriptor.name()), descriptor.clone());
        }
        self.messages.insert(name, message);
    }

    /// Returns the lines of `fields.txt`: `message number name type` for each field, and
    /// `enum number name` for each enum value.
    fn fields(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for (name, message) in &self.messages {
            for field in &message.field {
                let kind = match field.type_name() {
                    "" => format!("{:?}", field.r#type()).to_lowercase(),
                    named => named.to_owned(),
                };
                let label = match field.label() {
                    Label::Repeated => "repeated ",
                    _ if field.proto3_optional() => "optional ",
                    _ => "",
                };
                lines.insert(format!(
                    "{name} {} {} {label}{kind}",
                    field.number(),
                    field.name()
                ));
            }
        }
        for (name, descriptor) in &self.enums {
            for value in &descriptor.value {
                lines.insert(format!("{name} {} {}", value.number(), value.name()));
            }
        }
        lines
    }

    /// Encodes a message with every field set. Each oneof gets the field numbered `chosen` if it
    /// has that field, and otherwise its first.
    fn sample(&self, name: &str, chosen: Option<i32>, depth: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut filled_oneofs = BTreeSet::new();
        let message = &self.messages[name];
        let mut fields: Vec<&FieldDescriptorProto> = message.field.iter().collect();
        fields.sort_by_key(|field| field.number());
        let chosen_oneof = fields
            .iter()
            .find(|field| Some(field.number()) == chosen)
            .and_then(|field| field.oneof_index);
        for field in fields {
            let one_of = field.oneof_index.filter(|_| !field.proto3_optional());
            let is_selected = match one_of {
                None => true,
                index if index == chosen_oneof => Some(field.number()) == chosen,
                Some(index) => filled_oneofs.insert(index),
            };
            if is_selected {
                self.encode_field(&mut bytes, field, depth);
            }
        }
        bytes
    }

    fn encode_field(&self, bytes: &mut Vec<u8>, field: &FieldDescriptorProto, depth: usize) {
        let number = u64::from(field.number().unsigned_abs());
        let put_bytes = |bytes: &mut Vec<u8>, value: &[u8]| {
            varint(bytes, number << 3 | 2);
            varint(bytes, value.len() as u64);
            bytes.extend_from_slice(value);
        };
        let is_repeated = field.label() == Label::Repeated;
        match field.r#type() {
            Type::String => put_bytes(bytes, format!("text {number}").as_bytes()),
            Type::Bytes => put_bytes(bytes, &[u8::try_from(number).unwrap()]),
            Type::Message if depth == 0 => {}
            Type::Message => {
                let inner = self.sample(field.type_name(), None, depth - 1);
                put_bytes(bytes, &inner);
            }
            Type::Uint64
            | Type::Uint32
            | Type::Enum
            | Type::Bool
            | Type::Int32
            | Type::Int64
            | Type::Sint32 => {
                let value = match field.r#type() {
                    Type::Enum | Type::Bool => 1,
                    _ => number + 100,
                };
                if is_repeated {
                    let mut packed = Vec::new();
                    varint(&mut packed, value);
                    put_bytes(bytes, &packed);
                } else {
                    varint(bytes, number << 3);
                    varint(bytes, value);
                }
            }
            other => panic!("sample encoding is not implemented for type {other:?}"),
        }
    }

    /// Returns a sample for each message, and one more for each field of its oneofs.
    fn samples(&self) -> BTreeMap<String, Vec<u8>> {
        let mut samples = BTreeMap::new();
        for (name, message) in &self.messages {
            if message
                .options
                .as_ref()
                .is_some_and(|options| options.map_entry())
            {
                continue;
            }
            samples.insert(name.clone(), self.sample(name, None, MAX_SAMPLE_DEPTH));
            for field in &message.field {
                if field.oneof_index.is_some() && !field.proto3_optional() {
                    let chosen = Some(field.number());
                    let key = format!("{name}/{}", field.name());
                    samples.insert(key, self.sample(name, chosen, MAX_SAMPLE_DEPTH));
                }
            }
        }
        samples
    }
}

fn varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Decodes bytes as one message type and encodes them again.
type RoundTrip = fn(&[u8]) -> Result<Vec<u8>, prost::DecodeError>;

fn round_trip<T: Message + Default>(bytes: &[u8]) -> Result<Vec<u8>, prost::DecodeError> {
    T::decode(bytes).map(|message| message.encode_to_vec())
}

macro_rules! types {
    ($package:ident: $($name:ident)*) => {
        [$((concat!(".roadstead.", stringify!($package), ".v1.", stringify!($name)), round_trip::<$package::$name> as RoundTrip)),*]
    };
}

fn types() -> BTreeMap<&'static str, RoundTrip> {
    let stored = types! { state:
        LogId Vote Node VoterSet Membership StoredMembership Blank Entry RequestId Command CreateCluster
        PreferLeader PauseCollection ForgetBlobs ExpireUntagged Untagged CollectionPause StartMaintenance EndMaintenance MaintenanceRecord DrillRecord DrillAttempt RecordDrillAttempt ScheduleDrills DrillScheduleRecord TakeOver PlaceRegion Place Pulled Pull CollectPulls PullsReported PullCoverageRecord
        Import MigrateProvenance RecordSync SyncedTag DeleteImages DeleteStep ForgetHistory EcrAuth
        Restore TagMove EmptyBin Binned ExpireTags DueTag SetHold NoteTransfer RecordBackup TransferRecord CountUsage BinnedRecord HoldRecord UsageRecord UsageWalkRecord
        PutProvider RemoveProvider SignIn LinkAccount PutWebhook RemoveWebhook NoteDelivery DeliveryAttempt Trouble AnnounceWhole ForgetEvents PutScanner RemoveScanner NoteVerdict ScannerRecord VerdictRecord FindingsRecord Finding
        PutReplicationRule RemoveReplicationRule RequestReplicationRun AssignReplicationRun ReportReplicationRun ReplicationRuleRecord ReplicationSettings ReplicationRun
        ApplyConfiguration ConfigurationStep UpdateAccount ChangeDelegatedPolicy
        RecordFailureDomain FailureDomainsRecord NoteSighting SightingsRecord Sighting
        RecordBucket BucketRecord BucketClaim BlockRegion PutIssuerKeys UpdateInUse InUseRecord
        SetNetworks EncryptSecrets EncryptionRecord
        SetRunningCache RunningCache SetTokenHosts SetAcrLogin ExtendRobot PrefixAdmin SetCiSession ExpectRegion
        AwaitRegion RegionSettings MarkForeign ExpireImages MarkUnlisted RecordPaths Paths PathProbe NodeSetup
        SecretProblem NodeSurvey NodeCounts NodeLogin Strings UpdateRunning Running RunningImage RecordFetch
        FetchFailure RecordRetentionRun RetentionRun ConfirmRetentionRule SetFrozen SetBlock Block SetSigner
        Signer SignerRules
        NoteScan NoteInspection ScanRecord ScanFailure
        Identity ProviderRecord MappedGroup LdapRecord WebhookRecord EventsRecord EventRecord
        RejectEvent ForgetRejections ResolvePendingTags ResolvedTag RejectedEventRecord
        PutUpstream RemoveUpstream CheckedTag PulledManifest NoteAllowance Allowance UpstreamRecord Pin Tick Acknowledged Boot BlobRef Receipt Precondition PutManifest DeleteManifest
        DeleteTag DeleteBlob Hold Lost Listed Gone Back GiveUp Probe Cached SetPolicy UnsetPolicy
        CountCopies Authority PutAccount RemoveAccount SetPassword RotateSecret SetGrant PutGroup
        RemoveGroup SetMember PutSigningKey Used Use PutCa CreateJoinToken UseJoinToken RevokeJoinToken
        RaiseVersion Drain Resume Remove Forget SetRole Release Met Pushed Outcome Done Refused NeedReceipts
        Abandoned Applied ClusterRecord TimeRecord ManifestRecord Absence RepositoryManifestRecord TagRecord
        BlobRecord WantedCopies HolderRecord NodeRecord PlacementRecord RepositoryRecord CopiesWalkRecord
        PolicyRecord AccountRecord SecretRecord GrantRecord CiTrust GroupRecord SigningKeyRecord UsedRecord
        CaRecord JoinTokenRecord RequestsRecord IdentityRecord LinkRecord UploadRecord SnapshotHeader
        StoredWrites StoredWrite ScrubRecord ScrubPass ScrubFinding
    };
    let peer_messages = types! { peer:
        AppendRequest AppendResponse Partial VoteRequest VoteResponse SnapshotPiece SnapshotStart
        SnapshotResponse SnapshotId SnapshotHeldRequest SnapshotHeldResponse TransferLeaderRequest
        TransferLeaderResponse ProposeRequest ProposeResponse NotLeader CommitIndexRequest
        CommitIndexResponse AppliedRequest AppliedResponse NodeStatusRequest NodeStatusResponse StateHashAt CutOffRequest CutOffResponse
        RoundTrip RepairProgress SnapshotProgress EnrollRequest EnrollResponse JoinTokenText HelloRequest
        HelloResponse NodePlace JoinRequest JoinResponse UploadAnswer UploadRefused VouchedRequest VouchedResponse
        BringRequest BlobToBring BringResponse CompareRequest CompareResponse Odd TakeCopiesRequest
        WantedCopy TakeCopiesResponse ReclaimBucketRequest ReclaimBucketResponse MoveBlobsRequest MoveBlobsResponse MovingBlobs ClaimRequest ClaimResponse AskForRequest AskForResponse MountRequest MountResponse ReceiptsRequest ReceiptsResponse
        StatRequest StatResponse PlanCollectionRequest PlanCollectionResponse GarbageCount GarbageThing
        ScannerStatus CollectionRequest CollectionResponse ScrubRequest ScrubResponse ScrubStatus LostBlob
        Traffic JobStatus StoreStatus StoreOperationStatus Health StorageHealth PeerRoute
        SimulateFaultRequest SimulateFaultResponse BrokenLink SlowLink Savings Rival CertificateStatus
        FullStatusRequest FullStatusResponse StatusExtras Rollout Condition ServiceReport Expiry Halt Serving
        DeclaredMembership VolumeFault ReachedAddress UnexplainedErrors TestConnectionsRequest
        TestConnectionsResponse PeerTest AddressObservation Standing IntroductionRequest JoinCandidate
        IntroductionResponse JoinAdmission AuditLogRequest AuditScope AuditLogResponse AuditEvent
        PullRecordsRequest PullRecordsResponse PullRow Puller PullTally RemovedNode PushActivityRequest
        PushActivityResponse VolumeUseRequest VolumeUseResponse UploadUse UploadOwner
        PlanEarlyCollectionRequest PlanEarlyCollectionResponse StartEarlyCollectionRequest
        FirstFill EndFirstFillRequest EndFirstFillResponse
        ArbiterStatus VerifyArbiterRequest VerifyArbiterResponse
        StartEarlyCollectionResponse
    };
    stored.into_iter().chain(peer_messages).collect()
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("cluster-tests/formats")
        .join(name)
}

fn lines(name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(file(name)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn is_blessing() -> bool {
    std::env::var_os("ROADSTEAD_BLESS").is_some()
}

#[test]
fn existing_fields_are_never_removed_or_changed() {
    let current = Schema::read().fields();
    let mut recorded = lines("fields.txt");
    let removed: Vec<&String> = recorded
        .iter()
        .filter(|line| !current.contains(*line))
        .collect();
    assert!(
        removed.is_empty(),
        "fields of earlier releases were removed or changed: {removed:#?}"
    );
    let new: Vec<String> = current
        .iter()
        .filter(|line| !recorded.contains(line))
        .cloned()
        .collect();
    if is_blessing() && !new.is_empty() {
        recorded.extend(new);
        std::fs::write(file("fields.txt"), recorded.join("\n") + "\n").unwrap();
        return;
    }
    assert!(
        new.is_empty(),
        "run with ROADSTEAD_BLESS=1 to record the new fields: {new:#?}"
    );
}

#[test]
fn golden_encodings_round_trip() {
    let types = types();
    let mut recorded = lines("golden.txt");
    let mut covered = BTreeSet::new();
    for line in &recorded {
        let (name, hex) = line.split_once(' ').unwrap();
        let type_name = name.split('/').next().unwrap();
        let bytes = hex::decode(hex).unwrap();
        let read = types[type_name](&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(hex::encode(read), hex, "{name} no longer round-trips");
        covered.insert(name.to_owned());
    }
    let samples = Schema::read().samples();
    for name in samples.keys() {
        let type_name = name.split('/').next().unwrap();
        assert!(
            types.contains_key(type_name),
            "{type_name} is missing in the list of types above"
        );
    }
    let new: Vec<&String> = samples
        .keys()
        .filter(|name| !covered.contains(*name))
        .collect();
    if is_blessing() && !new.is_empty() {
        recorded.extend(
            new.iter()
                .map(|name| format!("{name} {}", hex::encode(&samples[*name]))),
        );
        std::fs::write(file("golden.txt"), recorded.join("\n") + "\n").unwrap();
        return;
    }
    assert!(
        new.is_empty(),
        "run with ROADSTEAD_BLESS=1 to record the new samples: {new:?}"
    );
}
