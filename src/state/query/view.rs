//! Defines [`View`], its decoding helpers, and the queries for cluster-wide records.

use std::io;

use bytes::Bytes;
use prost::Message;

use crate::db::decode::invalid;
use crate::db::kv::batch::Pair;
use crate::db::kv::paging::paged;
use crate::db::kv::tree::Tree;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::state::keyring::Keyring;
use crate::state::keys::{self, Codec, PartOf, Proto, Row, Stored, Table, TableKey};
use crate::state::machine::applied::state_hash;
use crate::state::machine::version;

/// A read-only handle to the replicated state. Each read sees the latest applied entry.
#[derive(Clone)]
pub struct View {
    pub(crate) tree: Tree,
    /// The keys that decrypt the secrets in records.
    pub(crate) keyring: Keyring,
}

/// The cluster's identity and default replication settings.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub cluster_id: String,
    /// Identifies one unbroken history of the log. A restore or a recovery starts a new one.
    pub lineage: String,
    /// The default number of regions that must hold a blob before a push is acknowledged.
    pub ack: u32,
    /// The default number of replicas per blob.
    pub copies: u32,
}

/// Times in milliseconds since the Unix epoch, or `None` if no such backup was recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastBackups {
    /// The last backup that included all blobs.
    pub full_ms: Option<u64>,
    /// The last backup with or without blobs.
    pub metadata_ms: Option<u64>,
}

/// A partial `Applied`, so that a request does not have to decode the membership.
#[derive(Message)]
struct LastApplied {
    #[prost(message, optional, tag = "1")]
    last: Option<pb::LogId>,
}

impl PartOf<pb::Applied> for LastApplied {}

fn typed<C: Codec>((key, value): Pair) -> Row<C> {
    (key, Stored::new(value))
}

impl View {
    pub fn new(tree: Tree) -> View {
        View::with_keyring(tree, Keyring::default())
    }

    pub(crate) fn with_keyring(tree: Tree, keyring: Keyring) -> View {
        View { tree, keyring }
    }

    pub(crate) fn get<C: Codec>(
        &self,
        key: impl TableKey<Codec = C>,
    ) -> io::Result<Option<C::Value>> {
        keys::read(&self.tree, key)
    }

    /// Like [`Self::get`], for only the fields of `P`.
    pub(super) fn get_part<M, P: PartOf<M>>(
        &self,
        key: impl TableKey<Codec = Proto<M>>,
    ) -> io::Result<Option<P>> {
        let bytes = self.tree.get(key.as_ref())?;
        bytes.map(P::decode_part).transpose()
    }

    /// Like [`Self::get`], without decoding the value.
    pub(super) fn stored<C: Codec>(
        &self,
        key: impl TableKey<Codec = C>,
    ) -> io::Result<Option<Stored<C>>> {
        Ok(self.tree.get(key.as_ref())?.map(Stored::new))
    }

    pub(super) fn has(&self, key: impl AsRef<[u8]>) -> io::Result<bool> {
        Ok(self.tree.get(key.as_ref())?.is_some())
    }

    /// Returns whether any key starts with `prefix`.
    pub(super) fn has_any(&self, prefix: impl AsRef<[u8]>) -> io::Result<bool> {
        self.tree.has_prefix(prefix.as_ref())
    }

