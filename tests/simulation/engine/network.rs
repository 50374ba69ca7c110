//! The simulated network. Packets can be delayed, reordered, duplicated or lost. Like TCP connections,
//! streams preserve order but can break.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{SimulationEngine, SimulationEvent};
use crate::clock::SimulatedTime;
use crate::packet::{NetworkPacket, SimAddress, StreamHeader, StreamMessage};

type DirectedLink = (SimAddress, SimAddress);

/// The state of all links.
#[derive(Debug, Default)]
pub(super) struct SimulatedNetwork {
    /// Links that deliver nothing.
    blocked: BTreeSet<DirectedLink>,
    /// The maximum delay of each slow link.
    slow: BTreeMap<DirectedLink, SimulatedTime>,
    /// Packets that TCP retransmits once their link is unblocked.
    stalled: BTreeMap<DirectedLink, VecDeque<InFlightPacket>>,
    streams: BTreeMap<u64, NetworkStream>,
}

#[derive(Debug)]
struct InFlightPacket {
    packet: NetworkPacket,
    generation: u32,
}

#[derive(Debug)]
struct NetworkStream {
    ends: [SimAddress; 2],
    /// For each end, the arrival time of the last message that it sent.
    last: [SimulatedTime; 2],
    /// One end has closed the stream, so nothing more is sent.
    closed: bool,
}

impl NetworkStream {
    fn side(&self, of: SimAddress) -> usize {
        usize::from(self.ends[0] != of)
    }
}

impl SimulationEngine {
    /// Blocks all traffic from `from` to `to`.
    pub(crate) fn block(&mut self, from: SimAddress, to: SimAddress) {
        self.network.blocked.insert((from, to));
    }

    /// Unblocks a link and retransmits its stalled packets.
    pub(crate) fn unblock(&mut self, from: SimAddress, to: SimAddress) {
        self.network.blocked.remove(&(from, to));
        for in_flight in self.network.stalled.remove(&(from, to)).unwrap_or_default() {
            self.transmit(from, to, in_flight);
        }
    }

    pub(crate) fn unblock_all(&mut self) {
        for (from, to) in self.network.blocked.clone() {
            self.unblock(from, to);
        }
        self.network.slow.clear();
    }

    /// Sets the maximum delay from `from` to `to`. Zero restores the default.
    pub(crate) fn slow_down(&mut self, from: SimAddress, to: SimAddress, most: SimulatedTime) {
        if most == 0 {
            self.network.slow.remove(&(from, to));
        } else {
            self.network.slow.insert((from, to), most);
        }
    }

    /// Sends a packet that is not part of a stream.
    pub(crate) fn send(&mut self, from: SimAddress, to: SimAddress, packet: NetworkPacket) {
        let Some(generation) = self.alive(to) else {
            if let NetworkPacket::Call { call, .. } = packet {
                self.deliver_error(from, NetworkPacket::ConnectionRefused { call });
            }
            return;
        };
        if self.rng.below(1_000) < self.plan.lost_permille {
            return;
        }
        if matches!(packet, NetworkPacket::Raft(_)) && self.rng.below(1_000) < self.plan.duplicated_permille {
            self.transmit(from, to, InFlightPacket { packet: packet.clone(), generation });
        }
        self.transmit(from, to, InFlightPacket { packet, generation });
    }

    /// Delivers a local error, such as a refused connection, to `to`.
    fn deliver_error(&mut self, to: SimAddress, packet: NetworkPacket) {
        let Some(generation) = self.alive(to) else { return };
        let at = self.now + self.delay((to, to));
        self.schedule(at, to, generation, SimulationEvent::Packet { from: to, packet });
    }

    fn delay(&mut self, link: DirectedLink) -> SimulatedTime {
        let (least, most) = self.plan.delay;
        let most = self.network.slow.get(&link).copied().unwrap_or(most);
        self.rng.between(least, most.max(least))
    }

