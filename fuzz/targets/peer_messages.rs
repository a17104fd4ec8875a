//! Fuzzes peer protocol messages. The first byte selects the message type, and the rest is its
//! encoding. Decoded messages must round-trip, also through the conversions to openraft's types.

#![cfg_attr(fuzzing, no_main)]

use prost::Message;
use roadstead::consensus::fuzzing::applied_from_pb;
use roadstead::consensus::fuzzing::applied_to_pb;
use roadstead::consensus::fuzzing::entry_from_pb;
use roadstead::consensus::fuzzing::entry_to_pb;
use roadstead::consensus::fuzzing::is_append_answer;
use roadstead::consensus::fuzzing::log_id_from_pb;
use roadstead::consensus::fuzzing::log_id_to_pb;
use roadstead::consensus::fuzzing::node_from_pb;
use roadstead::consensus::fuzzing::node_to_pb;
use roadstead::consensus::fuzzing::required_vote;
use roadstead::consensus::fuzzing::snapshot_name;
use roadstead::consensus::fuzzing::vote_to_pb;
use roadstead::model::oci::Digest;
use roadstead::model::oci::RepositoryName;
use roadstead::model::proto::peer::v1 as pb;
use roadstead::model::proto::peer::v1::append_response::Result as Answer;
use roadstead::model::proto::state::v1 as state;
use roadstead::net::certs::JoinToken;
use roadstead::registry::Error;
use roadstead::registry::answer;
use roadstead::registry::fuzzing::answered;
use std::fmt::Debug;

/// Decodes a message and asserts that it round-trips.
fn decode<T: Message + Default + PartialEq + Debug>(bytes: &[u8]) -> Option<T> {
    let message = T::decode(bytes).ok()?;
    let encoded = message.encode_to_vec();
    assert_eq!(encoded.len(), message.encoded_len());
    assert_eq!(T::decode(encoded.as_slice()).as_ref(), Ok(&message));
    Some(message)
}

fn vote(vote: Option<&state::Vote>) {
    if let Ok(converted) = required_vote(vote) {
        assert_eq!(Some(&vote_to_pb(&converted)), vote);
    }
}

fn log_id(id: Option<&state::LogId>) {
    assert_eq!(id.map(|id| log_id_to_pb(&log_id_from_pb(id))).as_ref(), id);
}

/// Asserts that an entry is stable across conversions to and from openraft's type.
fn entry(entry: state::Entry) {
    if let Ok(converted) = entry_from_pb(entry) {
        let written = entry_to_pb(&converted);
        let round_tripped = entry_from_pb(written.clone()).expect("round trip");
        assert_eq!(entry_to_pb(&round_tripped), written);
    }
}

fn applied(applied: &state::Applied) {
    if let Ok((last, membership)) = applied_from_pb(applied) {
        let written = applied_to_pb(last.as_ref(), &membership);
        let (last, membership) = applied_from_pb(&written).expect("round trip");
        assert_eq!(applied_to_pb(last.as_ref(), &membership), written);
    }
    let name = snapshot_name(applied);
    assert!(name.len() == 41 && name.bytes().all(|b| b.is_ascii_digit() || b == b'-'));
}

fn node(node: &state::Node) {
    if let Ok(converted) = node_from_pb(node) {
        let round_tripped = node_from_pb(&node_to_pb(&converted)).expect("round trip");
        assert_eq!(round_tripped, converted);
    }
}

fn only_decode<T: Message + Default + PartialEq + Debug>(bytes: &[u8]) {
    decode::<T>(bytes);
}

/// Asserts that a join token round-trips through its text form.
fn join_token(bytes: &[u8]) {
    only_decode::<pb::JoinTokenText>(bytes);
    if let Some(token) = std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse::<JoinToken>().ok())
    {
        let round_tripped: JoinToken = token.expose().parse().expect("round trip");
        assert_eq!(round_tripped.expose(), token.expose());
    }
}

