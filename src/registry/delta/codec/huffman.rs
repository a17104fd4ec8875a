//! The Huffman codes of a DEFLATE block, and the header that defines them (RFC 1951, section 3.2).

use std::borrow::Cow;
use std::sync::LazyLock;

use crate::registry::delta::codec::bits::{BitReader, ParseError};

const MAX_CODE_BITS: usize = 15;
/// Codes of up to this length are decoded with one table lookup.
const TABLE_BITS: usize = 10;
const MAX_SYMBOLS: usize = 288;
/// The order in which a header lists the lengths of the code that encodes the other code lengths.
const LENGTH_CODE_ORDER: [usize; 19] = [
    16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15,
];

/// A canonical Huffman code, which may be incomplete.
#[derive(Clone)]
pub(super) struct Code {
    /// The bits of each symbol in stream order, and their number, which is 0 for an unused symbol.
    words: [(u16, u8); MAX_SYMBOLS],
    /// The symbol and its length, for each short code followed by any bits.
    table: [(u16, u8); 1 << TABLE_BITS],
    /// The number of symbols of each length.
    counts: [u16; MAX_CODE_BITS + 1],
    /// The symbols in the order of their codes.
    symbols: [u16; MAX_SYMBOLS],
}

impl Code {
    fn new(lengths: &[u8]) -> Result<Code, ParseError> {
        let mut code = Code {
            words: [(0, 0); MAX_SYMBOLS],
            table: [(0, 0); 1 << TABLE_BITS],
            counts: [0; MAX_CODE_BITS + 1],
            symbols: [0; MAX_SYMBOLS],
        };
        for len in lengths.iter().filter(|len| **len > 0) {
            code.counts[usize::from(*len)] += 1;
        }
        // For each length, the next code word and its rank among all code words.
        let mut next = [(0_u32, 0_usize); MAX_CODE_BITS + 1];
        for len in 1..=MAX_CODE_BITS {
            let ((word, rank), shorter) = (next[len - 1], code.counts[len - 1]);
            next[len] = (
                (word + u32::from(shorter)) << 1,
                rank + usize::from(shorter),
            );
            if next[len].0 + u32::from(code.counts[len]) > 1 << len {
                return Err(ParseError::Invalid);
            }
        }
        for (symbol, &len) in (0..).zip(lengths).filter(|(_, len)| **len > 0) {
            let (word, rank) = &mut next[usize::from(len)];
            let reversed = (*word as u16).reverse_bits() >> (16 - len);
            code.words[usize::from(symbol)] = (reversed, len);
            code.symbols[*rank] = symbol;
            if usize::from(len) <= TABLE_BITS {
                for index in (usize::from(reversed)..1 << TABLE_BITS).step_by(1 << len) {
                    code.table[index] = (symbol, len);
                }
            }
            *word += 1;
            *rank += 1;
        }
        Ok(code)
    }

    /// Returns the symbol with which `bits` start, and the length of its code.
    #[inline(always)]
    pub fn decode(&self, bits: u64) -> Result<(usize, usize), ParseError> {
        match self.table[bits as usize % (1 << TABLE_BITS)] {
            (_, 0) => self.decode_long(bits),
            (symbol, len) => Ok((symbol.into(), len.into())),
        }
    }

    fn decode_long(&self, bits: u64) -> Result<(usize, usize), ParseError> {
        // `offset` is the distance of the bits read so far from the first code of their length.
        let (mut offset, mut rank) = (0, 0);
        for len in 1..=MAX_CODE_BITS {
            offset = offset * 2 + (bits >> (len - 1)) as usize % 2;
            let count = usize::from(self.counts[len]);
            if offset < count {
                return Ok((self.symbols[rank + offset].into(), len));
            }
            offset -= count;
            rank += count;
        }
        Err(ParseError::Invalid)
    }

    /// Returns the bits of `symbol` and their number.
    #[inline(always)]
    pub fn encode(&self, symbol: usize) -> Result<(u32, usize), ParseError> {
        match self.words.get(symbol) {
            Some(&(word, len @ 1..)) => Ok((word.into(), len.into())),
            _ => Err(ParseError::Invalid),
        }
    }
}

/// The two codes of a compressed block.
#[derive(Clone)]
pub(super) struct BlockCodes {
    /// Encodes literals, match lengths and the end of the block.
    pub literals: Code,
    pub distances: Code,
}

static FIXED_CODES: LazyLock<BlockCodes> = LazyLock::new(|| {
    let lengths = [&[8; 144][..], &[9; 112], &[7; 24], &[8; 8]].concat();
    BlockCodes::new(&lengths, &[5; 30]).expect("the fixed codes are valid")
});

impl BlockCodes {
    fn new(literals: &[u8], distances: &[u8]) -> Result<BlockCodes, ParseError> {
        Ok(BlockCodes {
            literals: Code::new(literals)?,
            distances: Code::new(distances)?,
        })
    }

    /// Reads the header of a compressed block, from its first bit.
    pub fn read(reader: &mut BitReader) -> Result<Cow<'static, BlockCodes>, ParseError> {
        match reader.take(3) >> 1 {
            1 => Ok(Cow::Borrowed(&FIXED_CODES)),
            2 => Self::read_dynamic(reader).map(Cow::Owned),
            _ => Err(ParseError::Invalid),
        }
    }

    fn read_dynamic(reader: &mut BitReader) -> Result<BlockCodes, ParseError> {
        let literal_count = usize::from(reader.take(5)) + 257;
        let total = literal_count + usize::from(reader.take(5)) + 1;
        let mut lengths = [0; LENGTH_CODE_ORDER.len()];
        for symbol in &LENGTH_CODE_ORDER[..usize::from(reader.take(4)) + 4] {
            lengths[*symbol] = reader.take(3) as u8;
        }
        let length_code = Code::new(&lengths)?;
        let mut lengths = Vec::with_capacity(total);
        while lengths.len() < total {
            let (symbol, bits) = length_code.decode(reader.peek())?;
            reader.position += bits;
            let (len, count) = match symbol {
                16 => (
                    *lengths.last().ok_or(ParseError::Invalid)?,
                    reader.take(2) + 3,
                ),
                17 => (0, reader.take(3) + 3),
                18 => (0, reader.take(7) + 11),
                len => (len as u8, 1),
            };
            lengths.extend(std::iter::repeat_n(len, count.into()));
        }
        if lengths.len() > total {
            return Err(ParseError::Invalid);
        }
        BlockCodes::new(&lengths[..literal_count], &lengths[literal_count..])
    }
}
