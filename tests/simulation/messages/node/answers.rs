//! Handles the leader's messages and the replicas' responses to reads.

use revoq_message_log::query::{Page, Resumed, Waiting};
use revoq_message_log::{Command, Cursor, Down, Exchange, Heard, Outcome, Position, Up};

use super::window::{Flying, Step};
use super::{Node, Window};
use crate::clock::MILLISECOND;
use crate::messages::fact::Fact;
use crate::messages::fault::Fault;
use crate::messages::letter::{TOPICS, number};
use crate::messages::packet::{Connect, Found, Packet, Reading, Wanted, What};
use crate::messages::people;
use crate::messages::stage::Stage;

/// A command that awaits its response, with the context needed to handle the response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ask {
    Claim { link: u64, client: usize, connect: Connect },
    Publish { link: u64, packet_id: u16, letter: u64, level: u8 },
    Subscribe { link: u64, packet_id: u16, topic: u8 },
    Unsubscribe { link: u64, packet_id: u16, topic: u8 },
    Forget { link: u64, packet_id: u16 },
    Sent { link: u64, packet_id: u16 },
    Received { link: u64, packet_id: u16 },
    Progress(u64),
    Nothing,
}

impl Node {
    pub(super) fn take(&mut self, stage: &mut Stage, item: &Down<'_>) {
        match item {
            Down::Answer { number, position, outcome } => self.answered(stage, *number, *position, *outcome),
            Down::Gap(from) => self.line.resend(*from),
            Down::Message { position, filters, message, .. } => {
                self.seen = self.seen.max(*position);
                self.offer(stage, *position, filters, message);
            }
            Down::From(until) => self.fed(stage, *until),
            Down::Interest { tenant, filter, is_wanted, .. } => self.table.change(tenant, filter, *is_wanted),
            Down::Announced(index) => {
                self.table.complete();
                self.line.say(&Up::Known(*index));
            }
            Down::TakenOver(claim) => {
                let is_it = |link: &super::Link| link.session.is_some_and(|(_, own)| own == *claim);
                let taken = self.links.iter().find(|(_, link)| is_it(link)).map(|(link, _)| *link);
                taken.into_iter().for_each(|link| self.cut(stage, link));
            }
            Down::Missed(until) => {
                self.seen = self.seen.max(*until);
                let links: Vec<u64> = self.links.keys().copied().collect();
                for link in links {
                    if let Some(known) = self.links.get_mut(&link) {
                        known.window.cursor.miss(*until);
                    }
                    self.read(stage, link);
                }
            }
            // There are no shared subscriptions here, and the node checks for takeovers itself on each new
            // stream.
            Down::Will { .. } | Down::Members { .. } | Down::Held(_) | Down::HeldAll(_) => {}
            Down::Grant { sequence, lease_ms, .. } => {
                if let Some(sent) = self.renewals.remove(sequence) {
                    self.freshness.grant(sent, *lease_ms);
                }
            }
        }
    }