/// One check for each message type.
const MESSAGES: &[fn(&[u8])] = &[
    |bytes| {
        let Some(append) = decode::<pb::AppendRequest>(bytes) else {
            return;
        };
        vote(append.vote.as_ref());
        log_id(append.previous.as_ref());
        log_id(append.committed.as_ref());
        append.entries.into_iter().for_each(entry);
    },
    |bytes| {
        let Some(response) = decode::<pb::AppendResponse>(bytes) else {
            return;
        };
        for previous in [None, Some(state::LogId::default())] {
            let is_valid = match response.result {
                Some(Answer::Success(_) | Answer::HigherVote(_)) => true,
                Some(Answer::Partial(partial)) => partial.matching == previous,
                Some(Answer::Conflict(_)) => previous.is_some(),
                None => false,
            };
            assert_eq!(is_append_answer(response, previous), is_valid);
        }
    },
    only_decode::<pb::Partial>,
    only_decode::<pb::EnrollRequest>,
    only_decode::<pb::EnrollResponse>,
    join_token,
    |bytes| {
        let Some(request) = decode::<pb::VoteRequest>(bytes) else {
            return;
        };
        vote(request.vote.as_ref());
        log_id(request.last_log.as_ref());
    },
    only_decode::<pb::VoteResponse>,
    |bytes| {
        use pb::snapshot_piece::Piece;
        if let Some(Piece::Start(start)) =
            decode::<pb::SnapshotPiece>(bytes).and_then(|piece| piece.piece)
        {
            vote(start.vote.as_ref());
            applied(&start.applied.unwrap_or_default());
        }
    },
    only_decode::<pb::SnapshotStart>,
    only_decode::<pb::SnapshotResponse>,
    |bytes| {
        let Some(transfer) = decode::<pb::TransferLeaderRequest>(bytes) else {
            return;
        };
        vote(transfer.from.as_ref());
        log_id(transfer.last_log.as_ref());
    },
    only_decode::<pb::TransferLeaderResponse>,
    only_decode::<pb::ProposeRequest>,
    only_decode::<pb::ProposeResponse>,
    only_decode::<pb::NotLeader>,
    only_decode::<pb::CommitIndexRequest>,
    only_decode::<pb::RoundTrip>,
    only_decode::<pb::CommitIndexResponse>,
    only_decode::<pb::AppliedRequest>,
    only_decode::<pb::AppliedResponse>,
    only_decode::<pb::NodeStatusRequest>,
    only_decode::<pb::NodeStatusResponse>,
    only_decode::<pb::StoreStatus>,
    only_decode::<pb::StoreOperationStatus>,
    only_decode::<pb::JobStatus>,
    only_decode::<pb::HelloRequest>,
    only_decode::<pb::HelloResponse>,
    only_decode::<pb::NodePlace>,
    |bytes| {
        let Some(join) = decode::<pb::JoinRequest>(bytes) else {
            return;
        };
        join.info.as_ref().into_iter().for_each(node);
    },
    only_decode::<pb::JoinResponse>,
    |bytes| {
        let Some(response) = decode::<pb::UploadAnswer>(bytes) else {
            return;
        };
        // The response from the node that owns an upload is relayed unchanged.
        match answered(response.clone()) {
            Err(Error::Internal(_)) => assert!(response.result.is_none()),
            result => {
                let length = result.as_ref().ok().copied();
                let round_tripped = answered(answer(result).expect("the result came from a peer"));
                assert_eq!(round_tripped.ok(), length);
            }
        }
    },
    only_decode::<pb::UploadRefused>,
    |bytes| {
        let Some(mount) = decode::<pb::MountRequest>(bytes) else {
            return;
        };
        if let Ok(name) = mount.repository.parse::<RepositoryName>() {
            assert_eq!(name.as_str(), mount.repository);
        }
    },
    only_decode::<pb::MountResponse>,
    only_decode::<pb::VouchedRequest>,
    only_decode::<pb::VouchedResponse>,
    |bytes| {
        let Some(request) = decode::<pb::ReceiptsRequest>(bytes) else {
            return;
        };
        for text in request.digests {
            assert!(text.parse::<Digest>().is_err() || text.len() > 64);
        }
    },
    only_decode::<pb::ReceiptsResponse>,
    only_decode::<pb::StatRequest>,
    only_decode::<pb::StatResponse>,
    |bytes| {
        if let Some(request) = decode::<pb::SnapshotHeldRequest>(bytes) {
            applied(&request.applied.unwrap_or_default());
        }
    },
    only_decode::<pb::SnapshotHeldResponse>,
    only_decode::<pb::SnapshotId>,
    only_decode::<pb::SnapshotProgress>,
    only_decode::<pb::RepairProgress>,
    only_decode::<pb::RoundTrip>,
    only_decode::<pb::WantedCopy>,
    only_decode::<pb::BringRequest>,
    only_decode::<pb::BringResponse>,
    only_decode::<pb::CompareRequest>,
    only_decode::<pb::CompareResponse>,
    only_decode::<pb::BlobToBring>,
    only_decode::<pb::Odd>,
    |bytes| {
        let Some(request) = decode::<pb::TakeCopiesRequest>(bytes) else {
            return;
        };
        for blob in request.blobs {
            assert!(blob.digest.parse::<Digest>().is_err() || blob.digest.len() > 64);
        }
    },
    only_decode::<pb::TakeCopiesResponse>,
    only_decode::<pb::MoveBlobsRequest>,
    only_decode::<pb::ClaimRequest>,
    only_decode::<pb::ClaimResponse>,
    only_decode::<pb::AskForRequest>,
    only_decode::<pb::AskForResponse>,
    only_decode::<pb::MoveBlobsResponse>,
    only_decode::<pb::MovingBlobs>,
    only_decode::<pb::ReclaimBucketRequest>,
    only_decode::<pb::ReclaimBucketResponse>,
    only_decode::<pb::PlanCollectionRequest>,
    only_decode::<pb::PlanCollectionResponse>,
    only_decode::<pb::GarbageCount>,
    only_decode::<pb::GarbageThing>,
    only_decode::<pb::CollectionRequest>,
    only_decode::<pb::CollectionResponse>,
    only_decode::<pb::ScrubRequest>,
    only_decode::<pb::ScrubResponse>,
    only_decode::<pb::ScrubStatus>,
    only_decode::<pb::LostBlob>,
    only_decode::<pb::StateHashAt>,
    only_decode::<pb::CutOffRequest>,
    only_decode::<pb::CutOffResponse>,
    only_decode::<pb::Traffic>,
    only_decode::<pb::Savings>,
    only_decode::<pb::Rival>,
    only_decode::<pb::CertificateStatus>,
    only_decode::<pb::ScannerStatus>,
    only_decode::<pb::SimulateFaultRequest>,
    only_decode::<pb::SimulateFaultResponse>,
    only_decode::<pb::BrokenLink>,
    only_decode::<pb::SlowLink>,
    only_decode::<pb::Health>,
    only_decode::<pb::StorageHealth>,
    only_decode::<pb::PeerRoute>,
    only_decode::<pb::FullStatusRequest>,
    only_decode::<pb::FullStatusResponse>,
    only_decode::<pb::StatusExtras>,
    only_decode::<pb::Rollout>,
    only_decode::<pb::Condition>,
    only_decode::<pb::ServiceReport>,
    only_decode::<pb::Expiry>,
    only_decode::<pb::Halt>,
    only_decode::<pb::Serving>,
    only_decode::<pb::DeclaredMembership>,
    only_decode::<pb::VolumeFault>,
    only_decode::<pb::ReachedAddress>,
    only_decode::<pb::UnexplainedErrors>,
    only_decode::<pb::TestConnectionsRequest>,
    only_decode::<pb::TestConnectionsResponse>,
    only_decode::<pb::PeerTest>,
    only_decode::<pb::AddressObservation>,
    only_decode::<pb::Standing>,
    only_decode::<pb::IntroductionRequest>,
    only_decode::<pb::JoinCandidate>,
    only_decode::<pb::IntroductionResponse>,
    only_decode::<pb::JoinAdmission>,
    only_decode::<pb::AuditLogRequest>,
    only_decode::<pb::AuditScope>,
    only_decode::<pb::AuditLogResponse>,
    only_decode::<pb::AuditEvent>,
    only_decode::<pb::PullRecordsRequest>,
    only_decode::<pb::PullRecordsResponse>,
    only_decode::<pb::PullRow>,
    only_decode::<pb::Puller>,
    only_decode::<pb::PullTally>,
    only_decode::<pb::RemovedNode>,
    only_decode::<pb::PushActivityRequest>,
    only_decode::<pb::PushActivityResponse>,
    only_decode::<pb::VolumeUseRequest>,
    only_decode::<pb::VolumeUseResponse>,
    only_decode::<pb::UploadUse>,
    only_decode::<pb::UploadOwner>,
    only_decode::<pb::PlanEarlyCollectionRequest>,
    only_decode::<pb::PlanEarlyCollectionResponse>,
    only_decode::<pb::StartEarlyCollectionRequest>,
    only_decode::<pb::StartEarlyCollectionResponse>,
    only_decode::<pb::FirstFill>,
    only_decode::<pb::EndFirstFillRequest>,
    only_decode::<pb::EndFirstFillResponse>,
    only_decode::<pb::VerifyArbiterRequest>,
    only_decode::<pb::VerifyArbiterResponse>,
    only_decode::<pb::ArbiterStatus>,
];

pub fn run(bytes: &[u8]) {
    if let Some((kind, bytes)) = bytes.split_first() {
        MESSAGES[usize::from(*kind) % MESSAGES.len()](bytes);
    }
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
