//! Tracks how far queued messages have been delivered to a connected session.

use crate::Position;

/// Merges two sources of messages: those that the leader pushes as they are stored, and pages that are read.
/// A slow or newly connected session reads pages, and a session that has caught up takes pushed messages.
/// Either way, each message is delivered once and in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryCursor {
    /// All messages up to this position have been delivered.
    delivered: Position,
    /// There may be undelivered messages up to this position.
    needed: Position,
}

impl DeliveryCursor {
    /// Creates a cursor for a session that has all messages up to `after`, and must read the rest.
    #[must_use]
    pub fn reading(after: Position) -> DeliveryCursor {
        DeliveryCursor { delivered: after, needed: Position(after.0 + 1) }
    }

    /// Creates a cursor for a session to which all messages after `after` are pushed.
    #[must_use]
    pub fn following(after: Position) -> DeliveryCursor {
        DeliveryCursor { delivered: after, needed: after }
    }

    /// Returns the position after which to read the next page, if a read is needed.
    #[must_use]
    pub fn next_page(&self) -> Option<Position> {
        (self.needed > self.delivered).then_some(self.delivered)
    }

    /// Handles a pushed message, and returns whether to deliver it now. A session without room reads it
    /// later.
    pub fn take(&mut self, position: Position, has_room: bool) -> bool {
        if position <= self.delivered {
            return false;
        }
        if self.next_page().is_some() || !has_room {
            self.needed = self.needed.max(position);
            return false;
        }
        self.delivered = position;
        self.needed = position;
        true
    }

    /// Records that messages up to `until` may not have been pushed.
    pub fn miss(&mut self, until: Position) {
        self.needed = self.needed.max(until);
    }

    /// Records the delivery of a page that is complete up to `until`.
    pub fn advance(&mut self, until: Position) {
        self.delivered = self.delivered.max(until);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum CursorOperation {
        /// A message is stored, and pushed to a session that may have no room.
        Store { has_room: bool },
        /// The stream ends, so later messages are not pushed.
        Close,
        /// A new stream opens. Any earlier message may have been missed.
        Open,
        /// A page is read from a replica that is `lag` messages behind.
        Read { lag: u64 },
    }

    fn step() -> impl Strategy<Value = CursorOperation> {
        prop_oneof![
            any::<bool>().prop_map(|has_room| CursorOperation::Store { has_room }),
            Just(CursorOperation::Close),
            Just(CursorOperation::Open),
            (0_u64..4).prop_map(|lag| CursorOperation::Read { lag }),
        ]
    }

    proptest! {
        #[test]
        fn each_message_is_delivered_once_and_in_order(steps in prop::collection::vec(step(), 0..60)) {
            let mut cursor = DeliveryCursor::following(Position(0));
            let mut stored = 0;
            let mut got = Vec::new();
            let mut is_open = true;
            let read = |cursor: &mut DeliveryCursor, got: &mut Vec<u64>, until: u64| {
                let Some(after) = cursor.next_page() else { return };
                // A page holds at most two messages.
                let until = until.min(after.0 + 2);
                got.extend(after.0 + 1..=until);
                cursor.advance(Position(until));
            };
            for step in steps.into_iter().chain([CursorOperation::Open]) {
                match step {
                    CursorOperation::Store { has_room } => {
                        stored += 1;
                        if is_open && cursor.take(Position(stored), has_room) {
                            got.push(stored);
                        }
                    }
                    CursorOperation::Close => is_open = false,
                    CursorOperation::Open => {
                        is_open = true;
                        cursor.miss(Position(stored));
                    }
                    CursorOperation::Read { lag } => read(&mut cursor, &mut got, stored.saturating_sub(lag)),
                }
            }
            while cursor.next_page().is_some_and(|after| after.0 < stored) {
                read(&mut cursor, &mut got, stored);
            }
            prop_assert_eq!(got, (1..=stored).collect::<Vec<_>>());
        }
    }
}
