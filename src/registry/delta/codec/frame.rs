//! Cuts a blob into *segments*, and converts between a segment and its *frame*.
//!
//! A frame depends on the base, but not on other frames. It consists of these little-endian fields:
//!
//! | Field | Bytes |
//! |---|---|
//! | Format version | 1 |
//! | Length of the segment, and its CRC-32 | 4 + 4 |
//! | Length of the segment's token stream | 4 |
//! | Number of extents | 1 |
//! | For each extent of the base: offset, length and syntax | 8 + 4 + 1 |
//! | The token stream, compressed by zstd with the tokens of the extents as its prefix | The rest |
//!
//! Both nodes compute the prefix, so any change to the result of `tokenize` needs a new version.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound, get_error_name};

use crate::registry::delta::codec::tokens::{
    MAX_UNIT_BYTES, MAX_UNIT_TOKEN_BYTES, Syntax, restore, tokenize,
};

const VERSION: u8 = 1;
/// Limits the bytes of the blob that one segment covers.
pub const MAX_SEGMENT_BYTES: usize = MAX_UNIT_BYTES;
/// A segment ends with the unit that gives it this many bytes of tokens.
const SEGMENT_TOKEN_BYTES: usize = 2 << 20;
/// The margin is for the records around a unit's tokens.
const MAX_TOKEN_BYTES: usize = SEGMENT_TOKEN_BYTES + MAX_UNIT_TOKEN_BYTES + (4 << 10);
pub(super) const MAX_EXTENTS: usize = 128;
/// Limits the total length of a frame's extents.
pub(super) const MAX_BASE_BYTES: u64 = 3 << 20;
/// Further extents are left out of the prefix.
const MAX_PREFIX_BYTES: usize = 8 << 20;
const ZSTD_LEVEL: i32 = 3;
/// Covers the longest prefix and token stream.
const ZSTD_WINDOW_LOG: u32 = 24;
/// The level's default tables are too small for the prefix, which can double the size of a frame.
const ZSTD_HASH_LOG: u32 = 19;
const ZSTD_CHAIN_LOG: u32 = 17;

/// A part of the base that a frame refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub range: Range<u64>,
    pub(super) syntax: Syntax,
}

