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

use super::book::{Book, Key, Span, payload};
use super::faults::Node;
use super::plan::{Draft, Draw, Leave, Part, Step};
use crate::link::{Link, Route};

/// Time limit for the broker to respond, even under heavy load.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
/// The response timeout of a client that can fail over to another node.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a client keeps retrying.
const PERSISTS_FOR: Duration = Duration::from_secs(60);
/// The delay between attempts to reach a failing node.
const PAUSE: Duration = Duration::from_millis(50);
/// The limit on PUBLISH packets in flight, well below the broker's Receive Maximum.
const FLIGHTS_MAX: usize = 200;

/// An outgoing PUBLISH whose exchange is incomplete.
pub(super) struct Flight {
    pub(super) packet_id: PacketId,
    pub(super) publish: Publish,
    pub(super) key: Key,
    /// Whether PUBREC has arrived.
    pub(super) is_received: bool,
}

pub(super) struct Client {
    pub(super) number: usize,
    pub(super) part: Part,
    pub(super) book: Arc<Mutex<Book>>,
    pub(super) routes: Vec<Route>,
    pub(super) client_id: String,
    draw: Draw,
    /// The node's `deaths` count when the session was last connected, or `None` without a session.
    session: Option<u32>,
    /// In the order sent.
    pub(super) flights: Vec<Flight>,
    /// Received QoS 2 messages that await PUBREL, each with the index of its receipt, if any.
    pub(super) taken: BTreeMap<PacketId, (Key, Option<usize>)>,
    /// Received QoS 1 messages that have not been acknowledged.
    pub(super) withheld: BTreeMap<PacketId, Key>,
    link: Option<Link>,
    // Per-connection state:
    /// The node's state when the connection was opened.
    found: Node,
    pub(super) aliases: BTreeMap<u16, Topic>,
    /// The incoming PUBLISH packets that count against the client's Receive Maximum.
    pub(super) open: BTreeSet<PacketId>,
    /// The number of responses to SUBSCRIBE, UNSUBSCRIBE and PINGREQ.
    pub(super) answers: usize,
    pub(super) acknowledges: bool,
}

impl Client {
    pub(super) fn new(
        number: usize,
        part: Part,
        book: Arc<Mutex<Book>>,
        routes: Vec<Route>,
        client_id: String,
    ) -> Client {
        let draw = Draw::new(part.seed, number);
        Client {
            number,
            part,
            book,
            routes,
            client_id,
            draw,
            session: None,
            flights: Vec::new(),
            taken: BTreeMap::new(),
            withheld: BTreeMap::new(),
            link: None,
            found: Node::default(),
            aliases: BTreeMap::new(),
            open: BTreeSet::new(),
            answers: 0,
            acknowledges: true,
        }
    }

    /// Runs steps until `should_continue`, which is called after each step, returns `false`.
    pub(super) async fn play(&mut self, mut goes_on: impl FnMut(usize) -> bool) -> Result<()> {
        for taken in 1.. {
            let step = self.part.steps.draw();
            let context = format!("client {}: {step:?}", self.client_id);
            if let Err(error) = self.play_step(step).await {
                self.excuse(error).await.context(context)?;
            }
            if !goes_on(taken) {
                break;
            }
        }
        Ok(())
    }

    async fn play_step(&mut self, step: Step) -> Result<()> {
        if self.link.is_none() {
            let pause = self.draw.ms(0, 80);
            sleep(pause).await;
        }
        self.enter().await?;
        self.take(step).await
    }

    /// Connects if necessary, and subscribes if the session is new.
    pub(super) async fn enter(&mut self) -> Result<()> {
        let node = self.node();
        if node != self.found && !node.fails() {
            self.drop_link();
        }
        if self.link.is_none() {
            self.connect().await?;
            for filter in 0..self.part.filters.len() {
                if !self.has_asked_for(filter)? {
                    self.toggle(filter).await?;
                }
            }
        }
        Ok(())
    }

    /// Like `ensure_connected`, but retries after tolerated errors.
    pub(super) async fn arrive(&mut self) -> Result<()> {
        let deadline = Instant::now() + PERSISTS_FOR;
        while let Err(error) = self.enter().await {
            self.excuse_until(deadline, error).await?;
        }
        Ok(())
    }

