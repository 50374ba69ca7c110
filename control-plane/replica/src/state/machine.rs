//! The credential state machine: applies commands, and produces rows and events.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use revoq_consensus::{Applied, Features, Machine};
use revoq_credentials::audit::is_broker_node;
use revoq_credentials::records::node_fence::NODE_FENCE_ACTION;
use revoq_credentials::{Change, Event, Feature, Outcome, Refusal, Revision, SealedTicketKeys};
use revoq_lease::MonotonicTime;
use revoq_pki::{Keyring, open_ticket_keys};
use revoq_proto::convert::event_for_broker;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealingKeyId};
use revoq_state::recovery::RecoveryStep;
use revoq_state::{Command, Operation, apply, query};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::clock::moment;
use crate::state::feed::{EVENT_BYTES_MAX, EventFeed, FeedEvent};
use crate::state::growth::TenantGrowth;

/// Appended to the actor of a removal for which a broker node presented an exit proof. Node names contain no
/// spaces. Replicas of release 0.2.0 treat such a removal as if the node had left by itself.
pub const SUCCESSOR_SUFFIX: &str = " (successor)";

/// The response to the proposer of a command.
pub(crate) type CommandResult = Result<Outcome, Refusal>;

/// A setting change that the lease keeper has not processed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SettingChange {
    pub revision: u64,
    pub key: String,
    pub value: String,
}

/// Records which parts of the state have changed. Updated before any watcher is woken.
#[derive(Debug, Default)]
pub struct ChangeTracker {
    /// The last revision that changed the node rows, or that requested or bootstrapped the message log.
    nodes: watch::Sender<u64>,
    /// When the ticket keys were last rotated, in wall-clock milliseconds.
    ticket_keys: AtomicU64,
    /// How often the whole state was replaced by a snapshot, or migrated.
    restored: AtomicU64,
    settings: Mutex<VecDeque<SettingChange>>,
    /// Broker nodes that are removed and have stopped serving.
    gone: Mutex<Vec<u64>>,
    /// Broker nodes that were removed with an exit proof, each with the revision of its removal.
    exited: Mutex<Vec<(u64, u64)>>,
    pub(crate) growth: Arc<TenantGrowth>,
}

impl ChangeTracker {
    pub fn nodes(&self) -> u64 {
        *self.nodes.borrow()
    }

    /// Subscribes to the value that `nodes` returns.
    pub(crate) fn watch_nodes(&self) -> watch::Receiver<u64> {
        self.nodes.subscribe()
    }

    pub(crate) fn ticket_keys(&self) -> u64 {
        self.ticket_keys.load(Ordering::SeqCst)
    }

    pub fn restored(&self) -> u64 {
        self.restored.load(Ordering::SeqCst)
    }

    /// Returns the setting changes since the last call, in order.
    pub(crate) fn take_settings(&self) -> VecDeque<SettingChange> {
        std::mem::take(&mut *self.settings.lock())
    }

    /// Returns the removed broker nodes that have stopped serving since the last call.
    pub(crate) fn take_gone(&self) -> Vec<u64> {
        std::mem::take(&mut *self.gone.lock())
    }

    /// Returns the broker nodes that were removed with an exit proof since the last call, and at which
    /// revisions.
    pub(crate) fn take_exited(&self) -> Vec<(u64, u64)> {
        std::mem::take(&mut *self.exited.lock())
    }

    /// Records the changes of an event.
    pub fn record(&self, event: &Event) {
        for change in &event.changes {
            match change {
                Change::Setting { key, value } => self.settings.lock().push_back(SettingChange {
                    revision: event.revision.0,
                    key: key.clone(),
                    value: value.clone(),
                }),
                Change::TicketKeys(_) => self.ticket_keys.store(event.time.0, Ordering::SeqCst),
                Change::NodeRemoved(node)
                    if is_broker_node(&event.actor) && event.actor.ends_with(SUCCESSOR_SUFFIX) =>
                {
                    self.exited.lock().push((node.0, event.revision.0));
                }
                Change::NodeRemoved(node)
                    if is_broker_node(&event.actor) || event.action == NODE_FENCE_ACTION =>
                {
                    self.gone.lock().push(node.0);
                }
                _ => {}
            }
        }
    }
}

