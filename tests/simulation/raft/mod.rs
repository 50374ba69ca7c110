//! A minimal Raft implementation: elections, quorum commit and membership changes. Models
//! `control-plane/consensus` (openraft on `RocksDB`) with its default timings.
//!
//! It performs no I/O: it takes messages, time and completed flushes as input, and emits [`RaftAction`]s.

mod election;
mod log;
mod message;
mod replication;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub(crate) use log::{EntryPayload, LogEntry, LogPosition, RaftLog, RaftMembership};
pub(crate) use message::{NoQuorum, RaftAction, RaftMessage, RaftMessageBody};

use crate::clock::{MILLISECOND, SimulatedTime};
use crate::fault::InjectedFault;
use crate::replica::StateSnapshot;
use crate::rng::SeededRng;

const HEARTBEAT_INTERVAL: SimulatedTime = 250 * MILLISECOND;
/// The minimum election timeout. A member also refuses votes for this long after hearing from a leader.
const ELECTION_TIMEOUT_MIN: SimulatedTime = 1_000 * MILLISECOND;
const ELECTION_TIMEOUT_MAX: SimulatedTime = 2_000 * MILLISECOND;
/// A read fails if no quorum confirms it within this time.
const READ_TIMEOUT: SimulatedTime = 2_000 * MILLISECOND;
/// A snapshot is resent if it is not installed within this time.
const SNAPSHOT_TIMEOUT: SimulatedTime = 1_000 * MILLISECOND;

/// One member of the Raft group.
#[derive(Debug)]
pub(crate) struct RaftMember {
    pub(crate) id: u64,
    fault: Option<InjectedFault>,
    // Persistent state.
    term: u64,
    voted: Option<u64>,
    log: RaftLog,
    // Volatile state.
    commit: u64,
    role: RaftRole,
    leader: Option<u64>,
    /// When this member last heard from the leader.
    last_heard: Option<SimulatedTime>,
    /// When the next election or heartbeat is due.
    due: SimulatedTime,
    /// The entries to acknowledge after the next flush: a term, and the index up to which the log is known to
    /// match that of the term's leader.
    unconfirmed: Option<(u64, u64)>,
    outputs: Vec<RaftAction>,
}

#[derive(Debug)]
enum RaftRole {
    Follower,
    /// `pre` is set during the pre-vote phase.
    Candidate {
        pre: bool,
        votes: BTreeSet<u64>,
    },
    Leader(LeaderState),
}

#[derive(Debug)]
struct LeaderState {
    peers: BTreeMap<u64, PeerProgress>,
    /// The index of the first entry of the term.
    first: u64,
    /// Counts the heartbeat rounds that were started for reads.
    round: u64,
    reads: Vec<PendingRead>,
}

#[derive(Clone, Copy, Debug)]
struct PeerProgress {
    next: u64,
    matched: u64,
    snapshot_sent: Option<SimulatedTime>,
}

#[derive(Debug)]
struct PendingRead {
    read: u64,
    round: u64,
    index: u64,
    confirmed: BTreeSet<u64>,
    deadline: SimulatedTime,
}

/// The current leader and term, as known to one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeadershipStatus {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) is_leader: bool,
}

/// The operation requires the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotLeader;

impl RaftMember {
    /// Creates a follower with the given log.
    pub(crate) fn new(id: u64, log: RaftLog, fault: Option<InjectedFault>) -> RaftMember {
        let commit = log.base().index;
        RaftMember {
            id,
            fault,
            term: log.base().term,
            voted: None,
            log,
            commit,
            role: RaftRole::Follower,
            leader: None,
            last_heard: None,
            due: 0,
            unconfirmed: None,
            outputs: Vec::new(),
        }
    }

    /// Takes the pending actions.
    pub(crate) fn take_outputs(&mut self) -> Vec<RaftAction> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns when [`RaftMember::timeout`] must be called next.
    pub(crate) fn due(&self) -> SimulatedTime {
        self.due
    }

    pub(crate) fn log(&self) -> &RaftLog {
        &self.log
    }

    /// Returns the highest index that this member knows to be committed.
    pub(crate) fn commit(&self) -> u64 {
        self.commit
    }

    pub(crate) fn leadership(&self) -> LeadershipStatus {
        let is_leader = matches!(self.role, RaftRole::Leader(_));
        LeadershipStatus { leader: self.leader, term: self.term, is_leader }
    }

