//! Log replication, commitment and leadership confirmation for reads.

use std::collections::BTreeSet;
use std::rc::Rc;

use revoq_lease::LeadershipProof;

use super::log::{EntryPayload, LogEntry, LogPosition, RaftMembership};
use super::message::{RaftAction, RaftMessage, RaftMessageBody};
use super::{
    LeaderState, NotLeader, PeerProgress, PendingRead, READ_TIMEOUT, RaftMember, RaftRole, SNAPSHOT_TIMEOUT,
};
use crate::clock::SimulatedTime;
use crate::fault::InjectedFault;
use crate::replica::StateSnapshot;

/// The maximum number of entries in one message.
const ENTRIES_MAX: usize = 64;

impl RaftMember {
    /// Appends an entry and returns the position that it will have if it is committed.
    pub(crate) fn propose(
        &mut self,
        now: SimulatedTime,
        payload: EntryPayload,
    ) -> Result<LogPosition, NotLeader> {
        if !matches!(self.role, RaftRole::Leader(_)) {
            return Err(NotLeader);
        }
        let index = self.append_own(now, LogEntry { term: self.term, payload });
        Ok(LogPosition { index, term: self.term })
    }

    /// Proposes a membership change of at most one voter. Returns false unless this member is the leader and
    /// has committed both the previous change and an entry of its own term.
    pub(crate) fn change_members(
        &mut self,
        now: SimulatedTime,
        change: impl FnOnce(&mut RaftMembership),
    ) -> bool {
        let RaftRole::Leader(leading) = &self.role else { return false };
        if self.commit < leading.first.max(self.log.members_at()) {
            return false;
        }
        let mut members = RaftMembership::clone(self.log.members());
        change(&mut members);
        self.propose(now, EntryPayload::RaftMembership(Rc::new(members))).is_ok()
    }

    /// Returns a member's match index, or `None` if this member is not the leader.
    pub(crate) fn matched(&self, id: u64) -> Option<u64> {
        let RaftRole::Leader(leading) = &self.role else { return None };
        leading.peers.get(&id).map(|peer| peer.matched)
    }

    /// Starts to confirm leadership with a quorum. The result is a [`RaftAction::Read`].
    pub(crate) fn read(&mut self, now: SimulatedTime, read: u64) -> Result<(), NotLeader> {
        let commit = self.commit;
        let RaftRole::Leader(leading) = &mut self.role else { return Err(NotLeader) };
        leading.round += 1;
        let confirmed = BTreeSet::from([self.id]);
        // Until the term's first entry is committed, that entry's index is the read index, so the reader
        // waits for the entry.
        let index = commit.max(leading.first);
        leading.reads.push(PendingRead {
            read,
            round: leading.round,
            index,
            confirmed,
            deadline: now + READ_TIMEOUT,
        });
        self.broadcast(now);
        self.finish_reads();
        Ok(())
    }

    /// Records that the entries up to `upto` are on disk.
    pub(crate) fn flushed(&mut self, now: SimulatedTime, upto: u64, generation: u64) {
        self.log.flushed(upto, generation);
        if matches!(self.role, RaftRole::Leader(_)) {
            self.advance_commit(now);
        } else if let Some(leader) = self.leader
            && let Some((term, matched)) = self.unconfirmed.take()
            && term == self.term
        {
            self.send_appended(leader, true, matched.min(self.log.durable()), 0);
        }
    }

    pub(super) fn append_own(&mut self, now: SimulatedTime, entry: LogEntry) -> u64 {
        let members_changed = matches!(entry.payload, EntryPayload::RaftMembership(_));
        let index = self.log.append(entry);
        self.flush();
        if members_changed {
            self.update_peers();
        }
        self.broadcast(now);
        index
    }

    fn flush(&mut self) {
        let upto = self.log.last().index;
        let generation = self.log.generation();
        self.outputs.push(RaftAction::Flush { upto, generation });
    }

    fn update_peers(&mut self) {
        let members = Rc::clone(self.log.members());
        let next = self.log.last().index;
        let RaftRole::Leader(leading) = &mut self.role else { return };
        let known: BTreeSet<u64> = members.others(self.id).collect();
        leading.peers.retain(|id, _| known.contains(id));
        for id in known {
            leading.peers.entry(id).or_insert(PeerProgress { next, matched: 0, snapshot_sent: None });
        }
    }