/// The state machine of the credentials group. It publishes applied events to its [`EventFeed`].
pub struct CredentialStateMachine {
    feed: Arc<EventFeed>,
    marks: Arc<ChangeTracker>,
    seal: Arc<Keyring>,
    features: Arc<Features>,
}

impl CredentialStateMachine {
    /// Creates a state machine that publishes to `feed` and records the required features in `features`.
    /// `seal` decrypts ticket keys for brokers, and is told which key is current.
    pub fn new(feed: Arc<EventFeed>, seal: Arc<Keyring>, features: Arc<Features>) -> CredentialStateMachine {
        CredentialStateMachine { feed, marks: Arc::default(), seal, features }
    }

    pub(crate) fn marks(&self) -> Arc<ChangeTracker> {
        Arc::clone(&self.marks)
    }

    /// Marks a feature as required before the state that uses it is written. Doing so early only rejects
    /// nodes that would be rejected anyway.
    fn put_in_use(&self, feature: Feature) {
        let mut needed = self.features.needed().to_vec();
        if !needed.iter().any(|name| name == feature.name()) {
            info!(%feature, "feature is now in use; nodes that do not support it are rejected");
            needed.push(feature.to_string());
            self.features.need(needed);
        }
    }

    /// Encodes an event once for all brokers.
    pub(crate) fn feed_event(&self, event: Event, nodes: bool, applied: MonotonicTime) -> FeedEvent {
        let mut open = |sealed: &SealedTicketKeys| self.open(sealed);
        let wire = event_for_broker(&event, &mut open);
        let wire = (wire.encoded_len() <= EVENT_BYTES_MAX).then(|| Bytes::from(wire.encode_to_vec()));
        let nodes = nodes || event.changes.iter().any(|change| matches!(change, Change::NodeRemoved(_)));
        FeedEvent { revision: event.revision.0, event: Arc::new(event), wire, applied, nodes }
    }

    /// Decrypts ticket keys for brokers. Returns `None` if this replica's key cannot decrypt them.
    pub fn open(&self, sealed: &SealedTicketKeys) -> Option<revoq_proto::v1::TicketKeys> {
        let opened = open_ticket_keys(self.seal.as_ref(), sealed);
        if let Err(revoq_pki::Error::MissingKey(_)) = opened {
            // Either the ticket keys are outdated, or `cluster::keys` will fetch the key and replace them.
            return None;
        }
        opened.inspect_err(|error| warn!(%error, "cannot decrypt ticket keys for the brokers")).ok()
    }
}

impl Machine for CredentialStateMachine {
    type Event = Arc<FeedEvent>;

    fn apply(
        &self,
        reader: &dyn Reader,
        index: u64,
        command: &Bytes,
    ) -> Result<Applied<Arc<FeedEvent>>, ReadError> {
        let begun = moment();
        let command = Command::decode(command).map_err(|error| ReadError::of_log_entry(index, &error))?;
        let done = apply(reader, Revision(index), &command)?;
        self.marks.growth.record(&command, &done.writes);
        for feature in command.features() {
            self.put_in_use(feature);
        }
        if let Operation::RotateKey { step: KeyRotationStep::Activate { ticket_keys, .. } } =
            &command.operation
            && done.result.is_ok()
        {
            self.seal.activate(SealingKeyId::of(&ticket_keys.0));
        }
        let nodes = matches!(
            command.operation,
            Operation::Initialize { .. }
                | Operation::JoinNode { .. }
                | Operation::RemoveNode { .. }
                | Operation::FenceNode { .. }
                | Operation::MigrateToFormat4 { .. }
                | Operation::Recovery(RecoveryStep::OpenWithoutLoss)
                | Operation::FoundMessages { .. }
                | Operation::Resize { .. }
        ) || matches!(&command.operation, Operation::SetSetting { key, .. } | Operation::ChangeSetting(revoq_state::cluster::SettingChange { key, .. }) if key == "sessions" || key == "stale_grace");
        let change = done.event.as_ref().map(Event::encode);
        let event = done.event.map(|event| Arc::new(self.feed_event(event, nodes, begun)));
        Ok(Applied { writes: done.writes, change, response: encode_response(&done.result), event })
    }

