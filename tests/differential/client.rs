//! A scripted client, which acknowledges deliveries and records what it observes.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{
    Ack, Disconnect, Packet, PacketId, Publish, QoS, ReasonCode, SubscribeOptions, Topic, TopicFilter,
};

use crate::allowed;
use crate::packets::{SENTINEL_TOPIC, TopicNamespace};
use crate::script::{CloseMethod, ConnectOptions, ScriptMessage, ScriptSubscription, WithheldAcks};
use crate::socket::MqttSocket;
use crate::transcript::{ClientObservations, DeliveryOrigin, ObservedDelivery, PublishContent};

/// A scripted client, with the state that outlives its connections.
pub(crate) struct ScriptedClient {
    name: String,
    namespace: TopicNamespace,
    pub(crate) connection: Option<ScriptedConnection>,
    pub(crate) observations: ClientObservations,
    /// See [`allowed::is_pooled`].
    pub(crate) pooled: Vec<ObservedDelivery>,
    /// The payloads of the sentinels received.
    pub(crate) sentinels: BTreeSet<String>,
    /// Every subscription made, oldest first.
    subscriptions: Vec<ScriptSubscription>,
    /// The payloads of deliveries whose acknowledgement is incomplete.
    unacknowledged: BTreeMap<PacketId, String>,
    /// Identifiers are never reused, because an earlier connection may have left a QoS 2 exchange open.
    next_id: PacketId,
}

pub(crate) struct ScriptedConnection {
    pub(crate) socket: MqttSocket,
    pub(crate) login: ConnectOptions,
    pub(crate) hold: Option<WithheldAcks>,
    /// Whether a step has sent a packet after CONNECT, and no sentinel has been sent since that packet.
    pub(crate) is_active: bool,
    pub(crate) receives_sentinels: bool,
    is_accepted: bool,
    is_closing: bool,
    is_pinging: bool,
    /// Packets that await a response, each with a label if the response is to be recorded.
    requests: BTreeMap<PacketId, Option<String>>,
    /// The identifier of the last SUBSCRIBE or UNSUBSCRIBE.
    last_change: Option<PacketId>,
    /// Responses that no step has awaited yet.
    responses: Vec<String>,
    awaiting_pubrel: BTreeSet<PacketId>,
}

impl ScriptedClient {
    pub(crate) fn new(name: &str, namespace: TopicNamespace) -> ScriptedClient {
        ScriptedClient {
            name: name.to_owned(),
            namespace,
            connection: None,
            observations: ClientObservations::default(),
            pooled: Vec::new(),
            sentinels: BTreeSet::new(),
            subscriptions: Vec::new(),
            unacknowledged: BTreeMap::new(),
            next_id: PacketId::FIRST,
        }
    }

    pub(crate) fn connected(&mut self) -> Result<&mut ScriptedConnection> {
        self.connection.as_mut().context("the client is not connected")
    }

    /// Opens a connection and queues CONNECT. Returns the previous connection's socket, if it is still open.
    pub(crate) async fn connect(
        &mut self,
        address: SocketAddr,
        login: &ConnectOptions,
    ) -> Result<Option<MqttSocket>> {
        let mut socket = MqttSocket::open(address, login.version).await?;
        socket.queue(&self.namespace.connect(&self.name, login)?)?;
        let previous = self.connection.replace(ScriptedConnection {
            socket,
            login: login.clone(),
            hold: None,
            is_active: false,
            receives_sentinels: false,
            is_accepted: false,
            is_closing: false,
            is_pinging: false,
            requests: BTreeMap::new(),
            responses: Vec::new(),
            awaiting_pubrel: BTreeSet::new(),
            last_change: None,
        });
        Ok(previous.map(|connection| connection.socket))
    }

    pub(crate) fn publish(&mut self, message: &ScriptMessage) -> Result<()> {
        let is_sentinel = message.topic.as_str() == SENTINEL_TOPIC;
        let label = (!is_sentinel).then(|| format!("publish {} {}", message.topic.as_str(), message.payload));
        let packet_id = if message.qos == QoS::AtMostOnce { None } else { Some(self.request(label)?) };
        let publish = self.namespace.publish(&self.name, message, packet_id)?;
        self.send(&Packet::Publish(publish))
    }

    pub(crate) fn subscribe(&mut self, subscription: &ScriptSubscription) -> Result<()> {
        let packet_id = self.request(Some(format!("subscribe {}", subscription.filter.as_str())))?;
        self.connected()?.last_change = Some(packet_id);
        self.subscriptions.push(subscription.clone());
        self.send(&self.namespace.subscribe(subscription, packet_id)?)
    }

