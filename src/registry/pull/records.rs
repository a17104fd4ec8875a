//! Records who pulls each image from this node.
//!
//! Invariant: a request only updates a bounded map in memory. If the disk is slow or full, records are
//! dropped, and queries report that.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::model::pulls::{NodePulls, PullQuery, Tally};
use crate::model::topology::Role;
use crate::registry::local::node::LocalNode;
use crate::registry::pull::record_table::{Buffer, RecordTable, TABLES, key};
use crate::util::locks::Locked;
use crate::util::tasks::blocking;

const WRITE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_BUFFERED_ROWS: usize = 10_000;
const NODES_KEY: &[u8] = b"pull-nodes";
/// The positions of the served and the refused requests in `TABLES`, and in each array like it.
const SERVED: usize = 0;
const REFUSED: usize = 1;

pub(crate) struct PullRecords {
    node: Arc<LocalNode>,
    buffer: Mutex<[Buffer; 2]>,
    /// Pulls never take this lock.
    table: Arc<tokio::sync::Mutex<[RecordTable; 2]>>,
}

impl PullRecords {
    pub fn new(node: &Arc<LocalNode>) -> Arc<PullRecords> {
        let boot = node.metadata.identity().boot();
        let max_rows = node.metadata.tuning().max_pull_records;
        let table = Arc::new(
            TABLES
                .map(|name| RecordTable::new(name, node.metadata.local(), boot, max_rows))
                .into(),
        );
        Arc::new(PullRecords {
            node: node.clone(),
            buffer: Mutex::default(),
            table,
        })
    }

    fn buffer(&self) -> MutexGuard<'_, [Buffer; 2]> {
        self.buffer.locked()
    }

    /// Adds to the row of a repository, digest, account and subject.
    pub fn record(&self, row: [&str; 4], tally: Tally, is_refused: bool) {
        let table = if is_refused { REFUSED } else { SERVED };
        let key = key(TABLES[table], tally.last_at_ms, &row);
        let buffer = &mut self.buffer()[table];
        if buffer.rows.len() < MAX_BUFFERED_ROWS || buffer.rows.contains_key(&key) {
            buffer.rows.entry(key).or_default().add(tally);
        } else {
            buffer.dropped_ms = tally.last_at_ms;
        }
    }

    /// Returns each current and removed node by ID, with its region and the time at which this node
    /// first saw its removal. The time is 0 for a current member. A removed node takes its pull
    /// records with it, so queries report such nodes.
    fn observe_nodes(&self) -> io::Result<BTreeMap<u64, (String, u64)>> {
        let (local, view) = (self.node.metadata.local(), self.node.view());
        let stored: BTreeMap<u64, (String, u64)> = local
            .get(NODES_KEY)?
            .map(|json| serde_json::from_slice(&json))
            .transpose()?
            .unwrap_or_default();
        let mut nodes = stored.clone();
        for node in view.nodes()? {
            // A witness has no records to lose, so it gets the time 1, as if removed long ago.
            nodes.insert(
                node.id.0,
                (node.region.to_string(), (node.role == Role::Witness).into()),
            );
        }
        for id in view.removed_nodes()? {
            let (_, at_ms) = nodes.entry(id).or_default();
            if *at_ms == 0 {
                *at_ms = self.node.metadata.wall_ms();
            }
        }
        if nodes != stored && self.node.metadata.check_free_space().is_ok() {
            local.put(NODES_KEY, serde_json::to_vec(&nodes)?)?;
        }
        Ok(nodes)
    }

    /// Moves the buffers to the tables, and returns whether any has changed.
    fn write(&self, tables: &mut [RecordTable; 2], is_last: bool) -> bool {
        let (buffers, metadata, mut has_changed) = (
            std::mem::take(&mut *self.buffer()),
            &self.node.metadata,
            false,
        );
        // A failure is ignored here, because each query makes the same call and reports it.
        let _ = self.observe_nodes();
        for (i, table) in tables.iter_mut().enumerate() {
            let written = metadata
                .check_free_space()
                .and_then(|()| table.write(&buffers[i], metadata.wall_ms(), is_last));
            has_changed |= written.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to store pull records");
                self.buffer()[i].dropped_ms = metadata.wall_ms();
                false
            });
        }
        has_changed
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
            let read = |i: usize| {
                let dropped_ms = records.buffer()[i].dropped_ms;
                table[i].query(&query, records.node.metadata.wall_ms(), dropped_ms)
            };
            let (mut found, mut refused) = (
                read(SERVED)?,
                if query.totals {
                    NodePulls::default()
                } else {
                    read(REFUSED)?
                },
            );
            refused.gaps.retain(|gap| !found.gaps.contains(gap));
            found.gaps.extend(
                refused
                    .gaps
                    .into_iter()
                    .map(|gap| gap + " (refused requests only)"),
            );
            found.removed = records.observe_nodes()?;
            found.removed.retain(|_, (_, at_ms)| *at_ms > 0);
            Ok(NodePulls {
                refused: Some(refused.rows),
                ..found
            })
        })
        .await
    }
}