    fn answered(&mut self, stage: &mut Stage, number: u64, position: Position, outcome: Outcome) {
        if self.line.answered(number) == Heard::Again {
            return;
        }
        let Some(ask) = self.asks.remove(&number) else { return };
        match (ask, outcome) {
            (Ask::Claim { link, client, connect }, outcome) => {
                self.claimed(stage, link, (client, connect), outcome);
            }
            (
                Ask::Publish { link, .. }
                | Ask::Subscribe { link, .. }
                | Ask::Unsubscribe { link, .. }
                | Ask::Forget { link, .. }
                | Ask::Sent { link, .. }
                | Ask::Received { link, .. }
                | Ask::Progress(link),
                Outcome::TakenOver,
            ) => {
                if self.links.contains_key(&link) {
                    self.cut(stage, link);
                }
            }
            (Ask::Publish { link, packet_id, level, .. }, Outcome::Published(_)) => {
                let answer = if level == 2 { Packet::Pubrec(packet_id) } else { Packet::Puback(packet_id) };
                Node::tell(stage, link, answer);
            }
            (Ask::Subscribe { link, packet_id, topic }, Outcome::Subscribed { filter, .. }) => {
                self.subscribed(stage, link, (packet_id, topic), position, filter);
            }
            (Ask::Unsubscribe { link, packet_id, topic }, _) => {
                if let Some(known) = self.links.get_mut(&link) {
                    known.window.subscriptions.remove(&topic);
                    Node::tell(stage, link, Packet::Unsuback(packet_id));
                }
            }
            (Ask::Forget { link, packet_id }, _) => Node::tell(stage, link, Packet::Pubcomp(packet_id)),
            (Ask::Sent { link, packet_id }, _) => self.bound(stage, link, packet_id),
            (Ask::Received { link, packet_id }, _) => self.noted(stage, link, packet_id),
            (Ask::Progress(_) | Ask::Nothing, _) => {}
            (ask, outcome) => unreachable!("unexpected outcome for {ask:?}: {outcome:?}"),
        }
    }

    fn claimed(
        &mut self,
        stage: &mut Stage,
        link: u64,
        (client, connect): (usize, Connect),
        outcome: Outcome,
    ) {
        let known = self.links.get_mut(&link);
        match (known, outcome) {
            (Some(known), Outcome::Claimed { session, claim, is_present }) => {
                (known.session, known.is_present) = (Some((session, claim)), is_present);
                known.window = Window::new(claim);
                if is_present && connect.expiry_s > 0 {
                    return self.resume(stage, link);
                }
                self.accept(stage, link, client);
            }
            (Some(_), Outcome::JudgeAgain) => {
                self.revision = stage.credentials.revision();
                if stage.credentials.is_good(people::fingerprint(client, connect.credential), self.revision) {
                    return self.claim(stage, link, client, &connect);
                }
                self.refuse(stage, link);
            }
            (Some(_), _) => self.refuse(stage, link),
            // The client has disconnected meanwhile. It must not find a session that it never knew about when
            // it reconnects.
            (None, Outcome::Claimed { claim, is_present, .. }) => {
                let expiry_s = if is_present { connect.expiry_s } else { 0 };
                self.detach(client, &Connect { expiry_s, ..connect }, claim, true);
            }
            (None, _) => {}
        }
    }

    fn refuse(&mut self, stage: &mut Stage, link: u64) {
        Node::tell(stage, link, Packet::Refused);
        self.cut(stage, link);
    }