    /// Subscribes at QoS 2 on the runner's behalf.
    pub(crate) fn watch(&mut self, filter: &str) -> Result<()> {
        let options = SubscribeOptions { qos: QoS::ExactlyOnce, ..SubscribeOptions::default() };
        let packet_id = self.request(None)?;
        let subscription = ScriptSubscription { filter: filter.parse()?, options, id: None };
        self.send(&self.namespace.subscribe(&subscription, packet_id)?)
    }

    pub(crate) fn unsubscribe(&mut self, filter: &TopicFilter) -> Result<()> {
        let packet_id = self.request(Some(format!("unsubscribe {}", filter.as_str())))?;
        self.connected()?.last_change = Some(packet_id);
        self.send(&self.namespace.unsubscribe(filter, packet_id)?)
    }

    /// Waits until every exchange in either direction is complete or held.
    pub(crate) async fn complete(&mut self) -> Result<()> {
        self.until_connection(|it| it.is_accepted && it.requests.is_empty() && it.awaiting_pubrel.is_empty())
            .await
    }

    /// As [`ScriptedClient::complete`], and records the responses.
    pub(crate) async fn await_responses(&mut self) -> Result<()> {
        self.complete().await?;
        let responses = take(&mut self.connected()?.responses);
        self.observations.responses.extend(responses);
        Ok(())
    }

    /// Waits until the broker has read everything sent so far, and has no subscription left to change.
    pub(crate) async fn ping(&mut self) -> Result<()> {
        self.connected()?.is_pinging = true;
        self.send(&Packet::PingReq)?;
        self.until_connection(|it| {
            !it.is_pinging && it.last_change.is_none_or(|id| !it.requests.contains_key(&id))
        })
        .await
    }

