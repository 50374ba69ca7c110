//! The state machine of the message log, and the subscription to its effects.

use bytes::Bytes;
use parking_lot::Mutex;
use revoq_consensus::{Applied, Machine};
use revoq_message_log::{ChangeHistory, Effect, MessageLogEntry};
use revoq_rows::{FetchRows, ReadError, Reader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::drop_history::DropHistory;

/// The applied index, and the effects of the newly applied entries that have any.
#[derive(Debug)]
pub struct AppliedEffects {
    pub applied: u64,
    pub entries: Vec<(u64, Vec<Effect>)>,
}

/// The state machine of the message log.
#[derive(Default)]
pub struct MessageLog {
    subscriber: Mutex<Option<UnboundedSender<AppliedEffects>>>,
    /// Followers keep it too, because broker nodes resume from it after an election.
    pub(super) history: Mutex<ChangeHistory>,
    pub(super) drops: Mutex<DropHistory>,
}

impl MessageLog {
    /// Subscribes to everything applied from now on, replacing the previous subscriber. The channel closes
    /// when a snapshot replaces the state, because effects were then missed.
    ///
    /// The channel is unbounded because the subscriber is also the proposer: while it does not read, it
    /// proposes nothing new.
    pub fn subscribe(&self) -> UnboundedReceiver<AppliedEffects> {
        let (sender, receiver) = unbounded_channel();
        *self.subscriber.lock() = Some(sender);
        receiver
    }
}

impl Machine for MessageLog {
    type Event = Vec<Effect>;

    fn apply(
        &self,
        reader: &dyn Reader,
        index: u64,
        command: &Bytes,
    ) -> Result<Applied<Vec<Effect>>, ReadError> {
        let revoq_message_log::AppliedEntry { writes, effects } =
            revoq_message_log::apply(reader, index, command)?;
        self.history.lock().record(index, command, &effects);
        for effect in &effects {
            if let Effect::Dropped { tenant, evicted, rejected } = effect
                && let Ok(entry) = minicbor::decode::<MessageLogEntry<'_>>(command)
            {
                self.drops.lock().record(entry.time, tenant, evicted + rejected);
            }
        }
        let event = (!effects.is_empty()).then_some(effects);
        Ok(Applied { writes, change: None, response: Vec::new(), event })
    }

    fn prefetch(&self, command: &Bytes, fetch: &mut FetchRows<'_>) {
        revoq_message_log::prefetch(command, fetch);
    }

    fn is_written_once(&self, key: &[u8]) -> bool {
        revoq_message_log::is_written_once(key)
    }

    fn is_worth_caching(&self, key: &[u8]) -> bool {
        revoq_message_log::is_worth_caching(key)
    }

    fn publish(&self, applied: u64, entries: Vec<(u64, Vec<Effect>)>) {
        let mut subscriber = self.subscriber.lock();
        let is_gone =
            |subscriber: &UnboundedSender<_>| subscriber.send(AppliedEffects { applied, entries }).is_err();
        if subscriber.as_ref().is_some_and(is_gone) {
            *subscriber = None;
        }
    }

    fn restored(&self, _: u64, _: &dyn Reader) -> Result<(), ReadError> {
        *self.subscriber.lock() = None;
        *self.history.lock() = ChangeHistory::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use revoq_message_log::{CommandBatch, LogCommand, Outcome, Process, TenantLimits};
    use revoq_rows::MemoryStore;
    use tokio::sync::mpsc::error::TryRecvError;

    use super::*;

    fn entry() -> Bytes {
        let mut commands = Vec::new();
        LogCommand::RegisterProcess(Process { node: 7, incarnation: [1; 16] }).encode(&mut commands);
        let limits = TenantLimits {
            queue_messages: 1,
            queue_bytes: 1,
            retained_messages: 1,
            retained_bytes: 1,
            sessions: 1,
        };
        let batches = vec![CommandBatch { from: None, first: 1, commands: &commands }];
        MessageLogEntry { time: 0, limits, batches }.encode().into()
    }

    #[test]
    fn effects_go_to_the_latest_subscriber() -> Result<(), ReadError> {
        let machine = MessageLog::default();
        let rows = MemoryStore::new();
        let effects = || Ok(machine.apply(&rows, 3, &entry())?.event.expect("a response"));
        machine.publish(3, vec![(3, effects()?)]);
        let mut first = machine.subscribe();
        let mut second = machine.subscribe();
        machine.publish(4, vec![(3, effects()?)]);
        assert_eq!(first.try_recv().err(), Some(TryRecvError::Disconnected));
        let AppliedEffects { applied, entries } = second.try_recv().expect("was published");
        assert_eq!((applied, entries.len(), entries[0].0), (4, 1, 3));
        assert!(matches!(entries[0].1[..], [Effect::Answer { outcome: Outcome::Done, number: 1, .. }]));
        assert_eq!(second.try_recv().err(), Some(TryRecvError::Empty), "earlier effects are not sent");

        machine.restored(9, &rows)?;
        assert_eq!(second.try_recv().err(), Some(TryRecvError::Disconnected), "a snapshot closes it");
        Ok(())
    }

    #[test]
    fn an_undecodable_entry_stops_the_replica() {
        let applied =
            MessageLog::default().apply(&MemoryStore::new(), 7, &Bytes::from_static(b"\xff\x00rubbish"));
        assert!(applied.is_err_and(|error| error.0.starts_with("log entry 7 cannot be decoded")));
    }
}
