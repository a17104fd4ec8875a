//! Generates log commands for the `apply` fuzz target.
//!
//! Values come from small sets, including invalid ones, so that commands affect the same records.

#[path = "accounts.rs"]
mod accounts;
#[path = "others.rs"]
mod others;

use super::LINEAGE;
use arbitrary::Result;
use arbitrary::Unstructured;
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use prost::bytes::Bytes;
use roadstead::model::oci::Algorithm;
use roadstead::model::oci::Digest;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use std::collections::BTreeSet;

fn digest(n: u8) -> Digest {
    Digest::of(Algorithm::Sha256, &[n])
}

fn name(u: &mut Unstructured) -> Result<String> {
    u.choose(&["a", "a/b", "b", "BAD"])
        .map(|name| (*name).to_owned())
}

/// Generates up to three items.
pub fn short_list<T>(
    u: &mut Unstructured,
    mut item: impl FnMut(&mut Unstructured) -> Result<T>,
) -> Result<Vec<T>> {
    (0..u.int_in_range(0..=3)?).map(|_| item(u)).collect()
}

fn tag(u: &mut Unstructured) -> Result<String> {
    u.choose(&["v1", "v2", "latest", "-bad"])
        .map(|tag| (*tag).to_owned())
}

fn blob(u: &mut Unstructured) -> Result<String> {
    Ok(digest(u.int_in_range(0..=5)?).to_string())
}

fn manifest(u: &mut Unstructured) -> Result<u8> {
    u.int_in_range(100..=103)
}

pub fn node(u: &mut Unstructured) -> Result<u64> {
    u.int_in_range(1..=4)
}

fn receipt(u: &mut Unstructured, blob: u8) -> Result<pb::Receipt> {
    Ok(pb::Receipt {
        digest: digest(blob).to_string(),
        size: u64::from(blob),
        node: node(u)?,
        boot: u.int_in_range(1..=2)?,
        expires_at_ms: *u.choose(&[1_000_000, 0, u64::MAX])?,
        lineage: u
            .choose(&[LINEAGE, LINEAGE, LINEAGE, "another"])?
            .to_string(),
        took_over_ms: u.int_in_range(0..=1)?,
    })
}

fn precondition(u: &mut Unstructured) -> Result<pb::Precondition> {
    let entity_tag = |u: &mut Unstructured| {
        Ok(if u.arbitrary::<bool>()? {
            "*".to_owned()
        } else {
            digest(manifest(u)?).to_string()
        })
    };
    Ok(pb::Precondition {
        if_match: short_list(u, entity_tag)?,
        if_none_match: short_list(u, entity_tag)?,
    })
}

/// Generates a push. A digest determines its content, so each manifest has fixed blobs.
fn put(u: &mut Unstructured) -> Result<pb::PutManifest> {
    let m = manifest(u)?;
    let blobs: BTreeSet<u8> = [m - 99, (m - 98) % 4 + 1].into();
    let (mut receipts, mut absent) = (Vec::new(), Vec::new());
    for blob in &blobs {
        if u.ratio(1, 4)? {
            absent.push(digest(*blob).to_string());
        } else if u.ratio(3, 4)? {
            receipts.extend([1, 2].map(|node| pb::Receipt {
                digest: digest(*blob).to_string(),
                size: u64::from(*blob),
                node,
                boot: 1,
                expires_at_ms: u64::MAX,
                lineage: LINEAGE.into(),
                took_over_ms: 0,
            }));
        } else {
            receipts.push(receipt(u, *blob)?);
        }
    }
    let blob_ref = |n: &u8| pb::BlobRef {
        digest: digest(*n).to_string(),
        size: u64::from(*n),
    };
    Ok(pb::PutManifest {
        repository: name(u)?,
        digest: digest(m).to_string(),
        media_type: "type".into(),
        bytes: Bytes::copy_from_slice(&[m]),
        tags: short_list(u, tag)?,
        blobs: blobs.iter().map(blob_ref).collect(),
        children: match m {
            103 => vec![digest(100).to_string(), digest(102).to_string()],
            102 => vec![digest(101).to_string()],
            _ => Vec::new(),
        },
        subject: if m == 103 {
            digest(100).to_string()
        } else {
            String::new()
        },
        receipts,
        absent,
        again: u.ratio(1, 8)?,
        unmet: u.ratio(1, 4)?,
        // Takes no input, so that the corpus keeps its meaning.
        retag: m % 2 == 1,
        import: u.ratio(1, 8)?.then(pb::Import::default),
        internal: m == 103 && u.ratio(1, 4)?,
        precondition: if u.ratio(1, 4)? {
            Some(precondition(u)?)
        } else {
            None
        },
        ..Default::default()
    })
}

