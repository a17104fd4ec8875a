//! Converts the model's types to and from the messages in `proto/peer.proto`.

use crate::model::addresses::Observation;
use crate::model::conditions::{Audience, Condition, Severity};
use crate::model::expiry::{Expiry, ExpiryKind};
use crate::model::halt::Halt;
use crate::model::lineage::{Kinship, Standing};
use crate::model::proto::peer::v1 as pb;
use crate::model::pulls::{NodePulls, PullQuery, Puller, Tally};
use crate::model::rollout::{Phase, Rollout};
use crate::model::service::{
    Availability, Declared, Requests, Service, ServiceReport, UnexplainedErrors, VolumeFault,
};
use crate::model::space::{EarlyCount, EarlyPlan, UploadOwner, UploadUse, VolumeUse};
use crate::model::wire::{Wire, same_fields};

/// Implements [`Wire`] for an enum and a protobuf enum that have the same variants. A value that
/// only a later release knows is read as the variant after `else`.
macro_rules! same_variants {
    ($model:ty, $message:path: $($variant:ident),+; else $fallback:ident) => {
        impl $crate::model::wire::Wire<i32> for $model {
            fn to_wire(self) -> i32 {
                type Message = $message;
                match self {
                    $(Self::$variant => Message::$variant.into()),+
                }
            }

            fn from_wire(number: i32) -> Self {
                type Message = $message;
                match Message::try_from(number).unwrap_or_default() {
                    $(Message::$variant => Self::$variant,)+
                    Message::Unspecified => Self::$fallback,
                }
            }
        }
    };
}
pub(crate) use same_variants;

same_variants!(Phase, pb::RolloutPhase: Verifying, Accepted, Failed; else Verifying);
same_fields!(Rollout, pb::Rollout: region, revision, phase, regressions, not_tested, is_slow, since);

same_variants!(Severity, pb::Severity: Failure, Warning, Notice; else Warning);
same_variants!(Audience, pb::Audience: Everyone, Admins; else Admins);
same_variants!(Availability, pb::Availability: Yes, Degraded, No; else Degraded);

/// The message omits `nodes`, because a reported condition concerns its sender.
impl Wire<pb::Condition> for Condition {
    fn to_wire(self) -> pb::Condition {
        pb::Condition {
            code: self.code,
            severity: self.severity.to_wire(),
            subject: self.subject,
            message: self.message,
            next_step: self.next_step,
            pulls: self.pulls.to_wire(),
            pushes: self.pushes.to_wire(),
            cause: self.cause,
            audience: self.audience.to_wire(),
        }
    }

    fn from_wire(message: pb::Condition) -> Self {
        Condition {
            code: message.code,
            severity: Wire::from_wire(message.severity),
            subject: message.subject,
            message: message.message,
            next_step: message.next_step,
            pulls: Wire::from_wire(message.pulls),
            pushes: Wire::from_wire(message.pushes),
            cause: message.cause,
            audience: Wire::from_wire(message.audience),
            nodes: None,
        }
    }
}

same_fields!(ServiceReport, pb::ServiceReport:
    expiries, logins_need_quorum, halt, has_lease, serves_pulls, is_stuck, unconnectable,
    is_repair_routine, verdict, declared, blob_volume_fault, metadata_volume_fault,
    reached_addresses, is_exempt_from_address_checks, unexplained_errors, witness_urls,
    complete_as_of_ms, tracks_replicas_since_ms,
);
same_variants!(ExpiryKind, pb::ExpiryKind: Account, Secret, Grant, Certificate, Authority, Exception; else Secret);
same_fields!(Expiry, pb::Expiry: kind, subject, expires_at_ms, remedy, is_personal);
same_fields!(Halt, pb::Halt: index, kind, cause);
same_fields!(Service, pb::Serving: pulls, pushes, causes, pull_causes);
same_fields!(Declared, pb::DeclaredMembership: role, regions);
same_fields!(VolumeFault, pb::VolumeFault: directory, error);
same_variants!(Requests, pb::RequestKind: Pulls, Pushes; else Pushes);
same_fields!(UnexplainedErrors, pb::UnexplainedErrors: requests, affects_most, last_cause);
same_fields!(Observation, pb::AddressObservation: region, has_worked, failures, problem);

impl Wire<pb::ReachedAddress> for Option<String> {
    fn to_wire(self) -> pb::ReachedAddress {
        pb::ReachedAddress { error: self }
    }

    fn from_wire(message: pb::ReachedAddress) -> Self {
        message.error
    }
}

same_variants!(Kinship, pb::Kinship: Foreign, Related, Removed; else Foreign);
same_fields!(Standing, pb::Standing:
    node, address, cluster_id, lineage, reinstated, has_quorum, is_new_restore, members,
    restored_at_ms,
);

same_fields!(PullQuery, pb::PullRecordsRequest: repository, digests, since_ms, totals);
same_fields!(Puller, pb::Puller: day_ms, repository, digest, account, subject);
same_fields!(Tally, pb::PullTally: count, checks, last_at_ms, last_address);

impl Wire<pb::PullRow> for (Puller, Tally) {
    fn to_wire(self) -> pb::PullRow {
        pb::PullRow {
            puller: self.0.to_wire(),
            tally: self.1.to_wire(),
        }
    }

    fn from_wire(row: pb::PullRow) -> Self {
        (Wire::from_wire(row.puller), Wire::from_wire(row.tally))
    }
}

impl Wire<pb::RemovedNode> for (String, u64) {
    fn to_wire(self) -> pb::RemovedNode {
        pb::RemovedNode {
            region: self.0,
            noticed_at_ms: self.1,
        }
    }

