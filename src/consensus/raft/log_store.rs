//! Implements openraft's log storage. Entries are in the [`Log`]; the vote and the purge position
//! are in the key-value store.
//!
//! An append or a vote is acknowledged only after it is synced, and a store that has lost something
//! it acknowledged is not opened (A18). A crash can leave either the log or the state ahead of the
//! other. If the state is ahead, its entries were committed, and openraft continues after them.
//! Only entries that a snapshot covers are purged.
//!
//! Writes can hang with the disk, so they run inside `may_block`. openraft makes one at a time.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use prost::Message;
use tokio::sync::watch;

use crate::consensus::error::StartError;
use crate::consensus::raft::committed::CommittedFile;
use crate::consensus::raft::log::Log;
use crate::consensus::raft::types::{
    Entry, LogId, TypeConfig, Vote, entry_from_pb, entry_to_pb, log_id_from_pb, log_id_to_pb,
    vote_from_pb, vote_to_pb,
};
use crate::db::decode::decode;
use crate::db::kv::batch::Batch;
use crate::db::kv::error::OpenError;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::db::wal::acknowledged::AcknowledgedFile;
use crate::db::wal::survey::Survey;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;
use crate::util::durability;

/// The size limit of one log read, so that a batch fits in a message and in memory (A13).
const MAX_READ_BYTES: usize = 2 << 20;

/// How often a write is retried while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(200);

const VOTE_KEY: &[u8] = b"vote";
const COMMITTED_KEY: &[u8] = b"committed";
const PURGED_KEY: &[u8] = b"purged";

/// The current size and last index of the log, shared between clones.
#[derive(Clone, Default)]
pub struct LogExtent {
    bytes: Arc<AtomicU64>,
    last: Arc<AtomicU64>,
}

impl LogExtent {
    /// Returns the total size of the retained entries, which drives log compaction (A14).
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the index of the last entry, synced or not, or 0 if there has never been one.
    pub fn last(&self) -> u64 {
        self.last.load(Ordering::Acquire)
    }
}

/// The Raft log and vote of this node. Cheap to clone.
#[derive(Clone)]
pub struct LogStore {
    kv: Kv,
    log: Arc<Log>,
    meta: Tree,
    extent: LogExtent,
    /// A separate record of the last synced entry and vote, which reveals a log that lost its tail.
    acknowledged: Arc<AcknowledgedFile>,
    committed: Arc<CommittedFile>,
    synced: watch::Sender<Option<LogId>>,
}

/// Returns the index that follows `id`, or 0 for `None`.
fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

fn decode_entry(bytes: &Bytes) -> io::Result<Entry> {
    entry_from_pb(decode::<pb::Entry>("log entry", bytes)?)
}

/// The log and vote as they were found, before any file is changed.
pub(crate) struct FoundLog {
    kv: Kv,
    /// `None` for an in-memory store.
    survey: Option<Survey>,
    acknowledged: AcknowledgedFile,
}

impl FoundLog {
    /// Fails if the vote is older than one that this node acknowledged.
    pub fn read(kv: &Kv) -> Result<FoundLog, StartError> {
        let found = FoundLog {
            kv: kv.clone(),
            survey: kv.directory().map(Log::survey).transpose()?,
            acknowledged: AcknowledgedFile::open(kv.directory())?,
        };
        let term = read_vote(&kv.tree("raft_meta")?)?.map_or(0, |vote| vote.leader_id.term);
        let acknowledged = found.acknowledged.get().vote_term;
        if term < acknowledged {
            let what =
                format!("the vote has term {term}, but this node acknowledged term {acknowledged}");
            return Err(found.damaged(what));
        }
        Ok(found)
    }

    pub fn damaged(&self, what: String) -> StartError {
        let dir = self.kv.directory().unwrap_or(Path::new(""));
        OpenError::damaged(dir, what).into()
    }

    /// Fails unless every acknowledged entry from `from` on is readable.
    pub fn check(&self, from: u64) -> Result<(), StartError> {
        let acknowledged = self.acknowledged.get().last_index;
        let checked = self
            .survey
            .as_ref()
            .map(|survey| survey.check(from, acknowledged));
        checked.unwrap_or(Ok(())).map_err(|what| self.damaged(what))
    }

