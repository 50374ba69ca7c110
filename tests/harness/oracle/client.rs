//! One client: its session state, which outlives its connections, and the execution of its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use revoq_mqtt::{
    Ack, Connect, Disconnect, Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode, Subscribe,
    SubscribeOptions, Subscription, Topic, TopicFilter, Unsubscribe, Version, Will,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::faults::NodeHealth;
use super::ledger::{DeliveryLedger, MessageKey, SubscriptionSpan, payload};
use super::plan::{ClientPlan, ClientStep, DisconnectKind, PlanRng, PlannedMessage};
use crate::link::{BrokerRoute, PacketConnection};

/// Time limit for the broker to respond, even under heavy load.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The response timeout of a client that can fail over to another node.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client keeps retrying.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between attempts to reach a failing node.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The limit on PUBLISH packets in flight, well below the broker's Receive Maximum.
const IN_FLIGHT_MAX: usize = 200;

/// An outgoing PUBLISH whose exchange is incomplete.
pub(super) struct InFlightPublish {
    pub(super) packet_id: PacketId,
    pub(super) publish: Publish,
    pub(super) key: MessageKey,
    /// Whether PUBREC has arrived.
    pub(super) is_received: bool,
}

pub(super) struct OracleClient {
    pub(super) number: usize,
    pub(super) plan: ClientPlan,
    pub(super) ledger: Arc<Mutex<DeliveryLedger>>,
    pub(super) routes: Vec<BrokerRoute>,
    pub(super) client_id: String,
    random: PlanRng,
    /// The node's `deaths` count when the session was last connected, or `None` without a session.
    session: Option<u32>,
    /// In the order sent.
    pub(super) in_flight: Vec<InFlightPublish>,
    /// Received QoS 2 messages that await PUBREL, each with the index of its receipt, if any.
    pub(super) awaiting_pubrel: BTreeMap<PacketId, (MessageKey, Option<usize>)>,
    /// Received QoS 1 messages that have not been acknowledged.
    pub(super) withheld: BTreeMap<PacketId, MessageKey>,
    link: Option<PacketConnection>,
    // Per-connection state:
    /// The node's state when the connection was opened.
    node_at_connect: NodeHealth,
    pub(super) aliases: BTreeMap<u16, Topic>,
    /// The incoming PUBLISH packets that count against the client's Receive Maximum.
    pub(super) open: BTreeSet<PacketId>,
    /// The number of responses to SUBSCRIBE, UNSUBSCRIBE and PINGREQ.
    pub(super) responses: usize,
    pub(super) acknowledges: bool,
}

impl OracleClient {
    pub(super) fn new(
        number: usize,
        plan: ClientPlan,
        ledger: Arc<Mutex<DeliveryLedger>>,
        routes: Vec<BrokerRoute>,
        client_id: String,
    ) -> OracleClient {
        let random = PlanRng::new(plan.seed, number);
        OracleClient {
            number,
            plan,
            ledger,
            routes,
            client_id,
            random,
            session: None,
            in_flight: Vec::new(),
            awaiting_pubrel: BTreeMap::new(),
            withheld: BTreeMap::new(),
            link: None,
            node_at_connect: NodeHealth::default(),
            aliases: BTreeMap::new(),
            open: BTreeSet::new(),
            responses: 0,
            acknowledges: true,
        }
    }

    /// Runs steps until `should_continue`, which is called after each step, returns `false`.
    pub(super) async fn run(&mut self, mut should_continue: impl FnMut(usize) -> bool) -> Result<()> {
        for taken in 1.. {
            let step = self.plan.steps.next_step();
            let context = format!("client {}: {step:?}", self.client_id);
            if let Err(error) = self.run_step(step).await {
                self.excuse(error).await.context(context)?;
            }
            if !should_continue(taken) {
                break;
            }
        }
        Ok(())
    }

