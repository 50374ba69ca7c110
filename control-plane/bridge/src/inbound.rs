//! Publishes the peer's messages through the tunnel, and acknowledges each once this cluster has accepted it.

use std::fmt;

use revoq_message_log::bridge::LossCause;
use revoq_message_log::query::MessageLimits;
use revoq_mqtt::{Ack, Packet, Publish, QoS, ReasonCode};

use crate::connection::{Connection, Incoming, Receipt, Side};
use crate::mapping::Mapping;
use crate::progress::ProgressTracker;
use crate::window::{Mapped, Outcome, Window};

/// The inbound messages in memory, which may have 4 MiB. While the oldest is refused, further ones with QoS 0 are
/// skipped.
pub(crate) const RECEIVE_MAX: u16 = 8192; // limit: bridges
/// The messages and bytes at which the bridge stops reading. Receive Maximum is not enough: it does not cover
/// QoS 0, sizes or MQTT 3.1.1, and mosquitto exceeds it.
const WINDOW_MAX: MessageLimits =
    MessageLimits { messages_max: RECEIVE_MAX as usize + 1, bytes_max: 4 * 1024 * 1024 };

pub(crate) struct Received(Receipt);

impl fmt::Display for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an inbound message")
    }
}

pub(crate) struct Inbound {
    mapping: Mapping,
    pub(crate) tunnel: Option<Connection>,
    pub(crate) window: Window<Received>,
    /// Whether a message was ignored. So are all later ones, and the peer repeats them on the next connection.
    has_overflowed: bool,
    /// The number of messages that have left the window.
    finished: u64,
    /// When the window last held a message.
    pub(crate) busy_at: u64,
}

impl Inbound {
    pub(crate) fn new(mapping: Mapping, tunnel: Option<Connection>) -> Inbound {
        Inbound { mapping, tunnel, window: Window::new(), has_overflowed: false, finished: 0, busy_at: 0 }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.tunnel.as_ref().is_none_or(|tunnel| tunnel.limits.is_some())
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.window.is_empty() && !self.has_overflowed
    }

    pub(crate) fn forget_removed_rules(&mut self) {
        self.mapping.routes.retain(|route| !route.is_removed);
    }

    /// A blocked window does not stop reading, because the acknowledgements of outbound messages must arrive.
    pub(crate) fn wants_input(&self) -> bool {
        self.window.is_below(WINDOW_MAX) || self.window.is_blocked()
    }

    pub(crate) fn packet_bytes_max(&self) -> usize {
        self.tunnel.as_ref().map_or(0, Connection::packet_bytes_max)
    }

    pub(crate) fn handle_publish(
        &mut self,
        now: u64,
        publish: Publish,
        is_echo: bool,
        progress: &mut ProgressTracker,
    ) {
        let receipt = publish.packet_id.map(|id| (publish.qos, id));
        let mapped = match self.tunnel {
            _ if is_echo => Err(Outcome::Passed),
            Some(_) => self.mapping.map(publish),
            None => Err(Outcome::skipped(&publish, "the bridge has no inbound rule")),
        };
        if mapped.as_ref().is_ok_and(|(publish, _)| publish.qos == QoS::AtMostOnce) {
            progress.record_possible_loss(now, LossCause::InboundQos0);
        }
        self.push(now, receipt, mapped, progress);
    }

    pub(crate) fn push(
        &mut self,
        now: u64,
        receipt: Receipt,
        mapped: Mapped,
        progress: &mut ProgressTracker,
    ) {
        self.busy_at = now;
        self.has_overflowed |= !self.window.is_below(WINDOW_MAX);
        if self.has_overflowed {
            progress.bridge.inbound_skipped += u64::from(receipt.is_none());
        } else {
            self.window.push(Received(receipt), mapped);
        }
    }

    pub(crate) fn advance(
        &mut self,
        now: u64,
        peer: &mut Connection,
        progress: &mut ProgressTracker,
    ) -> Result<(), String> {
        while let Some(tunnel) = &mut self.tunnel
            && let Some(incoming) = tunnel.receive(now, 0)?
        {
            match incoming {
                Incoming::Packet(Packet::PubAck(ack)) => _ = self.window.handle_ack(Side::Local, &ack),
                Incoming::Packet(Packet::PingResp)
                | Incoming::Accepted { .. }
                | Incoming::Unusable { .. } => {}
                Incoming::Packet(packet) => {
                    let mut cause = tunnel.describe_end(&packet);
                    if let Some(message) = self.window.describe_in_flight() {
                        cause = format!("{cause}, with {message} in flight");
                    }
                    if self.finished == 0 && blames_message(&packet) {
                        self.window.skip_in_flight(&cause);
                        self.finish(now, peer, progress);
                    }
                    return Err(cause);
                }
            }
            self.finish(now, peer, progress);
        }
        if let Some(tunnel) = &mut self.tunnel {
            self.window.transmit(now, tunnel, u64::MAX);
            tunnel.keep_alive(now, self.window.transfer_ms())?;
        }
        self.finish(now, peer, progress);
        for (received, outcome) in
            self.window.rewind(now, |received| received.0.is_none()).unwrap_or_default()
        {
            count(now, &received, outcome, progress);
        }
        if !self.window.is_empty() {
            self.busy_at = now;
        } else if self.has_overflowed {
            return Err(
                "reconnecting, so that the peer repeats the messages that followed a refusal".to_owned()
            );
        }
        self.window.check_progress(now, Side::Local)
    }

    fn finish(&mut self, now: u64, peer: &mut Connection, progress: &mut ProgressTracker) {
        while let Some((received, outcome)) = self.window.pop() {
            self.finished += 1;
            count(now, &received, outcome, progress);
            match received.0 {
                // The session may come from another broker's bridge, which subscribed with QoS 2.
                Some((QoS::ExactlyOnce, id)) => peer.send(&Packet::PubRec(Ack::new(id, ReasonCode::Success))),
                Some((_, id)) => peer.send(&Packet::PubAck(Ack::new(id, ReasonCode::Success))),
                None => {}
            }
        }
    }
}

fn count(now: u64, received: &Received, outcome: Outcome, progress: &mut ProgressTracker) {
    match outcome {
        Outcome::Delivered | Outcome::Unretained => {
            progress.bridge.received += 1;
            progress.bridge.received_at = Some(now);
        }
        Outcome::Skipped(cause) => {
            progress.bridge.inbound_skipped += 1;
            progress.set_error(now, &format!("skipped {received} {cause}"));
        }
        Outcome::Passed => {}
    }
}

/// Whether repeating the last message would end the next connection too.
fn blames_message(packet: &Packet) -> bool {
    let reasons =
        [ReasonCode::TopicNameInvalid, ReasonCode::PacketTooLarge, ReasonCode::PayloadFormatInvalid];
    matches!(packet, Packet::Disconnect(disconnect) if reasons.contains(&disconnect.reason))
}
