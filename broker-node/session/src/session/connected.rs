//! The connected state: timers and packet dispatch.

use std::sync::Arc;

use revoq_mqtt::{Ack, ClientId, Disconnect, Packet, PacketType, ReasonCode, Version};

use super::SessionCore;
use super::authenticate::EnhancedAuthState;
use super::streams::DataStreams;
use super::subscribe::PendingSubscriptionRequests;
use super::throttle::Throttle;
use crate::acks::AckQueue;
use crate::aliases::InboundAliases;
use crate::filters::SessionFilters;
use crate::{CloseCause, Config, Error, Message, MonotonicMillis};

#[derive(Debug)]
pub(super) struct ConnectedState {
    pub(super) version: Version,
    /// See [`Connect::is_bridge`](revoq_mqtt::Connect::is_bridge).
    pub(super) is_bridge: bool,
    pub(super) client_id: ClientId,
    /// `None` unless the client used enhanced authentication.
    pub(super) authenticated: Option<Box<EnhancedAuthState>>,
    /// One and a half times the keep-alive ([MQTT-3.1.2-22]), or 0 for none.
    pub(super) keepalive_ms: u64,
    pub(super) problem_information: bool,
    /// The granted interval. DISCONNECT may change it if `is_expiry_requested` is set.
    pub(super) session_expiry_s: u32,
    /// Whether CONNECT requested a nonzero session expiry interval.
    pub(super) is_expiry_requested: bool,
    pub(super) will: Option<Arc<Message>>,
    pub(super) will_delay_s: u32,
    /// The time of the client's last activity.
    pub(super) last_activity: MonotonicMillis,
    /// The number of bytes left in the driver's buffer after the last call. Any bytes beyond this count are
    /// new input.
    pub(super) unread: usize,
    pub(super) aliases: InboundAliases,
    pub(super) acks: AckQueue,
    /// Allocated only for a client with a publish rate.
    pub(super) throttle: Option<Box<Throttle>>,
    pub(super) requests: PendingSubscriptionRequests,
    pub(super) subscriptions: SessionFilters,
    /// Allocated when the first data stream opens.
    pub(super) streams: Option<Box<DataStreams>>,
    /// The number of data streams opened in the session so far.
    pub(super) streams_opened: u32,
}

impl ConnectedState {
    pub(super) fn new(version: Version, client_id: ClientId, now: MonotonicMillis) -> ConnectedState {
        ConnectedState {
            version,
            is_bridge: false,
            client_id,
            authenticated: None,
            keepalive_ms: 0,
            problem_information: true,
            session_expiry_s: 0,
            is_expiry_requested: false,
            will: None,
            will_delay_s: 0,
            last_activity: now,
            unread: 0,
            aliases: InboundAliases::default(),
            acks: AckQueue::default(),
            throttle: None,
            requests: PendingSubscriptionRequests::default(),
            subscriptions: SessionFilters::default(),
            streams: None,
            streams_opened: 0,
        }
    }

    /// Whether reading must pause until the driver responds. Pending PUBLISH packets pause only older
    /// clients: an MQTT 5.0 client knows its Receive Maximum, and exceeding that limit ends the session.
    #[inline]
    pub(super) fn awaits_driver(&self, config: &Config) -> bool {
        let published = self.acks.len() >= usize::from(config.receive_max) && !self.version.is_v5();
        published || self.requests.len() >= config.requests_max
    }

    /// Counts a partial packet as activity. Otherwise, a large packet on a slow link could outlast a short
    /// keep-alive.
    #[inline]
    pub(super) fn note_arrival(&mut self, now: MonotonicMillis, buffered: usize) {
        if buffered > self.unread {
            self.last_activity = now;
        }
    }

    #[inline]
    pub(super) fn keepalive_deadline(&self) -> Option<MonotonicMillis> {
        (self.keepalive_ms > 0).then(|| self.last_activity + self.keepalive_ms)
    }

    /// Checks the keep-alive. Time during which the broker itself has paused reading does not count.
    pub(super) fn check_keepalive(&mut self, core: &SessionCore) -> Result<(), Error> {
        if self.awaits_driver(&core.config) || self.paused_until(core.now).is_some() {
            self.last_activity = core.now;
        }
        match self.keepalive_deadline() {
            Some(deadline) if core.now >= deadline => Err(Error::KeepAliveTimeout(self.keepalive_ms)),
            _ => Ok(()),
        }
    }

    pub(super) fn handle_packet(&mut self, core: &mut SessionCore, packet: Packet) -> Result<(), CloseCause> {
        self.last_activity = core.now;
        let result = match packet {
            Packet::Publish(publish) => self.handle_publish(core, publish),
            Packet::PubAck(ack) => core.outbound.acknowledge(core.now, ack.packet_id),
            Packet::PubRec(ack) => core.outbound.received(core.now, &ack),
            Packet::PubComp(ack) => core.outbound.complete(ack.packet_id),
            Packet::PubRel(ack) => self.handle_pubrel(core, &ack),
            Packet::Subscribe(subscribe) => self.handle_subscribe(core, subscribe),
            Packet::Unsubscribe(unsubscribe) => self.handle_unsubscribe(core, unsubscribe),
            Packet::PingReq => core.outbound.write_response(&Packet::PingResp),
            Packet::Auth(auth) => self.handle_auth(core, &auth),
            Packet::Disconnect(disconnect) => return Err(self.handle_disconnect(core, &disconnect)),
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp => Err(Error::Unexpected(packet.packet_type())),
        };
        result.map_err(CloseCause::Failed)
    }

    /// Completes a QoS 2 exchange, which may belong to an earlier session.
    fn handle_pubrel(&mut self, core: &mut SessionCore, ack: &Ack) -> Result<(), Error> {
        let reason = match self.acks.release(ack.packet_id) {
            Some(false) => return Err(Error::Unexpected(PacketType::PubRel)),
            None if self.version.is_v5() => ReasonCode::PacketIdentifierNotFound,
            // Wait for the log, or another process would treat the next message with this identifier as a
            // duplicate.
            Some(true) if core.outbound.await_release(ack.packet_id) => return Ok(()),
            Some(true) | None => ReasonCode::Success,
        };
        core.outbound.write_response(&Packet::PubComp(Ack::new(ack.packet_id, reason)))
    }

    fn handle_disconnect(&mut self, core: &SessionCore, disconnect: &Disconnect) -> CloseCause {
        if let Some(expiry_s) = disconnect.session_expiry_s {
            // DISCONNECT cannot set a nonzero expiry interval if CONNECT had none (3.14.2.2.2).
            if !self.is_expiry_requested && expiry_s > 0 {
                return CloseCause::Failed(Error::SessionExpirySet);
            }
            self.session_expiry_s = expiry_s.min(core.config.session_expiry_s_max);
        }
        CloseCause::Disconnected(disconnect.reason)
    }
}
