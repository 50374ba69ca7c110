//! One connection of a bridge to its peer, with its tunnel.

use std::num::NonZeroU16;

use bytes::Bytes;
use revoq_credentials::bridge::BridgeOptions;
use revoq_message_log::Position;
use revoq_message_log::webhook::WebhookSubscription;
use revoq_mqtt::{
    Ack, ClientId, Connect, Disconnect, Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode,
    SubAck, UnsubAck, Version, Will,
};

use crate::connection::{Connection, Incoming, Side, describe_reason};
use crate::inbound::{Inbound, RECEIVE_MAX};
use crate::mapping::Mapping;
use crate::outbound::Outbound;
use crate::page::{Page, PageRequest};
use crate::progress::{BridgeFlag, ProgressTracker, Report};
use crate::subscriptions::{PeerSession, Subscriptions};
use crate::window::Outcome;

/// The resolution of all timeouts except retries.
const TICK_MS: u64 = 250;
/// After a failure, a connection must last this long before the bridge counts as healthy.
const PROBATION_MS: u64 = 500;
/// Removed inbound rules and echoes end once a healthy connection has been quiet this long, or after [`DRAIN_MAX_MS`].
const DRAIN_QUIET_MS: u64 = 5_000;
const DRAIN_MAX_MS: u64 = 600_000;
const ECHOES: &str = "the peer does not support the bridge flag of MQTT 3.1.1, so it returns the bridge's own \
                      messages and hides changes to retained ones; use MQTT 5";
/// The reasons for DISCONNECT that are not the fault of the message in flight.
const GENERAL_REASONS: [ReasonCode; 7] = [
    ReasonCode::ServerBusy,
    ReasonCode::ServerShuttingDown,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::SessionTakenOver,
    ReasonCode::MessageRateTooHigh,
    ReasonCode::QuotaExceeded,
];

/// The configuration of a [`Link`].
#[derive(Debug)]
pub struct LinkConfig<'a> {
    /// The bridge's row in the message log, which has its rules.
    pub subscription: &'a WebhookSubscription,
    /// The address of the peer. A new one is sent the retained messages.
    pub address: String,
    /// Changes with each restore, after which the peer's session may differ from the stored progress.
    pub epoch: u64,
    /// The version, client ID and credentials for the peer.
    pub connect: Connect,
    /// The client ID in the tunnel, if the bridge has one.
    pub tunnel: Option<ClientId>,
    /// The options.
    pub options: &'a BridgeOptions,
    /// The end of the message log when the connection was opened.
    pub connected_at: Position,
}

/// Forwards messages in both directions, until either of its connections fails.
///
/// After each `handle_*` call, and at [`Link::next_timeout`], the driver calls [`Link::advance`]. It then starts the
/// read of [`Link::poll_request`], commits [`Link::poll_report`] and writes the [`Link::output`] of each side.
///
/// Errors are texts for the operator. The driver passes one through [`Link::explain`] to
/// [`ProgressTracker::handle_failure`], and calls [`Link::close`].
pub struct Link<'a> {
    progress: &'a mut ProgressTracker,
    peer: Connection,
    outbound: Outbound,
    inbound: Inbound,
    subscriptions: Subscriptions,
    wants_flag: bool,
    is_clean: bool,
    /// The will on the state topic, if there is one.
    will: Option<Will>,
    /// The packet that has reported the bridge as connected, until it is acknowledged.
    state_id: Option<PacketId>,
    healthy_from: u64,
    /// Identifies the rules.
    rules_since: Option<Position>,
}

