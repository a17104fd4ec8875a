//! Searches and sorts a repository's tags, and selects one page of them.
//!
//! Tags are stored in name order, so sorting by time reads all of them, in batches, and retains
//! only one page. A cursor is a position in the order, so it stays valid if its tag is deleted.
//! The list of repositories is selected in the same way.

use std::collections::BTreeMap;
use std::io;

use crate::api::types::TagOrder;
use crate::model::proto::state::v1 as pb;

/// The maximum number of tags that one request reads.
pub const MAX_TAGS_READ: usize = 500_000;
const BATCH_SIZE: usize = 1000;

/// The record of a tag or repository.
pub trait Pushed {
    /// Returns the time by which the record is sorted, or 0 if it is unknown.
    fn push_time_ms(&self) -> u64;
}

impl Pushed for pb::TagRecord {
    fn push_time_ms(&self) -> u64 {
        self.moved_at_ms
    }
}

impl Pushed for pb::RepositoryRecord {
    fn push_time_ms(&self) -> u64 {
        self.pushed_at_ms
    }
}

/// The tags that a request asks for.
pub struct TagFilter {
    /// Lowercase text that a tag must contain.
    search: String,
    order: TagOrder,
    /// The rank and name of the last tag of the previous page.
    after: Option<(u64, String)>,
}

/// One page of tags, in the requested order.
pub struct Selection<R = pb::TagRecord> {
    pub records: Vec<(String, R)>,
    /// The cursor of the next page. A search can return one even with few or no records.
    pub next: Option<String>,
}

impl TagFilter {
    /// Returns `None` if `last` is not a cursor for `order`.
    pub fn new(search: &str, order: TagOrder, last: Option<&str>) -> Option<TagFilter> {
        let after = match last {
            None => None,
            Some(tag) if order == TagOrder::Name => Some((0, tag.to_owned())),
            Some(cursor) => {
                let (pushed_at_ms, tag) = cursor.split_once(':')?;
                Some((order.rank(pushed_at_ms.parse().ok()?), tag.to_owned()))
            }
        };
        Some(TagFilter {
            search: search.to_lowercase(),
            order,
            after,
        })
    }

    /// Returns whether `name` contains the text of the search.
    pub fn matches(&self, name: &str) -> bool {
        name.to_lowercase().contains(&self.search)
    }

    /// Returns the cursor of the page that follows `tag`.
    pub fn cursor(&self, tag: &str, pushed_at_ms: u64) -> String {
        match self.order {
            TagOrder::Name => tag.to_owned(),
            TagOrder::Newest | TagOrder::Oldest => format!("{pushed_at_ms}:{tag}"),
        }
    }

