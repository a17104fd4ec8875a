//! Encodes a segment of a blob as its difference from a similar blob, the *base*. Does no I/O.
//!
//! A small change to a layer changes all of its gzip bytes that follow, but few of its LZ77 tokens.
//! The codec therefore removes DEFLATE's Huffman coding from both blobs (`tokens`), finds the parts
//! of the base that resemble the segment (`index`), and compresses the segment's tokens with zstd,
//! using those parts as the dictionary (`frame`). Other data is compared byte by byte. `sketch`
//! estimates which of several blobs makes the best base.
//!
//! Blobs and frames are untrusted. Every function limits its memory, whatever the input.

mod bits;
mod frame;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod huffman;
mod index;
mod sketch;
#[cfg(test)]
mod tests;
mod tokens;

pub use frame::{Extent, Frame, MAX_SEGMENT_BYTES, Segment};
pub use index::BaseIndex;
pub use sketch::{SKETCH_INPUT_BYTES, Sketch};
pub use tokens::Syntax;