    /// Sends each peer its missing entries, or a heartbeat if it is up to date.
    pub(super) fn broadcast(&mut self, now: SimulatedTime) {
        let RaftRole::Leader(leading) = &self.role else { return };
        let peers: Vec<u64> = leading.peers.keys().copied().collect();
        for peer in peers {
            self.replicate(now, peer);
        }
    }

    fn replicate(&mut self, now: SimulatedTime, to: u64) {
        let base = self.log.base();
        let last = self.log.last();
        let commit = self.commit;
        let term = self.term;
        let RaftRole::Leader(LeaderState { peers, round, .. }) = &mut self.role else { return };
        let (Some(peer), round) = (peers.get_mut(&to), *round) else { return };
        if peer.next <= base.index && peer.snapshot_sent.is_none_or(|sent| sent + SNAPSHOT_TIMEOUT <= now) {
            peer.snapshot_sent = Some(now);
            self.outputs.push(RaftAction::CreateSnapshot { to });
        }
        // While a snapshot is in flight, send only heartbeats. The entries after the snapshot follow later.
        let next = peer.next.max(base.index + 1);
        let entries = if peer.next > base.index { self.log.from(next, ENTRIES_MAX) } else { Vec::new() };
        peer.next += entries.len() as u64;
        debug_assert!(peer.next <= last.index + 1);
        let index = next - 1;
        let previous = LogPosition { index, term: self.log.term(index).expect("within the log") };
        let body = RaftMessageBody::Append { previous, entries, commit, round };
        self.outputs.push(RaftAction::Send(RaftMessage { from: self.id, to, term, body }));
    }

    /// Sends a snapshot to a member that needs compacted entries.
    pub(crate) fn send_snapshot(&mut self, to: u64, snapshot: Rc<StateSnapshot>) {
        self.send(to, RaftMessageBody::Install(snapshot));
    }

    pub(super) fn handle_append(
        &mut self,
        previous: LogPosition,
        entries: Vec<LogEntry>,
        commit: u64,
        round: u64,
    ) {
        let Some(leader) = self.leader else { return };
        let base = self.log.base();
        // Entries before the base are committed, so they must match.
        let agrees = previous.index < base.index || self.log.term(previous.index) == Some(previous.term);
        if !agrees {
            let hint = self.log.last().index.min(previous.index - 1);
            return self.send_appended(leader, false, hint, round);
        }
        let upto = previous.index + entries.len() as u64;
        let mut appended = false;
        for (index, entry) in (previous.index + 1..).zip(entries) {
            if index <= base.index || self.log.term(index) == Some(entry.term) {
                continue;
            }
            if self.log.term(index).is_some() {
                self.log.truncate(index);
            }
            self.log.append(entry);
            appended = true;
        }
        if appended {
            self.flush();
        }
        let confirmed = match self.fault {
            Some(InjectedFault::ConfirmBeforeFlush) => upto,
            _ => upto.min(self.log.durable()),
        };
        if confirmed < upto {
            self.unconfirmed = self.unconfirmed.max(Some((self.term, upto)));
        }
        self.commit = self.commit.max(commit.min(upto));
        self.send_appended(leader, true, confirmed, round);
    }

    pub(super) fn handle_appended(
        &mut self,
        now: SimulatedTime,
        from: u64,
        accepted: bool,
        index: u64,
        round: u64,
    ) {
        let last = self.log.last().index;
        let RaftRole::Leader(leading) = &mut self.role else { return };
        let Some(peer) = leading.peers.get_mut(&from) else { return };
        let before = (peer.next, peer.matched);
        if accepted {
            peer.matched = peer.matched.max(index);
            peer.next = peer.next.max(peer.matched + 1);
            if peer.matched >= self.log.base().index {
                peer.snapshot_sent = None;
            }
        } else {
            peer.next = (index + 1).clamp(peer.matched + 1, last + 1);
        }
        for read in leading.reads.iter_mut().filter(|read| read.round <= round) {
            read.confirmed.insert(from);
        }
        // Reply only if the response made progress, or the exchange would never end. The next heartbeat
        // covers the other cases.
        let behind = peer.next <= last && before != (peer.next, peer.matched);
        // A follower that lost acknowledged entries rejects every retry.
        let has_lost_entries =
            self.fault == Some(InjectedFault::ConfirmBeforeFlush) && !accepted && index < peer.matched;
        if behind && !has_lost_entries {
            self.replicate(now, from);
        }
        self.finish_reads();
        self.advance_commit(now);
    }

