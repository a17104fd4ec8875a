//! A sled tree that stores values of any length by splitting long ones into a header and chunks.

use std::io;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};

use crate::db::decode::decode;
use crate::db::kv::batch::{MergedWrites, Pair, Write, is_inverted_range};
use crate::db::kv::sled::format::{
    CHUNK_BYTES, CHUNK_PREFIX, HEADER_PREFIX, INTENT_PREFIX, chunk_count, chunk_key, chunked_len,
    chunks, corrupt, decode_len, encode_header, header_key, intent_key,
};
use crate::db::kv::sled::preallocate::Preallocator;
use crate::db::kv::sled::read_gate::ReadGate;
use crate::model::proto::state::v1 as pb;
use crate::util::shared::Shared;

/// The first corruption error that sled reported, shared by all trees of a database.
pub type FirstCorruption = Arc<OnceLock<String>>;

/// An ordered map in the sled database.
#[derive(Clone)]
pub struct Tree {
    pub(super) tree: Shared<sled::Tree>,
    pub(super) preallocator: Arc<Preallocator>,
    pub(super) reads: Arc<ReadGate>,
    pub(super) corruption: FirstCorruption,
}

/// Converts a sled error. Corruption becomes `InvalidData`.
pub fn from_sled(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => io::Error::new(io::ErrorKind::InvalidData, error),
        error => io::Error::other(error),
    }
}

impl Tree {
    /// Converts a sled result, and records the error if it reports corruption.
    fn check_result<T>(&self, result: sled::Result<T>) -> io::Result<T> {
        result.map_err(|error| {
            if let sled::Error::Corruption { .. } = error {
                let _ = self.corruption.set(error.to_string());
            }
            from_sled(error)
        })
    }

    /// Runs `read`, which must be the only way in which an async task reads this tree.
    pub(crate) fn guard_read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.reads.run(read)
    }

    fn get_raw(&self, key: impl AsRef<[u8]>) -> io::Result<Option<sled::IVec>> {
        self.check_result(self.tree.get(key))
    }

    /// Writes one raw sled record, or removes it if `value` is `None`.
    pub(super) fn put_raw(&self, key: impl AsRef<[u8]>, value: Option<&[u8]>) -> io::Result<()> {
        let previous = match value {
            Some(value) => self.tree.insert(key, value),
            None => self.tree.remove(key),
        };
        self.check_result(previous).map(drop)
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let header = self.get_raw(header_key(key))?;
        header
            .map(|header| self.read_value(key, &header))
            .transpose()
    }

    /// Returns the value of `key`, given its header record.
    fn read_value(&self, key: &[u8], header: &[u8]) -> io::Result<Bytes> {
        let Some(len) = chunked_len(header)? else {
            return Ok(Bytes::copy_from_slice(&header[1..]));
        };
        self.read_chunks(len, |index| chunk_key(key, index))
    }

    /// Reassembles a value of `len` bytes. `key` maps a chunk index to its sled key.
    fn read_chunks(&self, len: usize, key: impl Fn(u32) -> Vec<u8>) -> io::Result<Bytes> {
        let mut value = BytesMut::with_capacity(len.min(16 << 20));
        for index in 0..chunk_count(len) {
            let chunk = self.get_raw(key(index))?;
            value.put_slice(&chunk.ok_or_else(|| corrupt("a chunk of a value is missing"))?);
        }
        if value.len() != len {
            return Err(corrupt(
                "the chunks of a value do not match its recorded length",
            ));
        }
        Ok(value.freeze())
    }

    pub fn page(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        // sled panics on some inverted ranges.
        if is_inverted_range(&from, &to) {
            return Ok(Vec::new());
        }
        let from = match from {
            Bound::Unbounded => Bound::Included(vec![HEADER_PREFIX]),
            from => from.map(header_key),
        };
        let to = match to {
            Bound::Unbounded => Bound::Excluded(vec![CHUNK_PREFIX]),
            to => to.map(header_key),
        };
        let headers = self.tree.range((from, to)).take(limit);
        headers.map(|header| self.read_pair(header)).collect()
    }

    fn read_pair(&self, header: sled::Result<(sled::IVec, sled::IVec)>) -> io::Result<Pair> {
        let (key, header) = self.check_result(header)?;
        let key = Bytes::copy_from_slice(&key[1..]);
        let value = self.read_value(&key, &header)?;
        Ok((key, value))
    }

    pub fn last(&self) -> io::Result<Option<Pair>> {
        let headers = vec![HEADER_PREFIX]..vec![CHUNK_PREFIX];
        let last = self.tree.range(headers).next_back();
        last.map(|header| self.read_pair(header)).transpose()
    }

    /// Applies the writes one key at a time, in order. Concurrent readers may see only some of
    /// them.
    pub fn apply(&self, writes: &MergedWrites) -> io::Result<()> {
        self.preallocator.top_up();
        writes
            .iter()
            .try_for_each(|(key, write)| self.put(key, write))
    }

    /// Writes one key. New chunks are written before the header, and obsolete ones are removed
    /// after it.
    fn put(&self, key: &[u8], write: &Write) -> io::Result<()> {
        let value = write.value.as_deref();
        let mut new_chunks = 0;
        for chunk in chunks(value.unwrap_or_default()) {
            self.put_raw(chunk_key(key, new_chunks), Some(chunk))?;
            new_chunks += 1;
        }
        let old_chunks = self.replaced_chunk_count(key, write)?;
        self.put_raw(header_key(key), value.map(encode_header).as_deref())?;
        (new_chunks..old_chunks).try_for_each(|index| self.put_raw(chunk_key(key, index), None))
    }

    /// Returns the number of chunks in the value that `write` replaces.
    fn replaced_chunk_count(&self, key: &[u8], write: &Write) -> io::Result<u32> {
        let len = match write.replaces {
            Some(len) => len,
            None => match self.get_raw(header_key(key))? {
                Some(header) => chunked_len(&header)?.unwrap_or(0),
                None => 0,
            },
        };
        Ok(if len <= CHUNK_BYTES {
            0
        } else {
            chunk_count(len)
        })
    }

    /// Finishes a batch during which release 0.1.0 crashed. That release first stored a copy of
    /// each batch, the write intent, which is replayed here.
    pub(crate) fn recover_legacy_batch(&self) -> io::Result<()> {
        let Some(len) = self.get_raw([INTENT_PREFIX])? else {
            return Ok(());
        };
        let intent = self.read_chunks(decode_len(&len)?, intent_key)?;
        for write in decode::<pb::StoredWrites>("write journal", &intent)?.writes {
            self.put_raw(write.key, write.value.as_deref())?;
        }
        self.put_raw([INTENT_PREFIX], None)
    }
}
