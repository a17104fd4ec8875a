//! Converts between gzip data and a *token stream*, from which the same bits can be restored.
//!
//! The token stream is a sequence of records:
//!
//! | Record | Content |
//! |---|---|
//! | `BITS` | A count (1 byte) and that many bits (2 bytes) |
//! | `BYTES` | A length (4 bytes) and that many bytes: a gzip header or trailer, a stored block, or other data |
//! | `BLOCK` | The length of the block's header in bits (2 bytes), that header, and the block's tokens |
//!
//! A literal is one byte. A match is `ESCAPE`, its length minus 3 (1 byte) and its distance minus 1
//! (2 bytes). Numbers are little-endian.
//!
//! Matches are not resolved, so conversion can start at any *unit*: a gzip header or a DEFLATE block.

use crate::registry::delta::codec::bits::{BitReader, BitWriter, ParseError};
use crate::registry::delta::codec::huffman::BlockCodes;

/// A longer unit, and everything after it, is treated as opaque data.
pub(super) const MAX_UNIT_BYTES: usize = 1 << 20;
/// Limits the token stream of one unit in the same way.
pub(super) const MAX_UNIT_TOKEN_BYTES: usize = 2 << 20;

const BITS: u8 = 0;
const BYTES: u8 = 1;
const BLOCK: u8 = 2;
/// Starts every token except a literal. This byte is rare in text and in machine code.
const ESCAPE: u8 = 0xa7;
const END_OF_BLOCK: [u8; 4] = [ESCAPE, 0, 0, 0x80];
const ESCAPE_LITERAL: [u8; 4] = [ESCAPE, 0, 0, 0x81];
const END_SYMBOL: usize = 256;
/// The symbol of the longest match, which has no extra bits.
const LONGEST_SYMBOL: usize = 285;

/// What a position in a blob starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Syntax {
    /// A gzip member, if it has a valid header. Every blob starts with this.
    #[default]
    Member,
    /// A DEFLATE block, after this many bits (below 8) of the first byte.
    Block(u8),
    /// Data that is not parsed, up to the end of the blob.
    Opaque,
}

/// Appends the tokens of the complete units with which `input` starts, until `tokens` has at least
/// `min_len` bytes. Returns the offset and the syntax with which to continue.
///
/// The offset is 0 only if `input` is empty, or if more input could complete its first unit.
pub(super) fn tokenize(
    input: &[u8],
    mut syntax: Syntax,
    is_last: bool,
    min_len: usize,
    tokens: &mut Vec<u8>,
) -> (usize, Syntax) {
    let mut offset = 0;
    while offset < input.len() && (offset == 0 || tokens.len() < min_len) {
        let unit = &input[offset..input.len().min(offset + MAX_UNIT_BYTES)];
        let start = tokens.len();
        let mut reader = BitReader::new(unit, 0);
        let parsed = match syntax {
            Syntax::Member => read_member_header(&mut reader, tokens),
            Syntax::Block(skipped) => {
                reader.position = skipped.into();
                if offset == 0 {
                    push_bits(&mut BitReader::new(unit, 0), skipped.into(), tokens);
                }
                read_block(&mut reader, tokens)
            }
            Syntax::Opaque => {
                let len = unit.len().min(min_len.saturating_sub(start).max(1));
                let bytes = reader.take_bytes(len);
                bytes.map(|bytes| push_bytes(bytes, tokens)).and(Ok(syntax))
            }
        };
        // Bits past the end read as zero, which can look valid or invalid.
        let is_cut_off = reader.is_overrun()
            || parsed == Err(ParseError::Incomplete)
            || (parsed.is_err() && reader.position + 64 > unit.len() * 8);
        match parsed {
            Ok(next) if !is_cut_off => (offset, syntax) = (offset + reader.position / 8, next),
            _ => {
                tokens.truncate(start);
                let may_grow = is_cut_off && !is_last && unit.len() < MAX_UNIT_BYTES;
                // Opaque data must start a token stream, because it repeats a partial first byte.
                if offset > 0 || may_grow {
                    break;
                }
                syntax = Syntax::Opaque;
            }
        }
    }
    (offset, syntax)
}

