//! Applies commands that change the cluster record: creation, version upgrades, the times of backups
//! and the preferred leader region.
//!
//! The *cluster version* is the highest command version that nodes may propose. An operator raises
//! it after all nodes have been upgraded.

use crate::model::policy::ALL_COPIES;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, invalid};
use crate::state::machine::version;
use crate::state::machine::version::{VERSION_WITH_PROVENANCE, VERSION_WITH_USAGE};

/// Makes `backup` the last one of its kind. A full backup also counts as one of the metadata.
pub(super) fn set_backup_times(cluster: &mut pb::ClusterRecord, backup: &pb::RecordBackup) {
    cluster.metadata_backup_at_ms = backup.taken_at_ms;
    if backup.with_blobs {
        cluster.full_backup_at_ms = backup.taken_at_ms;
    }
}

impl Apply<'_> {
    pub fn create_cluster(&mut self, create: &pb::CreateCluster) -> Decision {
        if self.tx.has(keys::CLUSTER)? {
            return Err(refusal::cluster_exists().into());
        }
        let record = pb::ClusterRecord {
            cluster_id: create.cluster_id.clone(),
            lineage: create.lineage.clone(),
            ack: create.ack,
            copies: create.copies,
            version: create.version,
            preferred_region: String::new(),
            collection_pause: None,
            maintenance: None,
            drill_passed_at_ms: 0,
            full_backup_at_ms: 0,
            metadata_backup_at_ms: 0,
        };
        self.tx.put(keys::CLUSTER, &record);
        Ok(DONE)
    }

    /// Raises the cluster version and starts the migrations that the new version needs.
    ///
    /// The command has the target version, so that a node that does not support it stops here.
    pub fn raise_version(&mut self, raise: &pb::RaiseVersion) -> Decision {
        let Some(mut record) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster_to_upgrade().into());
        };
        if raise.to != self.version || raise.to < version::of_cluster(&record) {
            let from = version::of_cluster(&record);
            return Err(refusal::bad_upgrade(from, raise.to, self.version).into());
        }
        // Version 11 counts storage usage, so existing data must be counted in the background.
        if raise.to >= VERSION_WITH_USAGE && version::of_cluster(&record) < VERSION_WITH_USAGE {
            let start = pb::UsageWalkRecord::default();
            self.tx.put(keys::USAGE_WALK, &start);
        }
        // Version 13 records whether each item was pushed, imported or cached (its provenance), so
        // existing records must be migrated.
        if raise.to >= VERSION_WITH_PROVENANCE && !self.supports(VERSION_WITH_PROVENANCE)? {
            self.tx
                .put(keys::PROVENANCE_MIGRATION, &keys::TAGS.prefix().into());
        }
        if raise.to >= version::VERSION_WITH_REDACTION
            && !self.supports(version::VERSION_WITH_REDACTION)?
        {
            self.tx.mark(keys::UNREDACTED);
        }
        if raise.to >= version::VERSION_WITH_ISSUER_INDEX {
            for (key, value) in self.tx.scan(keys::ACCOUNTS)? {
                if let Some(trust) = value.decode()?.ci {
                    self.tx.mark(keys::ci_identity(
                        &trust.issuer,
                        &String::from_utf8_lossy(&key[1..]),
                    ));
                }
            }
        }
        if raise.to >= version::VERSION_WITH_SAFE_DEFAULTS
            && !self.supports(version::VERSION_WITH_SAFE_DEFAULTS)?
        {
            self.require_upstream_logins()?;
            self.keep_default_copies()?;
            record.copies = ALL_COPIES;
        }
        record.version = raise.to;
        self.tx.put(keys::CLUSTER, &record);
        Ok(DONE)
    }

    /// Replaces the recorded time even with an earlier one, so that a wrong clock has no lasting
    /// effect.
    pub fn record_backup(&mut self, backup: &pb::RecordBackup) -> Decision {
        let Some(mut cluster) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster().into());
        };
        set_backup_times(&mut cluster, backup);
        self.tx.put(keys::CLUSTER, &cluster);
        Ok(DONE)
    }

    /// Sets the preferred leader region. An empty name clears the preference.
    pub fn prefer_leader(&mut self, prefer: &pb::PreferLeader) -> Decision {
        let Some(mut cluster) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster().into());
        };
        if !prefer.region.is_empty() {
            prefer.region.parse::<RegionName>().map_err(invalid)?;
            let mut roles = Vec::new();
            for (_, value) in self.tx.scan(keys::NODES)? {
                let record = value.decode()?;
                let node = record.node.unwrap_or_default();
                if node.region == prefer.region {
                    roles.push(node.role());
                }
            }
            if roles.is_empty() {
                return Err(refusal::unknown_region(&prefer.region).into());
            }
            if !roles.iter().any(|role| is_voting_role(*role)) {
                return Err(refusal::learner_cannot_lead(&prefer.region).into());
            }
        }
        cluster.preferred_region.clone_from(&prefer.region);
        self.tx.put(keys::CLUSTER, &cluster);
        Ok(DONE)
    }
}

fn is_voting_role(role: pb::Role) -> bool {
    matches!(role, pb::Role::Voter | pb::Role::Witness)
}