    /// Selects up to `limit` tags. `read` returns a number of tags that follow a name. Returns
    /// `None` if sorting by time would read more than about `max_read` tags.
    pub fn select<R: Pushed>(
        &self,
        limit: usize,
        max_read: usize,
        read: impl Fn(Option<&str>, usize) -> io::Result<Vec<(String, R)>>,
    ) -> io::Result<Option<Selection<R>>> {
        let is_by_name = self.order == TagOrder::Name;
        let start = self.after.as_ref().filter(|_| is_by_name);
        let mut position = start.map(|(_, tag)| tag.clone());
        let mut page: BTreeMap<(u64, String), R> = BTreeMap::new();
        let mut read_count = 0;
        let mut next = loop {
            let batch = read(position.as_deref(), BATCH_SIZE)?;
            read_count += batch.len();
            position = batch.get(BATCH_SIZE - 1).map(|(tag, _)| tag.clone());
            for (tag, record) in batch {
                let key = (self.order.rank(record.push_time_ms()), tag);
                if self.after.as_ref().is_none_or(|after| key > *after) && self.matches(&key.1) {
                    page.insert(key, record);
                    // One more record shows that there is a next page.
                    if page.len() > limit + 1 {
                        page.pop_last();
                    }
                }
            }
            if position.is_none() || (is_by_name && (page.len() > limit || read_count >= max_read))
            {
                break position;
            }
            if read_count > max_read {
                return Ok(None);
            }
        };
        if page.len() > limit {
            page.pop_last();
            let last = page.last_key_value();
            next = last.map(|((_, tag), record)| self.cursor(tag, record.push_time_ms()));
        }
        let records = page.into_iter().map(|((_, tag), record)| (tag, record));
        Ok(Some(Selection {
            records: records.collect(),
            next,
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A repository whose tags are `Pr-000000` and so on, with many equal push times.
    struct Tags {
        count: usize,
        read_count: Cell<usize>,
    }

    fn name(number: usize) -> String {
        format!("Pr-{number:06}")
    }

    fn pushed_at_ms(number: usize) -> u64 {
        number as u64 * 7919 % 101
    }

    impl Tags {
        fn new(count: usize) -> Tags {
            Tags {
                count,
                read_count: Cell::new(0),
            }
        }

        fn select(&self, filter: &TagFilter, limit: usize, max_read: usize) -> Option<Selection> {
            let read = |after: Option<&str>, limit: usize| {
                let start = after.map_or(0, |tag| tag[3..].parse::<usize>().unwrap() + 1);
                let numbers = (start..self.count).take(limit);
                self.read_count.set(self.read_count.get() + numbers.len());
                let record = |number| pb::TagRecord {
                    moved_at_ms: pushed_at_ms(number),
                    ..Default::default()
                };
                Ok(numbers.map(|n| (name(n), record(n))).collect())
            };
            filter.select(limit, max_read, read).unwrap()
        }

        fn all_pages(&self, search: &str, order: TagOrder, max_read: usize) -> Vec<String> {
            let (mut found, mut last) = (Vec::new(), None::<String>);
            loop {
                let filter = TagFilter::new(search, order, last.as_deref()).unwrap();
                let page = self.select(&filter, 100, max_read).unwrap();
                found.extend(page.records.into_iter().map(|(tag, _)| tag));
                last = page.next;
                if last.is_none() {
                    return found;
                }
            }
        }
    }

    #[test]
    fn pages_list_each_match_once_in_order() {
        for count in [0, 100, 1000, 2050] {
            for search in ["", "pR-001", "7", "absent"] {
                let mut expected: Vec<usize> = (0..count).collect();
                expected.retain(|n| name(*n).to_lowercase().contains(&search.to_lowercase()));
                let check = |order, expected: &[usize]| {
                    let names: Vec<String> = expected.iter().copied().map(name).collect();
                    let found = Tags::new(count).all_pages(search, order, MAX_TAGS_READ);
                    assert_eq!(found, names, "{count} tags, {search:?}, {order:?}");
                };
                check(TagOrder::Name, &expected);
                expected.sort_by_key(|n| pushed_at_ms(*n));
                check(TagOrder::Oldest, &expected);
                expected.sort_by_key(|n| std::cmp::Reverse(pushed_at_ms(*n)));
                check(TagOrder::Newest, &expected);
            }
        }
    }

    #[test]
    fn full_last_page_has_no_cursor() {
        for order in [TagOrder::Name, TagOrder::Newest] {
            let filter = TagFilter::new("", order, None).unwrap();
            for (count, limit) in [(50, 50), (51, 50), (1000, 1000), (1001, 1000)] {
                let page = Tags::new(count)
                    .select(&filter, limit, MAX_TAGS_READ)
                    .unwrap();
                assert_eq!(page.records.len(), limit);
                assert_eq!(page.next.is_some(), count > limit, "{count} tags");
            }
        }
    }

    #[test]
    fn one_page_of_100_000_tags_reads_each_tag_at_most_once() {
        for (order, expected) in [(TagOrder::Name, BATCH_SIZE), (TagOrder::Newest, 100_000)] {
            let tags = Tags::new(100_000);
            let filter = TagFilter::new("", order, None).unwrap();
            let page = tags.select(&filter, 50, MAX_TAGS_READ).unwrap();
            assert_eq!((page.records.len(), tags.read_count.get()), (50, expected));
        }
    }

    #[test]
    fn read_limit_splits_search_by_name_and_refuses_sort_by_time() {
        let tags = Tags::new(5000);
        let filter = |order| TagFilter::new("004999", order, None).unwrap();
        let first = tags.select(&filter(TagOrder::Name), 100, 2000).unwrap();
        assert_eq!((first.records.len(), first.next), (0, Some(name(1999))));
        assert_eq!(tags.all_pages("004999", TagOrder::Name, 2000), [name(4999)]);
        assert!(tags.select(&filter(TagOrder::Newest), 100, 2000).is_none());
    }

    #[test]
    fn rejects_cursor_without_time() {
        for cursor in ["", "v1", ":v1", "-1:v1", "99999999999999999999:v1"] {
            assert!(TagFilter::new("", TagOrder::Newest, Some(cursor)).is_none());
        }
    }
}