    /// Returns whether the node has ever stored an entry.
    pub fn was_used(&self) -> bool {
        self.acknowledged.get().last_index > 0
    }

    /// Returns the first index at or after `from` whose entry is corrupt or absent.
    pub fn end_after(&self, from: u64) -> u64 {
        self.survey
            .as_ref()
            .map_or(from, |survey| survey.end_after(from))
    }

    /// Durably moves the purge position to `last`, which a snapshot must cover.
    pub fn skip_to(&self, last: pb::LogId) -> io::Result<()> {
        self.kv
            .tree("raft_meta")?
            .put(PURGED_KEY, last.encode_to_vec())?;
        let (done, synced) = std::sync::mpsc::sync_channel(1);
        self.kv
            .sync_then(Box::new(move |result| drop(done.send(result))));
        synced.recv().map_err(io::Error::other)?
    }

    /// Cleans up after a crash, and opens the log from its purge position on. Changes nothing if an
    /// acknowledged entry is unreadable.
    pub fn open(self) -> Result<LogStore, StartError> {
        let (kv, meta) = (&self.kv, self.kv.tree("raft_meta")?);
        let from = next_index(read_log_id(&meta, PURGED_KEY)?);
        self.check(from)?;
        let store = LogStore {
            kv: kv.clone(),
            log: Arc::new(Log::open(kv, self.survey, from)?),
            meta,
            extent: LogExtent::default(),
            acknowledged: Arc::new(self.acknowledged),
            committed: Arc::new(CommittedFile::open(kv.directory())?),
            synced: watch::Sender::new(None),
        };
        store.update_size()?;
        let last = store.last()?.map_or(0, |id| id.index);
        store.extent.last.store(last, Ordering::Release);
        Ok(store)
    }
}

impl LogStore {
    /// Opens the log. Fails if it ends before an entry or vote that this node acknowledged.
    pub fn open(kv: &Kv) -> Result<LogStore, StartError> {
        FoundLog::read(kv)?.open()
    }

    /// See [`Log::end_file_of`].
    pub(crate) fn end_file_of(&self, index: u64) -> Option<u64> {
        may_block(|| self.log.end_file_of(index))
    }

    /// Prepares the log to continue from a snapshot that ends at `last`, as an installation does.
    pub(crate) async fn continue_after(&mut self, last: LogId) -> io::Result<()> {
        if self.contains(last) {
            return Ok(());
        }
        let pb::LogId { term, node, index } = log_id_to_pb(&last);
        // The entry is committed, so its leader was elected, and a different entry there never will be.
        let leader = vote_from_pb(&pb::Vote {
            term,
            node,
            committed: true,
        });
        if self.vote()? < Some(leader) {
            self.save_vote(&leader).await?;
        }
        if self.extent.last() >= index {
            let previous = self.id_at(index.saturating_sub(1))?;
            self.truncate_after(previous).await?;
        }
        self.purge(last).await
    }

    pub(crate) fn extent(&self) -> LogExtent {
        self.extent.clone()
    }

    /// Returns the ID of the last entry, or of the last purged entry if the log is empty.
    pub fn last(&self) -> io::Result<Option<LogId>> {
        match self.report_damage(self.log.last())? {
            Some(entry) => Ok(Some(decode_entry(&entry)?.log_id())),
            None => read_log_id(&self.meta, PURGED_KEY),
        }
    }

