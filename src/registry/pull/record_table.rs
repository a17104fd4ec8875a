//! The bounded table of the pulls that this node has served, in its local store.
//!
//! A key is `pulled/DAY 0 REPOSITORY 0 DIGEST 0 ACCOUNT 0 SUBJECT`, so the oldest rows come first.
//! Refused requests have a table of their own, under `refused/`, so that they displace no pull.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::io;

use serde::{Deserialize, Serialize};

use crate::db::decode::invalid;
use crate::db::kv::{Batch, Tree};
use crate::model::pulls::{DAY_MS, NodePulls, PullQuery, Puller, Tally};
use crate::model::timestamp;

/// The names of the tables. Each is also the key of its summary.
pub(super) const TABLES: [&str; 2] = ["pulled", "refused"];
const MAX_AGE_DAYS: u64 = 90;
const MAX_RESULTS: usize = 10_000;

/// The extent of the table. Stored as JSON, in the same batch as the rows.
#[derive(Default, Serialize, Deserialize)]
struct Summary {
    rows: usize,
    /// 0 if the table is as old as the node.
    began_ms: u64,
    /// The time of the newest pull that was dropped.
    dropped_ms: u64,
    /// The time of the last start after a crash, or after a release that keeps no records.
    crashed_ms: u64,
    /// The boot that wrote all of its records before it stopped.
    closed_by: Option<u64>,
}

/// The pulls since the last write.
#[derive(Default)]
pub(super) struct Buffer {
    pub rows: HashMap<String, Tally>,
    pub dropped_ms: u64,
}

pub(super) struct RecordTable {
    name: &'static str,
    tree: Tree,
    boot: u64,
    max_rows: usize,
    has_written: bool,
}

/// Returns the key of a row, or a prefix if `fields` are only the first ones.
pub(super) fn key(table: &str, at_ms: u64, fields: &[&str]) -> String {
    let mut key = String::with_capacity(160);
    // The day has five digits from 1997 to 2243.
    let _ = write!(key, "{table}/{}", at_ms / DAY_MS);
    key.extend(fields.iter().flat_map(|field| ["\0", field]));
    key
}

fn parse_key(key: &[u8]) -> Option<Puller> {
    let mut fields = std::str::from_utf8(key)
        .ok()?
        .split_once('/')?
        .1
        .splitn(5, '\0')
        .map(str::to_owned);
    Some(Puller {
        day_ms: fields.next()?.parse::<u64>().ok()? * DAY_MS,
        repository: fields.next()?,
        digest: fields.next()?,
        account: fields.next()?,
        subject: fields.next()?,
    })
}

impl RecordTable {
    pub fn new(name: &'static str, tree: Tree, boot: u64, max_rows: usize) -> RecordTable {
        RecordTable {
            name,
            tree,
            boot,
            max_rows,
            has_written: false,
        }
    }

    fn summary(&self, now_ms: u64) -> io::Result<Summary> {
        let mut summary: Summary = match self.tree.get(self.name.as_bytes())? {
            Some(json) => serde_json::from_slice(&json)?,
            None => {
                return Ok(Summary {
                    began_ms: if self.boot > 1 { now_ms } else { 0 },
                    ..Summary::default()
                });
            }
        };
        if summary.closed_by.is_none_or(|boot| boot + 1 != self.boot) && !self.has_written {
            summary.crashed_ms = now_ms;
        }
        Ok(summary)
    }

    /// Adds `buffer`, and drops the oldest rows beyond the limits. Returns whether anything changed.
    pub fn write(&mut self, buffer: &Buffer, now_ms: u64, is_last: bool) -> io::Result<bool> {
        let (mut summary, mut batch) = (self.summary(now_ms)?, Batch::default());
        summary.closed_by = is_last.then_some(self.boot);
        summary.dropped_ms = summary.dropped_ms.max(buffer.dropped_ms);
        for (key, tally) in &buffer.rows {
            let mut sum = Tally::default();
            match self.tree.get(key.as_bytes())? {
                Some(json) => sum = serde_json::from_slice(&json)?,
                None => summary.rows += 1,
            }
            sum.add(*tally);
            batch.put(key.as_bytes(), serde_json::to_vec(&sum)?);
        }
        for pair in self.tree.scan(format!("{}/", self.name).as_bytes()) {
            let (key, json) = pair?;
            let at_ms = serde_json::from_slice::<Tally>(&json)?.last_at_ms;
            if summary.rows <= self.max_rows && at_ms / DAY_MS + MAX_AGE_DAYS >= now_ms / DAY_MS {
                break;
            }
            if !buffer.rows.contains_key(&*String::from_utf8_lossy(&key)) {
                batch.delete(key.to_vec());
                summary.rows = summary.rows.saturating_sub(1);
                summary.dropped_ms = summary.dropped_ms.max(at_ms);
            }
        }
        if batch.is_empty() && self.has_written && !is_last && buffer.dropped_ms == 0 {
            return Ok(false);
        }
        batch.put(self.name.as_bytes(), serde_json::to_vec(&summary)?);
        self.tree.apply(batch)?;
        self.has_written = true;
        Ok(true)
    }