    fn from_wire(node: pb::RemovedNode) -> Self {
        (node.region, node.noticed_at_ms)
    }
}

impl Wire<pb::PullRecordsResponse> for NodePulls {
    fn to_wire(self) -> pb::PullRecordsResponse {
        pb::PullRecordsResponse {
            rows: self.rows.to_wire(),
            refused: self.refused.unwrap_or_default().to_wire(),
            removed: self.removed.to_wire(),
            gaps: self.gaps,
        }
    }

    fn from_wire(message: pb::PullRecordsResponse) -> Self {
        NodePulls {
            rows: Wire::from_wire(message.rows),
            refused: Some(Wire::from_wire(message.refused)),
            removed: Wire::from_wire(message.removed),
            gaps: message.gaps,
        }
    }
}

same_fields!(VolumeUse, pb::VolumeUseResponse: total, blobs, incoming, quarantine, other, reserved, free, uploads);
same_fields!(UploadUse, pb::UploadUse: owner, count, bytes);
same_fields!(UploadOwner, pb::UploadOwner: repository, account);
same_fields!(EarlyPlan, pb::PlanEarlyCollectionResponse: obstacle, counts);
same_fields!(EarlyCount, pb::GarbageCount: stays, blobs, bytes);

#[cfg(test)]
mod tests {
    use prost::Message;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::net::peers::reports::StatusExtras;

    /// Asserts that `json`, which is what release 0.8.0 sends, is still read and written as `T`, and
    /// that the message `M` carries all of it.
    fn assert_round_trip<T, M>(json: Value)
    where
        T: Wire<M> + Serialize + DeserializeOwned,
        M: Message + Default,
    {
        let value: T = serde_json::from_str(&json.to_string()).unwrap();
        let bytes = value.to_wire().encode_to_vec();
        let received = T::from_wire(M::decode(bytes.as_slice()).unwrap());
        assert_eq!(serde_json::to_value(received).unwrap(), json);
    }

    #[test]
    fn status_extras_survive_both_encodings() {
        let fault = json!({"directory": "/data", "error": "read-only"});
        let service = json!({
            "expiries": [{"kind": "certificate", "subject": "peer", "expires_at_ms": 1, "remedy": "renew", "is_personal": true}],
            "logins_need_quorum": true,
            "halt": {"index": 2, "kind": "Tick", "cause": "panic"},
            "has_lease": true, "serves_pulls": true, "is_stuck": true,
            "unconnectable": [u64::MAX], "is_repair_routine": true,
            "verdict": {"pulls": "degraded", "pushes": "no", "causes": ["b", "a"], "pull_causes": ["a"]},
            "declared": {"role": "witness", "regions": ["r1", "r2"]},
            "blob_volume_fault": fault, "metadata_volume_fault": null,
            "reached_addresses": {"0": null, "7": "refused"},
            "is_exempt_from_address_checks": true,
            "unexplained_errors": [{"requests": "pulls", "affects_most": true, "last_cause": "EIO"}],
            "witness_urls": ["https://r3"],
        });
        assert_round_trip::<StatusExtras, pb::StatusExtras>(json!({
            "store": "s3://a",
            "rollout": {"region": "r1", "revision": "a-b", "phase": "failed", "regressions": ["x"], "not_tested": ["y"], "is_slow": true, "since": 3},
            "service": service,
            "conditions": [{
                "code": "DiskLow", "severity": "notice", "subject": "region r1", "message": "m", "next_step": "n",
                "pulls": "yes", "pushes": "degraded", "cause": "disk", "audience": "everyone",
            }],
        }));
        assert_round_trip::<StatusExtras, pb::StatusExtras>(json!(StatusExtras::default()));
    }

    #[test]
    fn pull_records_survive_both_encodings() {
        assert_round_trip::<PullQuery, pb::PullRecordsRequest>(
            json!({"repository": "a/b", "digests": ["sha256:1"], "since_ms": 5, "totals": true}),
        );
        let row = |subject: &str, address: Option<&str>| {
            json!([
                {"day_ms": 1, "repository": "a/b", "digest": "sha256:1", "account": "ci", "subject": subject},
                {"count": 2, "checks": 3, "last_at_ms": 4, "last_address": address},
            ])
        };
        assert_round_trip::<NodePulls, pb::PullRecordsResponse>(json!({
            "refused": [row("pod\0unsigned", None)],
            "removed": {"9": ["r3", 6]},
            "rows": [row("", Some("::1"))],
            "gaps": ["restarted"],
        }));
    }

    #[test]
    fn volume_use_and_plans_survive_both_encodings() {
        assert_round_trip::<VolumeUse, pb::VolumeUseResponse>(json!({
            "total": 1, "blobs": 2, "incoming": 3, "quarantine": 4, "other": 5, "reserved": 6, "free": 7,
            "uploads": [{"repository": "a/b", "account": "ci", "count": 8, "bytes": 9}],
        }));
        assert_round_trip::<EarlyPlan, pb::PlanEarlyCollectionResponse>(
            json!({"obstacle": "paused", "counts": [["pinned", 2, 30]]}),
        );
    }

    #[test]
    fn standing_survives_both_encodings() {
        assert_round_trip::<Standing, pb::Standing>(json!({
            "node": u64::MAX, "address": "r1:7000", "cluster_id": "c", "lineage": "l", "reinstated": 1,
            "has_quorum": true, "is_new_restore": true, "members": 3, "restored_at_ms": 4,
        }));
    }

    #[test]
    fn condition_for_an_unknown_audience_is_shown_only_to_administrators() {
        let condition = Condition::from_wire(pb::Condition {
            audience: 99,
            ..pb::Condition::default()
        });
        assert_eq!(condition.audience, Audience::Admins);
    }
}
