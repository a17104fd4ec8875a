//! Read helpers for command handlers. They see the state as of the entry that is being applied,
//! including its own writes.

use std::io;

use crate::db::decode::invalid;
use crate::model::oci::Digest;
use crate::model::policy::{Defaults, Effective, Prefix, Settings, Signers, resolve};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::model::upstream::{Upstream, owner};
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::version;

/// Parses a stored policy record.
pub fn settings(mut record: pb::PolicyRecord) -> io::Result<Settings> {
    // Every pull reads policies, and validating a public key costs more than the rest of the read.
    let signers = Signers::from_stored(std::mem::take(&mut record.signers));
    let settings = Settings::try_from(&record).map_err(invalid)?;
    Ok(Settings {
        signers,
        ..settings
    })
}

impl Apply<'_> {
    /// Returns the cluster record, or the default record before the cluster is created.
    pub fn cluster(&self) -> io::Result<pb::ClusterRecord> {
        Ok(self.tx.get(keys::CLUSTER)?.unwrap_or_default())
    }

    pub fn nodes(&self) -> io::Result<Vec<NodeInfo>> {
        let mut nodes = Vec::new();
        for (key, value) in self.tx.scan(keys::NODES)? {
            if let Some((id, _)) = keys::take_node(&key[1..]) {
                nodes.push(NodeInfo::of(id, value.decode()?)?);
            }
        }
        Ok(nodes)
    }

    /// Returns the region of the node that proposed the command.
    pub fn proposer_region(&self) -> io::Result<String> {
        let proposer = self.tx.get(keys::node(self.proposer))?;
        let proposer = proposer.and_then(|proposer| proposer.node);
        Ok(proposer.unwrap_or_default().region)
    }

    pub fn log_time_ms(&self) -> io::Result<u64> {
        Ok(self.tx.get(keys::TIME)?.unwrap_or_default().now_ms)
    }

    /// Returns whether the cluster version is at least `feature`, one of the constants in `version`.
    pub fn supports(&self, feature: u32) -> io::Result<bool> {
        Ok(version::of_cluster(&self.cluster()?) >= feature)
    }

    pub fn upstreams(&self) -> io::Result<Vec<Upstream>> {
        let mut upstreams = Vec::new();
        for (key, value) in self.tx.scan(keys::UPSTREAMS)? {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            upstreams.extend(Upstream::from_record(&name, value.decode()?));
        }
        Ok(upstreams)
    }

    /// Returns whether the repository only mirrors an upstream registry. An `open` upstream does
    /// not count, because clients may also push to its repositories.
    pub fn is_cache(&self, repository: &str) -> io::Result<bool> {
        let Ok(repository) = repository.parse() else {
            return Ok(false);
        };
        Ok(owner(&self.upstreams()?, &repository).is_some_and(|upstream| !upstream.settings.open))
    }

    /// Returns the settings of exactly this prefix, without inherited values.
    pub fn settings_of(&self, prefix: &str) -> io::Result<Option<Settings>> {
        self.tx.get(keys::policy(prefix))?.map(settings).transpose()
    }

    /// Returns the effective policy of a prefix, including inherited values.
    pub fn policy(&self, prefix: &Prefix) -> io::Result<Effective> {
        resolve(prefix, self.defaults()?, |prefix| self.settings_of(prefix))
    }

    pub fn defaults(&self) -> io::Result<Defaults> {
        Ok(Defaults::from(&self.cluster()?))
    }

    pub fn blob_record(&self, digest: &Digest) -> io::Result<Option<pb::BlobRecord>> {
        self.tx.get(keys::blob(digest))
    }

    /// Returns the IDs under which the blob's replicas are recorded, in order. Excludes cached
    /// copies, which are not `counted` toward durability. Each is a node's own ID, unless the node
    /// took over another's bucket in a failover.
    pub fn counted_holders(&self, digest: &Digest) -> io::Result<Vec<NodeId>> {
        let prefix = keys::holders(digest);
        let mut holders = Vec::new();
        for (key, value) in self.tx.scan(&prefix)? {
            let record = value.decode()?;
            if let (true, Some((node, _))) = (record.counted, keys::take_node(&key[prefix.len()..]))
            {
                holders.push(node);
            }
        }
        Ok(holders)
    }

    /// Returns a manifest's record, or the default record if it does not exist.
    pub fn manifest_record(&self, digest: &Digest) -> io::Result<pb::ManifestRecord> {
        Ok(self.tx.get(keys::manifest(digest))?.unwrap_or_default())
    }
}
