//! Tells a periodic job which items have changed, so that it need not visit all of them.
//!
//! The lists are bounded and in memory. Whenever one may be incomplete, the job makes a full pass.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::locks::Locked;

const MAX_ITEMS: usize = 50_000;

/// The items to visit, or `None` for all.
pub(crate) type Items<T> = Option<BTreeSet<T>>;

struct State<T> {
    items: Items<T>,
    full_pass_at: Instant,
    is_unfinished: bool,
}

impl<T: Ord> State<T> {
    fn add(&mut self, item: T) {
        self.items
            .take_if(|items| items.insert(item) && items.len() > MAX_ITEMS);
    }
}

/// Reports one kind of change to the worklists that follow it.
pub(crate) struct Feed<T>(Mutex<Vec<Weak<Mutex<State<T>>>>>);

impl<T> Default for Feed<T> {
    fn default() -> Self {
        Feed(Mutex::default())
    }
}

impl<T: Ord + Clone> Feed<T> {
    /// Reports a change, which must be visible already.
    pub fn add(&self, item: &T) {
        self.update(|state| state.add(item.clone()));
    }

    /// Reports that any item may have changed.
    pub fn add_all(&self) {
        self.update(|state| state.items = None);
    }

    fn update(&self, change: impl Fn(&mut State<T>)) {
        for state in self.0.locked().iter().filter_map(Weak::upgrade) {
            change(&mut state.locked());
        }
    }
}

/// The items that one job must visit. Clones share their state.
#[derive(Clone)]
pub(crate) struct Worklist<T> {
    state: Arc<Mutex<State<T>>>,
    full_pass_interval: Duration,
}

impl<T: Ord> Worklist<T> {
    pub fn new(feeds: &[&Feed<T>], full_pass_interval: Duration) -> Self {
        let state = Arc::new(Mutex::new(State {
            items: None,
            full_pass_at: Instant::now(),
            is_unfinished: false,
        }));
        for feed in feeds {
            feed.0.locked().push(Arc::downgrade(&state));
        }
        Worklist {
            state,
            full_pass_interval,
        }
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.locked()
    }

    /// Starts a pass. Unless [`Self::finish`] follows, the next pass is a full one.
    pub fn begin(&self) -> Items<T> {
        let mut state = self.state();
        let is_full = std::mem::replace(&mut state.is_unfinished, true)
            || state.full_pass_at.elapsed() >= self.full_pass_interval;
        let items = state.items.replace(BTreeSet::new()).filter(|_| !is_full);
        if items.is_none() {
            state.full_pass_at = Instant::now();
        }
        items
    }

    /// Includes `item` in the next pass.
    pub fn revisit(&self, item: T) {
        self.state().add(item);
    }

    pub fn finish(&self) {
        self.state().is_unfinished = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pass_is_full_whenever_a_change_may_be_missing() {
        let (feed, day) = (Feed::default(), Duration::from_secs(86_400));
        let list = Worklist::new(&[&feed], day);
        let pass = || {
            let items = list.begin();
            list.finish();
            items.map(Vec::from_iter)
        };
        assert_eq!([pass(), pass()], [None, Some(vec![])]);
        list.begin();
        feed.add(&2);
        list.revisit(1);
        list.finish();
        assert_eq!([pass(), pass()], [Some(vec![1, 2]), Some(vec![])]);
        list.begin();
        assert_eq!(pass(), None, "after an interrupted pass");
        (0..=MAX_ITEMS).for_each(|item| feed.add(&item));
        assert_eq!(pass(), None, "after an overflow");
        tokio::time::advance(day).await;
        assert_eq!([pass(), pass()], [None, Some(vec![])]);
    }
}