impl<'a> Link<'a> {
    /// Starts the handshakes. The peer's follows the tunnel's, so that a denied device receives nothing.
    ///
    /// # Errors
    /// Fails if the protocol version cannot express the credentials.
    pub fn new(
        now: u64,
        config: LinkConfig<'_>,
        progress: &'a mut ProgressTracker,
    ) -> Result<Link<'a>, String> {
        let LinkConfig {
            subscription,
            address,
            epoch,
            mut connect,
            tunnel: tunnel_id,
            options,
            connected_at,
        } = config;
        let session = format!("{address} {}", connect.client_id);
        let [outbound, inbound] =
            [Side::Peer, Side::Local].map(|to| Mapping::new(subscription, to, &session));
        // MQTT 5.0 repeats its subscriptions on every connection anyway.
        let epoch = if connect.version.is_v5() { 0 } else { epoch };
        let wants_flag = tunnel_id.is_some() && !connect.version.is_v5();
        let mut peer = Connection::new(Side::Peer, connect.version, now);
        let mut tunnel = None;
        let will = state_will(options)?;
        connect.will.clone_from(&will);
        connect.clean_start = options.clean_session;
        connect.properties.session_expiry_s = (!options.clean_session).then_some(u32::MAX);
        // Maximum Packet Size is not announced, because the peer would drop larger messages without a trace.
        connect.properties.receive_max = NonZeroU16::new(RECEIVE_MAX);
        peer.connect(connect, wants_flag && matches!(progress.flag, BridgeFlag::Send | BridgeFlag::Confirm))?;
        if let Some(client_id) = tunnel_id {
            let tunnel = tunnel.insert(Connection::new(Side::Local, Version::V5, now));
            tunnel.connect(Connect::new(Version::V5, client_id), false)?;
        }
        progress.queue.retry_at = None;
        Ok(Link {
            healthy_from: if progress.bridge.problem.is_some() { now + PROBATION_MS } else { 0 },
            progress,
            peer,
            outbound: Outbound::new(outbound, options, connected_at),
            subscriptions: Subscriptions::new(&inbound.routes, epoch),
            inbound: Inbound::new(inbound, tunnel),
            wants_flag,
            is_clean: options.clean_session,
            will,
            state_id: None,
            rules_since: subscription.rules.as_ref().map(|rules| rules.since),
        })
    }

    /// Whether the peer has accepted the connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.peer.limits.is_some()
    }

    /// Whether the peer has so many messages to acknowledge that a short pause costs no throughput.
    #[must_use]
    pub fn is_peer_busy(&self) -> bool {
        self.outbound.window.is_busy() && self.peer.output().is_empty()
    }

    /// Whether the driver may read from a side.
    #[must_use]
    pub fn wants_input(&self, side: Side) -> bool {
        side == Side::Local
            || (self.inbound.is_ready() && self.inbound.wants_input() && !self.peer.is_congested())
    }

    /// Handles bytes from a side.
    pub fn handle_input(&mut self, now: u64, side: Side, bytes: &[u8]) {
        if let Some(connection) = self.connection(side) {
            connection.handle_input(now, bytes);
        }
    }

    /// The bytes to write to a side.
    #[must_use]
    pub fn output(&self, side: Side) -> &[u8] {
        let connection = match side {
            Side::Peer => self.inbound.is_ready().then_some(&self.peer),
            Side::Local => self.inbound.tunnel.as_ref(),
        };
        connection.map_or_default(Connection::output)
    }

    /// Removes the first bytes of the output.
    pub fn handle_written(&mut self, side: Side, bytes: usize) {
        if let Some(connection) = self.connection(side) {
            connection.handle_written(bytes);
        }
    }

    /// Handles the end of the connection to the peer, which the message in flight may have caused.
    pub fn handle_peer_closed(&mut self, now: u64) {
        self.outbound.handle_disconnect(now, "the peer closed the connection", self.progress);
    }

    /// Handles new messages in the queue.
    pub fn handle_queued(&mut self) {
        self.outbound.handle_queued();
    }

    /// Returns the next read. There is no other until [`Link::handle_page`].
    pub fn poll_request(&mut self) -> Option<PageRequest> {
        self.peer.limits.as_ref().and_then(|_| self.outbound.poll_request())
    }

    /// Handles the result of a read.
    pub fn handle_page(&mut self, now: u64, page: Page) {
        self.outbound.handle_page(now, page, self.progress);
    }

    /// See [`ProgressTracker::poll_report`].
    pub fn poll_report(&mut self) -> Option<Report> {
        self.progress.poll_report()
    }

    /// When [`Link::advance`] is due without any other event.
    #[must_use]
    pub fn next_timeout(&self, now: u64) -> u64 {
        let paced = self.outbound.pacer.next_timeout(now);
        let retries = [self.outbound.window.retry_at(), self.inbound.window.retry_at(), paced];
        retries.into_iter().flatten().fold((now + 1).next_multiple_of(TICK_MS), u64::min)
    }

    /// Processes the input and the timeouts, and produces output.
    ///
    /// # Errors
    /// The link has ended.
    pub fn advance(&mut self, now: u64) -> Result<(), String> {
        if self.progress.bridge.drained == self.rules_since {
            self.inbound.forget_removed_rules();
        }
        // Each of the two steps can make room for the other.
        self.inbound.advance(now, &mut self.peer, self.progress)?;
        while self.receive(now)? {
            self.inbound.advance(now, &mut self.peer, self.progress)?;
        }
        self.peer.keep_alive(now, self.outbound.window.transfer_ms())?;
        if self.peer.limits.is_none() {
            return Ok(());
        }
        if let Err(stall) = self.outbound.advance(now, &mut self.peer, self.progress) {
            self.outbound.handle_disconnect(now, &stall, self.progress);
            return Err(stall);
        }
        if self.outbound.is_caught_up() {
            self.subscriptions.advance(now, self.inbound.busy_at, &mut self.peer, self.progress);
        }
        let blocked = self.outbound.window.problem.as_deref().or(self.inbound.window.problem.as_deref());
        if let Some(problem) = blocked.or(self.subscriptions.problem()) {
            self.progress.set_problem(now, problem);
        } else if self.outbound.is_working && self.subscriptions.are_confirmed() && now >= self.healthy_from {
            self.progress.set_healthy(now);
            let since = self.progress.bridge.connected_since.unwrap_or(now);
            if now >= self.inbound.busy_at.clamp(since, since + DRAIN_MAX_MS) + DRAIN_QUIET_MS {
                self.progress.bridge.drained = self.rules_since;
                self.outbound.echoes = None;
            }
        }
        Ok(())
    }

    /// Adds DISCONNECT to the output. With `ends_session`, the peer also stops queueing messages for the bridge,
    /// unless it may still hold some.
    pub fn close(&mut self, ends_session: bool) {
        let ends_session =
            ends_session && self.progress.bridge.connected_since.is_some() && self.inbound.is_finished();
        if self.wants_flag && self.inbound.is_ready() {
            self.progress.flag = self.progress.flag.after(self.peer.limits.is_some());
        }
        if self.peer.limits.is_some() {
            if ends_session {
                self.subscriptions.unsubscribe_all(&mut self.peer);
            }
            let reason = match self.will {
                None => ReasonCode::Success,
                Some(_) if self.peer.version.is_v5() => ReasonCode::DisconnectWithWill,
                // DISCONNECT would discard the will.
                Some(_) => return,
            };
            let session_expiry_s = ends_session.then_some(0);
            self.peer.send(&Packet::Disconnect(Disconnect { session_expiry_s, ..Disconnect::new(reason) }));
        }
    }

    /// Adds the circumstances to an error. A peer with MQTT 3.1.1 can refuse a message only by disconnecting.
    #[must_use]
    pub fn explain(&self, error: &str) -> String {
        match self.outbound.window.describe_in_flight() {
            Some(message) => format!("{error}; the oldest in flight was {message}"),
            None if self.peer.limits.is_none() && self.inbound.is_ready() => {
                format!("{error}; check the URL, the protocol version, and the password or certificate")
            }
            None => error.to_owned(),
        }
    }

    fn connection(&mut self, side: Side) -> Option<&mut Connection> {
        match side {
            Side::Peer => Some(&mut self.peer),
            Side::Local => self.inbound.tunnel.as_mut(),
        }
    }

    /// Returns whether the peer had sent any packet.
    fn receive(&mut self, now: u64) -> Result<bool, String> {
        let mut has_received = false;
        while self.wants_input(Side::Peer)
            && let Some(incoming) = self.peer.receive(now, self.inbound.packet_bytes_max())?
        {
            has_received = true;
            match incoming {
                Incoming::Accepted { session_present } => self.start(now, session_present)?,
                Incoming::Packet(packet) => self.handle_packet(now, packet)?,
                Incoming::Unusable { receipt, description } => {
                    self.inbound.push(now, receipt, Err(Outcome::Skipped(description)), self.progress);
                }
            }
        }
        Ok(has_received)
    }

    fn start(&mut self, now: u64, session_present: bool) -> Result<(), String> {
        // A peer that has lost the session has probably lost its retained messages too.
        if !session_present {
            self.progress.bridge.copied.clear();
        }
        let session = PeerSession {
            is_present: session_present,
            is_clean: self.is_clean,
            is_v5: self.peer.version.is_v5(),
        };
        self.subscriptions.start(now, session, self.progress);
        self.publish_state();
        self.outbound.seek(self.progress);
        if self.subscriptions.has_new(self.progress) {
            self.outbound.start_catch_up(now, self.peer.version.is_v5());
        }
        match self.progress.flag {
            BridgeFlag::Probe => {
                return Err("reconnecting, to test whether the peer supports the bridge flag".to_owned());
            }
            BridgeFlag::Unsupported => self.progress.set_error(now, ECHOES),
            BridgeFlag::Send | BridgeFlag::Confirm => {}
        }
        Ok(())
    }

    fn publish_state(&mut self) {
        let (Some(Will { topic, retain, .. }), Some(limits)) = (self.will.clone(), &self.peer.limits) else {
            return;
        };
        // The window starts with one message in flight, and does not count this one.
        let has_room = limits.receive_max.is_none_or(|max| max.get() > 1);
        let qos = if has_room { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        self.state_id = has_room.then(|| self.peer.next_id());
        let packet_id = self.state_id;
        let properties = PublishProperties::default();
        let payload = Bytes::from("1");
        self.peer.publish(Publish { dup: false, qos, retain, topic, packet_id, properties, payload });
    }

    fn handle_packet(&mut self, now: u64, packet: Packet) -> Result<(), String> {
        match packet {
            Packet::Publish(publish) if publish.properties.topic_alias.is_none() => {
                let is_echo = self.outbound.echoes.as_mut().is_some_and(|echoes| echoes.take(&publish));
                self.inbound.handle_publish(now, publish, is_echo, self.progress);
            }
            Packet::PubAck(ack) if self.state_id == Some(ack.packet_id) => {
                self.state_id = None;
                if ack.reason.is_error() {
                    let reason = describe_reason(ack.reason, None);
                    self.progress.set_error(now, &format!("the peer refused the state topic: {reason}"));
                }
            }
            Packet::PubAck(ack) => {
                self.outbound.handle_ack(now, &ack, self.peer.version.is_v5(), self.progress);
            }
            Packet::PubRel(ack) => {
                self.peer.send(&Packet::PubComp(Ack::new(ack.packet_id, ReasonCode::Success)));
            }
            Packet::SubAck(SubAck { packet_id, reasons, .. })
            | Packet::UnsubAck(UnsubAck { packet_id, reasons, .. }) => {
                self.subscriptions.handle_ack(now, packet_id, &reasons, self.progress);
            }
            Packet::PingResp => {}
            packet => {
                let cause = self.peer.describe_end(&packet);
                if matches!(&packet, Packet::Disconnect(end) if !GENERAL_REASONS.contains(&end.reason)) {
                    self.outbound.handle_disconnect(now, &cause, self.progress);
                }
                return Err(cause);
            }
        }
        Ok(())
    }
}

fn state_will(options: &BridgeOptions) -> Result<Option<Will>, String> {
    let Some(topic) = &options.state_topic else { return Ok(None) };
    Ok(Some(Will {
        qos: QoS::AtLeastOnce,
        retain: !options.omits_retain,
        topic: topic.parse().map_err(|_| "the state topic is invalid")?,
        payload: Bytes::from("0"),
        delay_s: 0,
        properties: PublishProperties::default(),
    }))
}