    /// Whether the client has ever subscribed to the filter in this session.
    fn has_asked_for(&self, filter: usize) -> Result<bool> {
        let filter: TopicFilter = self.part.filters[filter].0.parse()?;
        let book = self.book.lock();
        let record = &book.records[self.number];
        Ok(record.spans.iter().any(|span| span.epoch == record.epoch && span.filter == filter))
    }

    fn node(&self) -> Node {
        let book = self.book.lock();
        book.nodes[book.records[self.number].node]
    }

    /// Whether closed and refused connections are tolerated.
    ///
    /// They are if the node is failing or has failed since the connection was opened. With replicated
    /// sessions they always are, because leases can expire on a busy machine without an injected fault.
    fn is_excused(&self) -> bool {
        let node = self.node();
        node.fails() || node != self.found || self.book.lock().is_replicated
    }

    /// The response timeout.
    fn patience(&self) -> Duration {
        if self.book.lock().is_replicated { PATIENCE } else { ANSWERS_WITHIN }
    }

    async fn excuse_until(&mut self, deadline: Instant, error: anyhow::Error) -> Result<()> {
        if Instant::now() > deadline {
            return Err(error.context(format!("{} gave up after {PERSISTS_FOR:?}", self.client_id)));
        }
        self.excuse(error).await
    }

    async fn excuse(&mut self, error: anyhow::Error) -> Result<()> {
        if !self.is_excused() {
            return Err(error);
        }
        self.drop_link();
        sleep(PAUSE).await;
        Ok(())
    }

    fn drop_link(&mut self) {
        if self.link.take().is_some() {
            self.book.lock().leaves(self.number);
        }
    }

    /// Completes all outgoing exchanges. Afterwards, everything sent earlier has arrived or never will.
    pub(super) async fn finish(&mut self) -> Result<()> {
        let deadline = Instant::now() + PERSISTS_FOR;
        while let Err(error) = self.try_finish().await {
            self.excuse_until(deadline, error).await?;
        }
        Ok(())
    }

    /// Handles incoming packets for `time`, reconnecting first if necessary. Ignores tolerated errors.
    pub(super) async fn attend(&mut self, time: Duration) -> Result<()> {
        self.arrive().await?;
        match self.listen(time).await {
            Ok(()) => Ok(()),
            Err(error) => self.excuse(error).await,
        }
    }

    async fn try_finish(&mut self) -> Result<()> {
        self.enter().await?;
        let deadline = Instant::now() + ANSWERS_WITHIN;
        while !self.flights.is_empty() {
            ensure!(
                Instant::now() < deadline,
                "{} exchanges of {} did not complete",
                self.flights.len(),
                self.client_id
            );
            self.listen(Duration::from_millis(20)).await?;
        }
        self.answered(&Packet::PingReq).await
    }

