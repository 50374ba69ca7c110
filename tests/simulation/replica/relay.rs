//! Relays messages between this replica's brokers and the leader. Models the `peer` module of
//! control-plane/replica.

use revoq_lease::RevisionAck;

use super::SimulatedReplica;
use super::keeper::GrantRoute;
use super::watchers::BrokerWatcher;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::packet::{PeerMessage, RoutedGrant, SimAddress, StreamHeader, StreamMessage, TimerEvent};
use crate::raft::LeadershipStatus;

/// The bounds of the exponential backoff between attempts to reach the leader.
const BACKOFF_MIN: SimulatedTime = 20 * MILLISECOND;
const BACKOFF_MAX: SimulatedTime = SECOND;

/// For this long after a change of leadership, progress is sent at once.
const NEW_LEADER_PERIOD: SimulatedTime = SECOND;

/// This replica's connection to the leader, over which it relays its brokers' messages.
#[derive(Debug, Default)]
pub(super) struct LeaderRelay {
    followed: LeadershipStatus,
    mode: RelayMode,
    retry: SimulatedTime,
    /// The end of the current [`NEW_LEADER_PERIOD`].
    pub(super) leader_is_new_until: SimulatedTime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RelayMode {
    /// Messages are dropped. The current state is resent to the next leader.
    #[default]
    Disconnected,
    /// This replica is the leader.
    Own,
    /// Messages go to the leader on this stream.
    Remote(u64),
}

impl SimulatedReplica {
    /// Restarts the relay if the leadership has changed.
    pub(super) fn handle_leadership(&mut self, engine: &mut SimulationEngine) {
        let leadership = self.raft.leadership();
        if leadership == self.relay.followed {
            return;
        }
        self.relay.followed = leadership;
        self.relay.retry = BACKOFF_MIN;
        self.relay.leader_is_new_until = engine.now + NEW_LEADER_PERIOD;
        self.pump_all(engine);
        self.restart_notices(engine);
        if let RelayMode::Remote(stream) = self.relay.mode {
            engine.close_stream(self.address(), stream);
        }
        if leadership.is_leader {
            self.elected(engine, leadership.term);
            self.relay.mode = RelayMode::Own;
            for message in self.messages_for_new_leader() {
                self.send_to_leader(engine, message);
            }
            return;
        }
        self.relay.mode = RelayMode::Disconnected;
        self.deposed(engine);
        for stream in std::mem::take(&mut self.relay_streams) {
            engine.close_stream(self.address(), stream);
        }
        self.open_relay(engine);
    }

    /// Opens a stream to the leader.
    pub(super) fn open_relay(&mut self, engine: &mut SimulationEngine) {
        if self.relay.mode != RelayMode::Disconnected {
            return;
        }
        let leader = self.relay.followed.leader.filter(|_| !self.relay.followed.is_leader);
        let slot = leader.and_then(|leader| self.raft.log().members().slots.get(&leader).copied());
        let Some(slot) = slot else { return };
        let stream = engine.open(self.address(), SimAddress::Replica(slot), StreamHeader::Relay);
        self.relay.mode = RelayMode::Remote(stream);
        for message in self.messages_for_new_leader() {
            self.send_to_leader(engine, message);
        }
    }

    /// Returns the messages that bring a new leader up to date, with each broker's acknowledgement first.
    fn messages_for_new_leader(&self) -> Vec<PeerMessage> {
        self.watchers.values().flat_map(BrokerWatcher::messages_for_new_leader).collect()
    }

    pub(super) fn send_to_leader(&mut self, engine: &mut SimulationEngine, message: PeerMessage) {
        match self.relay.mode {
            RelayMode::Disconnected => {}
            // If this replica is no longer the leader, the message is resent to the next leader.
            RelayMode::Own => _ = self.handle_relayed(engine, message, GrantRoute::Own),
            RelayMode::Remote(stream) => {
                engine.send_on_stream(self.address(), stream, StreamMessage::Peer(message));
            }
        }
    }

    /// Accepts another replica's relay stream if this replica is the leader.
    pub(super) fn accept_relay(&mut self, engine: &mut SimulationEngine, stream: u64) {
        if self.is_leader() {
            self.relay_streams.insert(stream);
        } else {
            engine.close_stream(self.address(), stream);
        }
    }

    pub(super) fn handle_peer_message(
        &mut self,
        engine: &mut SimulationEngine,
        stream: u64,
        message: PeerMessage,
    ) {
        if self.relay_streams.contains(&stream)
            && self.handle_relayed(engine, message, GrantRoute::Peer(stream)).is_err()
        {
            self.relay_streams.remove(&stream);
            engine.close_stream(self.address(), stream);
        }
    }

    pub(super) fn handle_grant(&mut self, engine: &mut SimulationEngine, stream: u64, grant: RoutedGrant) {
        if self.relay.mode == RelayMode::Remote(stream) {
            self.grant(engine, grant);
        }
    }

    /// Handles the end of a stream between replicas.
    pub(super) fn relay_closed(&mut self, engine: &mut SimulationEngine, stream: u64) {
        self.relay_streams.remove(&stream);
        if self.relay.mode == RelayMode::Remote(stream) {
            self.relay.mode = RelayMode::Disconnected;
            let retry = engine.rng.between(self.relay.retry / 2, self.relay.retry * 3 / 2);
            self.relay.retry = (self.relay.retry * 2).min(BACKOFF_MAX);
            engine.after(retry, self.address(), TimerEvent::Relay);
        }
    }

    pub(super) fn reset_relay(&mut self) {
        self.relay = LeaderRelay::default();
        self.relay_streams.clear();
    }
}

/// Returns an acknowledgement that carries only a revision.
pub(super) fn revision_ack(node: u64, incarnation: revoq_lease::IncarnationId, revision: u64) -> RevisionAck {
    RevisionAck { node, incarnation, revision, sessions: None, cuts: Vec::new(), farewell: false }
}