fn policy(u: &mut Unstructured) -> Result<pb::PolicyRecord> {
    Ok(pb::PolicyRecord {
        ack: u.choose(&[None, Some(1), Some(3), Some(9)])?.to_owned(),
        copies: u.choose(&[None, Some(1), Some(7), Some(0)])?.to_owned(),
        sparse: u.arbitrary()?,
        immutable: u
            .choose(&[
                None,
                Some("true"),
                Some("false"),
                Some("v*"),
                Some("?1,l*"),
                Some("["),
            ])?
            .map(str::to_owned),
        public: u.arbitrary()?,
        regions: u
            .choose(&[&[] as &[&str], &["r1", "r2"], &["r2"], &["*"], &["r9"]])?
            .iter()
            .map(|name| (*name).to_owned())
            .collect(),
        accept_unmet: u.arbitrary()?,
        linearizable: u.arbitrary()?,
        untagged_days: *u.choose(&[None, Some(0), Some(1), Some(2)])?,
        min_age_hours: *u.choose(&[None, Some(0), Some(72), Some(u32::MAX)])?,
        signers: u
            .choose(&[&[] as &[&str], &["anyone"], &["key"]])?
            .iter()
            .map(|key| (*key).to_owned())
            .collect(),
        keep: u
            .choose(&[
                None,
                Some("all"),
                Some("v*"),
                Some("*:newest"),
                Some("*:newest=1"),
            ])?
            .map(str::to_owned),
        bin_days: *u.choose(&[None, Some(0), Some(1), Some(u32::MAX)])?,
        quota_bytes: *u.choose(&[None, None, Some(0), Some(9)])?,
        quota_tags: *u.choose(&[None, None, Some(1), Some(u64::MAX)])?,
        scanners: u
            .choose(&[None, Some("none"), Some(" ")])?
            .map(str::to_owned),
        findings: if u.arbitrary()? {
            Some(u.choose(&["high", "warn:low", "bad"])?.to_string())
        } else {
            None
        },
        excepted: None,
        unsigned: None,
        delegate: u
            .choose(&[None, Some("none"), Some("retention"), Some("bad")])?
            .map(str::to_owned),
    })
}