    async fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Publish(drafts) => {
                if self.flights.len() + drafts.len() > FLIGHTS_MAX {
                    return self.listen(Duration::from_millis(100)).await;
                }
                let packets: Vec<Packet> = drafts.iter().map(|draft| self.publish(draft)).collect();
                self.send(&packets).await?;
                self.listen(Duration::from_millis(5)).await
            }
            Step::Listen(time) => self.listen(time).await,
            Step::Stall(time) => {
                sleep(time).await;
                Ok(())
            }
            Step::Withhold(time) => {
                self.acknowledges = false;
                let result = self.listen(time).await;
                self.acknowledges = true;
                result?;
                self.leave(Leave::Reset).await
            }
            Step::Toggle(filter) => self.toggle(filter).await,
            Step::Leave(leave) => self.leave(leave).await,
            Step::TakeOver => self.take_over().await,
        }
    }

    async fn connect(&mut self) -> Result<()> {
        self.found = self.node();
        let route = usize::try_from(self.draw.below(self.routes.len() as u64))?;
        let (will, connect) = self.introduce()?;
        let attempt = async {
            let mut link = Link::open(&self.routes[route], self.part.version).await?;
            link.send(&[Packet::Connect(Box::new(connect))]).await?;
            let answer = link.read().await?;
            anyhow::Ok((link, answer))
        };
        let (link, answer) = timeout(self.patience(), attempt).await.context("no CONNACK")??;
        let Some(Packet::ConnAck(ack)) = answer else { bail!("CONNACK expected, not {answer:?}") };
        ensure!(ack.reason == ReasonCode::Success, "refused: {:?}", ack.reason);
        // A killed node loses its sessions.
        let has_session = self.session == Some(self.found.deaths);
        if ack.session_present != has_session {
            let what = if has_session { "the session is lost" } else { "unexpected Session Present" };
            self.book.lock().fault(self.number, what);
        }
        if !ack.session_present {
            self.forget();
            self.book.lock().session_begins(self.number);
        }
        self.session = Some(self.found.deaths);
        self.link = Some(link);
        self.aliases.clear();
        self.open.clear();
        {
            let mut book = self.book.lock();
            book.connects(self.number);
            book.records[self.number].will = will;
            if book.is_replicated {
                // Another node may assign a different packet identifier to a QoS 1 message.
                self.withheld.clear();
            }
        }
        self.send_again().await
    }

    /// Builds a CONNECT, and returns it with the key of its will, if any.
    fn introduce(&mut self) -> Result<(Option<Key>, Connect)> {
        let is_v5 = self.part.version == Version::V5;
        let mut connect = Connect::new(self.part.version, self.client_id.parse()?);
        connect.clean_start = is_v5 && self.session.is_none();
        if is_v5 {
            connect.properties.session_expiry_s = Some(3600);
            connect.properties.receive_max = NonZeroU16::new(self.part.receive_max);
            connect.properties.topic_alias_max = self.part.topic_alias_max;
        }
        let mut book = self.book.lock();
        if !book.is_replicated {
            return Ok((None, connect));
        }
        let topic: Topic = format!("o/{}/will", self.number).parse()?;
        let qos = if self.draw.below(2) == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let key = book.publishes(self.number, &topic, qos, 0);
        book.sent[key].is_will = true;
        let (payload, properties) = (payload(key, 0).into(), Default::default());
        connect.will = Some(Will { qos, retain: false, delay_s: 0, topic, payload, properties });
        Ok((Some(key), connect))
    }

    /// Resends the packets in flight, in order ([MQTT-4.4.0-1]).
    async fn send_again(&mut self) -> Result<()> {
        let mut packets = Vec::new();
        for flight in &self.flights {
            if flight.is_received {
                packets.push(Packet::PubRel(Ack::new(flight.packet_id, ReasonCode::Success)));
            } else {
                self.book.lock().publishes_again(flight.key);
                packets.push(Packet::Publish(Publish { dup: true, ..flight.publish.clone() }));
            }
        }
        self.send(&packets).await
    }

    fn forget(&mut self) {
        self.flights.clear();
        self.taken.clear();
        self.withheld.clear();
    }

    /// Records a message and builds its packet.
    fn publish(&mut self, draft: &Draft) -> Packet {
        let topic: Topic = format!("o/{}/{}", self.number, draft.topic).parse().expect("a topic");
        let (key, retain) = {
            let mut book = self.book.lock();
            let key = book.publishes(self.number, &topic, draft.qos, draft.size);
            let retain = draft.retain && book.is_replicated;
            book.sent[key].retain = retain;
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
            self.flights.push(Flight { packet_id, publish: publish.clone(), key, is_received: false });
        }
        Packet::Publish(publish)
    }

    /// Returns the lowest free identifier. Early reuse exposes a broker that remembers identifiers too long.
    fn free_id(&self) -> PacketId {
        let mut id = PacketId::FIRST;
        while self.flights.iter().any(|flight| flight.packet_id == id) {
            id = id.next();
        }
        id
    }

    pub(super) async fn send(&mut self, packets: &[Packet]) -> Result<()> {
        let patience = self.patience();
        let link = self.link.as_mut().context("not connected")?;
        let sent = timeout(patience, link.send(packets)).await.context("the broker does not read")?;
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
    async fn answered(&mut self, packet: &Packet) -> Result<()> {
        let before = self.answers;
        self.send(std::slice::from_ref(packet)).await?;
        let deadline = Instant::now() + self.patience();
        while self.answers == before {
            ensure!(Instant::now() < deadline, "no response to {packet:?}");
            self.listen(Duration::from_millis(2)).await?;
        }
        Ok(())
    }

    async fn toggle(&mut self, filter: usize) -> Result<()> {
        let packet_id = self.free_id();
        let (text, qos) = self.part.filters[filter].clone();
        let filter: TopicFilter = text.parse()?;
        let lives = |span: &Span| span.filter == filter && span.left.is_none();
        let user_properties = Default::default();
        let at = {
            let mut book = self.book.lock();
            let now = book.tick();
            let record = &mut book.records[self.number];
            let at = record.spans.iter().position(lives);
            match at {
                Some(at) => record.spans[at].left = Some(now),
                None => record.spans.push(Span {
                    filter: filter.clone(),
                    qos,
                    epoch: record.epoch,
                    asked: now,
                    granted: None,
                    left: None,
                    gone: None,
                }),
            }
            at
        };
        if let Some(at) = at {
            let filters = vec![filter.clone()];
            self.answered(&Packet::Unsubscribe(Unsubscribe { packet_id, user_properties, filters })).await?;
            let mut book = self.book.lock();
            let now = book.tick();
            // Include earlier subscriptions whose end was never confirmed because a node failed.
            for span in book.records[self.number].spans[..=at].iter_mut().filter(|span| span.filter == filter)
            {
                span.gone.get_or_insert(now);
            }
            return Ok(());
        }
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let subscriptions = vec![Subscription { filter, options }];
        let subscribe = Subscribe { packet_id, subscription_id: None, user_properties, subscriptions };
        self.answered(&Packet::Subscribe(subscribe)).await?;
        let mut book = self.book.lock();
        let now = book.tick();
        book.records[self.number].spans.last_mut().context("no subscription")?.granted = Some(now);
        Ok(())
    }

    async fn leave(&mut self, leave: Leave) -> Result<()> {
        let last = match &leave {
            Leave::MidPacket(draft) | Leave::PublishAndDisconnect(draft) => Some(self.publish(draft)),
            _ => None,
        };
        let mut link = self.link.take().context("not connected")?;
        match leave {
            Leave::Close | Leave::Reset | Leave::MidPacket(_) => self.book.lock().leaves(self.number),
            _ => self.book.lock().says_goodbye(self.number),
        }
        let mut disconnect = Disconnect::new(ReasonCode::Success);
        match leave {
            Leave::Close => link.close().await,
            Leave::Reset => link.reset(),
            Leave::MidPacket(_) => {
                link.send_half(&last.context("the step has no message")?).await?;
                link.close().await;
            }
            Leave::Disconnect | Leave::PublishAndDisconnect(_) => {
                let packets: Vec<Packet> = last.into_iter().chain([Packet::Disconnect(disconnect)]).collect();
                link.send(&packets).await?;
                link.close().await;
            }
            Leave::EndSession => {
                self.book.lock().session_ends(self.number);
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
        self.book.lock().leaves(self.number);
        self.enter().await?;
        let mut last = None;
        let ended = timeout(self.patience(), async {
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
            self.book.lock().fault(self.number, format_args!("wrong reason for a takeover: {said:?}"));
        }
        Ok(())
    }

    /// Ends the session, for the next round.
    pub(super) async fn end(mut self) -> Result<()> {
        if let Some(link) = self.link.take() {
            link.close().await;
        }
        let connect = Connect::new(self.part.version, self.client_id.parse()?);
        let mut link = Link::open(&self.routes[0], self.part.version).await?;
        link.send(&[Packet::Connect(Box::new(connect))]).await?;
        let answer = timeout(ANSWERS_WITHIN, link.read()).await.context("no CONNACK")??;
        ensure!(matches!(answer, Some(Packet::ConnAck(_))), "CONNACK expected, not {answer:?}");
        link.send(&[Packet::Disconnect(Disconnect::new(ReasonCode::Success))]).await?;
        link.close().await;
        Ok(())
    }
}