    async fn run_step(&mut self, step: ClientStep) -> Result<()> {
        if self.link.is_none() {
            let pause = self.random.ms(0, 80);
            sleep(pause).await;
        }
        self.ensure_connected().await?;
        self.execute(step).await
    }

    /// Connects if necessary, and subscribes if the session is new.
    pub(super) async fn ensure_connected(&mut self) -> Result<()> {
        let node = self.node();
        if node != self.node_at_connect && !node.is_failing() {
            self.drop_link();
        }
        if self.link.is_none() {
            self.connect().await?;
            for filter in 0..self.plan.filters.len() {
                if !self.has_subscribed(filter)? {
                    self.toggle(filter).await?;
                }
            }
        }
        Ok(())
    }

    /// Like `ensure_connected`, but retries after tolerated errors.
    pub(super) async fn connect_with_retries(&mut self) -> Result<()> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        while let Err(error) = self.ensure_connected().await {
            self.excuse_until(deadline, error).await?;
        }
        Ok(())
    }

    /// Whether the client has ever subscribed to the filter in this session.
    fn has_subscribed(&self, filter: usize) -> Result<bool> {
        let filter: TopicFilter = self.plan.filters[filter].0.parse()?;
        let ledger = self.ledger.lock();
        let record = &ledger.records[self.number];
        Ok(record.spans.iter().any(|span| span.epoch == record.epoch && span.filter == filter))
    }

    fn node(&self) -> NodeHealth {
        let ledger = self.ledger.lock();
        ledger.nodes[ledger.records[self.number].node]
    }

    /// Whether closed and refused connections are tolerated.
    ///
    /// They are tolerated if the node is failing or has failed since the connection was opened. With
    /// replicated sessions they are always tolerated, because leases can expire on a busy machine without an
    /// injected fault.
    fn is_excused(&self) -> bool {
        let node = self.node();
        node.is_failing() || node != self.node_at_connect || self.ledger.lock().is_replicated
    }

    /// The response timeout.
    fn response_timeout(&self) -> Duration {
        if self.ledger.lock().is_replicated { FAILOVER_TIMEOUT } else { RESPONSE_TIMEOUT }
    }

    async fn excuse_until(&mut self, deadline: Instant, error: anyhow::Error) -> Result<()> {
        if Instant::now() > deadline {
            return Err(error.context(format!("{} gave up after {RETRY_TIMEOUT:?}", self.client_id)));
        }
        self.excuse(error).await
    }

    async fn excuse(&mut self, error: anyhow::Error) -> Result<()> {
        if !self.is_excused() {
            return Err(error);
        }
        self.drop_link();
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    fn drop_link(&mut self) {
        if self.link.take().is_some() {
            self.ledger.lock().leaves(self.number);
        }
    }

    /// Completes all outgoing exchanges. Afterwards, everything sent earlier has arrived or never will.
    pub(super) async fn finish(&mut self) -> Result<()> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        while let Err(error) = self.try_finish().await {
            self.excuse_until(deadline, error).await?;
        }
        Ok(())
    }

    /// Handles incoming packets for `time`, reconnecting first if necessary. Ignores tolerated errors.
    pub(super) async fn receive_for(&mut self, time: Duration) -> Result<()> {
        self.connect_with_retries().await?;
        match self.listen(time).await {
            Ok(()) => Ok(()),
            Err(error) => self.excuse(error).await,
        }
    }

    async fn try_finish(&mut self) -> Result<()> {
        self.ensure_connected().await?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while !self.in_flight.is_empty() {
            ensure!(
                Instant::now() < deadline,
                "{} exchanges of {} did not complete",
                self.in_flight.len(),
                self.client_id
            );
            self.listen(Duration::from_millis(20)).await?;
        }
        self.request(&Packet::PingReq).await
    }

    async fn execute(&mut self, step: ClientStep) -> Result<()> {
        match step {
            ClientStep::Publish(drafts) => {
                if self.in_flight.len() + drafts.len() > IN_FLIGHT_MAX {
                    return self.listen(Duration::from_millis(100)).await;
                }
                let packets: Vec<Packet> = drafts.iter().map(|draft| self.publish(draft)).collect();
                self.send(&packets).await?;
                self.listen(Duration::from_millis(5)).await
            }
            ClientStep::Listen(time) => self.listen(time).await,
            ClientStep::Stall(time) => {
                sleep(time).await;
                Ok(())
            }
            ClientStep::Withhold(time) => {
                self.acknowledges = false;
                let result = self.listen(time).await;
                self.acknowledges = true;
                result?;
                self.leave(DisconnectKind::Reset).await
            }
            ClientStep::Toggle(filter) => self.toggle(filter).await,
            ClientStep::DisconnectKind(leave) => self.leave(leave).await,
            ClientStep::TakeOver => self.take_over().await,
        }
    }

    async fn connect(&mut self) -> Result<()> {
        self.node_at_connect = self.node();
        let route = usize::try_from(self.random.below(self.routes.len() as u64))?;
        let (will, connect) = self.build_connect()?;
        let attempt = async {
            let mut link = PacketConnection::open(&self.routes[route], self.plan.version).await?;
            link.send(&[Packet::Connect(Box::new(connect))]).await?;
            let answer = link.read().await?;
            anyhow::Ok((link, answer))
        };
        let (link, answer) = timeout(self.response_timeout(), attempt).await.context("no CONNACK")??;
        let Some(Packet::ConnAck(ack)) = answer else { bail!("CONNACK expected, not {answer:?}") };
        ensure!(ack.reason == ReasonCode::Success, "refused: {:?}", ack.reason);
        // A killed node loses its sessions.
        let has_session = self.session == Some(self.node_at_connect.deaths);
        if ack.session_present != has_session {
            let what = if has_session { "the session is lost" } else { "unexpected Session Present" };
            self.ledger.lock().fault(self.number, what);
        }
        if !ack.session_present {
            self.forget();
            self.ledger.lock().session_begins(self.number);
        }
        self.session = Some(self.node_at_connect.deaths);
        self.link = Some(link);
        self.aliases.clear();
        self.open.clear();
        {
            let mut ledger = self.ledger.lock();
            ledger.connects(self.number);
            ledger.records[self.number].will = will;
            if ledger.is_replicated {
                // Another node may assign a different packet identifier to a QoS 1 message.
                self.withheld.clear();
            }
        }
        self.send_again().await
    }

    /// Builds a CONNECT, and returns it with the key of its will, if any.
    fn build_connect(&mut self) -> Result<(Option<MessageKey>, Connect)> {
        let is_v5 = self.plan.version == Version::V5;
        let mut connect = Connect::new(self.plan.version, self.client_id.parse()?);
        connect.clean_start = is_v5 && self.session.is_none();
        if is_v5 {
            connect.properties.session_expiry_s = Some(3600);
            connect.properties.receive_max = NonZeroU16::new(self.plan.receive_max);
            connect.properties.topic_alias_max = self.plan.topic_alias_max;
        }
        let mut ledger = self.ledger.lock();
        if !ledger.is_replicated {
            return Ok((None, connect));
        }
        let topic: Topic = format!("o/{}/will", self.number).parse()?;
        let qos = if self.random.below(2) == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let key = ledger.publishes(self.number, &topic, qos, 0);
        ledger.sent[key].is_will = true;
        let payload = payload(key, 0).into();
        let properties = Default::default();
        connect.will = Some(Will { qos, retain: false, delay_s: 0, topic, payload, properties });
        Ok((Some(key), connect))
    }

    /// Resends the packets in flight, in order ([MQTT-4.4.0-1]).
    async fn send_again(&mut self) -> Result<()> {
        let mut packets = Vec::new();
        for flight in &self.in_flight {
            if flight.is_received {
                packets.push(Packet::PubRel(Ack::new(flight.packet_id, ReasonCode::Success)));
            } else {
                self.ledger.lock().publishes_again(flight.key);
                packets.push(Packet::Publish(Publish { dup: true, ..flight.publish.clone() }));
            }
        }
        self.send(&packets).await
    }

    fn forget(&mut self) {
        self.in_flight.clear();
        self.awaiting_pubrel.clear();
        self.withheld.clear();
    }

    /// Records a message and builds its packet.
    fn publish(&mut self, draft: &PlannedMessage) -> Packet {
        let topic: Topic = format!("o/{}/{}", self.number, draft.topic).parse().expect("a topic");
        let (key, retain) = {
            let mut ledger = self.ledger.lock();
            let key = ledger.publishes(self.number, &topic, draft.qos, draft.size);
            let retain = draft.retain && ledger.is_replicated;
            ledger.sent[key].retain = retain;
            (key, retain)
        };
        let mut publish = Publish {
            dup: false,
            qos: draft.qos,
            retain,
            topic,
            packet_id: None,
            properties: PublishProperties::default(),
            payload: payload(key, draft.size).into(),
        };
        if draft.qos > QoS::AtMostOnce {
            let packet_id = self.free_id();
            publish.packet_id = Some(packet_id);
            self.in_flight.push(InFlightPublish {
                packet_id,
                publish: publish.clone(),
                key,
                is_received: false,
            });
        }
        Packet::Publish(publish)
    }

    /// Returns the lowest free identifier. Early reuse exposes a broker that remembers identifiers too long.
    fn free_id(&self) -> PacketId {
        let mut id = PacketId::FIRST;
        while self.in_flight.iter().any(|flight| flight.packet_id == id) {
            id = id.next();
        }
        id
    }

    pub(super) async fn send(&mut self, packets: &[Packet]) -> Result<()> {
        let response_timeout = self.response_timeout();
        let link = self.link.as_mut().context("not connected")?;
        let sent = timeout(response_timeout, link.send(packets)).await.context("the broker does not read")?;
        sent.with_context(|| format!("the broker disconnected {}", self.client_id))
    }

    /// Handles incoming packets for `time`.
    pub(super) async fn listen(&mut self, time: Duration) -> Result<()> {
        let deadline = Instant::now() + time;
        loop {
            let link = self.link.as_mut().context("not connected")?;
            let Ok(read) = timeout_at(deadline, link.read()).await else { return Ok(()) };
            let packet = read.with_context(|| format!("the broker disconnected {}", self.client_id))?;
            let packet = packet.with_context(|| format!("the broker disconnected {}", self.client_id))?;
            self.handle(packet).await?;
        }
    }

    /// Sends a request and waits for its response.
    async fn request(&mut self, packet: &Packet) -> Result<()> {
        let before = self.responses;
        self.send(std::slice::from_ref(packet)).await?;
        let deadline = Instant::now() + self.response_timeout();
        while self.responses == before {
            ensure!(Instant::now() < deadline, "no response to {packet:?}");
            self.listen(Duration::from_millis(2)).await?;
        }
        Ok(())
    }

    async fn toggle(&mut self, filter: usize) -> Result<()> {
        let packet_id = self.free_id();
        let (text, qos) = self.plan.filters[filter].clone();
        let filter: TopicFilter = text.parse()?;
        let lives = |span: &SubscriptionSpan| span.filter == filter && span.left.is_none();
        let user_properties = Default::default();
        let at = {
            let mut ledger = self.ledger.lock();
            let now = ledger.tick();
            let record = &mut ledger.records[self.number];
            let at = record.spans.iter().position(lives);
            match at {
                Some(at) => record.spans[at].left = Some(now),
                None => record.spans.push(SubscriptionSpan {
                    filter: filter.clone(),
                    qos,
                    epoch: record.epoch,
                    requested: now,
                    granted: None,
                    left: None,
                    gone: None,
                }),
            }
            at
        };
        if let Some(at) = at {
            let filters = vec![filter.clone()];
            self.request(&Packet::Unsubscribe(Unsubscribe { packet_id, user_properties, filters })).await?;
            let mut ledger = self.ledger.lock();
            let now = ledger.tick();
            // Include earlier subscriptions whose end was never confirmed because a node failed.
            for span in
                ledger.records[self.number].spans[..=at].iter_mut().filter(|span| span.filter == filter)
            {
                span.gone.get_or_insert(now);
            }
            return Ok(());
        }
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let subscriptions = vec![Subscription { filter, options }];
        let subscribe = Subscribe { packet_id, subscription_id: None, user_properties, subscriptions };
        self.request(&Packet::Subscribe(subscribe)).await?;
        let mut ledger = self.ledger.lock();
        let now = ledger.tick();
        ledger.records[self.number].spans.last_mut().context("no subscription")?.granted = Some(now);
        Ok(())
    }

    async fn leave(&mut self, leave: DisconnectKind) -> Result<()> {
        let last = match &leave {
            DisconnectKind::MidPacket(draft) | DisconnectKind::PublishAndDisconnect(draft) => {
                Some(self.publish(draft))
            }
            _ => None,
        };
        let mut link = self.link.take().context("not connected")?;
        match leave {
            DisconnectKind::Close | DisconnectKind::Reset | DisconnectKind::MidPacket(_) => {
                self.ledger.lock().leaves(self.number);
            }
            _ => self.ledger.lock().sends_disconnect(self.number),
        }
        let mut disconnect = Disconnect::new(ReasonCode::Success);
        match leave {
            DisconnectKind::Close => link.close().await,
            DisconnectKind::Reset => link.reset(),
            DisconnectKind::MidPacket(_) => {
                link.send_half(&last.context("the step has no message")?).await?;
                link.close().await;
            }
            DisconnectKind::Disconnect | DisconnectKind::PublishAndDisconnect(_) => {
                let packets: Vec<Packet> = last.into_iter().chain([Packet::Disconnect(disconnect)]).collect();
                link.send(&packets).await?;
                link.close().await;
            }
            DisconnectKind::EndSession => {
                self.ledger.lock().session_ends(self.number);
                self.session = None;
                disconnect.session_expiry_s = Some(0);
                link.send(&[Packet::Disconnect(disconnect)]).await?;
                link.close().await;
                self.forget();
            }
        }
        Ok(())
    }

    /// Takes over the client's own session. The old connection must close with the correct reason, and any
    /// messages on it are ignored.
    async fn take_over(&mut self) -> Result<()> {
        let mut before = self.link.take().context("not connected")?;
        self.ledger.lock().leaves(self.number);
        self.ensure_connected().await?;
        let mut last = None;
        let ended = timeout(self.response_timeout(), async {
            while let Ok(Some(packet)) = before.read().await {
                last = Some(packet);
            }
        });
        ended.await.context("the old connection stayed open after the takeover")?;
        // DISCONNECT is optional, because it cannot follow a partially written packet.
        if let Some(Packet::Disconnect(said)) = &last
            && said.reason != ReasonCode::SessionTakenOver
            && !self.is_excused()
        {
            self.ledger.lock().fault(self.number, format_args!("wrong reason for a takeover: {said:?}"));
        }
        Ok(())
    }

    /// Ends the session, for the next round.
    pub(super) async fn end(mut self) -> Result<()> {
        if let Some(link) = self.link.take() {
            link.close().await;
        }
        let connect = Connect::new(self.plan.version, self.client_id.parse()?);
        let mut link = PacketConnection::open(&self.routes[0], self.plan.version).await?;
        link.send(&[Packet::Connect(Box::new(connect))]).await?;
        let answer = timeout(RESPONSE_TIMEOUT, link.read()).await.context("no CONNACK")??;
        ensure!(matches!(answer, Some(Packet::ConnAck(_))), "CONNACK expected, not {answer:?}");
        link.send(&[Packet::Disconnect(Disconnect::new(ReasonCode::Success))]).await?;
        link.close().await;
        Ok(())
    }
}