/// Generates a command of any kind.
pub fn body(u: &mut Unstructured) -> Result<Body> {
    if u.ratio(1, 4)? {
        return accounts::body(u);
    }
    Ok(match u.int_in_range(0..=56)? {
        0 => Body::DeleteManifest(pb::DeleteManifest {
            repository: name(u)?,
            digest: digest(manifest(u)?).to_string(),
            precondition: if u.ratio(1, 4)? {
                Some(precondition(u)?)
            } else {
                None
            },
            ..Default::default()
        }),
        1 => Body::DeleteTag(pb::DeleteTag {
            repository: name(u)?,
            tag: tag(u)?,
            precondition: if u.ratio(1, 4)? {
                Some(precondition(u)?)
            } else {
                None
            },
            ..Default::default()
        }),
        2 => Body::DeleteBlob(pb::DeleteBlob {
            repository: name(u)?,
            digest: blob(u)?,
            ..Default::default()
        }),
        3 => {
            let receipts = short_list(u, |u| u.int_in_range(0..=5).and_then(|n| receipt(u, n)))?;
            Body::Hold(pb::Hold { receipts })
        }
        4 => Body::Lost(pb::Lost {
            digests: short_list(u, blob)?,
        }),
        5 => Body::Cached(pb::Cached {
            digests: short_list(u, blob)?,
        }),
        6 => Body::Gone(pb::Gone { node: node(u)? }),
        7 => Body::Back(pb::Back { node: node(u)? }),
        8 => {
            let acknowledged = short_list(u, |u| {
                Ok(pb::Acknowledged {
                    node: node(u)?,
                    index: u.arbitrary()?,
                })
            })?;
            Body::Tick(pb::Tick {
                term: u.int_in_range(0..=3)?,
                elapsed_ms: u.arbitrary()?,
                acknowledged,
            })
        }
        9 => Body::Listed(pb::Listed {}),
        10 => Body::Boot(pb::Boot {
            version: "v".into(),
            last_log: u.arbitrary()?,
        }),
        11 if u.ratio(1, 4)? => Body::ChangeDelegatedPolicy(pb::ChangeDelegatedPolicy {
            prefix: prefix(u)?,
            set: Some(pb::PolicyRecord {
                keep: policy(u)?.keep,
                ..Default::default()
            }),
            unset: short_list(u, |u| Ok(u.choose(&["untagged", "bin"])?.to_string()))?,
            authority: Some(pb::Authority {
                patterns: vec![format!("{}/*", prefix(u)?)],
                ..Default::default()
            }),
        }),
        11 => Body::SetPolicy(pb::SetPolicy {
            prefix: prefix(u)?,
            set: Some(policy(u)?),
        }),
        12 => {
            let key = |u: &mut Unstructured| {
                u.choose(&["ack", "copies", "sparse", "immutable", "regions", "bad"])
                    .map(|k| (*k).to_owned())
            };
            Body::UnsetPolicy(pb::UnsetPolicy {
                prefix: prefix(u)?,
                keys: short_list(u, key)?,
            })
        }
        13 => Body::CreateCluster(pb::CreateCluster::default()),
        14 => Body::GiveUp(pb::GiveUp {}),
        15 => Body::Probe(pb::Probe {}),
        16 => Body::CountCopies(pb::CountCopies { prefix: prefix(u)? }),
        17 => Body::PutCa(pb::PutCa {
            certificate: vec![u.int_in_range(0..=2)?].into(),
            key: "k".into(),
        }),
        18 => Body::CreateJoinToken(pb::CreateJoinToken {
            id: name(u)?,
            region: name(u)?,
            secret_hash: vec![0; u.int_in_range(31..=32)?].into(),
            expires_at_ms: u.arbitrary()?,
            now_ms: u.arbitrary()?,
            ..Default::default()
        }),
        19 => Body::UseJoinToken(pb::UseJoinToken {
            id: name(u)?,
            secret_hash: vec![0; u.int_in_range(31..=32)?].into(),
            key_hash: vec![u.int_in_range(0..=2)?].into(),
            node: node(u)?,
            region: name(u)?,
            now_ms: u.arbitrary()?,
        }),
        20 => Body::RevokeJoinToken(pb::RevokeJoinToken { id: name(u)? }),
        21 => Body::RaiseVersion(pb::RaiseVersion {
            to: u.int_in_range(0..=6)?,
        }),
        22 => Body::Drain(pb::Drain {
            node: node(u)?,
            grace_ms: u.arbitrary()?,
        }),
        23 => Body::Resume(pb::Resume { node: node(u)? }),
        24 => Body::Remove(pb::Remove {
            node: node(u)?,
            forced: u.arbitrary()?,
            vouches_for_nothing: u.arbitrary()?,
        }),
        25 => Body::Forget(pb::Forget { node: node(u)? }),
        26 => Body::SetRole(pb::SetRole {
            node: node(u)?,
            role: u.int_in_range(0..=4)?,
        }),
        27 => Body::Release(pb::Release {
            digests: short_list(u, blob)?,
        }),
        28 => {
            let pushed = |u: &mut Unstructured| {
                Ok(pb::Pushed {
                    repository: name(u)?,
                    digest: digest(manifest(u)?).to_string(),
                })
            };
            Body::Met(pb::Met {
                pushes: short_list(u, pushed)?,
            })
        }
        29 => Body::PreferLeader(pb::PreferLeader { region: name(u)? }),
        30 => Body::PauseCollection(pb::PauseCollection {
            paused: u.arbitrary()?,
            actor: name(u)?,
            at_ms: u.arbitrary()?,
        }),
        31 => Body::ForgetBlobs(pb::ForgetBlobs {
            digests: short_list(u, blob)?,
            zero_until_ms: u.arbitrary()?,
        }),
        32 => Body::ExpireUntagged(pb::ExpireUntagged {
            repository: name(u)?,
            days: u.int_in_range(0..=2)?,
            manifests: short_list(u, |u| {
                let digest = digest(manifest(u)?).to_string();
                let since_ms = u.int_in_range(0..=2)?;
                Ok(pb::Untagged { digest, since_ms })
            })?,
        }),
        33 => Body::StartMaintenance(pb::StartMaintenance {
            region: name(u)?,
            id: name(u)?,
            for_ms: u.arbitrary()?,
            aside: u.int_in_range(0..=3)?,
            ..pb::StartMaintenance::default()
        }),
        34 => Body::EndMaintenance(pb::EndMaintenance {
            id: name(u)?,
            report: name(u)?.into(),
            passed_at_ms: u.arbitrary()?,
        }),
        35 => Body::PlaceRegion(pb::PlaceRegion {
            region: name(u)?,
            place: if u.arbitrary()? {
                Some(pb::Place {
                    latitude: u.arbitrary()?,
                    longitude: u.arbitrary()?,
                })
            } else {
                None
            },
        }),
        36 => Body::Pulled(pb::Pulled {
            pulls: short_list(u, |u| {
                let (repository, at_ms) = (name(u)?, u.arbitrary()?);
                let digest = if u.arbitrary()? {
                    digest(manifest(u)?).to_string()
                } else {
                    String::new()
                };
                Ok(pb::Pull {
                    repository,
                    at_ms,
                    digest,
                })
            })?,
        }),
        37 => Body::TakeOver(pb::TakeOver {
            node: node(u)?,
            from: node(u)?,
        }),
        38 => Body::PutUpstream(pb::PutUpstream {
            name: name(u)?,
            upstream: Some(pb::UpstreamRecord {
                prefix: name(u)?,
                address: "https://quay.io".to_owned(),
                host: "quay.io".to_owned(),
                ..pb::UpstreamRecord::default()
            }),
        }),
        39 => Body::RemoveUpstream(pb::RemoveUpstream { name: name(u)? }),
        40 => Body::CheckedTag(pb::CheckedTag {
            repository: name(u)?,
            tag: name(u)?,
            digest: digest(manifest(u)?).to_string(),
            at_ms: u.arbitrary()?,
            gone: u.arbitrary()?,
            next: if u.arbitrary()? {
                digest(manifest(u)?).to_string()
            } else {
                String::new()
            },
        }),
        42 => Body::PulledManifest(pb::PulledManifest {
            repository: name(u)?,
            digest: digest(manifest(u)?).to_string(),
            at_ms: u.arbitrary()?,
        }),
        41 => Body::NoteAllowance(pb::NoteAllowance {
            upstream: name(u)?,
            allowance: Some(pb::Allowance {
                region: name(u)?,
                left: u.arbitrary()?,
                ..pb::Allowance::default()
            }),
        }),
        43 => Body::Restore(pb::Restore {
            repository: name(u)?,
            manifests: short_list(u, |u| Ok(digest(manifest(u)?).to_string()))?,
            tags: short_list(u, |u| {
                Ok(pb::TagMove {
                    tag: name(u)?,
                    to: digest(manifest(u)?).to_string(),
                    from: if u.arbitrary()? {
                        digest(manifest(u)?).to_string()
                    } else {
                        String::new()
                    },
                })
            })?,
            ..Default::default()
        }),
        44 => Body::EmptyBin(pb::EmptyBin {
            repository: name(u)?,
            manifests: short_list(u, |u| {
                Ok(pb::Binned {
                    digest: digest(manifest(u)?).to_string(),
                    index: u.int_in_range(0..=40)?,
                })
            })?,
            days: u.int_in_range(0..=2)?,
        }),
        45 => Body::ExpireTags(pb::ExpireTags {
            repository: name(u)?,
            keep: "v*".to_owned(),
            tags: short_list(u, |u| {
                Ok(pb::DueTag {
                    tag: name(u)?,
                    index: u.int_in_range(0..=40)?,
                    pulled_at_ms: u.arbitrary()?,
                })
            })?,
            manifests: short_list(u, |u| Ok(digest(manifest(u)?).to_string()))?,
            ..Default::default()
        }),
        46 => Body::SetHold(pb::SetHold {
            repository: name(u)?,
            digest: digest(manifest(u)?).to_string(),
            until_ms: u.arbitrary()?,
            ..Default::default()
        }),
        47 => match u.int_in_range(0..=5)? {
            5 => Body::RecordBucket(pb::RecordBucket {
                bucket: Some(pb::BucketRecord {
                    location: name(u)?,
                    claims: short_list(u, |u| {
                        Ok(pb::BucketClaim {
                            id: u.int_in_range(0..=12)?,
                            generation: u.arbitrary()?,
                        })
                    })?,
                }),
            }),
            0 => Body::CountUsage(pb::CountUsage {}),
            1 => Body::MigrateProvenance(pb::MigrateProvenance {}),
            2 => Body::ForgetHistory(pb::ForgetHistory {
                repository: name(u)?,
                tags: short_list(u, tag)?,
            }),
            3 => Body::RecordSync(pb::RecordSync {
                repository: name(u)?,
                peer: name(u)?,
                tags: short_list(u, |u| {
                    Ok(pb::SyncedTag {
                        tag: tag(u)?,
                        digest: blob(u)?,
                    })
                })?,
            }),
            _ => Body::DeleteImages(pb::DeleteImages {
                repository: name(u)?,
                steps: short_list(u, |u| {
                    Ok(pb::DeleteStep {
                        tag: if u.arbitrary()? {
                            tag(u)?
                        } else {
                            String::new()
                        },
                        digest: digest(manifest(u)?).to_string(),
                        cause: u.int_in_range(0..=3)?,
                    })
                })?,
                ..Default::default()
            }),
        },
        48 if u.arbitrary()? => {
            let (name, at_ms) = (name(u)?, u.arbitrary()?);
            let revision = u.int_in_range(0..=40)?;
            match u.int_in_range(0..=4)? {
                0 => Body::RemoveReplicationRule(pb::RemoveReplicationRule { name }),
                1 => Body::RequestReplicationRun(pb::RequestReplicationRun { name, at_ms }),
                2 => Body::AssignReplicationRun(pb::AssignReplicationRun {
                    name,
                    revision,
                    run: None,
                }),
                3 => Body::ReportReplicationRun(pb::ReportReplicationRun {
                    name,
                    revision,
                    at_ms,
                    is_finished: u.arbitrary()?,
                    ..Default::default()
                }),
                _ => Body::PutReplicationRule(pb::PutReplicationRule {
                    name,
                    at_ms,
                    settings: Some(pb::ReplicationSettings {
                        paused: u.arbitrary()?,
                        ..Default::default()
                    }),
                }),
            }
        }
        48 => Body::NoteTransfer(pb::NoteTransfer {
            name: name(u)?,
            record: Some(pb::TransferRecord {
                at_ms: u.arbitrary()?,
                ..Default::default()
            }),
        }),
        49..=51 => others::body(u)?,
        52 if u.arbitrary()? => Body::RecordBackup(pb::RecordBackup {
            taken_at_ms: u.arbitrary()?,
            with_blobs: u.arbitrary()?,
        }),
        52 => Body::CollectPulls(pb::CollectPulls {
            at_ms: u.arbitrary()?,
        }),
        53 if u.arbitrary()? => Body::BlockRegion(pb::BlockRegion {
            region: name(u)?,
            blocked: u.arbitrary()?,
        }),
        53 => Body::PullsReported(pb::PullsReported {
            round: u.int_in_range(0..=40)?,
        }),
        _ => Body::PutManifest(put(u)?),
    })
}

fn prefix(u: &mut Unstructured) -> Result<String> {
    if u.arbitrary()? {
        Ok("*".to_owned())
    } else {
        name(u)
    }
}

pub fn membership(u: &mut Unstructured) -> Result<pb::Membership> {
    let nodes = (1..=4).filter_map(|id| match u.int_in_range(0..=4) {
        Ok(0) => None,
        Ok(role) => Some(Ok((
            id,
            pb::Node {
                region: format!("r{}", id % 3),
                peer: String::new(),
                role,
            },
        ))),
        Err(error) => Some(Err(error)),
    });
    Ok(pb::Membership {
        configs: Vec::new(),
        nodes: nodes.collect::<Result<_>>()?,
    })
}
