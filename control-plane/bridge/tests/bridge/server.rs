//! An MQTT server with one client, which checks the limits that it announces.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use revoq_mqtt::{
    Ack, AckProperties, ConnAck, ConnAckProperties, Connect, PACKET_SIZE_MAX, Packet, PacketId, Peek,
    Publish, ReasonCode, SubAck, UnsubAck, Version, decode, encode, peek,
};

#[derive(Default)]
pub(crate) struct Server {
    pub(crate) limits: ConnAckProperties,
    pub(crate) is_v3: bool,
    pub(crate) refuses_bridge_flag: bool,
    /// Topics and filters that start with this are not authorized.
    pub(crate) denied: Option<&'static str>,
    /// The server closes the connection on a message whose topic starts with this.
    pub(crate) fatal: Option<&'static str>,
    pub(crate) is_closed: bool,
    pub(crate) connections: usize,
    /// If present, the number of messages that the server accepts before it drops them without PUBACK.
    pub(crate) allowance: Option<usize>,
    /// The reason codes of the next messages.
    pub(crate) refusals: VecDeque<ReasonCode>,
    /// Whether the server responds to everything except PUBLISH.
    pub(crate) is_stalled: bool,
    pub(crate) has_session: bool,
    /// Every subscription receives all of them.
    pub(crate) retained: Option<BTreeMap<String, Publish>>,
    pub(crate) accepted: Vec<Publish>,
    /// `+FILTER` for each subscription, and `-FILTER` for each removal.
    pub(crate) filters: Vec<String>,
    /// The unacknowledged messages for the client.
    pub(crate) queue: VecDeque<Publish>,
    pub(crate) input: BytesMut,
    pub(crate) output: BytesMut,
    /// The number of queued messages that this connection has carried.
    sent: Option<usize>,
    last_id: u16,
}

impl Server {
    pub(crate) fn version(&self) -> Version {
        if self.is_v3 { Version::V311 } else { Version::V5 }
    }

    pub(crate) fn enqueue(&mut self, publish: Publish) {
        self.last_id += 1;
        self.queue.push_back(Publish { packet_id: PacketId::new(self.last_id), ..publish });
    }

    pub(crate) fn topics(&self) -> Vec<&str> {
        self.accepted.iter().map(|publish| publish.topic.as_str()).collect()
    }

    pub(crate) fn disconnect(&mut self) {
        self.input = BytesMut::new();
        self.output = BytesMut::new();
        self.sent = None;
        self.is_closed = false;
    }

    pub(crate) fn run(&mut self) {
        let bytes_max = self.limits.packet_size_max.map_or(PACKET_SIZE_MAX, u32::from);
        let mut unacknowledged = 0;
        while let Peek::Frame(len) = peek(&self.input, bytes_max).expect("within Maximum Packet Size") {
            let frame = self.input.split_to(len).freeze();
            unacknowledged += u16::from(frame[0] & 0xF6 == 0x32);
            if let Some(response) = self.respond(&frame) {
                self.send(&response);
            }
        }
        assert!(self.limits.receive_max.is_none_or(|max| unacknowledged <= max.get()), "Receive Maximum");
        while let Some(sent) = self.sent.filter(|sent| *sent < self.queue.len()) {
            self.send(&Packet::Publish(self.queue[sent].clone()));
            self.sent = Some(sent + 1);
        }
    }

    fn send(&mut self, packet: &Packet) {
        match packet {
            Packet::PubAck(ack) if ack.reason == ReasonCode::PacketTooLarge => {
                let [high, low] = ack.packet_id.get().to_be_bytes();
                self.output.extend_from_slice(&[0x40, 3, high, low, 0x95]);
            }
            _ => encode(packet, self.version(), &mut self.output).expect("a valid packet"),
        }
    }

    fn denial(&self, name: &str) -> Option<ReasonCode> {
        self.denied.filter(|prefix| name.starts_with(prefix)).map(|_| ReasonCode::NotAuthorized)
    }

    fn respond(&mut self, frame: &Bytes) -> Option<Packet> {
        let properties = AckProperties::default();
        Some(match decode(frame.clone(), self.version()).expect("a valid packet") {
            _ if self.is_closed => return None,
            Packet::Publish(publish)
                if self.fatal.is_some_and(|prefix| publish.topic.as_str().starts_with(prefix)) =>
            {
                self.is_closed = true;
                return None;
            }
            Packet::Publish(_) if self.allowance == Some(0) => return None,
            Packet::Connect(_) if self.refuses_bridge_flag && Connect::is_bridge(frame) => return None,
            Packet::Connect(connect) => {
                let session_present = std::mem::replace(&mut self.has_session, true) && !connect.clean_start;
                self.sent = Some(0);
                self.connections += 1;
                let properties = Box::new(self.limits.clone());
                Packet::ConnAck(ConnAck { session_present, reason: ReasonCode::Success, properties })
            }
            Packet::Publish(publish) if !self.is_stalled => {
                assert!(
                    publish.qos <= self.limits.qos_max && (self.limits.retain_available || !publish.retain)
                );
                self.allowance = self.allowance.map(|left| left - 1);
                let refusal = self.refusals.pop_front().or(self.denial(publish.topic.as_str()));
                if let Some(retained) = &mut self.retained {
                    retained.insert(publish.topic.to_string(), publish.clone());
                    retained.retain(|_, stored| !stored.payload.is_empty());
                }
                self.accepted.extend(refusal.is_none().then(|| publish.clone()));
                Packet::PubAck(Ack::new(publish.packet_id?, refusal.unwrap_or(ReasonCode::Success)))
            }
            Packet::PubAck(ack) => {
                assert_eq!(self.queue.pop_front()?.packet_id, Some(ack.packet_id), "acknowledged in order");
                self.sent = self.sent.map(|sent| sent - 1);
                return None;
            }
            Packet::Subscribe(subscribe) => {
                self.retained.clone().into_iter().flatten().for_each(|(_, stored)| self.enqueue(stored));
                let filter = &subscribe.subscriptions[0].filter;
                let denial = self.denial(filter.as_str());
                self.filters.extend(denial.is_none().then(|| format!("+{filter}")));
                let reasons = vec![denial.unwrap_or(ReasonCode::GrantedQos1)];
                Packet::SubAck(SubAck { packet_id: subscribe.packet_id, reasons, properties })
            }
            Packet::Unsubscribe(unsubscribe) => {
                self.filters.push(format!("-{}", unsubscribe.filters[0]));
                let reasons = vec![ReasonCode::Success];
                Packet::UnsubAck(UnsubAck { packet_id: unsubscribe.packet_id, reasons, properties })
            }
            Packet::PingReq => Packet::PingResp,
            _ => return None,
        })
    }
}
