//! Parses stored keys and records. The state machine has validated them, so a failure is corruption,
//! and is reported instead of being taken for absence.

use std::fmt::Display;
use std::io;

use prost::Message;

use crate::db::decode::invalid;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::secret::HasSecrets;
use crate::state::keys::{self, Proto, Table};
use crate::state::query::view::View;

impl pb::ManifestRecord {
    pub(crate) fn child_digests(&self) -> io::Result<Vec<Digest>> {
        self.children
            .iter()
            .map(|child| child.parse().map_err(invalid))
            .collect()
    }

    /// Returns the entries of an index that are manifests, and not layers of a build cache.
    pub(crate) fn child_manifests(&self) -> impl Iterator<Item = &String> {
        self.children
            .iter()
            .filter(|child| self.blobs.iter().all(|blob| blob.digest != **child))
    }

    /// Returns the digest and size of each blob.
    pub(crate) fn blob_digests(&self) -> io::Result<Vec<(Digest, u64)>> {
        self.blobs
            .iter()
            .map(|blob| Ok((blob.digest.parse().map_err(invalid)?, blob.size)))
            .collect()
    }
}

impl View {
    /// Returns the manifests that an index lists, or none if `index` is something else.
    pub(super) fn children_of(&self, index: &Digest) -> io::Result<Vec<Digest>> {
        let record = self.get(keys::manifest(index))?;
        record.unwrap_or_default().child_digests()
    }

    /// Decrypts and parses the object `name` of `table`.
    pub(super) fn object<R: Message + Default + HasSecrets, T, E: Display>(
        &self,
        table: Table<Proto<R>>,
        name: &str,
        parse: fn(&str, R) -> Result<T, E>,
    ) -> io::Result<Option<T>> {
        let record = self.get(table.key(name.as_bytes()))?;
        record
            .map(|record| parse(name, self.decrypted(table, name, record)).map_err(invalid))
            .transpose()
    }

    /// Like [`Self::object`], for all objects of the table.
    pub(super) fn objects<R: Message + Default + HasSecrets, T, E: Display>(
        &self,
        table: Table<Proto<R>>,
        parse: fn(&str, R) -> Result<T, E>,
    ) -> io::Result<Vec<T>> {
        let records = self.records(table)?.into_iter();
        records
            .map(|(name, record)| {
                parse(&name, self.decrypted(table, &name, record)).map_err(invalid)
            })
            .collect()
    }
}
