//! Reads blob records: which nodes hold a blob, and which repositories may read it.
//!
//! A repository may read a blob only if it has a *link* to it. A link is local to the node that
//! received the upload until a manifest adds it to the replicated state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Bound;

use crate::db::kv::batch::prefix_end;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::ReplicaRequirements;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::keys;
use crate::state::query::view::View;

/// A node that stores a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub node: NodeId,
    /// True for a replica. False for a cached copy, which serves pulls but does not count toward
    /// durability.
    pub counted: bool,
}

/// The replicated state of a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    pub size: u64,
    /// The number of manifests that reference the blob.
    pub refs: u64,
    pub holders: Vec<Holder>,
    /// The replication requirements that the policies of its repositories set.
    pub wanted: ReplicaRequirements,
}

impl Blob {
    fn of(record: &pb::BlobRecord, holders: Vec<Holder>) -> Blob {
        Blob {
            size: record.size,
            refs: record.refs,
            holders,
            wanted: ReplicaRequirements::of(record),
        }
    }

    /// Returns the nodes that have a replica.
    pub(crate) fn replica_holders(&self) -> Vec<NodeId> {
        let counted = self.holders.iter().filter(|holder| holder.counted);
        counted.map(|holder| holder.node).collect()
    }
}

impl View {
    pub fn blob(&self, digest: &Digest) -> io::Result<Option<Blob>> {
        match self.get(keys::blob(digest))? {
            Some(record) => self.with_holders(digest, &record).map(Some),
            None => Ok(None),
        }
    }

    pub(crate) fn blob_size(&self, digest: &Digest) -> io::Result<Option<u64>> {
        let record = self.get(keys::blob(digest))?;
        Ok(record.map(|record| record.size))
    }

    fn with_holders(&self, digest: &Digest, record: &pb::BlobRecord) -> io::Result<Blob> {
        let prefix = keys::holders(digest);
        let mut holders = Vec::new();
        for (key, value) in self.all(&prefix)? {
            let counted = value.decode()?.counted;
            let (store, _) = keys::valid(keys::take_node(&key[prefix.len()..]))?;
            let node = self.store_owner(store)?;
            holders.push(Holder { node, counted });
        }
        Ok(Blob::of(record, holders))
    }

    /// Returns a page of the recorded blobs after `after`, in key order.
    pub fn blobs(&self, after: Option<&Digest>, limit: usize) -> io::Result<Vec<(Digest, Blob)>> {
        let after = after.map(keys::blob);
        let page = self.page(keys::BLOBS, after.as_deref(), limit)?;
        let mut blobs = Vec::new();
        for (key, value) in &page {
            let (digest, _) = keys::valid(keys::take_digest(&key[1..]))?;
            blobs.push((digest, Blob::of(&value.decode()?, Vec::new())));
        }
        let (Some((first, _)), Some((last, _))) = (blobs.first(), blobs.last()) else {
            return Ok(blobs);
        };
        // Both tables are ordered by digest, so one range has the holders of the whole page.
        let start = keys::holders(first).to_vec();
        let end = prefix_end(&keys::holders(last));
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut owners = BTreeMap::new();
        for (key, value) in self
            .tree
            .page(Bound::Included(start.as_slice()), end, usize::MAX)?
        {
            let (encoded_digest, store) = keys::valid(key[1..].split_last_chunk::<8>())?;
            // A blob may have been added since the page was read.
            let Ok(position) =
                page.binary_search_by(|(blob_key, _)| blob_key[1..].cmp(encoded_digest))
            else {
                continue;
            };
            let store = NodeId(u64::from_be_bytes(*store));
            let node = match owners.entry(store) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => *unknown.insert(self.store_owner(store)?),
            };
            let counted = keys::HOLDERS.decode(&value)?.counted;
            blobs[position].1.holders.push(Holder { node, counted });
        }
        Ok(blobs)
    }

    /// Returns a page of the blobs that `node` is recorded as holding. The flag is true for a
    /// replica and false for a cached copy.
    pub fn held_by(
        &self,
        node: NodeId,
        after: Option<&Digest>,
        limit: usize,
    ) -> io::Result<Vec<(Digest, bool)>> {
        let store = match self.node(node)? {
            Some(info) if !info.keeps_blobs() => return Ok(Vec::new()),
            info => info.map_or(node, |info| info.store),
        };
        let prefix = keys::held_by(store);
        let after = after.map(|after| keys::held(store, after));
        let mut held = Vec::new();
        for (key, value) in self.page(&prefix, after.as_deref(), limit)? {
            let (digest, _) = keys::valid(keys::take_digest(&key[prefix.len()..]))?;
            held.push((digest, value.decode()?));
        }
        Ok(held)
    }

    /// Returns whether a manifest of the repository links the blob.
    pub fn is_blob_linked(&self, repository: &RepositoryName, digest: &Digest) -> io::Result<bool> {
        let key = keys::link(digest, repository.as_str());
        self.has(&key)
    }

    /// Returns the first `limit` repositories that link the blob, including recycle bins.
    pub fn repositories_with(&self, digest: &Digest, limit: usize) -> io::Result<Vec<String>> {
        self.names(keys::links(digest), None, limit)
    }

    /// Returns the log index of the last `DeleteBlob` for this repository and blob, or 0. Local
    /// links that are older than it are invalid.
    pub fn blob_unlinked_at(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<u64> {
        Ok(self
            .get(keys::unlinked(repository.as_str(), digest))?
            .unwrap_or(0))
    }
}