    /// Returns up to `limit` pairs under `prefix` after the key `after`, in key order.
    pub(super) fn page<C: Codec>(
        &self,
        prefix: impl TableKey<Codec = C>,
        after: Option<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Row<C>>> {
        let pairs = self.tree.prefix_page(prefix.as_ref(), after, limit)?;
        Ok(pairs.into_iter().map(typed).collect())
    }

    /// Returns all pairs under `prefix`, from one state.
    pub(super) fn all<C: Codec>(
        &self,
        prefix: impl TableKey<Codec = C>,
    ) -> io::Result<Vec<Row<C>>> {
        self.page(prefix, None, usize::MAX)
    }

    /// Like [`Self::all`], but reads one page at a time.
    pub(super) fn scan<C: Codec>(
        &self,
        prefix: impl TableKey<Codec = C>,
    ) -> impl Iterator<Item = io::Result<Row<C>>> {
        let pairs = paged(move |last: Option<&Pair>, limit| {
            let after = last.map(|(key, _)| &key[..]);
            self.tree.prefix_page(prefix.as_ref(), after, limit)
        });
        pairs.map(|pair| pair.map(typed))
    }

    /// Returns a page of the keys under `prefix`, as strings with the prefix removed.
    pub(super) fn names(
        &self,
        prefix: impl AsRef<[u8]>,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<String>> {
        let prefix = prefix.as_ref();
        let after = after.map(|after| [prefix, after.as_bytes()].concat());
        let pairs = self.tree.prefix_page(prefix, after.as_deref(), limit)?;
        let name = |key: &Bytes| String::from_utf8(key[prefix.len()..].to_vec()).map_err(invalid);
        pairs.iter().map(|(key, _)| name(key)).collect()
    }

    /// Like [`Self::names`], for all keys under `prefix`.
    pub(super) fn all_names(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> impl Iterator<Item = io::Result<String>> {
        paged(move |last: Option<&String>, limit| {
            self.names(&prefix, last.map(String::as_str), limit)
        })
    }

    /// Returns the digests that follow `prefix` in a page of the keys under it.
    pub(super) fn digest_page(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let page = self.tree.prefix_page(prefix, after, limit)?.into_iter();
        let digests =
            page.map(|(key, _)| Ok(keys::valid(keys::take_digest(&key[prefix.len()..]))?.0));
        digests.collect()
    }

    /// Returns all records of a table whose keys are names, each with its name, in byte order.
    pub(super) fn records<C: Codec>(&self, table: Table<C>) -> io::Result<Vec<(String, C::Value)>> {
        let record = |(key, value): Row<C>| {
            let name = String::from_utf8(key[1..].to_vec()).map_err(invalid)?;
            Ok((name, value.into_value()?))
        };
        self.all(table)?.into_iter().map(record).collect()
    }

    pub fn applied_index(&self) -> io::Result<u64> {
        let applied: Option<LastApplied> = self.get_part(keys::APPLIED)?;
        Ok(applied.and_then(|it| it.last).unwrap_or_default().index)
    }

    /// Returns the applied index and the state hash at that index.
    pub fn state_hash(&self) -> io::Result<(u64, [u8; 32])> {
        loop {
            let (index, hash) = state_hash(&self.tree)?;
            // Retry if an entry was applied between the reads of the index and the hash.
            if self.applied_index()? == index {
                return Ok((index, hash));
            }
        }
    }

    /// Returns the cluster record, or the default record before the cluster is created.
    pub(super) fn cluster_record(&self) -> io::Result<pb::ClusterRecord> {
        Ok(self.get(keys::CLUSTER)?.unwrap_or_default())
    }

    pub fn cluster(&self) -> io::Result<Option<Cluster>> {
        let record = self.get(keys::CLUSTER)?;
        Ok(record.map(|record| Cluster {
            cluster_id: record.cluster_id,
            lineage: record.lineage,
            ack: record.ack,
            copies: record.copies,
        }))
    }

    pub(crate) fn last_backups(&self) -> io::Result<LastBackups> {
        let record = self.cluster_record()?;
        Ok(LastBackups {
            full_ms: Some(record.full_backup_at_ms).filter(|at| *at > 0),
            metadata_ms: Some(record.metadata_backup_at_ms).filter(|at| *at > 0),
        })
    }

    /// Returns the region that should lead the cluster when it can.
    pub(crate) fn preferred_region(&self) -> io::Result<Option<RegionName>> {
        Ok(self.cluster_record()?.preferred_region.parse().ok())
    }

    /// Returns log time, a clock that advances only through the leader's `Tick` entries.
    pub fn log_time_ms(&self) -> io::Result<u64> {
        Ok(self.get(keys::TIME)?.unwrap_or_default().now_ms)
    }

    /// Returns the highest command version that may be proposed, or `None` before the cluster is
    /// created.
    pub(crate) fn cluster_version(&self) -> io::Result<Option<u32>> {
        let record = self.get(keys::CLUSTER)?;
        Ok(record.as_ref().map(version::of_cluster))
    }

    /// Returns whether the cluster version is at least `feature`, one of the constants in `version`.
    pub(crate) fn supports(&self, feature: u32) -> io::Result<bool> {
        Ok(self.cluster_version()? >= Some(feature))
    }

    /// Returns whether the cluster is new, or its upgrade from 0.8.0 is finalized.
    pub(crate) fn has_safe_defaults(&self) -> io::Result<bool> {
        self.supports(version::VERSION_WITH_SAFE_DEFAULTS)
    }

    /// Returns whether records from before cluster version 13 are still being migrated.
    pub(crate) fn is_migrating_provenance(&self) -> io::Result<bool> {
        self.has(keys::PROVENANCE_MIGRATION)
    }
}
