//! Relays messages between this replica's brokers and the leader. Models the `peer` module of
//! control-plane/control.

use revoq_lease::Acknowledgement;

use super::Replica;
use super::keeper::Outlet;
use super::watchers::Watcher;
use crate::clock::{MILLISECOND, SECOND, Time};
use crate::engine::Engine;
use crate::packet::{Address, Grant, Hello, PeerSays, Said, Timer};
use crate::raft::Leadership;

/// The bounds of the exponential backoff between attempts to reach the leader.
const RETRY_FIRST: Time = 20 * MILLISECOND;
const RETRY_LAST: Time = SECOND;

/// This replica's connection to the leader, over which it relays its brokers' messages.
#[derive(Debug, Default)]
pub(super) struct Liaison {
    followed: Leadership,
    mode: Mode,
    retry: Time,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// Messages are dropped. The current state is resent to the next leader.
    #[default]
    Nobody,
    /// This replica is the leader.
    Own,
    /// Messages go to the leader on this stream.
    Remote(u64),
}

impl Replica {
    /// Restarts the relay if the leadership has changed.
    pub(super) fn follow(&mut self, engine: &mut Engine) {
        let leadership = self.raft.leadership();
        if leadership == self.liaison.followed {
            return;
        }
        self.liaison.followed = leadership;
        self.liaison.retry = RETRY_FIRST;
        if let Mode::Remote(stream) = self.liaison.mode {
            engine.hang_up(self.address(), stream);
        }
        if leadership.is_leader {
            self.elected(engine, leadership.term);
            self.liaison.mode = Mode::Own;
            for message in self.standing() {
                self.say_to_leader(engine, message);
            }
            return;
        }
        self.liaison.mode = Mode::Nobody;
        self.deposed(engine);
        for stream in std::mem::take(&mut self.liaisons) {
            engine.hang_up(self.address(), stream);
        }
        self.liaise(engine);
    }

    /// Opens a stream to the leader.
    pub(super) fn liaise(&mut self, engine: &mut Engine) {
        if self.liaison.mode != Mode::Nobody {
            return;
        }
        let leader = self.liaison.followed.leader.filter(|_| !self.liaison.followed.is_leader);
        let seat = leader.and_then(|leader| self.raft.log().members().seats.get(&leader).copied());
        let Some(seat) = seat else { return };
        let stream = engine.open(self.address(), Address::Replica(seat), Hello::Liaise);
        self.liaison.mode = Mode::Remote(stream);
        for message in self.standing() {
            self.say_to_leader(engine, message);
        }
    }

    /// Returns the messages that bring a new leader up to date, with each broker's acknowledgement first.
    fn standing(&self) -> Vec<PeerSays> {
        self.watchers.values().flat_map(Watcher::standing).collect()
    }

    pub(super) fn say_to_leader(&mut self, engine: &mut Engine, message: PeerSays) {
        match self.liaison.mode {
            Mode::Nobody => {}
            // If this replica is no longer the leader, the message is resent to the next one.
            Mode::Own => _ = self.hear(engine, message, Outlet::Own),
            Mode::Remote(stream) => engine.say(self.address(), stream, Said::Peer(message)),
        }
    }

    /// Accepts another replica's relay stream if this replica is the leader.
    pub(super) fn accept_liaison(&mut self, engine: &mut Engine, stream: u64) {
        if self.leads() {
            self.liaisons.insert(stream);
        } else {
            engine.hang_up(self.address(), stream);
        }
    }

    pub(super) fn hear_peer(&mut self, engine: &mut Engine, stream: u64, message: PeerSays) {
        if self.liaisons.contains(&stream) && self.hear(engine, message, Outlet::Peer(stream)).is_err() {
            self.liaisons.remove(&stream);
            engine.hang_up(self.address(), stream);
        }
    }

    pub(super) fn hear_grant(&mut self, engine: &mut Engine, stream: u64, grant: Grant) {
        if self.liaison.mode == Mode::Remote(stream) {
            self.grant(engine, grant);
        }
    }

    /// Handles the end of a stream between replicas.
    pub(super) fn liaison_closed(&mut self, engine: &mut Engine, stream: u64) {
        self.liaisons.remove(&stream);
        if self.liaison.mode == Mode::Remote(stream) {
            self.liaison.mode = Mode::Nobody;
            let retry = engine.chance.between(self.liaison.retry / 2, self.liaison.retry * 3 / 2);
            self.liaison.retry = (self.liaison.retry * 2).min(RETRY_LAST);
            engine.after(retry, self.address(), Timer::Liaise);
        }
    }

    pub(super) fn forget_liaison(&mut self) {
        self.liaison = Liaison::default();
        self.liaisons.clear();
    }
}

/// Returns an acknowledgement that carries only a revision.
pub(super) fn bare(node: u64, incarnation: revoq_lease::IncarnationId, revision: u64) -> Acknowledgement {
    Acknowledgement { node, incarnation, revision, sessions: None, cuts: Vec::new(), farewell: false }
}