    /// Returns the ID of the entry at `index`, if it is in the log or was the last to be purged.
    fn id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let entries = self.read(index, index.saturating_add(1), usize::MAX)?;
        let found = match entries.first() {
            Some(entry) => Some(entry.log_id()),
            None => read_log_id(&self.meta, PURGED_KEY)?,
        };
        Ok(found.filter(|id| id.index == index))
    }

    /// Returns the last entry that is known to be synced. May be `None`, such as after a snapshot.
    pub(crate) fn last_synced(&self) -> io::Result<Option<LogId>> {
        // The epoch changes with each truncation, which may have replaced the entry meanwhile.
        let epoch = self.acknowledged.epoch();
        let found = self.id_at(self.acknowledged.get().last_index)?;
        Ok(found.filter(|_| self.acknowledged.epoch() == epoch))
    }

    /// Subscribes to the last entry that this process has appended and synced.
    pub(crate) fn watch_synced(&self) -> watch::Receiver<Option<LogId>> {
        self.synced.subscribe()
    }

    /// Returns whether the entry with this exact ID is in the log or was the last to be purged.
    pub fn contains(&self, id: LogId) -> bool {
        self.id_at(id.index).is_ok_and(|found| found == Some(id))
    }

    pub(crate) fn committed_index(&self) -> u64 {
        self.committed.get().map_or(0, |id| id.index)
    }

    /// Makes the committed entries, and the fact that they are committed, durable.
    pub(crate) async fn sync_committed(&self) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.log
            .sync_then(Box::new(move |result| drop(sender.send(result))));
        receiver.await.map_err(io::Error::other)??;
        self.committed.sync()
    }

    /// Writes the latest commit index to its file, which otherwise lags. Also writes it to the
    /// key-value store, where release 0.1.0 reads it to replay the log after a downgrade.
    pub(crate) fn flush_committed(&self) -> io::Result<()> {
        self.committed.flush()?;
        let committed = self.committed.get();
        committed.map_or(Ok(()), |id| self.put_meta(COMMITTED_KEY, &id))
    }

    fn update_size(&self) -> io::Result<()> {
        let bytes = self.log.bytes()?;
        self.extent.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub fn vote(&self) -> io::Result<Option<Vote>> {
        read_vote(&self.meta)
    }

    /// Returns the entries in `start..end` that fit `max_bytes`, and at least one if there are any.
    pub fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let found = self.report_damage(self.log.read(start, end, max_bytes))?;
        found.iter().map(decode_entry).collect()
    }

    /// Reads the entries from `next` to the end, and returns whether all are intact. Blocks.
    pub(crate) fn is_intact_from(&self, mut next: u64) -> bool {
        if !purged(&self.kv).is_ok_and(|purged| purged < Some(next)) {
            return false;
        }
        while next <= self.extent.last() {
            match self.log.read(next, u64::MAX, MAX_READ_BYTES) {
                Ok(entries) if !entries.is_empty() => next += entries.len() as u64,
                _ => return false,
            }
        }
        true
    }

    /// Has the node restart after a read of a corrupt or truncated file.
    fn report_damage<T>(&self, read: io::Result<T>) -> io::Result<T> {
        read.inspect_err(|error| {
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            ) {
                let _ = self
                    .kv
                    .damaged_file()
                    .set(format!("failed to read the log: {error}"));
            }
        })
    }

    /// Has the node restart if a file of the log or the journal was shortened, or deleted and cannot
    /// be restored. The state still has their content, and a clean shutdown saves it. Blocks.
    pub(crate) fn check_files(&self) {
        if let Some(path) = self.restore_deleted_files() {
            let _ = self
                .kv
                .damaged_file()
                .set(format!("{} was deleted or truncated", path.display()));
        }
    }

    /// Writes deleted files of the log and the journal again. Returns one that is lost, if any. Blocks.
    pub(crate) fn restore_deleted_files(&self) -> Option<PathBuf> {
        let lost_segment = self.log.check_files();
        lost_segment.or_else(|| self.kv.check_journal_files())
    }

    fn put_meta(&self, key: &[u8], value: &impl Message) -> io::Result<()> {
        self.meta.put(key, value.encode_to_vec())
    }
}

/// Retries `write` while the disk is full. The node falls behind instead of failing, and resumes
/// once space is freed.
async fn retry_while_disk_full<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        match may_block(&mut write) {
            Err(error) if durability::is_full(&error) => {
                if !has_warned {
                    has_warned = true;
                    tracing::warn!(
                        "the disk is full; this node cannot append log entries until space is freed"
                    );
                }
                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
            }
            written => return written,
        }
    }
}

/// Initializes an unused store as if its log had been purged up to `last` and it had cast `vote`.
pub fn initialize_after(kv: &Kv, last: pb::LogId, vote: pb::Vote) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put(PURGED_KEY, last.encode_to_vec());
    batch.put(VOTE_KEY, vote.encode_to_vec());
    kv.tree("raft_meta")?.apply(batch)
}