    fn transmit(&mut self, from: SimAddress, to: SimAddress, in_flight: InFlightPacket) {
        let link = (from, to);
        let stream = match &in_flight.packet {
            NetworkPacket::Open { stream, .. }
            | NetworkPacket::Accepted { stream }
            | NetworkPacket::StreamMessage { stream, .. }
            | NetworkPacket::Closed { stream } => Some(*stream),
            _ => None,
        };
        if self.network.blocked.contains(&link) {
            // A stream retransmits for as long as it is open. Other packets are lost if their connection is
            // dropped.
            if stream.is_some() || self.rng.percent(50) {
                self.network.stalled.entry(link).or_default().push_back(in_flight);
            }
            return;
        }
        let mut at = self.now + self.delay(link);
        if let Some(stream) = stream.and_then(|stream| self.network.streams.get_mut(&stream)) {
            let side = stream.side(from);
            at = at.max(stream.last[side] + 1);
            stream.last[side] = at;
        }
        self.schedule(
            at,
            to,
            in_flight.generation,
            SimulationEvent::Packet { from, packet: in_flight.packet },
        );
    }

    /// Opens a stream and returns its ID. Messages can be sent at once, and arrive after the header.
    pub(crate) fn open(&mut self, from: SimAddress, to: SimAddress, header: StreamHeader) -> u64 {
        let stream = self.next_id();
        let Some(generation) = self.alive(to) else {
            self.deliver_error(from, NetworkPacket::Closed { stream });
            return stream;
        };
        self.network.streams.insert(stream, NetworkStream { ends: [from, to], last: [0, 0], closed: false });
        self.transmit(
            from,
            to,
            InFlightPacket { packet: NetworkPacket::Open { stream, header }, generation },
        );
        stream
    }

    pub(crate) fn send_on_stream(&mut self, from: SimAddress, stream: u64, message: StreamMessage) {
        if self.rng.below(20_000) < self.plan.lost_permille {
            return self.break_stream(stream);
        }
        self.transmit_on_stream(from, stream, NetworkPacket::StreamMessage { stream, message });
    }

    /// Notifies the other end that its stream was accepted.
    pub(crate) fn accept(&mut self, from: SimAddress, stream: u64) {
        self.transmit_on_stream(from, stream, NetworkPacket::Accepted { stream });
    }

    fn transmit_on_stream(&mut self, from: SimAddress, stream: u64, packet: NetworkPacket) {
        let Some(known) = self.network.streams.get(&stream).filter(|known| !known.closed) else { return };
        let to = known.ends[1 - known.side(from)];
        let Some(generation) = self.alive(to) else { return };
        self.transmit(from, to, InFlightPacket { packet, generation });
    }

    /// Closes a stream gracefully. The other end is notified after all earlier messages.
    pub(crate) fn close_stream(&mut self, from: SimAddress, stream: u64) {
        self.transmit_on_stream(from, stream, NetworkPacket::Closed { stream });
        if let Some(known) = self.network.streams.get_mut(&stream) {
            known.closed = true;
        }
    }

    /// Breaks a stream and notifies both ends.
    pub(crate) fn break_stream(&mut self, stream: u64) {
        let Some(known) = self.network.streams.remove(&stream) else { return };
        for end in known.ends {
            self.deliver_error(end, NetworkPacket::Closed { stream });
        }
    }

    /// Returns a random stream of a process.
    pub(crate) fn random_stream(&mut self, of: SimAddress) -> Option<u64> {
        let streams = self.network.streams.iter().filter(|(_, stream)| stream.ends.contains(&of));
        let streams: Vec<u64> = streams.map(|(name, _)| *name).collect();
        (!streams.is_empty()).then(|| self.rng.pick(&streams))
    }

    pub(super) fn forget_stream(&mut self, stream: u64) {
        self.network.streams.remove(&stream);
    }

    /// Closes the streams of a process that has exited. The peers are notified unless `silent` is set.
    pub(super) fn close_streams_of(&mut self, address: SimAddress, silent: bool) {
        let of = |stream: &NetworkStream| stream.ends.contains(&address);
        let cut: Vec<u64> =
            self.network.streams.iter().filter(|(_, s)| of(s)).map(|(name, _)| *name).collect();
        for name in cut {
            if !silent {
                self.close_stream(address, name);
            }
            if let Some(stream) = self.network.streams.get_mut(&name) {
                stream.closed = true;
            }
        }
    }
}
