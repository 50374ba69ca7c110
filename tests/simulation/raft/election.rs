//! Leader election.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{EntryPayload, LogEntry, LogPosition};
use super::message::RaftMessageBody;
use super::{
    ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, HEARTBEAT_INTERVAL, LeaderState, PeerProgress, RaftMember,
    RaftRole,
};
use crate::clock::SimulatedTime;
use crate::rng::SeededRng;

impl RaftMember {
    pub(super) fn postpone_election(&mut self, now: SimulatedTime, rng: &mut SeededRng) {
        self.due = now + rng.between(ELECTION_TIMEOUT_MIN, ELECTION_TIMEOUT_MAX);
    }

    /// Returns whether this member heard from a leader recently enough to refuse votes to other candidates.
    pub(super) fn has_recent_leader(&self, now: SimulatedTime) -> bool {
        let heard = self.last_heard.is_some_and(|heard| now < heard + ELECTION_TIMEOUT_MIN);
        heard && self.leader.is_some_and(|leader| leader != self.id)
    }

    pub(super) fn step_down(&mut self, now: SimulatedTime, rng: &mut SeededRng, term: u64) {
        if term > self.term {
            self.term = term;
            self.voted = None;
            self.leader = None;
        }
        if let RaftRole::Leader(leading) = std::mem::replace(&mut self.role, RaftRole::Follower) {
            self.fail_reads(leading.reads);
            self.postpone_election(now, rng);
        }
    }

    pub(super) fn follow(&mut self, now: SimulatedTime, rng: &mut SeededRng, leader: u64) {
        self.role = RaftRole::Follower;
        self.leader = Some(leader);
        self.last_heard = Some(now);
        self.postpone_election(now, rng);
    }

    /// Starts a pre-vote or an election, if this member is a voter.
    pub(super) fn campaign(&mut self, now: SimulatedTime, pre: bool) {
        let members = self.log.members().clone();
        if !members.voters.contains(&self.id) {
            return;
        }
        if !pre {
            self.term += 1;
            self.voted = Some(self.id);
            self.leader = None;
        }
        let votes = BTreeSet::from([self.id]);
        if members.is_quorum(&votes) {
            return if pre { self.campaign(now, false) } else { self.become_leader(now) };
        }
        self.role = RaftRole::Candidate { pre, votes };
        let last = self.log.last();
        let term = self.term + u64::from(pre);
        let me = self.id;
        for voter in members.voters.iter().filter(|voter| **voter != me) {
            self.send(*voter, RaftMessageBody::Vote { last, pre });
            self.set_term_of_last(term);
        }
    }

    /// Overrides the term of the last queued message, because a pre-vote carries the proposed term.
    fn set_term_of_last(&mut self, term: u64) {
        if let Some(super::RaftAction::Send(message)) = self.outputs.last_mut() {
            message.term = term;
        }
    }

    pub(super) fn handle_vote(
        &mut self,
        now: SimulatedTime,
        rng: &mut SeededRng,
        from: u64,
        term: u64,
        last: LogPosition,
        pre: bool,
    ) {
        let up_to_date = last.is_up_to_date(self.log.last());
        let granted = if pre {
            let leads = matches!(self.role, RaftRole::Leader(_));
            term > self.term && up_to_date && !leads && !self.has_recent_leader(now)
        } else {
            term == self.term && up_to_date && self.voted.is_none_or(|voted| voted == from)
        };
        if granted && !pre {
            self.voted = Some(from);
            self.postpone_election(now, rng);
        }
        self.send(from, RaftMessageBody::Voted { granted, pre });
        if granted {
            self.set_term_of_last(term);
        }
    }

    pub(super) fn handle_voted(
        &mut self,
        now: SimulatedTime,
        from: u64,
        term: u64,
        granted: bool,
        pre: bool,
    ) {
        let asked = self.term + u64::from(pre);
        let RaftRole::Candidate { pre: asking, votes } = &mut self.role else { return };
        if !granted || term != asked || *asking != pre {
            return;
        }
        votes.insert(from);
        if self.log.members().is_quorum(votes) {
            if pre { self.campaign(now, false) } else { self.become_leader(now) }
        }
    }

    fn become_leader(&mut self, now: SimulatedTime) {
        let next = self.log.last().index + 1;
        let progress = PeerProgress { next, matched: 0, snapshot_sent: None };
        let peers: BTreeMap<_, _> = self.log.members().others(self.id).map(|id| (id, progress)).collect();
        let leading = LeaderState { peers, first: next, round: 0, reads: Vec::new() };
        self.role = RaftRole::Leader(leading);
        self.leader = Some(self.id);
        self.append_own(now, LogEntry { term: self.term, payload: EntryPayload::Blank });
        self.due = now + HEARTBEAT_INTERVAL;
    }
}