    /// Discards the entries up to `index`, which the durable state already includes.
    pub(crate) fn compact(&mut self, index: u64) {
        self.log.compact(index);
    }

    /// Simulates a crash. If `power` is set, entries that are not on disk are lost too.
    pub(crate) fn crash(&mut self, power: bool) {
        if power {
            self.log.crash();
        }
        self.outputs.clear();
    }

    /// Restarts the member with its state machine at index `applied`.
    pub(crate) fn restart(&mut self, now: SimulatedTime, rng: &mut SeededRng, applied: u64) {
        // The kernel completes the writes of a process that has crashed.
        let upto = self.log.last().index;
        let generation = self.log.generation();
        self.log.flushed(upto, generation);
        self.commit = applied;
        self.role = RaftRole::Follower;
        self.leader = None;
        self.last_heard = None;
        self.unconfirmed = None;
        self.postpone_election(now, rng);
    }

    /// Handles the election or heartbeat timer.
    pub(crate) fn timeout(&mut self, now: SimulatedTime, rng: &mut SeededRng) {
        if now < self.due {
            return;
        }
        if let RaftRole::Leader(leading) = &mut self.role {
            let (late, reads) = std::mem::take(&mut leading.reads)
                .into_iter()
                .partition(|read: &PendingRead| read.deadline <= now);
            leading.reads = reads;
            self.fail_reads(late);
            self.broadcast(now);
            self.due = now + HEARTBEAT_INTERVAL;
        } else {
            self.postpone_election(now, rng);
            self.campaign(now, true);
        }
    }

    pub(crate) fn handle(&mut self, now: SimulatedTime, rng: &mut SeededRng, message: RaftMessage) {
        if message.to != self.id {
            return;
        }
        let asks = matches!(
            message.body,
            RaftMessageBody::Vote { pre: true, .. } | RaftMessageBody::Voted { pre: true, granted: true }
        );
        if message.term > self.term && !asks {
            if let RaftMessageBody::Vote { .. } = message.body
                && self.has_recent_leader(now)
            {
                return;
            }
            self.step_down(now, rng, message.term);
        }
        match message.body {
            RaftMessageBody::Vote { last, pre } => {
                self.handle_vote(now, rng, message.from, message.term, last, pre);
            }
            RaftMessageBody::Voted { granted, pre } => {
                self.handle_voted(now, message.from, message.term, granted, pre);
            }
            RaftMessageBody::Append { previous, entries, commit, round } if message.term == self.term => {
                self.follow(now, rng, message.from);
                self.handle_append(previous, entries, commit, round);
            }
            RaftMessageBody::Install(snapshot) if message.term == self.term => {
                self.follow(now, rng, message.from);
                self.handle_install(&snapshot);
            }
            // Send the current term to a deposed leader. It may have been elected again, so an old round must
            // not be confirmed.
            RaftMessageBody::Append { .. } | RaftMessageBody::Install(_) => {
                self.send_appended(message.from, false, 0, 0);
            }
            RaftMessageBody::Appended { accepted, index, round } if message.term == self.term => {
                self.handle_appended(now, message.from, accepted, index, round);
            }
            RaftMessageBody::Appended { .. } => {}
        }
    }

    fn send_appended(&mut self, to: u64, accepted: bool, index: u64, round: u64) {
        self.send(to, RaftMessageBody::Appended { accepted, index, round });
    }

    fn send(&mut self, to: u64, body: RaftMessageBody) {
        self.outputs.push(RaftAction::Send(RaftMessage { from: self.id, to, term: self.term, body }));
    }

    fn fail_reads(&mut self, reads: Vec<PendingRead>) {
        let failed = |read: PendingRead| RaftAction::Read { read: read.read, outcome: Err(NoQuorum) };
        self.outputs.extend(reads.into_iter().map(failed));
    }

    fn handle_install(&mut self, snapshot: &Rc<StateSnapshot>) {
        if snapshot.at.index > self.commit {
            self.log.install(snapshot.at, &snapshot.members);
            self.commit = snapshot.at.index;
            self.outputs.push(RaftAction::Install(Rc::clone(snapshot)));
        }
        if let Some(leader) = self.leader {
            // An installed snapshot is on disk before it is used.
            self.send_appended(leader, true, self.commit.min(self.log.durable()), 0);
        }
    }
}