fn invalid(reason: &str) -> io::Error {
    let message = format!("invalid delta frame: {reason}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn zstd_error(code: usize) -> io::Error {
    invalid(get_error_name(code))
}

/// Returns the zstd prefix for `extents`, whose bytes are `contents`.
fn prefix(extents: &[Extent], contents: &[Bytes]) -> Vec<u8> {
    let mut tokens = Vec::new();
    for (extent, content) in extents.iter().zip(contents) {
        let (mut rest, mut syntax) = (&content[..], extent.syntax);
        while !rest.is_empty() && tokens.len() < MAX_PREFIX_BYTES {
            let (len, next) = tokenize(rest, syntax, true, MAX_PREFIX_BYTES, &mut tokens);
            (rest, syntax) = (&rest[len..], next);
        }
    }
    tokens
}

/// Consecutive bytes of the blob that is being encoded.
pub struct Segment {
    tokens: Vec<u8>,
    len: usize,
    checksum: u32,
}

impl Segment {
    /// Returns the segment with which `input` starts, and advances `syntax` past it. `is_last` says
    /// whether the blob ends with `input`.
    ///
    /// Returns `None` if `input` is empty, or if it must be extended towards `MAX_SEGMENT_BYTES`.
    pub fn cut(input: &[u8], syntax: &mut Syntax, is_last: bool) -> Option<Segment> {
        let input = &input[..input.len().min(MAX_SEGMENT_BYTES)];
        let mut tokens = Vec::new();
        let (len, next) = tokenize(input, *syntax, is_last, SEGMENT_TOKEN_BYTES, &mut tokens);
        *syntax = next;
        (len > 0).then(|| Segment {
            tokens,
            len,
            checksum: crc32fast::hash(&input[..len]),
        })
    }

    /// Returns the number of bytes of the blob that the segment covers.
    pub fn blob_len(&self) -> usize {
        self.len
    }

    pub(super) fn tokens(&self) -> &[u8] {
        &self.tokens
    }

    /// Returns the segment's frame. `contents` are the bytes of the base's `extents`.
    pub fn encode(&self, extents: &[Extent], contents: &[Bytes]) -> io::Result<Bytes> {
        let mut frame = vec![VERSION];
        frame.put_u32_le(self.len as u32);
        frame.put_u32_le(self.checksum);
        frame.put_u32_le(self.tokens.len() as u32);
        frame.put_u8(extents.len() as u8);
        for Extent { range, syntax } in extents {
            frame.put_u64_le(range.start);
            frame.put_u32_le((range.end - range.start) as u32);
            frame.put_u8(match syntax {
                Syntax::Block(skipped) => *skipped,
                Syntax::Member => 8,
                Syntax::Opaque => 9,
            });
        }
        let prefix = prefix(extents, contents);
        let mut context = CCtx::create();
        for parameter in [
            CParameter::CompressionLevel(ZSTD_LEVEL),
            CParameter::WindowLog(ZSTD_WINDOW_LOG),
            CParameter::HashLog(ZSTD_HASH_LOG),
            CParameter::ChainLog(ZSTD_CHAIN_LOG),
        ] {
            context.set_parameter(parameter).map_err(zstd_error)?;
        }
        context.ref_prefix(&prefix).map_err(zstd_error)?;
        let mut compressed = Vec::with_capacity(compress_bound(self.tokens.len()));
        let result = context.compress2(&mut compressed, &self.tokens);
        result.map_err(zstd_error)?;
        frame.extend(compressed);
        Ok(frame.into())
    }
}

/// A frame whose header is within the limits.
pub struct Frame {
    /// The parts of the base that decoding needs. They may exceed the base.
    pub extents: Vec<Extent>,
    len: usize,
    checksum: u32,
    token_len: usize,
    compressed: Bytes,
}

impl Frame {
    pub fn parse(mut bytes: Bytes) -> io::Result<Frame> {
        if bytes.try_get_u8()? != VERSION {
            return Err(invalid("unsupported version"));
        }
        let len = bytes.try_get_u32_le()? as usize;
        let checksum = bytes.try_get_u32_le()?;
        let token_len = bytes.try_get_u32_le()? as usize;
        let (mut extents, mut base_len) = (Vec::new(), 0);
        for _ in 0..bytes.try_get_u8()? {
            let (start, len) = (bytes.try_get_u64_le()?, bytes.try_get_u32_le()?);
            let range = start..start.saturating_add(len.into());
            let syntax = match bytes.try_get_u8()? {
                skipped @ ..8 => Syntax::Block(skipped),
                8 => Syntax::Member,
                9 => Syntax::Opaque,
                _ => return Err(invalid("unknown syntax")),
            };
            base_len += u64::from(len);
            extents.push(Extent { range, syntax });
        }
        if len > MAX_SEGMENT_BYTES || token_len > MAX_TOKEN_BYTES || base_len > MAX_BASE_BYTES {
            return Err(invalid("too large"));
        }
        if len == 0 {
            return Err(invalid("empty segment"));
        }
        Ok(Frame {
            extents,
            len,
            checksum,
            token_len,
            compressed: bytes,
        })
    }

    /// Returns the bytes of the segment. `contents` are the bytes of the base's extents. Fails if
    /// they differ from the encoder's in a way that changes the result.
    pub fn decode(&self, contents: &[Bytes]) -> io::Result<Bytes> {
        let prefix = prefix(&self.extents, contents);
        let mut context = DCtx::create();
        context.ref_prefix(&prefix).map_err(zstd_error)?;
        let mut tokens = Vec::with_capacity(self.token_len);
        let result = context.decompress(&mut tokens, &self.compressed);
        result.map_err(zstd_error)?;
        let bytes = restore(&tokens).map_err(|_| invalid("malformed tokens"))?;
        if bytes.len() != self.len || crc32fast::hash(&bytes) != self.checksum {
            return Err(invalid("checksum mismatch"));
        }
        Ok(bytes.into())
    }
}