    /// `dropped_ms` is the time of the newest pull that was dropped since the last write.
    pub fn query(&self, query: &PullQuery, now_ms: u64, dropped_ms: u64) -> io::Result<NodePulls> {
        let (summary, today) = (self.summary(now_ms)?, now_ms / DAY_MS);
        let first_day = query.since_ms / DAY_MS;
        let mut gaps = Vec::new();
        for (at_ms, gap) in [
            (summary.began_ms, "has no records from before"),
            (
                summary.dropped_ms.max(dropped_ms),
                "has dropped some records up to",
            ),
            (
                summary.crashed_ms,
                "may lack records because of a crash or a rollback before",
            ),
        ] {
            if let Some(time) = timestamp::to_utc(at_ms).filter(|_| at_ms > first_day * DAY_MS) {
                gaps.push(format!("{gap} {}", time.strftime("%Y-%m-%d %H:%M UTC")));
            }
        }
        let mut rows = BTreeMap::<Puller, Tally>::new();
        let scope = query
            .repository
            .as_deref()
            .map_or(vec![""], |name| vec![name, ""]);
        'days: for day in (first_day.max(today.saturating_sub(MAX_AGE_DAYS))..=today + 1).rev() {
            for pair in self
                .tree
                .scan(key(self.name, day * DAY_MS, &scope).as_bytes())
            {
                let (key, json) = pair?;
                let mut puller = parse_key(&key).ok_or_else(|| invalid("invalid pull record"))?;
                if !query.digests.is_empty() && !query.digests.contains(&puller.digest) {
                    continue;
                }
                if rows.len() >= MAX_RESULTS {
                    gaps.push(format!(
                        "has more than {MAX_RESULTS} matching records, and sent only the newest"
                    ));
                    break 'days;
                }
                if query.totals {
                    puller = Puller {
                        repository: puller.repository,
                        digest: puller.digest,
                        ..Puller::default()
                    };
                }
                rows.entry(puller)
                    .or_default()
                    .add(serde_json::from_slice(&json)?);
            }
        }
        Ok(NodePulls {
            rows: rows.into_iter().collect(),
            gaps,
            ..NodePulls::default()
        })
    }
}

#[test]
fn the_table_is_bounded_and_reports_its_gaps() {
    let tree = crate::state::machine::tests::replica::Replica::new()
        .view()
        .tree;
    let open = |boot| RecordTable::new("pulled", tree.clone(), boot, 3);
    let at = |day: u64| (20_000 + day) * DAY_MS + 1;
    let query = |table: &RecordTable, from, now| {
        let query = PullQuery {
            repository: Some("a".into()),
            since_ms: at(from),
            ..PullQuery::default()
        };
        let found = table.query(&query, at(now), 0).unwrap();
        (
            Vec::from_iter(found.rows.iter().map(|(_, tally)| tally.count)),
            found.gaps.join("; "),
        )
    };
    let mut table = open(1);
    for (day, repository) in [(0, "a"), (1, "a"), (2, "a"), (2, "a"), (3, "ab"), (3, "a")] {
        let tally = Tally {
            count: 1,
            last_at_ms: at(day),
            ..Tally::default()
        };
        let rows = [(
            key(
                "pulled",
                at(day),
                &[repository, "digest", "ci", "any\0text"],
            ),
            tally,
        )]
        .into();
        table
            .write(
                &Buffer {
                    rows,
                    dropped_ms: 0,
                },
                at(day),
                false,
            )
            .unwrap();
    }
    assert_eq!(query(&table, 2, 3), (vec![2, 1], String::new()));
    assert_eq!(
        query(&table, 1, 3),
        (
            vec![2, 1],
            "has dropped some records up to 2024-10-05 00:00 UTC".into()
        )
    );
    assert!(query(&open(2), 2, 3).1.contains("crash"));
    table.write(&Buffer::default(), at(93), true).unwrap();
    assert!(query(&open(3), 3, 93).1.contains("rollback"));
    assert_eq!(query(&open(2), 3, 93), (vec![1], String::new()));
    assert_eq!(tree.all(b"pulled/").unwrap().len(), 2);
}
