//! The replicated state machine, which turns commands into rows and events with the real `apply`. Models
//! `machine.rs` of control-plane/replica and `state.rs` of control-plane/consensus.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use revoq_credentials::{Change, Event, Outcome, Refusal, Revision};
use revoq_rows::{MemoryStore, Write};
use revoq_state::{Command, Operation, apply};

use super::feed::{EventFeed, FeedEvent};
use crate::clock::SimulatedTime;
use crate::fault::InjectedFault;
use crate::oracle::StoreDigest;
use crate::raft::{EntryPayload, LogEntry, LogPosition, RaftMembership};

/// The actor of a removal with an exit proof.
pub(crate) const SUCCESSOR_ACTOR: &str = "broker (successor)";

pub(crate) type CommandResult = Result<Outcome, Refusal>;

/// A setting change that the lease keeper has not seen yet.
#[derive(Clone, Debug)]
pub(crate) struct SettingChange {
    pub(crate) revision: u64,
    pub(crate) key: String,
    pub(crate) value: String,
}

/// The state changes since the lease keeper last caught up.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangesSinceLeaseSync {
    /// The revision at which the node rows last changed.
    pub(crate) nodes: u64,
    /// The number of times that the whole state was replaced.
    pub(crate) restored: u64,
    pub(crate) settings: VecDeque<SettingChange>,
    /// Nodes that were removed with an exit proof, each with the revision of its removal.
    pub(crate) exited: Vec<(u64, u64)>,
}

impl ChangesSinceLeaseSync {
    pub(crate) fn note(&mut self, event: &Event) {
        for change in &event.changes {
            if let Change::Setting { key, value } = change {
                let revision = event.revision.0;
                let key = key.clone();
                let value = value.clone();
                self.settings.push_back(SettingChange { revision, key, value });
            }
            if let Change::NodeRemoved(node) = change
                && event.actor == SUCCESSOR_ACTOR
            {
                self.exited.push((node.0, event.revision.0));
            }
        }
    }
}

/// The state at a log index. It is sent to lagging members and serves as the checkpoint for restarts.
#[derive(Clone, Debug)]
pub(crate) struct StateSnapshot {
    pub(crate) at: LogPosition,
    pub(crate) members: Rc<RaftMembership>,
    store: MemoryStore,
    digest: StoreDigest,
    changes: BTreeMap<u64, Rc<[u8]>>,
    changes_floor: u64,
}

impl StateSnapshot {
    /// Creates a snapshot without any history, such as the initial state of a run.
    pub(crate) fn new(at: LogPosition, members: Rc<RaftMembership>, store: MemoryStore) -> StateSnapshot {
        let digest = StoreDigest::of(&store);
        StateSnapshot { at, members, store, digest, changes: BTreeMap::new(), changes_floor: at.index }
    }
}

/// The state machine of one replica.
#[derive(Debug)]
pub(crate) struct StateMachine {
    pub(crate) store: MemoryStore,
    pub(crate) at: LogPosition,
    pub(crate) digest: StoreDigest,
    pub(crate) markers: ChangesSinceLeaseSync,
    pub(crate) feed: EventFeed,
    /// Encoded events, as in the change rows. Contains every event after `changes_floor`.
    changes: BTreeMap<u64, Rc<[u8]>>,
    changes_floor: u64,
    changes_kept: u64,
    /// The state that a restart recovers.
    checkpoint: Rc<StateSnapshot>,
    fault: Option<InjectedFault>,
}

impl StateMachine {
    pub(crate) fn new(
        snapshot: &Rc<StateSnapshot>,
        ring: usize,
        changes_kept: u64,
        fault: Option<InjectedFault>,
    ) -> StateMachine {
        let mut machine = StateMachine {
            store: MemoryStore::new(),
            at: LogPosition::default(),
            digest: StoreDigest::default(),
            markers: ChangesSinceLeaseSync::default(),
            feed: EventFeed::new(ring),
            changes: BTreeMap::new(),
            changes_floor: 0,
            changes_kept,
            checkpoint: Rc::clone(snapshot),
            fault,
        };
        machine.restore(snapshot);
        machine.restored();
        machine
    }

    fn restore(&mut self, snapshot: &StateSnapshot) {
        self.store = snapshot.store.clone();
        self.at = snapshot.at;
        self.digest = snapshot.digest;
        self.changes = snapshot.changes.clone();
        self.changes_floor = snapshot.changes_floor;
    }

    /// Replaces the state with a snapshot from another replica.
    pub(crate) fn install(&mut self, snapshot: &Rc<StateSnapshot>) {
        self.restore(snapshot);
        self.checkpoint = Rc::clone(snapshot);
        self.restored();
    }

