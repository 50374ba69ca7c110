//! The simulated network. Packets can be delayed, reordered, duplicated or lost. Like TCP connections,
//! streams preserve order but can break.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Engine, What};
use crate::clock::Time;
use crate::packet::{Address, Hello, Packet, Said};

type Link = (Address, Address);

/// The state of all links.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// Links that deliver nothing.
    blocked: BTreeSet<Link>,
    /// The maximum delay of each slow link.
    slow: BTreeMap<Link, Time>,
    /// Packets that TCP retransmits once their link is unblocked.
    stalled: BTreeMap<Link, VecDeque<Parcel>>,
    streams: BTreeMap<u64, Stream>,
}

#[derive(Debug)]
struct Parcel {
    packet: Packet,
    life: u32,
}

#[derive(Debug)]
struct Stream {
    ends: [Address; 2],
    /// For each end, the arrival time of the last message that it sent.
    last: [Time; 2],
    /// One end has closed the stream, so nothing more is sent.
    closed: bool,
}

impl Stream {
    fn side(&self, of: Address) -> usize {
        usize::from(self.ends[0] != of)
    }
}

impl Engine {
    /// Blocks all traffic from `from` to `to`.
    pub(crate) fn block(&mut self, from: Address, to: Address) {
        self.network.blocked.insert((from, to));
    }

    /// Unblocks a link and retransmits its stalled packets.
    pub(crate) fn unblock(&mut self, from: Address, to: Address) {
        self.network.blocked.remove(&(from, to));
        for parcel in self.network.stalled.remove(&(from, to)).unwrap_or_default() {
            self.transmit(from, to, parcel);
        }
    }

    pub(crate) fn unblock_all(&mut self) {
        for (from, to) in self.network.blocked.clone() {
            self.unblock(from, to);
        }
        self.network.slow.clear();
    }

    /// Sets the maximum delay from `from` to `to`. Zero restores the default.
    pub(crate) fn slow_down(&mut self, from: Address, to: Address, most: Time) {
        if most == 0 {
            self.network.slow.remove(&(from, to));
        } else {
            self.network.slow.insert((from, to), most);
        }
    }

    /// Sends a packet that is not part of a stream.
    pub(crate) fn send(&mut self, from: Address, to: Address, packet: Packet) {
        let Some(life) = self.alive(to) else {
            if let Packet::Call { call, .. } = packet {
                self.bounce(from, Packet::Unsent { call });
            }
            return;
        };
        if self.chance.below(1_000) < self.plan.lost_permille {
            return;
        }
        if matches!(packet, Packet::Raft(_)) && self.chance.below(1_000) < self.plan.doubled_permille {
            self.transmit(from, to, Parcel { packet: packet.clone(), life });
        }
        self.transmit(from, to, Parcel { packet, life });
    }

    /// Delivers a local error, such as a refused connection, to `to`.
    fn bounce(&mut self, to: Address, packet: Packet) {
        let Some(life) = self.alive(to) else { return };
        let at = self.now + self.delay((to, to));
        self.schedule(at, to, life, What::Packet { from: to, packet });
    }

    fn delay(&mut self, link: Link) -> Time {
        let (least, most) = self.plan.delay;
        let most = self.network.slow.get(&link).copied().unwrap_or(most);
        self.chance.between(least, most.max(least))
    }

    fn transmit(&mut self, from: Address, to: Address, parcel: Parcel) {
        let link = (from, to);
        let stream = match &parcel.packet {
            Packet::Open { stream, .. }
            | Packet::Accepted { stream }
            | Packet::Said { stream, .. }
            | Packet::Closed { stream } => Some(*stream),
            _ => None,
        };
        if self.network.blocked.contains(&link) {
            // A stream retransmits for as long as it is open. Other packets are lost if their connection is
            // dropped.
            if stream.is_some() || self.chance.percent(50) {
                self.network.stalled.entry(link).or_default().push_back(parcel);
            }
            return;
        }
        let mut at = self.now + self.delay(link);
        if let Some(stream) = stream.and_then(|stream| self.network.streams.get_mut(&stream)) {
            let side = stream.side(from);
            at = at.max(stream.last[side] + 1);
            stream.last[side] = at;
        }
        self.schedule(at, to, parcel.life, What::Packet { from, packet: parcel.packet });
    }

    /// Opens a stream and returns its ID. Messages can be sent at once, and arrive after the header.
    pub(crate) fn open(&mut self, from: Address, to: Address, hello: Hello) -> u64 {
        let stream = self.name();
        let Some(life) = self.alive(to) else {
            self.bounce(from, Packet::Closed { stream });
            return stream;
        };
        self.network.streams.insert(stream, Stream { ends: [from, to], last: [0, 0], closed: false });
        self.transmit(from, to, Parcel { packet: Packet::Open { stream, hello }, life });
        stream
    }

    pub(crate) fn say(&mut self, from: Address, stream: u64, said: Said) {
        if self.chance.below(20_000) < self.plan.lost_permille {
            return self.break_stream(stream);
        }
        self.pass(from, stream, Packet::Said { stream, said });
    }

    /// Notifies the other end that its stream was accepted.
    pub(crate) fn accept(&mut self, from: Address, stream: u64) {
        self.pass(from, stream, Packet::Accepted { stream });
    }

    fn pass(&mut self, from: Address, stream: u64, packet: Packet) {
        let Some(known) = self.network.streams.get(&stream).filter(|known| !known.closed) else { return };
        let to = known.ends[1 - known.side(from)];
        let Some(life) = self.alive(to) else { return };
        self.transmit(from, to, Parcel { packet, life });
    }

    /// Closes a stream gracefully. The other end is notified after all earlier messages.
    pub(crate) fn hang_up(&mut self, from: Address, stream: u64) {
        self.pass(from, stream, Packet::Closed { stream });
        if let Some(known) = self.network.streams.get_mut(&stream) {
            known.closed = true;
        }
    }

    /// Breaks a stream and notifies both ends.
    pub(crate) fn break_stream(&mut self, stream: u64) {
        let Some(known) = self.network.streams.remove(&stream) else { return };
        for end in known.ends {
            self.bounce(end, Packet::Closed { stream });
        }
    }

    /// Returns a random stream of a process.
    pub(crate) fn any_stream(&mut self, of: Address) -> Option<u64> {
        let streams = self.network.streams.iter().filter(|(_, stream)| stream.ends.contains(&of));
        let streams: Vec<u64> = streams.map(|(name, _)| *name).collect();
        (!streams.is_empty()).then(|| self.chance.pick(&streams))
    }

    pub(super) fn forget_stream(&mut self, stream: u64) {
        self.network.streams.remove(&stream);
    }

    /// Closes the streams of a process that has exited. The peers are notified unless `silent` is set.
    pub(super) fn cut_streams(&mut self, address: Address, silent: bool) {
        let of = |stream: &Stream| stream.ends.contains(&address);
        let cut: Vec<u64> =
            self.network.streams.iter().filter(|(_, s)| of(s)).map(|(name, _)| *name).collect();
        for name in cut {
            if !silent {
                self.hang_up(address, name);
            }
            if let Some(stream) = self.network.streams.get_mut(&name) {
                stream.closed = true;
            }
        }
    }
}
