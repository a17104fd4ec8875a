//! Runs the codec on blobs in memory, for the fuzz targets and the tests. Not part of normal builds.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::registry::delta::codec::frame::{Extent, Frame, MAX_SEGMENT_BYTES, Segment};
use crate::registry::delta::codec::index::BaseIndex;
use crate::registry::delta::codec::sketch::Sketch;
use crate::registry::delta::codec::tokens::{Syntax, restore};

fn read(base: &[u8], range: &Range<u64>) -> io::Result<Bytes> {
    let bytes = base.get(range.start as usize..range.end as usize);
    let bytes = bytes.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(Bytes::copy_from_slice(bytes))
}

pub(super) fn read_extents(base: &[u8], extents: &[Extent]) -> io::Result<Vec<Bytes>> {
    let ranges = extents.iter().map(|extent| &extent.range);
    ranges.map(|range| read(base, range)).collect()
}

/// Returns the bytes that `frame` encodes against `base`.
pub fn decode(base: &[u8], frame: &[u8]) -> io::Result<Bytes> {
    let frame = Frame::parse(Bytes::copy_from_slice(frame))?;
    frame.decode(&read_extents(base, &frame.extents)?)
}

/// Returns the frames of `blob`, and whether all of it was parsed as gzip members. The input pauses
/// at each of the ascending offsets in `pauses`. Panics unless the frames decode to `blob`.
pub fn round_trip(base: &[u8], blob: &[u8], pauses: &[usize]) -> (Vec<Bytes>, bool) {
    let mut index = BaseIndex::new(base.len() as u64);
    let (mut frames, mut offset, mut syntax) = (Vec::new(), 0, Syntax::default());
    let ends = pauses.iter().map(|end| (blob.len().min(*end), false));
    for (end, is_last) in ends.chain([(blob.len(), true)]) {
        while let Some(segment) = Segment::cut(&blob[offset..end], &mut syntax, is_last) {
            while let Some(range) = index.missing(offset as u64) {
                index.add(&read(base, &range).expect("the range is in the base"));
                assert_ne!(index.missing(offset as u64), Some(range), "no progress");
            }
            let extents = index.similar(&segment);
            let contents = read_extents(base, &extents).expect("the extents are in the base");
            let frame = segment.encode(&extents, &contents).expect("zstd works");
            let decoded = decode(base, &frame).expect("the frame is valid");
            assert!(decoded == blob[offset..][..segment.blob_len()]);
            offset += segment.blob_len();
            frames.push(frame);
        }
        assert!(end - offset < MAX_SEGMENT_BYTES, "a full buffer is not cut");
    }
    assert_eq!(offset, blob.len());
    (frames, syntax == Syntax::Member)
}

/// Returns the bytes that a token stream describes, unless it is malformed.
pub fn restore_tokens(tokens: &[u8]) -> Option<Vec<u8>> {
    restore(tokens).ok()
}

/// Returns the overlap of the sketches of two blobs.
pub fn overlap(one: &[u8], other: &[u8]) -> usize {
    Sketch::new(one).overlap(&Sketch::new(other))
}