fn push_bits(reader: &mut BitReader, count: usize, tokens: &mut Vec<u8>) {
    tokens.extend([BITS, count as u8]);
    tokens.extend(reader.take(count).to_le_bytes());
}

/// Pushes the next `count` bits and those that follow up to a byte boundary.
fn push_padded_bits(reader: &mut BitReader, count: usize, tokens: &mut Vec<u8>) {
    let end = (reader.position + count).next_multiple_of(8);
    push_bits(reader, end - reader.position, tokens);
}

fn push_bytes(bytes: &[u8], tokens: &mut Vec<u8>) {
    tokens.push(BYTES);
    tokens.extend((bytes.len() as u32).to_le_bytes());
    tokens.extend(bytes);
}

/// Reads a gzip header (RFC 1952, section 2.3) at the start of `reader`.
fn read_member_header(reader: &mut BitReader, tokens: &mut Vec<u8>) -> Result<Syntax, ParseError> {
    let [0x1f, 0x8b, 8, flags, ..] = *reader.take_bytes(10)? else {
        return Err(ParseError::Invalid);
    };
    let [has_crc, has_extra, has_name, has_comment] = [2, 4, 8, 16].map(|flag| flags & flag != 0);
    if has_extra {
        let len = reader.take(16);
        reader.take_bytes(len.into())?;
    }
    for has_string in [has_name, has_comment] {
        while has_string && reader.take_bytes(1)? != [0] {}
    }
    let len = std::mem::take(&mut reader.position) / 8 + 2 * usize::from(has_crc);
    push_bytes(reader.take_bytes(len)?, tokens);
    Ok(Syntax::Block(0))
}

/// Reads a DEFLATE block, and the member's trailer if the block is the last one.
fn read_block(reader: &mut BitReader, tokens: &mut Vec<u8>) -> Result<Syntax, ParseError> {
    let (is_final, is_stored) = (reader.peek() & 1 == 1, reader.peek() & 6 == 0);
    if is_stored {
        push_padded_bits(reader, 3, tokens);
        let len = usize::from(reader.peek() as u16);
        push_bytes(reader.take_bytes(4 + len)?, tokens);
    } else {
        let start = reader.position;
        let codes = BlockCodes::read(reader)?;
        let count = std::mem::replace(&mut reader.position, start) - start;
        let mut header = BitWriter::default();
        header.copy(reader, count);
        header.put(0, 7);
        tokens.push(BLOCK);
        tokens.extend((count as u16).to_le_bytes());
        tokens.append(header.bytes());
        read_tokens(reader, &codes, tokens)?;
    }
    if !is_final {
        return Ok(Syntax::Block((reader.position % 8) as u8));
    }
    push_padded_bits(reader, 0, tokens);
    push_bytes(reader.take_bytes(8)?, tokens);
    Ok(Syntax::Member)
}

fn read_tokens(
    reader: &mut BitReader,
    codes: &BlockCodes,
    tokens: &mut Vec<u8>,
) -> Result<(), ParseError> {
    let max_len = tokens.len() + MAX_UNIT_TOKEN_BYTES;
    while !reader.is_overrun() && tokens.len() < max_len {
        // The longest token has 48 bits.
        let bits = reader.peek();
        let (symbol, mut used) = codes.literals.decode(bits)?;
        match symbol {
            _ if symbol == usize::from(ESCAPE) => tokens.extend(ESCAPE_LITERAL),
            ..END_SYMBOL => tokens.push(symbol as u8),
            END_SYMBOL => {
                tokens.extend(END_OF_BLOCK);
                reader.position += used;
                return Ok(());
            }
            _ => {
                let len = match symbol {
                    LONGEST_SYMBOL => 255,
                    _ => join(symbol - END_SYMBOL - 1, 2, bits, &mut used),
                };
                let (bucket, count) = codes.distances.decode(bits >> used)?;
                used += count;
                let distance = join(bucket, 1, bits, &mut used);
                // The longest match has a second encoding, which a token cannot express.
                if (len >= 255 && symbol != LONGEST_SYMBOL) || distance >= 1 << 15 {
                    return Err(ParseError::Invalid);
                }
                tokens.extend([ESCAPE, len as u8, distance as u8, (distance >> 8) as u8]);
            }
        }
        reader.position += used;
    }
    Err(ParseError::Invalid)
}