    fn restored(&mut self) {
        self.markers.nodes = self.at.index;
        self.markers.restored += 1;
        self.feed.restored(self.at.index);
    }

    /// Takes a snapshot of the current state.
    pub(crate) fn snapshot(&self, members: Rc<RaftMembership>) -> Rc<StateSnapshot> {
        Rc::new(StateSnapshot {
            at: self.at,
            members,
            store: self.store.clone(),
            digest: self.digest,
            changes: self.changes.clone(),
            changes_floor: self.changes_floor,
        })
    }

    /// Saves the current state as the checkpoint.
    pub(crate) fn save_checkpoint(&mut self, members: Rc<RaftMembership>) {
        self.checkpoint = self.snapshot(members);
    }

    pub(crate) fn checkpoint(&self) -> &StateSnapshot {
        &self.checkpoint
    }

    /// Recovers from a crash by replaying `entries`, the committed entries after the checkpoint. Their events
    /// are not published again.
    pub(crate) fn restart(&mut self, entries: impl Iterator<Item = LogEntry>) {
        let checkpoint = Rc::clone(&self.checkpoint);
        self.restore(&checkpoint);
        let ring = self.feed.events_max();
        let restored = self.markers.restored;
        self.markers = ChangesSinceLeaseSync { restored, ..ChangesSinceLeaseSync::default() };
        self.feed = EventFeed::new(ring);
        for entry in entries {
            self.apply_entry(&entry);
        }
        self.prune();
        self.restored();
    }

    /// Applies the next entry and publishes its event. Returns the result if the entry is a command.
    pub(crate) fn apply(&mut self, now: SimulatedTime, entry: &LogEntry) -> Option<CommandResult> {
        let (answer, event, nodes) = self.apply_entry(entry);
        self.prune();
        let applied = self.at.index;
        if let Some(event) = event {
            self.markers.note(&event);
            let nodes = nodes || event.changes.iter().any(|change| matches!(change, Change::NodeRemoved(_)));
            if nodes {
                self.markers.nodes = applied;
            }
            self.feed.publish(applied, Some(FeedEvent { revision: applied, event, applied: now }));
        } else {
            self.feed.publish(applied, None);
        }
        answer
    }

    fn apply_entry(&mut self, entry: &LogEntry) -> (Option<CommandResult>, Option<Rc<Event>>, bool) {
        self.at = LogPosition { index: self.at.index + 1, term: entry.term };
        let EntryPayload::Command(bytes) = &entry.payload else { return (None, None, false) };
        let command = Command::decode(bytes).expect("the log holds valid commands");
        let applied = apply(&self.store, Revision(self.at.index), &command).expect("the rows are valid");
        self.write(applied.writes);
        let nodes = matches!(
            command.operation,
            Operation::JoinNode { .. }
                | Operation::RemoveNode { .. }
                | Operation::FenceNode { .. }
                | Operation::SetSetting { .. }
        );
        if let Some(event) = &applied.event {
            self.changes.insert(self.at.index, event.encode().into());
        }
        (Some(applied.result), applied.event.map(Rc::new), nodes)
    }

    fn write(&mut self, mut writes: Vec<Write>) {
        match self.fault {
            Some(InjectedFault::SkippedWrite) if self.at.index.is_multiple_of(16) => {
                writes.pop();
            }
            Some(InjectedFault::AuditGap) if self.at.index.is_multiple_of(16) => {
                writes.retain(|write| !matches!(write, Write::Put(key, _) if key.starts_with(b"an")));
            }
            _ => {}
        }
        self.digest.write(&mut self.store, &writes);
    }

    fn prune(&mut self) {
        let floor = self.at.index.saturating_sub(self.changes_kept);
        self.changes_floor = self.changes_floor.max(floor);
        self.changes = self.changes.split_off(&(self.changes_floor + 1));
    }

    /// Returns the stored events after `after` in order, or `None` if some of them have been pruned.
    pub(crate) fn changes(&self, after: u64) -> Option<impl Iterator<Item = Rc<Event>> + '_> {
        let decode = |bytes: &Rc<[u8]>| Rc::new(Event::decode(bytes).expect("stored events are valid"));
        (after >= self.changes_floor)
            .then(|| self.changes.range(after + 1..).map(move |(_, row)| decode(row)))
    }

    /// Returns the index after which the change rows are complete.
    pub(crate) fn changes_floor(&self) -> u64 {
        self.changes_floor
    }

    pub(super) fn skips_compacted_events(&self) -> bool {
        self.fault == Some(InjectedFault::CompactedEventsSkipped)
    }
}