/// Returns the index of the last purged entry, or `None` if the log has never been purged.
pub fn purged(kv: &Kv) -> io::Result<Option<u64>> {
    let purged = read_log_id(&kv.tree("raft_meta")?, PURGED_KEY)?;
    Ok(purged.map(|id| id.index))
}

fn read_vote(meta: &Tree) -> io::Result<Option<Vote>> {
    let vote = |bytes: Bytes| Ok(vote_from_pb(&decode::<pb::Vote>("vote", &bytes)?));
    meta.get(VOTE_KEY)?.map(vote).transpose()
}

fn read_log_id(meta: &Tree, key: &[u8]) -> io::Result<Option<LogId>> {
    let Some(bytes) = meta.get(key)? else {
        return Ok(None);
    };
    let id: pb::LogId = decode("log id", &bytes)?;
    Ok(Some(log_id_from_pb(&id)))
}

/// Converts `range` to an inclusive start and an exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, MAX_READ_BYTES)
    }

    /// Reads in pages, because a node may have to apply gigabytes of entries.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let store = self.clone();
        let pages = stream::unfold(Some(start), move |next| {
            let page = next
                .filter(|next| *next < end)
                .map(|next| store.read(next, end, MAX_READ_BYTES));
            async move {
                match page? {
                    Ok(entries) => {
                        let next = entries.last()?.index() + 1;
                        Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), Some(next)))
                    }
                    Err(error) => Some((vec![Err(error)], None)),
                }
            }
        });
        Box::pin(futures_util::StreamExt::flat_map(pages, stream::iter))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.vote()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: read_log_id(&self.meta, PURGED_KEY)?,
            last_log_id: self.last()?,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Syncs the log first, because openraft requires writes to become durable in order.
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let epoch = self.acknowledged.epoch();
        self.log.sync().await?;
        retry_while_disk_full(|| self.put_meta(VOTE_KEY, &vote_to_pb(vote))).await?;
        self.kv.sync().await?;
        self.acknowledged.raise(epoch, 0, vote.leader_id.term);
        Ok(())
    }

    /// Not synced: a node that loses this value learns it again from the leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        committed.map_or(Ok(()), |id| self.committed.set(log_id_to_pb(&id)))
    }

    /// The recorded ID can reach the disk before the entries do, in which case the whole log is
    /// committed. Release 0.1.0 kept the value in the key-value store, so that is checked too.
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let recorded = self.committed.get().map(|id| log_id_from_pb(&id));
        let committed = recorded.max(read_log_id(&self.meta, COMMITTED_KEY)?);
        Ok(committed.min(self.last()?))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut first, mut last_id, mut encoded) = (None, None, Vec::new());
        for entry in entries {
            first.get_or_insert(entry.index());
            last_id = Some(entry.log_id());
            encoded.push(entry_to_pb(&entry).encode_to_vec());
        }
        if let Some(first) = first {
            let bytes = retry_while_disk_full(|| self.log.append(first, &encoded)).await?;
            let last = first + encoded.len() as u64 - 1;
            self.extent.last.store(last, Ordering::Release);
            self.extent.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let last = self.extent.last();
        let (record, synced) = (self.acknowledged.clone(), self.synced.clone());
        let epoch = record.epoch();
        self.log.sync_then(Box::new(move |result| {
            if result.is_ok() {
                record.raise(epoch, last, 0);
                synced.send_replace(last_id);
            }
            callback.io_completed(result);
        }));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let end = last.map_or(0, |id| id.index);
        may_block(|| {
            self.acknowledged.lower(end);
            self.extent.last.store(end, Ordering::Release);
            self.log.truncate(next_index(last))
        })?;
        self.update_size()
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        retry_while_disk_full(|| self.put_meta(PURGED_KEY, &log_id_to_pb(&upto))).await?;
        self.kv.sync().await?;
        self.extent.last.fetch_max(upto.index, Ordering::AcqRel);
        may_block(|| self.log.purge(next_index(Some(upto))))?;
        self.update_size()
    }
}
