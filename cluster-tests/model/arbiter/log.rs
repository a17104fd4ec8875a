//! A Raft log of up to eight entries, packed into one integer so that states are cheap to hash.

/// A leader or candidate. The order is openraft's, so a term can have several leaders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot(u8);

impl Ballot {
    pub const fn new(term: u8, node: usize) -> Ballot {
        Ballot(term << 2 | node as u8)
    }

    pub fn term(self) -> u8 {
        self.0 >> 2
    }

    pub fn node(self) -> usize {
        usize::from(self.0 & 3)
    }
}

/// The ID of an entry. Indexes start at 1, and the default precedes every entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub leader: Ballot,
    pub index: u8,
}

#[derive(Clone, Copy)]
pub struct Entry {
    pub leader: Ballot,
    /// The number of membership entries up to and including this one.
    pub stage: u8,
    /// Distinguishes two entries to which an old copy of a disk has given the same ID.
    pub is_after_restore: bool,
}

const ENTRY_BITS: u32 = 16;

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Log(u128);

impl Log {
    pub fn len(self) -> u8 {
        (u128::BITS - self.0.leading_zeros()).div_ceil(ENTRY_BITS) as u8
    }

    pub fn push(&mut self, entry: Entry) {
        assert!(self.len() < 8, "the bounds allow too many entries");
        let flags = entry.stage << 1 | u8::from(entry.is_after_restore);
        let bits = u16::from_le_bytes([entry.leader.0, flags]);
        self.0 |= u128::from(bits) << (u32::from(self.len()) * ENTRY_BITS);
    }

    /// Returns the first `len` entries.
    pub fn prefix(self, len: u8) -> Log {
        let rest = u128::MAX.checked_shl(u32::from(len) * ENTRY_BITS);
        Log(self.0 & !rest.unwrap_or(0))
    }

    /// Returns the number of entries at the start that are also in `other`.
    pub fn common_len(self, other: Log) -> u8 {
        let equal = (self.0 ^ other.0).trailing_zeros() / ENTRY_BITS;
        self.len().min(equal as u8)
    }

    pub fn contains(self, other: Log) -> bool {
        self.prefix(other.len()) == other
    }

    fn last_bytes(self) -> [u8; 2] {
        let offset = u32::from(self.len().saturating_sub(1)) * ENTRY_BITS;
        ((self.0 >> offset) as u16).to_le_bytes()
    }

    pub fn last_id(self) -> LogId {
        LogId {
            leader: Ballot(self.last_bytes()[0]),
            index: self.len(),
        }
    }

    pub fn id_at(self, index: u8) -> LogId {
        self.prefix(index).last_id()
    }

    /// Returns the number of membership entries.
    pub fn stage(self) -> u8 {
        self.last_bytes()[1] >> 1
    }
}
