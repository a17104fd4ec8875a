//! Sequential reads for the image search, which cannot afford a random read per image.
//!
//! A *path* is a key without its first byte, the kind. The paths of a repository's manifests, tags,
//! parent indexes and absent blobs all start with `REPOSITORY 0 DIGEST`, so one range of paths
//! selects the same repositories in each of these kinds.

use std::io;
use std::ops::Bound;

use bytes::Bytes;

use crate::model::access::Pattern;
use crate::state::keys;
use crate::state::query::view::View;

/// Pages start small, because a search can abandon a scan at its first path.
const MIN_PAGE_SIZE: usize = 8;
const MAX_PAGE_SIZE: usize = 1024;
/// Limits memory use when the values are manifests or scan results.
const MAX_RECORDS_PER_PAGE: usize = 64;
/// The number of bytes that a sequential read delivers in the time of one random read.
const RANDOM_READ_BYTES: usize = 8 << 10;
/// Sorts after every byte that can follow a path prefix: names are ASCII, and digests start with a
/// small algorithm number.
const END: u8 = 0xff;

/// Returns the first path after all those that start with `prefix`.
pub(super) fn end_of(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[END]].concat()
}

/// Returns the first path after `path`.
pub(super) fn successor(path: &[u8]) -> Vec<u8> {
    [path, &[0]].concat()
}

/// The paths of a set of repositories and their recycle bins.
pub(in crate::state::query) struct Scope {
    /// Sorted path prefixes that do not overlap.
    prefixes: Vec<Vec<u8>>,
}

impl Scope {
    /// Selects the repositories that match `outer` and one of `patterns`.
    pub(in crate::state::query) fn new(patterns: &[Pattern], outer: &Pattern) -> Scope {
        let mut prefixes = Vec::new();
        for pattern in patterns {
            let narrower = if outer.covers(pattern) {
                pattern
            } else if pattern.covers(outer) {
                outer
            } else {
                continue;
            };
            match narrower {
                Pattern::All => prefixes.push(Vec::new()),
                Pattern::Under(name) => {
                    prefixes.push(keys::path(name.as_str(), &[]));
                    prefixes.push(format!("{name}/").into_bytes());
                }
                Pattern::Only(name) => {
                    prefixes.push(keys::path(name.as_str(), &[]));
                    prefixes.push(keys::path(&keys::bin_of(name.as_str()), &[]));
                }
            }
        }
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        Scope { prefixes }
    }

    /// Passes the paths in `from..to` and their values to `visit` in order, until it returns false.
    pub(in crate::state::query) fn scan(
        &self,
        view: &View,
        kind: &[u8],
        (from, to): (&[u8], &[u8]),
        mut visit: impl FnMut(Bytes, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut size = MIN_PAGE_SIZE;
        for prefix in &self.prefixes {
            let mut start = keys::of_path(kind, from.max(prefix.as_slice()));
            let end = keys::of_path(kind, to.min(end_of(prefix).as_slice()));
            while start < end {
                let (lower, upper) = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
                let page = view.tree.page(lower, upper, size)?;
                for (key, value) in &page {
                    if !visit(key.slice(kind.len()..), value)? {
                        return Ok(());
                    }
                }
                match page.get(size - 1) {
                    Some((last, _)) => start = successor(last),
                    None => break,
                }
                size = MAX_PAGE_SIZE.min(size * 2);
            }
        }
        Ok(())
    }
}

/// Reads the record at the key `kind DIGEST` for each encoded digest in `wanted`, and passes it to
/// `visit` with the digest's number. Skips the digests that have no record.
///
/// Reads in digest order, with pages that grow while they contain wanted records and shrink while
/// they do not. The cost is therefore close to the lesser of a full scan and a read per digest.
pub(super) fn read_records(
    view: &View,
    kind: &[u8],
    mut wanted: Vec<(&[u8], usize)>,
    mut visit: impl FnMut(usize, &Bytes) -> io::Result<()>,
) -> io::Result<()> {
    wanted.sort_unstable();
    let end = keys::of_path(kind, &[END]);
    let (mut next, mut page_size) = (0_usize, 1_usize);
    while let Some((digest, _)) = wanted.get(next) {
        let start = keys::of_path(kind, digest);
        let (lower, upper) = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let page = view.tree.page(lower, upper, page_size)?;
        let (first, mut bytes) = (next, 0);
        for (key, value) in &page {
            let stored = &key[kind.len()..];
            bytes += key.len() + value.len();
            while let Some(&(digest, number)) = wanted.get(next)
                && digest <= stored
            {
                if digest == stored {
                    visit(number, value)?;
                }
                next += 1;
            }
        }
        if page.len() < page_size {
            break;
        }
        page_size = if bytes <= (next - first) * RANDOM_READ_BYTES {
            (page_size * 2).min(MAX_RECORDS_PER_PAGE)
        } else {
            (page_size / 2).max(1)
        };
    }
    Ok(())
}
