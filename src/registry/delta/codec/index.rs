//! Finds the parts of a base that resemble a segment.
//!
//! The base is divided into *pages*, each of which can be converted to tokens on its own. The index
//! maps *anchors*, the hashes of short runs of tokens at content-defined positions, to their pages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use fastcdc::v2020::FastCDC;

use crate::registry::delta::codec::frame::{Extent, MAX_BASE_BYTES, MAX_EXTENTS, Segment};
use crate::registry::delta::codec::tokens::{MAX_UNIT_BYTES, Syntax, tokenize};

/// A page ends with the first unit that gives it this many bytes of tokens.
const PAGE_TOKEN_BYTES: usize = 64 << 10;
/// The pages of a large base are longer, so that each has about this many anchors.
const MIN_PAGE_ANCHORS: usize = 8;
/// With these limits, the index needs at most 30 MiB. The rest of a larger base is not indexed.
const MAX_PAGES: usize = 1 << 19;
const MAX_ANCHORS: usize = 7 << 17;
/// The average distance between anchors, unless the base is too large for `MAX_ANCHORS`.
const MIN_ANCHOR_SPACING: usize = 256;
/// Content is found up to this far ahead of its position in the new blob, plus that position times
/// `LOOKAHEAD_FACTOR`. Indexing gradually keeps a large base from delaying the first segment.
const MIN_LOOKAHEAD_BYTES: u64 = 3 << 20;
const LOOKAHEAD_FACTOR: u64 = 3;
/// A page is not worth the time for reading it if its shared anchors represent fewer bytes of tokens.
const MIN_SHARED_BYTES: usize = 5 * MIN_ANCHOR_SPACING;
/// The extents of a segment are limited to twice its length plus this.
const MIN_BUDGET_BYTES: u64 = 256 << 10;

/// Returns the anchors of a token stream, about one per `spacing` bytes.
pub(super) fn anchors(tokens: &[u8], spacing: usize) -> impl Iterator<Item = u32> {
    let chunks = FastCDC::new(tokens, 64, spacing, spacing * 8);
    // A short last chunk has no hash.
    let hashes = chunks.map(|chunk| chunk.hash).filter(|hash| *hash != 0);
    hashes.map(|hash| (hash ^ (hash >> 32)) as u32)
}

/// The index of one base, which is built from its start as the encoding advances.
pub struct BaseIndex {
    size: u64,
    spacing: usize,
    /// The start of each page, and then the position at which indexing continues.
    starts: Vec<(u64, Syntax)>,
    pages_by_anchor: HashMap<u32, u32>,
}

impl BaseIndex {
    /// Creates the empty index of a base with `size` bytes.
    pub fn new(size: u64) -> BaseIndex {
        // A token stream is about twice as long as its gzip data, at most.
        let spacing = (size / (MAX_ANCHORS as u64 / 2)).clamp(MIN_ANCHOR_SPACING as u64, 1 << 16);
        BaseIndex {
            size,
            spacing: (spacing as usize).next_power_of_two(),
            starts: vec![(0, Syntax::Member)],
            pages_by_anchor: HashMap::new(),
        }
    }

    fn end(&self) -> (u64, Syntax) {
        *self.starts.last().expect("never empty")
    }

    /// Returns the range of the base to [add](Self::add) before a segment at `offset` is looked up.
    pub fn missing(&self, offset: u64) -> Option<Range<u64>> {
        let (start, _) = self.end();
        let horizon = (offset * (1 + LOOKAHEAD_FACTOR) + MIN_LOOKAHEAD_BYTES).min(self.size);
        let is_full = self.starts.len() >= MAX_PAGES || self.pages_by_anchor.len() >= MAX_ANCHORS;
        let end = self.size.min(start + 2 * MAX_UNIT_BYTES as u64);
        (start < horizon && !is_full).then_some(start..end)
    }

    /// Indexes the content of the range that [`Self::missing`] returned.
    pub fn add(&mut self, mut bytes: &[u8]) {
        let is_last = self.end().0 + bytes.len() as u64 == self.size;
        let page_len = PAGE_TOKEN_BYTES.max(MIN_PAGE_ANCHORS * self.spacing);
        let mut tokens = Vec::new();
        while self.starts.len() < MAX_PAGES {
            let ((start, syntax), page) = (self.end(), self.starts.len() as u32 - 1);
            tokens.clear();
            let (len, next) = tokenize(bytes, syntax, is_last, page_len, &mut tokens);
            if len == 0 {
                return;
            }
            let room = MAX_ANCHORS - self.pages_by_anchor.len();
            let found = anchors(&tokens, self.spacing).take(room);
            self.pages_by_anchor
                .extend(found.map(|anchor| (anchor, page)));
            self.starts.push((start + len as u64, next));
            bytes = &bytes[len..];
        }
    }

    /// Returns the parts of the base that share the most anchors with `segment`, in order.
    pub fn similar(&self, segment: &Segment) -> Vec<Extent> {
        let mut votes = BTreeMap::<usize, usize>::new();
        for anchor in anchors(segment.tokens(), self.spacing) {
            if let Some(page) = self.pages_by_anchor.get(&anchor) {
                *votes.entry(*page as usize).or_default() += 1;
            }
        }
        votes.retain(|_, count| *count * self.spacing >= MIN_SHARED_BYTES);
        let mut pages: Vec<usize> = votes.keys().copied().collect();
        pages.sort_by_key(|page| Reverse(votes[page]));
        pages.truncate(MAX_EXTENTS);
        // The last block of a page can end inside the first byte of the next page.
        let range = |page: usize| self.starts[page].0..self.size.min(self.starts[page + 1].0 + 1);
        let mut budget = (2 * segment.blob_len() as u64 + MIN_BUDGET_BYTES).min(MAX_BASE_BYTES);
        pages.retain(|page| {
            let rest = budget.checked_sub(range(*page).end - range(*page).start);
            rest.inspect(|rest| budget = *rest).is_some()
        });
        pages.sort_unstable();
        let mut extents = Vec::<Extent>::new();
        for page in pages {
            let (range, syntax) = (range(page), self.starts[page].1);
            match extents.last_mut() {
                Some(last) if last.range.end >= range.start => last.range.end = range.end,
                _ => extents.push(Extent { range, syntax }),
            }
        }
        extents
    }
}