    fn accept(&mut self, stage: &mut Stage, link: u64, client: usize) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.is_up = true;
        let is_present = known.is_present;
        let Some((session, claim)) = known.session else { return };
        stage.tell(Fact::Connected { link, client, session, claim });
        Node::tell(stage, link, Packet::Connack { is_present, session });
    }

    /// Requests the state needed to resume the session.
    fn resume(&mut self, stage: &mut Stage, link: u64) {
        self.ask(stage, link, Position::START, Wanted::Resumed);
    }

    /// Sends a read request. The replica must have applied the connection's claim, because earlier state
    /// belongs to another connection.
    fn ask(&self, stage: &mut Stage, link: u64, least: Position, wanted: Wanted) {
        let Some(known) = self.links.get(&link) else { return };
        let Some((session, claim)) = known.session else { return };
        let (node, life, client, least) = (self.seat, self.life, known.client, claim.max(least));
        stage.read(Reading { node, life, link, client, session, least, wanted });
    }

    pub(in super::super) fn found(&mut self, stage: &mut Stage, reading: &Reading, found: Found) {
        let link = reading.link;
        let Some(known) = self.links.get_mut(&link) else { return };
        match found {
            Found::Nothing => {
                let again = *reading;
                stage.after(5 * MILLISECOND, What::Read(again));
            }
            Found::Holder(claim) => {
                if known.session.map(|(_, own)| own) != claim {
                    self.cut(stage, link);
                }
            }
            Found::Resumed(resumed) => self.resumed(stage, link, resumed),
            Found::Page(page) => {
                known.window.is_reading = false;
                self.hand_over(stage, link, page);
                self.read(stage, link);
            }
        }
    }

    fn resumed(&mut self, stage: &mut Stage, link: u64, resumed: Resumed) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let client = known.client;
        let mut window = Window::new(Position::START);
        window.cursor = Cursor::reading(Position::START);
        for subscription in resumed.subscriptions {
            let topic = TOPICS.iter().position(|topic| *topic == subscription.filter).expect("a topic");
            window.subscriptions.insert(u8::try_from(topic).expect("the value is small"), subscription.number);
        }
        let (done, open): (Vec<Exchange>, Vec<Exchange>) =
            resumed.exchanges.into_iter().partition(|exchange| exchange.message.is_none());
        window.exchanges = open;
        window.is_fed = false;
        let queues = window.queues().collect();
        known.window = window;
        self.line.say(&Up::Want(queues));
        self.wanting.push_back(vec![link]);
        self.accept(stage, link, client);
        for exchange in done {
            self.release(stage, link, exchange.packet_id, Position::START);
        }
        self.read(stage, link);
    }

    /// Handles the leader's confirmation that it pushes the requested queues' messages after `until`.
    fn fed(&mut self, stage: &mut Stage, until: Position) {
        self.seen = self.seen.max(until);
        if std::mem::take(&mut self.is_new_stream) && !stage.has(Fault::TakeoversMissed) {
            // The node was not notified of takeovers while it had no stream.
            self.links.keys().for_each(|link| self.ask(stage, *link, until, Wanted::Holder));
        }
        for link in self.wanting.pop_front().unwrap_or_default() {
            if let Some(known) = self.links.get_mut(&link) {
                known.window.is_fed = true;
                known.window.cursor.miss(until);
            }
            self.read(stage, link);
        }
    }

    fn subscribed(
        &mut self,
        stage: &mut Stage,
        link: u64,
        (packet_id, topic): (u16, u8),
        position: Position,
        queue: Option<Position>,
    ) {
        let seen = self.seen.max(position);
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.subscribing.retain(|other| *other != topic);
        known.window.subscriptions.insert(topic, queue);
        if !stage.has(Fault::SubscribedWithoutReading) {
            known.window.cursor.miss(seen);
        }
        if let Some((session, claim)) = known.session {
            stage.tell(Fact::Subscribed { session, claim, client: known.client, topic });
        }
        Node::tell(stage, link, Packet::Suback(packet_id));
        self.read(stage, link);
    }

    /// Offers a pushed message to every session that subscribes to one of `queues`.
    fn offer(&mut self, stage: &mut Stage, position: Position, queues: &[Position], message: &[u8]) {
        let receive_max = stage.plan.receive_max;
        let mut taken = Vec::new();
        for (link, known) in self.links.iter_mut().filter(|(_, known)| known.is_up) {
            let window = &mut known.window;
            if !window.queues().any(|queue| queues.contains(&queue)) {
                continue;
            }
            let follows =
                (window.is_fed && window.subscribing.is_empty()) || stage.has(Fault::FollowedTooSoon);
            if window.cursor.take(position, follows && window.room(receive_max) > 0) {
                window.handed = position;
                taken.push(*link);
            }
        }
        taken.into_iter().for_each(|link| self.deliver(stage, link, position, message));
    }

    /// Requests the next page of messages, if one is needed and the send window has room.
    pub(super) fn read(&mut self, stage: &mut Stage, link: u64) {
        let receive_max = stage.plan.receive_max;
        let Some(known) = self.links.get_mut(&link).filter(|known| known.is_up) else { return };
        let room = known.window.room(receive_max);
        if room == 0 || known.window.is_reading || known.connect.expiry_s == 0 {
            return;
        }
        let Some(after) = known.window.cursor.next_page() else { return };
        known.window.is_reading = true;
        self.ask(stage, link, Position::START, Wanted::Page(after, room));
    }

    fn hand_over(&mut self, stage: &mut Stage, link: u64, page: Page) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.cursor.advance(page.until);
        known.window.handed = known.window.handed.max(page.until);
        let mut messages = page.messages;
        if stage.has(Fault::PageBackwards) {
            messages.reverse();
        }
        for Waiting { position, message, .. } in messages {
            self.deliver(stage, link, position, &message);
        }
        // A message that is no longer queued has expired or was received, so finish its exchange.
        let Some(known) = self.links.get_mut(&link) else { return };
        let is_gone = |exchange: &Exchange| exchange.message.is_some_and(|message| message <= page.until);
        let gone: Vec<Exchange> =
            known.window.exchanges.extract_if(.., |exchange| is_gone(exchange)).collect();
        for exchange in gone {
            self.release(stage, link, exchange.packet_id, exchange.message.unwrap_or_default());
        }
    }

    /// Sends a message to a client. A QoS 2 message is sent only after its packet ID is committed.
    fn deliver(&mut self, stage: &mut Stage, link: u64, position: Position, message: &[u8]) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link) else { return };
        let letter = number(message);
        let of = stage.letter(letter);
        let is_exact = of.qos.min(1 + of.topic % 2) == 2;
        let window = &mut known.window;
        let before = window.exchanges.iter().position(|exchange| exchange.message == Some(position));
        let before = before.map(|at| window.exchanges.remove(at).packet_id);
        let packet_id = before.unwrap_or_else(|| window.identifier());
        let is_bound = !is_exact || before.is_some();
        let step = if is_bound { Step::Sent } else { Step::Binding };
        window.flying.insert(packet_id, Flying { position, letter, step });
        if is_bound {
            return Node::tell(
                stage,
                link,
                Packet::Publish { packet_id, letter, qos: 1 + u8::from(is_exact) },
            );
        }
        let exchanges = vec![Exchange { packet_id, message: Some(position), is_at_least_once: false }];
        self.command(&Command::Sent { session, exchanges }, Ask::Sent { link, packet_id });
        if stage.has(Fault::SentBeforeBound) {
            self.bound(stage, link, packet_id);
        }
    }

    /// Sends a QoS 2 PUBLISH whose packet ID has been committed.
    fn bound(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(flying) = known.window.flying.get_mut(&packet_id) else { return };
        if flying.step == Step::Binding {
            flying.step = Step::Sent;
            Node::tell(stage, link, Packet::Publish { packet_id, letter: flying.letter, qos: 2 });
        }
    }

    /// Sends PUBREL once the client's PUBREC has been committed.
    fn noted(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(known) = self.links.get(&link) else { return };
        let Some(flying) = known.window.flying.get(&packet_id) else { return };
        if flying.step == Step::Noting {
            let position = flying.position;
            self.release(stage, link, packet_id, position);
        }
    }

    fn release(&mut self, stage: &mut Stage, link: u64, packet_id: u16, position: Position) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.flying.insert(packet_id, Flying { position, letter: 0, step: Step::Released });
        Node::tell(stage, link, Packet::Pubrel(packet_id));
    }

    /// Reports a session's delivery progress to the log.
    pub(super) fn report(&mut self, link: u64) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link).filter(|known| known.is_up) else { return };
        let window = &mut known.window;
        let floor = window.done_until();
        if floor == window.floor && window.finished.is_empty() && window.completed.is_empty() {
            return;
        }
        window.floor = floor;
        let (finished, completed) =
            (std::mem::take(&mut window.finished), std::mem::take(&mut window.completed));
        self.command(&Command::Progress { session, floor, finished, completed }, Ask::Progress(link));
    }
}