    /// Ends the connection, and waits until the broker has closed its side.
    pub(crate) async fn close(&mut self, close: CloseMethod) -> Result<()> {
        match close {
            CloseMethod::Disconnect => {
                self.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)))?;
            }
            CloseMethod::DisconnectWithWill => {
                self.send(&Packet::Disconnect(Disconnect::new(ReasonCode::DisconnectWithWill)))?;
            }
            CloseMethod::Drop => {}
        }
        self.connected()?.is_closing = true;
        self.until_connection(|connection| connection.is_accepted).await?;
        self.connected()?.socket.shutdown().await?;
        while let Some(packet) = self.connected()?.socket.receive().await? {
            if !matches!(packet, Packet::Disconnect(_)) {
                self.handle(packet)?;
            }
        }
        self.connection = None;
        Ok(())
    }

    /// Handles packets until the condition holds.
    pub(crate) async fn until(&mut self, condition: impl Fn(&ScriptedClient) -> bool) -> Result<()> {
        while !condition(self) {
            let packet = self.connected()?.socket.receive().await?;
            self.handle(packet.context("the broker closed the connection")?)?;
        }
        self.connected()?.socket.flush().await
    }

    async fn until_connection(&mut self, condition: impl Fn(&ScriptedConnection) -> bool) -> Result<()> {
        self.until(|client| client.connection.as_ref().is_some_and(&condition)).await
    }

    fn request(&mut self, label: Option<String>) -> Result<PacketId> {
        let packet_id = self.next_id;
        self.next_id = packet_id.next();
        self.connected()?.requests.insert(packet_id, label);
        Ok(packet_id)
    }

    fn send(&mut self, packet: &Packet) -> Result<()> {
        let connection = self.connected()?;
        if connection.is_closing { Ok(()) } else { connection.socket.queue(packet) }
    }

    fn handle(&mut self, packet: Packet) -> Result<()> {
        let is_accepted = self.connected()?.is_accepted;
        ensure!(is_accepted != matches!(packet, Packet::ConnAck(_)), "unexpected {packet:?}");
        match packet {
            Packet::ConnAck(ack) if !ack.reason.is_error() => {
                self.connected()?.is_accepted = true;
                self.observations.responses.push(format!("session present: {}", ack.session_present));
                if !ack.session_present {
                    self.unacknowledged.clear();
                }
                Ok(())
            }
            Packet::Publish(publish) => self.handle_publish(&publish),
            Packet::PubRel(ack) => self.handle_pubrel(ack.packet_id),
            Packet::PubRec(ack) if !ack.reason.is_error() => {
                self.send(&Packet::PubRel(Ack::new(ack.packet_id, ReasonCode::Success)))
            }
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => {
                self.handle_response(ack.packet_id, &[allowed::publish_reason(ack.reason)])
            }
            Packet::SubAck(ack) => self.handle_response(ack.packet_id, &ack.reasons),
            Packet::UnsubAck(ack) => self.handle_response(ack.packet_id, &ack.reasons),
            Packet::PingResp => {
                self.connected()?.is_pinging = false;
                Ok(())
            }
            other => bail!("unexpected {other:?}"),
        }
    }

    fn handle_response(&mut self, packet_id: PacketId, reasons: &[ReasonCode]) -> Result<()> {
        let connection = self.connected()?;
        let label = connection.requests.remove(&packet_id).context("a response matches no request")?;
        connection.responses.extend(label.map(|label| format!("{label}: {reasons:?}")));
        Ok(())
    }

    fn handle_publish(&mut self, publish: &Publish) -> Result<()> {
        let payload = String::from_utf8_lossy(&publish.payload).into_owned();
        let topic = self.namespace.local(&publish.topic);
        let is_sentinel = topic == SENTINEL_TOPIC;
        if is_sentinel {
            self.sentinels.insert(payload.clone());
        } else {
            for id in allowed::copies(publish) {
                let delivery = self.delivery(publish, &topic.parse::<Topic>()?, &payload, id)?;
                if allowed::is_pooled(&delivery) {
                    self.pooled.push(delivery);
                } else {
                    self.observations.deliveries.push(delivery);
                }
            }
        }
        let Some(packet_id) = publish.packet_id else { return Ok(()) };
        self.unacknowledged.remove(&packet_id);
        let is_held = self.connected()?.hold == Some(WithheldAcks::All);
        if !is_sentinel && (is_held || publish.qos == QoS::ExactlyOnce) {
            self.unacknowledged.insert(packet_id, payload);
        }
        let ack = Ack::new(packet_id, ReasonCode::Success);
        if is_held {
            Ok(())
        } else if publish.qos == QoS::AtLeastOnce {
            self.send(&Packet::PubAck(ack))
        } else {
            self.connected()?.awaiting_pubrel.insert(packet_id);
            self.send(&Packet::PubRec(ack))
        }
    }

    fn handle_pubrel(&mut self, packet_id: PacketId) -> Result<()> {
        let is_resent = !self.connected()?.awaiting_pubrel.remove(&packet_id);
        if let Some(payload) = self.unacknowledged.get(&packet_id).filter(|_| is_resent) {
            self.observations.responses.push(format!("PUBREL resent for {payload}"));
        }
        if self.connected()?.hold.is_some() {
            return Ok(());
        }
        self.unacknowledged.remove(&packet_id);
        self.send(&Packet::PubComp(Ack::new(packet_id, ReasonCode::Success)))
    }

    fn delivery(
        &mut self,
        publish: &Publish,
        topic: &Topic,
        payload: &str,
        id: Option<u32>,
    ) -> Result<ObservedDelivery> {
        let login = &self.connected()?.login;
        let is_persistent = login.resume || login.is_persistent();
        let previous = publish.packet_id.and_then(|packet_id| self.unacknowledged.get(&packet_id));
        let flags = [
            (publish.retain, "retain"),
            (publish.dup, "dup"),
            (previous.is_some_and(|previous| previous == payload), "same-packet-id"),
            (allowed::expiry(publish), "expiry"),
        ];
        let mut details: Vec<_> =
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| (*name).to_owned()).collect();
        details.extend(id.map(|id| format!("id={id}")));
        details.extend(allowed::properties(publish));
        // Overlapping subscriptions have equal options, so the newest match has the current ones.
        let subscription = self.subscriptions.iter().rfind(|subscription| subscription.matches(topic));
        let origin = match subscription {
            _ if !publish.retain => DeliveryOrigin::Live,
            Some(subscription) if !subscription.options.retain_as_published && !publish.dup => {
                DeliveryOrigin::Retained
            }
            _ => DeliveryOrigin::Unknown,
        };
        let content = PublishContent {
            topic: topic.as_str().to_owned(),
            payload: payload.to_owned(),
            qos: publish.qos,
            details,
        };
        let filter = subscription.map(|subscription| subscription.filter.as_str().to_owned());
        Ok(ObservedDelivery { content, origin, filter, is_persistent })
    }
}
