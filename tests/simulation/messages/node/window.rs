//! Messages on their way to a client with a kept session.

use std::collections::BTreeMap;

use revoq_message_log::{Cursor, Exchange, Position};

#[derive(Debug)]
pub(super) struct Window {
    pub(super) cursor: Cursor,
    /// Everything up to here was handed over.
    pub(super) handed: Position,
    pub(super) is_reading: bool,
    /// Everything that comes by its filters is sent to this node.
    pub(super) is_fed: bool,
    /// Subscriptions that are not answered: what comes by their filters may be sent already, or not yet.
    pub(super) subscribing: Vec<u8>,
    /// By topic, the numbers of the queues.
    pub(super) subscriptions: BTreeMap<u8, Option<Position>>,
    pub(super) flying: BTreeMap<u16, Flying>,
    /// Exchanges of an earlier connection whose messages come again.
    pub(super) exchanges: Vec<Exchange>,
    /// To be reported.
    pub(super) finished: Vec<Position>,
    pub(super) completed: Vec<u16>,
    pub(super) floor: Position,
}

/// Where the delivery of a message stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flying {
    pub(super) position: Position,
    pub(super) letter: u64,
    pub(super) step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The identifier of QoS 2 is not committed.
    Binding,
    /// PUBLISH has left.
    Sent,
    /// PUBREC has come, and is not committed.
    Noting,
    /// PUBREL has left.
    Released,
}

impl Window {
    /// Of a session that has everything up to `after`.
    pub(super) fn new(after: Position) -> Window {
        Window {
            cursor: Cursor::following(after),
            handed: after,
            is_reading: false,
            is_fed: true,
            subscribing: Vec::new(),
            subscriptions: BTreeMap::new(),
            flying: BTreeMap::new(),
            exchanges: Vec::new(),
            finished: Vec::new(),
            completed: Vec::new(),
            floor: after,
        }
    }

    /// The queues from which its messages come.
    pub(super) fn queues(&self) -> impl Iterator<Item = Position> + '_ {
        self.subscriptions.values().flatten().copied()
    }

    /// The first identifier that stands for nothing: it is used again soon.
    pub(super) fn identifier(&self) -> u16 {
        let is_used = |id: &u16| {
            // The report that an exchange is over would end the next one too.
            self.flying.contains_key(id)
                || self.completed.contains(id)
                || self.exchanges.iter().any(|exchange| exchange.packet_id == *id)
        };
        (1..=u16::MAX).find(|id| !is_used(id)).expect("few are used")
    }

    pub(super) fn room(&self, receive_max: usize) -> usize {
        receive_max.saturating_sub(self.flying.len())
    }

    /// Everything up to here is done with.
    pub(super) fn done_until(&self) -> Position {
        let is_open = |flying: &&Flying| flying.step != Step::Released;
        let first = self.flying.values().filter(is_open).map(|flying| flying.position).min();
        first.map_or(self.handed, |first| Position(first.0 - 1).min(self.handed)).max(self.floor)
    }
}
