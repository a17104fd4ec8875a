//! An in-memory cache of upstream tag lists. A listing can take longer than a client waits, so it
//! runs in the background and its result is kept.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::net::remote::RemoteError;
use crate::util::locks::Locked;

const MAX_LISTS: usize = 1000;
const MAX_TAGS: usize = 500_000;
const MAX_RUNNING: usize = 64;
/// A listing that takes less time is repeated for every client.
const SLOW_LISTING: Duration = Duration::from_secs(2);
const REUSE_PERIOD: Duration = Duration::from_secs(60);

pub(super) struct TagList {
    pub tags: Arc<BTreeSet<String>>,
    pub listed_at: Instant,
    /// How long the upstream took to send the list.
    pub duration: Duration,
}

impl TagList {
    /// Returns whether the list may be served without contacting the upstream.
    pub fn is_reusable(&self, is_first_page: bool) -> bool {
        self.listed_at.elapsed() < REUSE_PERIOD && (!is_first_page || self.duration >= SLOW_LISTING)
    }
}

/// The result of listing an upstream's tags, or `None` while the listing runs.
pub(super) type Listing = Option<Result<Arc<TagList>, RemoteError>>;

/// The cached tag lists and the running listings, keyed by upstream address and repository.
#[derive(Default)]
pub(super) struct TagLists {
    lists: Mutex<HashMap<String, Arc<TagList>>>,
    running: Mutex<HashMap<String, watch::Receiver<Listing>>>,
}

impl TagLists {
    pub fn get(&self, key: &str) -> Option<Arc<TagList>> {
        let lists = self.lists.locked();
        lists.get(key).cloned()
    }

    /// Stores a list, evicting the oldest ones to make room.
    pub fn insert(&self, key: String, list: Arc<TagList>) {
        let mut lists = self.lists.locked();
        lists.remove(&key);
        let mut tags: usize = lists
            .values()
            .chain([&list])
            .map(|list| list.tags.len())
            .sum();
        while lists.len() >= MAX_LISTS || tags > MAX_TAGS {
            let Some((oldest, evicted)) = lists.iter().min_by_key(|(_, list)| list.listed_at)
            else {
                break;
            };
            tags -= evicted.tags.len();
            let oldest = oldest.clone();
            lists.remove(&oldest);
        }
        lists.insert(key, list);
    }

    /// Joins the running listing, or calls `start`. Returns `None` if too many are running.
    pub fn join(
        &self,
        key: &str,
        start: impl FnOnce(watch::Sender<Listing>),
    ) -> Option<watch::Receiver<Listing>> {
        let mut running = self.running.locked();
        running.retain(|_, listing| listing.has_changed().is_ok() && listing.borrow().is_none());
        if !running.contains_key(key) && running.len() < MAX_RUNNING {
            let (sender, listing) = watch::channel(None);
            running.insert(key.to_owned(), listing);
            start(sender);
        }
        running.get(key).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(duration: Duration) -> Arc<TagList> {
        Arc::new(TagList {
            tags: Arc::default(),
            listed_at: Instant::now(),
            duration,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn slow_listings_and_later_pages_are_reused_for_a_minute() {
        let (fast, slow) = (list(Duration::ZERO), list(SLOW_LISTING));
        assert!(!fast.is_reusable(true) && fast.is_reusable(false) && slow.is_reusable(true));
        tokio::time::advance(REUSE_PERIOD).await;
        assert!(!fast.is_reusable(false) && !slow.is_reusable(true));
    }

    #[tokio::test(start_paused = true)]
    async fn lists_and_listings_are_bounded() {
        let (lists, mut started) = (TagLists::default(), Vec::new());
        for n in 0..=MAX_LISTS {
            lists.insert(n.to_string(), list(Duration::ZERO));
            tokio::time::advance(Duration::from_millis(1)).await;
            let joined = lists.join(&(n / 2).to_string(), |sender| started.push(sender));
            assert_eq!(joined.is_some(), n / 2 < MAX_RUNNING);
        }
        assert!(lists.get("0").is_none() && lists.get("1").is_some());
        assert_eq!(started.len(), MAX_RUNNING);
        started.pop();
        assert!(lists.join("next", drop).is_some());
    }
}
