//! Stores when this node first saw the expiry date of each account, grant and exception.
//!
//! Each lifetime has its own key, so that extending one account writes one record. Below cluster
//! version 17 they shared one record, which the first write replaces.

use std::collections::BTreeMap;
use std::io;

use crate::db::decode::decode_json;
use crate::db::kv::batch::Batch;
use crate::db::kv::tree::Tree;
use crate::model::expiry::Lifetime;

const SHARED_KEY: &[u8] = b"lifetimes";
const PREFIX: &[u8] = b"lifetime/";

/// Lifetimes by subject.
type Lifetimes = BTreeMap<String, Lifetime>;

/// The stored lifetimes, in both forms.
pub(super) struct Stored {
    shared: Option<Lifetimes>,
    separate: Lifetimes,
}

/// The keys to write, with `None` for a deletion.
pub(super) type Changes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

impl Stored {
    /// Reads the lifetimes. An unreadable one counts as not seen before.
    pub fn read(local: &Tree) -> io::Result<Stored> {
        let shared = local.get(SHARED_KEY)?;
        let separate = local.all(PREFIX)?.into_iter().filter_map(|(key, json)| {
            let subject = String::from_utf8(key[PREFIX.len()..].to_vec()).ok()?;
            Some((subject, decode_json(&json).ok()?))
        });
        Ok(Stored {
            shared: shared.map(|json| decode_json(&json).unwrap_or_default()),
            separate: separate.collect(),
        })
    }

    pub fn get(&self, subject: &str) -> Option<&Lifetime> {
        let shared = self.shared.as_ref().and_then(|shared| shared.get(subject));
        shared.or_else(|| self.separate.get(subject))
    }

    /// Returns the writes that replace the stored lifetimes with `seen`.
    pub fn changes_to(&self, seen: &Lifetimes) -> io::Result<Changes> {
        let key = |subject: &str| [PREFIX, subject.as_bytes()].concat();
        let mut writes = Vec::new();
        writes.extend(self.shared.as_ref().map(|_| (SHARED_KEY.to_vec(), None)));
        for (subject, lifetime) in seen {
            if self.separate.get(subject) != Some(lifetime) {
                writes.push((key(subject), Some(serde_json::to_vec(lifetime)?)));
            }
        }
        let gone = self.separate.keys().filter(|it| !seen.contains_key(*it));
        writes.extend(gone.map(|subject| (key(subject), None)));
        Ok(writes)
    }
}

/// Stores `changes` atomically. May block.
pub(super) fn save(local: &Tree, changes: Changes) -> io::Result<()> {
    let mut batch = Batch::default();
    for (key, value) in changes {
        batch.write(key, value.map(Into::into), None);
    }
    local.apply(batch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::store::Kv;

    #[test]
    fn the_shared_record_is_converted_and_then_one_change_is_one_write() {
        let local = Kv::memory().tree("local").unwrap();
        let save = |seen: &Lifetimes| {
            let changes = Stored::read(&local).unwrap().changes_to(seen);
            let changes = changes.unwrap();
            save(&local, changes.clone()).unwrap();
            changes.len()
        };
        let lifetime = |n| (format!("account {n}"), Lifetime::new(n, 1000));
        let mut seen = Lifetimes::from_iter((0..100).map(lifetime));
        let shared = vec![(b"lifetimes".to_vec(), serde_json::to_vec(&seen).ok())];
        super::save(&local, shared).unwrap();
        let stored = Stored::read(&local).unwrap();
        assert_eq!(stored.get("account 7"), seen.get("account 7"));

        assert_eq!([save(&seen), save(&seen)], [101, 0]);
        seen.insert("account 7".to_owned(), Lifetime::new(500, 2000));
        assert_eq!(save(&seen), 1);
        seen.remove("account 8");
        assert_eq!(save(&seen), 1);
        let stored = Stored::read(&local).unwrap();
        assert!(stored.shared.is_none() && stored.separate == seen);
    }
}