    fn finish_reads(&mut self) {
        let members = Rc::clone(self.log.members());
        let RaftRole::Leader(leading) = &mut self.role else { return };
        let (done, reads) = std::mem::take(&mut leading.reads)
            .into_iter()
            .partition(|read: &PendingRead| members.is_quorum(&read.confirmed));
        leading.reads = reads;
        let done: Vec<PendingRead> = done;
        let term = self.term;
        let proven = |read: &PendingRead| RaftAction::Read {
            read: read.read,
            outcome: Ok(LeadershipProof { term, commit: read.index }),
        };
        self.outputs.extend(done.iter().map(proven));
    }

    /// Commits the entries that a quorum has stored, provided that one of them is from the current term.
    fn advance_commit(&mut self, now: SimulatedTime) {
        let RaftRole::Leader(leading) = &self.role else { return };
        let members = self.log.members();
        let mut have: Vec<u64> = leading
            .peers
            .iter()
            .filter(|(id, _)| members.voters.contains(id))
            .map(|(_, peer)| peer.matched)
            .collect();
        if members.voters.contains(&self.id) {
            have.push(self.log.durable());
        }
        have.sort_unstable_by(|a, b| b.cmp(a));
        let quorum = members.voters.len() / 2;
        let upto = match self.fault {
            Some(InjectedFault::CommitWithoutQuorum) => self.log.durable(),
            _ => have.get(quorum).copied().unwrap_or(0),
        };
        if upto <= self.commit || upto < leading.first {
            return;
        }
        self.commit = upto;
        self.outputs.push(RaftAction::Committed { upto });
        let members = Rc::clone(self.log.members());
        if self.log.members_at() <= upto && !members.voters.contains(&self.id) {
            // The leader has committed its own removal.
            self.role = RaftRole::Follower;
            self.leader = None;
            return;
        }
        self.broadcast(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::RaftLog;
    use crate::rng::SeededRng;

    /// A follower with three entries of term 1 that are not on disk yet.
    fn follower() -> RaftMember {
        let mut member = RaftMember::new(9, RaftLog::new(LogPosition::default(), Rc::default()), None);
        append(&mut member, 1, LogPosition::default(), 3);
        member
    }

    fn append(member: &mut RaftMember, term: u64, previous: LogPosition, count: usize) {
        let entries = vec![LogEntry { term, payload: EntryPayload::Blank }; count];
        let body = RaftMessageBody::Append { previous, entries, commit: 0, round: 7 };
        member.handle(0, &mut SeededRng::new(0), RaftMessage { from: term, to: 9, term, body });
    }

    /// Takes the pending actions, and returns the index and round of the last response.
    fn response(member: &mut RaftMember) -> Option<(u64, u64)> {
        match member.take_outputs().pop()? {
            RaftAction::Send(RaftMessage {
                body: RaftMessageBody::Appended { index, round, .. }, ..
            }) => Some((index, round)),
            other => panic!("{other:?} is not a response"),
        }
    }

    #[test]
    fn a_flush_acknowledges_only_entries_that_match_the_current_leader() {
        for (term, previous, expected) in [
            (1, LogPosition { index: 1, term: 1 }, Some((3, 0))),
            (2, LogPosition { index: 1, term: 1 }, Some((1, 0))),
            (2, LogPosition { index: 3, term: 2 }, None),
        ] {
            let mut member = follower();
            append(&mut member, term, previous, 0);
            member.take_outputs();
            member.flushed(0, 3, 0);
            assert_eq!(response(&mut member), expected, "term {term} after {previous:?}");
        }
    }

    #[test]
    fn a_round_of_an_earlier_term_is_not_confirmed() {
        let mut member = follower();
        append(&mut member, 2, LogPosition::default(), 0);
        append(&mut member, 1, LogPosition::default(), 0);
        assert_eq!(response(&mut member), Some((0, 0)));
    }
}