/// Returns the value that a bucket and its extra bits encode, and adds their number to `used`.
///
/// DEFLATE encodes lengths and distances like floating-point numbers: the bucket holds the exponent
/// and the first `precision` bits of the mantissa, and the extra bits hold the rest.
#[inline(always)]
fn join(bucket: usize, precision: usize, bits: u64, used: &mut usize) -> usize {
    let count = (bucket >> precision).saturating_sub(1);
    let extra = (bits >> *used) as usize & ((1 << count) - 1);
    *used += count;
    (bucket - (count << precision)) << count | extra
}

/// The inverse of [`join`]: returns the bucket, the extra bits and their number.
#[inline(always)]
fn split(value: usize, precision: usize) -> (usize, u32, usize) {
    let count = ((value | 1).ilog2() as usize).saturating_sub(precision);
    let extra = value & ((1 << count) - 1);
    ((value >> count) + (count << precision), extra as u32, count)
}

/// Restores the bytes from which [`tokenize`] made `tokens`, up to the offset that it returned.
pub(super) fn restore(mut tokens: &[u8]) -> Result<Vec<u8>, ParseError> {
    let mut writer = BitWriter::default();
    while let Some(record) = tokens.split_off_first() {
        match *record {
            BITS => {
                let [count, value @ ..] = take_array::<3>(&mut tokens)?;
                writer.copy(&mut BitReader::new(&value, 0), count.min(16).into());
            }
            BYTES => {
                let len = u32::from_le_bytes(take_array(&mut tokens)?) as usize;
                let bytes = tokens.split_off(..len).ok_or(ParseError::Incomplete)?;
                writer.bytes().extend(bytes);
            }
            BLOCK => {
                let count = usize::from(u16::from_le_bytes(take_array(&mut tokens)?));
                let header = tokens.split_off(..count.div_ceil(8));
                let header = header.ok_or(ParseError::Incomplete)?;
                let codes = BlockCodes::read(&mut BitReader::new(header, 0))?;
                writer.copy(&mut BitReader::new(header, 0), count);
                write_tokens(&mut tokens, &codes, &mut writer)?;
            }
            _ => return Err(ParseError::Invalid),
        }
    }
    Ok(std::mem::take(writer.bytes()))
}

#[inline(always)]
fn take_array<const N: usize>(tokens: &mut &[u8]) -> Result<[u8; N], ParseError> {
    let (array, rest) = tokens.split_first_chunk().ok_or(ParseError::Incomplete)?;
    *tokens = rest;
    Ok(*array)
}

fn write_tokens(
    tokens: &mut &[u8],
    codes: &BlockCodes,
    writer: &mut BitWriter,
) -> Result<(), ParseError> {
    loop {
        let symbol = match tokens.first() {
            Some(&ESCAPE) => match take_array(tokens)? {
                END_OF_BLOCK => END_SYMBOL,
                ESCAPE_LITERAL => ESCAPE.into(),
                [_, len, low, high] => {
                    let (bucket, extra, count) = match len {
                        255 => (LONGEST_SYMBOL - END_SYMBOL - 1, 0, 0),
                        _ => split(len.into(), 2),
                    };
                    let (word, used) = codes.literals.encode(END_SYMBOL + 1 + bucket)?;
                    writer.put(word | extra << used, used + count);
                    let distance = u16::from_le_bytes([low, high & 0x7f]);
                    let (bucket, extra, count) = split(distance.into(), 1);
                    let (word, used) = codes.distances.encode(bucket)?;
                    writer.put(word | extra << used, used + count);
                    continue;
                }
            },
            _ => take_array::<1>(tokens)?[0].into(),
        };
        let (word, used) = codes.literals.encode(symbol)?;
        writer.put(word, used);
        if symbol == END_SYMBOL {
            return Ok(());
        }
    }
}
