//! Lazy range scans, from which a tree with several layers assembles its pages.

use std::cmp::Ordering;
use std::io;
use std::ops::Bound;

use bytes::Bytes;

use crate::db::kv::batch::{MergedWrites, Pair};
use crate::db::kv::engine;

/// The size of a scan's first read from the engine. Most scans need only a few pairs of a layer.
const MIN_PAGE_SIZE: usize = 4;
const MAX_PAGE_SIZE: usize = 64;

/// A key and its value, or `None` for a tombstone, which hides the key in lower layers.
pub type Change = (Bytes, Option<Bytes>);

/// The changes in a key range, in key order. The caller must stop at the first error.
pub type Scan<'a> = Box<dyn Iterator<Item = io::Result<Change>> + 'a>;

/// A half-open range of keys. The default range contains every key.
#[derive(Clone, Default)]
pub struct KeyRange {
    pub start: Vec<u8>,
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    pub fn new(from: Bound<&[u8]>, to: Bound<&[u8]>) -> KeyRange {
        KeyRange {
            start: match from {
                Bound::Included(key) => key.to_vec(),
                Bound::Excluded(key) => successor(key),
                Bound::Unbounded => Vec::new(),
            },
            end: match to {
                Bound::Included(key) => Some(successor(key)),
                Bound::Excluded(key) => Some(key.to_vec()),
                Bound::Unbounded => None,
            },
        }
    }

    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let to = self
            .end
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(self.start.as_slice()), to)
    }

    pub fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// Returns the smallest key that is greater than `key`.
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Merges two scans. If both have a key, `upper` wins.
pub fn overlay<'a>(upper: Scan<'a>, lower: Scan<'a>) -> Scan<'a> {
    let (mut upper, mut lower) = (upper.peekable(), lower.peekable());
    Box::new(std::iter::from_fn(move || {
        let order = match (upper.peek(), lower.peek()) {
            (Some(Ok((upper_key, _))), Some(Ok((lower_key, _)))) => upper_key.cmp(lower_key),
            (Some(Err(_)), _) | (_, None) => Ordering::Less,
            (_, Some(Err(_))) | (None, _) => Ordering::Greater,
        };
        match order {
            Ordering::Less => upper.next(),
            Ordering::Equal => lower.next().and(upper.next()),
            Ordering::Greater => lower.next(),
        }
    }))
}

/// Iterates over the `writes` in `range`, which must not be inverted.
pub fn scan_writes<'a>(writes: &'a MergedWrites, range: &'a KeyRange) -> Scan<'a> {
    let writes = writes.range(range.bounds());
    Box::new(writes.map(|(key, write)| Ok((Bytes::copy_from_slice(key), write.value.clone()))))
}

/// Iterates over the pairs of `tree` in `range`, which it reads in pages of growing size.
pub fn scan_tree(tree: &engine::Tree, range: KeyRange) -> impl Iterator<Item = io::Result<Pair>> {
    scan_pages(|from, to, limit| tree.page(from, to, limit), range)
}

/// Like [`scan_tree`], for any source of pages.
pub(super) fn scan_pages(
    read_page: impl Fn(Bound<&[u8]>, Bound<&[u8]>, usize) -> io::Result<Vec<Pair>>,
    mut range: KeyRange,
) -> impl Iterator<Item = io::Result<Pair>> {
    let (mut page, mut next_size) = (Vec::<Pair>::new().into_iter(), Some(MIN_PAGE_SIZE));
    std::iter::from_fn(move || {
        if page.as_slice().is_empty() {
            let size = next_size.take()?;
            let (from, to) = range.bounds();
            let pairs = match read_page(from, to, size) {
                Ok(pairs) => pairs,
                Err(error) => return Some(Err(error)),
            };
            if let Some((last, _)) = pairs.get(size - 1) {
                range.start = successor(last);
                next_size = Some(MAX_PAGE_SIZE.min(2 * size));
            }
            page = pairs.into_iter();
        }
        page.next().map(Ok)
    })
}
