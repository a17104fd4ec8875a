//! Reads and writes bits in DEFLATE's order, least significant first.

/// Why a unit of a gzip stream cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParseError {
    /// The input ends inside the unit.
    Incomplete,
    Invalid,
}

pub(super) struct BitReader<'a> {
    bytes: &'a [u8],
    /// The offset of the next bit. It may be past the end, where all bits read as zero.
    pub position: usize,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8], position: usize) -> Self {
        BitReader { bytes, position }
    }

    /// Returns at least 57 bits without consuming them.
    #[inline(always)]
    pub fn peek(&self) -> u64 {
        let rest = self.bytes.get(self.position / 8..).unwrap_or_default();
        let word = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; 8];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        u64::from_le_bytes(word) >> (self.position % 8)
    }

    /// Consumes up to 16 bits.
    pub fn take(&mut self, count: usize) -> u16 {
        let value = self.peek() & ((1 << count) - 1);
        self.position += count;
        value as u16
    }

    /// Consumes whole bytes. The position must be at a byte boundary.
    pub fn take_bytes(&mut self, len: usize) -> Result<&'a [u8], ParseError> {
        let start = self.position / 8;
        self.position += len * 8;
        let bytes = self.bytes.get(start..start + len);
        bytes.ok_or(ParseError::Incomplete)
    }

    /// Returns whether more bits were consumed than the input has.
    #[inline(always)]
    pub fn is_overrun(&self) -> bool {
        self.position > self.bytes.len() * 8
    }
}

#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    pending: u64,
    /// The number of bits in `pending`, which is below 32 between calls.
    pending_len: usize,
}

impl BitWriter {
    /// Appends up to 32 bits. `value` must not have any others set.
    #[inline(always)]
    pub fn put(&mut self, value: u32, count: usize) {
        self.pending |= u64::from(value) << self.pending_len;
        self.pending_len += count;
        if self.pending_len >= 32 {
            self.bytes.extend((self.pending as u32).to_le_bytes());
            self.pending >>= 32;
            self.pending_len -= 32;
        }
    }

    /// Appends the next `count` bits of `reader`.
    pub fn copy(&mut self, reader: &mut BitReader, count: usize) {
        for start in (0..count).step_by(16) {
            let count = (count - start).min(16);
            self.put(reader.take(count).into(), count);
        }
    }

    /// Returns the complete bytes, to which more may be appended if there is no partial byte.
    pub fn bytes(&mut self) -> &mut Vec<u8> {
        while self.pending_len >= 8 {
            self.bytes.push(self.pending as u8);
            self.pending >>= 8;
            self.pending_len -= 8;
        }
        &mut self.bytes
    }
}
