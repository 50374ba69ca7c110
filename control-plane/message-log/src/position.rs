//! The position of a command in the log.

use std::fmt;

use minicbor::{CborLen, Decode, Encode};

/// The number of positions in one entry.
pub const POSITIONS_PER_ENTRY: u64 = 4096;

/// The unique position of a command in the message log. Positions order messages, and identify sessions,
/// claims and filters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, CborLen)]
#[cbor(transparent)]
pub struct Position(#[n(0)] pub u64);

impl Position {
    /// The position before every command.
    pub const START: Position = Position(0);

    /// Returns the position at `offset` in the entry at `index`.
    #[must_use]
    pub fn new(index: u64, offset: u64) -> Position {
        debug_assert!(offset < POSITIONS_PER_ENTRY, "the offset is outside the entry");
        Position(index * POSITIONS_PER_ENTRY + offset)
    }

    /// Returns the last position of the entry at `index`.
    #[must_use]
    pub fn end_of(index: u64) -> Position {
        Position::new(index, POSITIONS_PER_ENTRY - 1)
    }

    /// The index of the entry in the log.
    #[must_use]
    pub fn index(self) -> u64 {
        self.0 / POSITIONS_PER_ENTRY
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index(), self.0 % POSITIONS_PER_ENTRY)
    }
}
