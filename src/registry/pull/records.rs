//! Records who pulls each image from this node.
//!
//! Invariant: a request only updates a bounded map in memory. If the disk is slow or full, records are
//! dropped, and queries report that.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::model::pulls::{NodePulls, PullQuery, Tally};
use crate::registry::local::node::LocalNode;
use crate::registry::pull::record_table::{Buffer, RecordTable, key};
use crate::util::tasks::blocking;

const WRITE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_BUFFERED_ROWS: usize = 10_000;

pub(crate) struct PullRecords {
    node: Arc<LocalNode>,
    buffer: Mutex<Buffer>,
    /// Pulls never take this lock.
    table: Arc<tokio::sync::Mutex<RecordTable>>,
}

impl PullRecords {
    pub fn new(node: &Arc<LocalNode>) -> Arc<PullRecords> {
        let table = Arc::new(
            RecordTable::new(node.metadata.local(), node.metadata.identity().boot()).into(),
        );
        Arc::new(PullRecords {
            node: node.clone(),
            buffer: Mutex::default(),
            table,
        })
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().expect("no panic while held")
    }

    /// Adds to the row of a repository, digest, account and subject.
    pub fn record(&self, row: [&str; 4], tally: Tally) {
        let key = key(tally.last_at_ms, &row);
        let mut buffer = self.buffer();
        if buffer.rows.len() < MAX_BUFFERED_ROWS || buffer.rows.contains_key(&key) {
            buffer.rows.entry(key).or_default().add(tally);
        } else {
            buffer.dropped_ms = tally.last_at_ms;
        }
    }

    /// Moves the buffer to the table, and returns whether the table has changed.
    fn write(&self, table: &mut RecordTable, is_last: bool) -> bool {
        let (buffer, metadata) = (std::mem::take(&mut *self.buffer()), &self.node.metadata);
        let written = metadata
            .check_free_space()
            .and_then(|()| table.write(&buffer, metadata.wall_ms(), is_last));
        written.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to store pull records");
            self.buffer().dropped_ms = metadata.wall_ms();
            false
        })
    }

    /// Writes the buffer periodically, and when the node stops.
    pub async fn run(self: Arc<Self>) {
        let stop = self.node.tasks.stop_token();
        loop {
            let records = self.clone();
            let mut table = self.table.clone().lock_owned().await;
            let is_last = stop.is_cancelled();
            if let Ok(true) = blocking(move || Ok(records.write(&mut table, is_last))).await
                && let Err(error) = self.node.metadata.store().sync().await
            {
                tracing::warn!(%error, "failed to sync pull records");
            }
            if is_last {
                return;
            }
            stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL))
                .await;
        }
    }

    pub async fn query(self: &Arc<Self>, query: PullQuery) -> io::Result<NodePulls> {
        let (records, mut table) = (self.clone(), self.table.clone().lock_owned().await);
        blocking(move || {
            records.write(&mut table, false);
            let dropped_ms = records.buffer().dropped_ms;
            table.query(&query, records.node.metadata.wall_ms(), dropped_ms)
        })
        .await
    }
}