    fn publish(&self, applied: u64, events: Vec<(u64, Arc<FeedEvent>)>) {
        for (_, event) in &events {
            self.marks.record(&event.event);
            if event.nodes {
                // The migration to format 4 adds the earlier lease settings.
                self.marks.restored.fetch_add(u64::from(event.event.action == "repair"), Ordering::SeqCst);
                self.marks.nodes.send_replace(applied);
            }
        }
        self.feed.publish(applied, events.into_iter().map(|(_, event)| event));
    }

    fn restored(&self, applied: u64, state: &dyn Reader) -> Result<(), ReadError> {
        self.features.need(query::features(state)?);
        self.seal.activate(query::sealing_keys(state)?.current);
        self.marks.nodes.send_replace(applied);
        self.marks.restored.fetch_add(1, Ordering::SeqCst);
        self.feed.restored(applied);
        Ok(())
    }
}

fn encode_response(response: &CommandResult) -> Vec<u8> {
    minicbor::to_vec(response).expect("writing to a Vec cannot fail")
}

pub(crate) fn decode_response(bytes: &[u8]) -> Result<CommandResult, crate::Error> {
    minicbor::decode(bytes).map_err(|error| crate::Error::corrupt("the leader's response", error))
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Millis, NodeId};
    use revoq_rows::MemoryStore;

    use super::*;

    fn machine() -> Result<CredentialStateMachine, crate::Error> {
        Ok(CredentialStateMachine::new(Arc::default(), Arc::new(Keyring::generate()?), Arc::default()))
    }

    #[test]
    fn an_undecodable_command_stops_the_replica() -> Result<(), crate::Error> {
        let applied = machine()?.apply(&MemoryStore::new(), 7, &Bytes::from_static(b"\xff\x00rubbish"));
        assert!(applied.is_err_and(|error| error.0.starts_with("log entry 7 cannot be decoded")));
        Ok(())
    }

    #[test]
    fn published_changes_are_tracked_and_returned_once() -> Result<(), crate::Error> {
        let machine = machine()?;
        let marks = machine.marks();
        let feed = Arc::clone(&machine.feed);
        let event = |actor: &str| Event {
            revision: Revision(3),
            time: Millis(77),
            actor: actor.to_owned(),
            action: "setting.set".to_owned(),
            changes: vec![
                Change::Setting { key: "lease".to_owned(), value: "3s".to_owned() },
                Change::TicketKeys(SealedTicketKeys(vec![1, 2, 3])),
                Change::NodeRemoved(NodeId(5)),
            ],
        };
        let first = machine.feed_event(event("broker-7"), true, MonotonicTime::ZERO);
        let wire = revoq_proto::v1::Event::decode(first.wire.clone().expect("small")).expect("valid");
        assert_eq!(wire.changes.len(), 2, "undecryptable keys are omitted");
        machine.publish(4, vec![(3, Arc::new(first))]);
        assert_eq!((marks.nodes(), marks.ticket_keys(), feed.revision()), (4, 77, 4));
        let expected = SettingChange { revision: 3, key: "lease".to_owned(), value: "3s".to_owned() };
        assert_eq!(marks.take_settings(), [expected]);
        assert!(marks.take_settings().is_empty());
        assert!(marks.take_gone().is_empty(), "a node removed by an administrator may still be serving");
        marks.record(&event("broker broker-7"));
        assert_eq!(marks.take_gone(), [5]);
        Ok(())
    }
}
