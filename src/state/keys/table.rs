//! Defines [`Table`], [`Key`] and [`Stored`]: bytes whose type names the codec of their table.

use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::Deref;
use std::{fmt, io};

use bytes::{Buf, Bytes};

use crate::db::kv::tree::Tree;
use crate::state::keys::codec::{Codec, PartOf, Proto, Raw, Text};

/// All keys that start with one byte. A table whose key has no parts is its own only key.
pub struct Table<C> {
    prefix: &'static [u8; 1],
    codec: PhantomData<fn() -> C>,
}

/// A key of a table with the codec `C`, or a prefix of such keys.
pub struct Key<C> {
    bytes: Vec<u8>,
    codec: PhantomData<fn() -> C>,
}

/// A value that is still encoded, so that a scan decodes only the values that it needs.
pub struct Stored<C> {
    bytes: Bytes,
    codec: PhantomData<fn() -> C>,
}

/// A key and its value, as a query finds them.
pub(crate) type Row<C> = (Bytes, Stored<C>);

/// A [`Table`] or a [`Key`].
pub trait TableKey: AsRef<[u8]> + Into<Vec<u8>> {
    type Codec: Codec;
}

impl<C: Codec> TableKey for Table<C> {
    type Codec = C;
}

impl<C: Codec> TableKey for Key<C> {
    type Codec = C;
}

impl<C: Codec> TableKey for &Key<C> {
    type Codec = C;
}

/// Reads and decodes the value of `key`.
pub(crate) fn read<K: TableKey>(
    tree: &Tree,
    key: K,
) -> io::Result<Option<<K::Codec as Codec>::Value>> {
    let bytes = tree.get(key.as_ref())?;
    bytes.map(K::Codec::decode_owned).transpose()
}

/// Returns a key whose value is not decoded, for code that treats several tables alike.
pub(crate) fn untyped(bytes: impl Into<Vec<u8>>) -> Key<Raw> {
    Key::new(bytes.into())
}

impl<C> Table<C> {
    pub(super) const fn new(prefix: &'static [u8; 1]) -> Table<C> {
        Table {
            prefix,
            codec: PhantomData,
        }
    }

    /// Returns the byte with which the table's keys start.
    pub const fn prefix(self) -> &'static [u8] {
        self.prefix
    }

    /// Returns whether `key` belongs to this table.
    pub(crate) fn owns(self, key: &[u8]) -> bool {
        key.first() == self.prefix.first()
    }

    /// Returns the key whose encoded parts are `path`.
    pub(in crate::state) fn key(self, path: &[u8]) -> Key<C> {
        Key::new([self.prefix(), path].concat())
    }
}

impl<C: Codec> Table<C> {
    /// Decodes a value of this table that was read without its type, as from a snapshot.
    pub(crate) fn decode(self, bytes: &[u8]) -> io::Result<C::Value> {
        C::decode(bytes)
    }
}

impl<M> Table<Proto<M>> {
    /// Like [`Self::decode`], for only the fields of `P`.
    pub(crate) fn decode_part<P: PartOf<M>>(self, bytes: impl Buf) -> io::Result<P> {
        P::decode_part(bytes)
    }
}

impl<C> Key<C> {
    pub(in crate::state) fn new(bytes: Vec<u8>) -> Key<C> {
        Key {
            bytes,
            codec: PhantomData,
        }
    }

    /// Extends a prefix with the first bytes of the next part.
    pub(in crate::state) fn followed_by(mut self, bytes: &[u8]) -> Key<C> {
        self.bytes.extend_from_slice(bytes);
        self
    }
}

impl<C: Codec> Stored<C> {
    pub(in crate::state) fn new(bytes: Bytes) -> Stored<C> {
        Stored {
            bytes,
            codec: PhantomData,
        }
    }

    pub(crate) fn decode(&self) -> io::Result<C::Value> {
        C::decode(&self.bytes)
    }

    /// Like [`Self::decode`], but the value may share the stored bytes.
    pub(crate) fn into_value(self) -> io::Result<C::Value> {
        C::decode_owned(self.bytes)
    }

    pub(in crate::state) fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl Stored<Text> {
    /// Returns the text without copying it.
    pub(crate) fn as_str(&self) -> io::Result<&str> {
        str::from_utf8(&self.bytes).map_err(crate::db::decode::invalid)
    }
}

// Derived implementations would require these traits of the codec.

impl<C> Copy for Table<C> {}

impl<C> Clone for Table<C> {
    fn clone(&self) -> Table<C> {
        *self
    }
}

impl<C> Clone for Key<C> {
    fn clone(&self) -> Key<C> {
        Key::new(self.bytes.clone())
    }
}

impl<C> PartialEq for Key<C> {
    fn eq(&self, other: &Key<C>) -> bool {
        self.bytes == other.bytes
    }
}

impl<C> Eq for Key<C> {}

impl<C> PartialOrd for Key<C> {
    fn partial_cmp(&self, other: &Key<C>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<C> Ord for Key<C> {
    fn cmp(&self, other: &Key<C>) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl<C> fmt::Debug for Key<C> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "\"{}\"", self.bytes.escape_ascii())
    }
}

impl<C> Deref for Key<C> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<C> AsRef<[u8]> for Key<C> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<C> AsRef<[u8]> for Table<C> {
    fn as_ref(&self) -> &[u8] {
        self.prefix
    }
}

impl<C> From<Key<C>> for Vec<u8> {
    fn from(key: Key<C>) -> Vec<u8> {
        key.bytes
    }
}

impl<C> From<&Key<C>> for Vec<u8> {
    fn from(key: &Key<C>) -> Vec<u8> {
        key.bytes.clone()
    }
}

impl<C> From<Table<C>> for Vec<u8> {
    fn from(table: Table<C>) -> Vec<u8> {
        table.prefix.to_vec()
    }
}
