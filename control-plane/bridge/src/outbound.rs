//! Sends the existing retained messages of each new rule to the peer, and then the queue.

use std::collections::VecDeque;
use std::fmt;

use revoq_credentials::bridge::{BridgeOptions, OfflineQueue};
use revoq_message::{ExpiryState, MonotonicMillis};
use revoq_message_log::Position;
use revoq_message_log::bridge::LossCause;
use revoq_message_log::query::MessageLimits;
use revoq_message_log::query::webhooks::{self as log, WebhookMessage};
use revoq_message_log::set_aside::RefusalSource;
use revoq_mqtt::{Ack, QoS, Topic, TopicFilter};

use crate::connection::{Connection, Side};
use crate::echoes::Echoes;
use crate::mapping::Mapping;
use crate::pacer::Pacer;
use crate::page::{Page, PageRequest};
use crate::progress::ProgressTracker;
use crate::refusals::MessageSummary;
use crate::window::{Mapped, OnDenial, Outcome, Window};

/// Pages are read ahead until the window holds this many messages or bytes.
const WINDOW_MAX: MessageLimits = MessageLimits { messages_max: 2048, bytes_max: 2 * 1024 * 1024 };
const UNRETAINED: &str = "the peer does not support RETAIN, so retained messages are sent without it";

/// The point from which to continue once a message is finished.
enum Cursor {
    Queue {
        received: u64,
        position: Position,
    },
    /// Without a topic, the route has no more retained messages.
    Retained {
        route: u64,
        after: Option<Topic>,
    },
    /// A queued message that is sent out of turn: see [`crate::refusals`].
    Probe(Position),
}

pub(crate) struct Origin {
    cursor: Cursor,
    summary: MessageSummary,
}

impl Origin {
    /// The position by which the search for refused messages knows this one.
    fn position(&self, progress: &ProgressTracker) -> Position {
        match self.cursor {
            Cursor::Queue { position, .. } | Cursor::Probe(position) => position,
            Cursor::Retained { .. } => progress.queue.until,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cursor {
            Cursor::Queue { received, position } => {
                write!(f, "message {}", log::message_id(received, position))
            }
            Cursor::Retained { .. } => f.write_str("the stored retained message"),
            Cursor::Probe(_) => f.write_str("a message that follows a refused one"),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Read {
    None,
    Running,
    /// The cursor has moved back since the request.
    Outdated,
}

/// The phase before a new subscription, which would otherwise return retained values that the backlog replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    /// Reading the messages that were published before this time.
    Until(u64),
    /// Waiting for their acknowledgements.
    Draining,
    Done,
}

pub(crate) struct Outbound {
    options: BridgeOptions,
    /// The messages up to this position are subject to [`BridgeOptions::offline_queue`].
    offline_until: Position,
    catch_up: CatchUp,
    pub(crate) echoes: Option<Echoes>,
    /// The number of routes at the front of `unread` that are read only for `echoes`.
    unsent_routes: usize,
    mapping: Mapping,
    pub(crate) window: Window<Origin>,
    pub(crate) pacer: Pacer,
    /// The routes whose retained messages have yet to be read, and the topic after which each continues.
    unread: VecDeque<(u64, TopicFilter, Option<Topic>)>,
    after: Position,
    /// Whether the window holds probes.
    is_probing: bool,
    read: Read,
    has_more: bool,
    /// As in the last page.
    lost: u64,
    /// Whether this connection has delivered a queued message, or has found none to deliver.
    pub(crate) is_working: bool,
}

impl Outbound {
    pub(crate) fn new(mapping: Mapping, options: &BridgeOptions, connected_at: Position) -> Outbound {
        Outbound {
            options: options.clone(),
            offline_until: if options.offline_queue == OfflineQueue::All {
                Position::START
            } else {
                connected_at
            },
            mapping,
            window: Window::new(),
            pacer: Pacer::new(options.rate),
            unread: VecDeque::new(),
            after: Position::START,
            is_probing: false,
            read: Read::None,
            has_more: true,
            catch_up: CatchUp::Done,
            echoes: None,
            unsent_routes: 0,
            lost: 0,
            is_working: false,
        }
    }

    /// Forgets the window, and continues after the last finished message or probe.
    pub(crate) fn seek(&mut self, progress: &mut ProgressTracker) {
        let routes = || self.mapping.routes.iter().filter(|route| !route.is_removed);
        let copied = &mut progress.bridge.copied;
        copied.retain(|id, _| routes().any(|route| route.id == *id));
        let unread = routes().filter_map(|route| {
            let after = match copied.get(&route.id) {
                Some(after) => after.as_ref()?.parse().ok(),
                None => None,
            };
            Some((route.id, route.filter.clone(), after))
        });
        let probes_after = progress.search.probes_after();
        self.unread = unread.filter(|_| probes_after.is_none()).collect();
        self.unsent_routes = 0;
        self.after = probes_after.unwrap_or(progress.queue.until);
        self.has_more = true;
        self.window.clear();
        self.is_probing = probes_after.is_some();
        if self.read == Read::Running {
            self.read = Read::Outdated;
        }
    }

    /// Call this after [`Outbound::seek`].
    pub(crate) fn start_catch_up(&mut self, now: u64, has_loop_mark: bool) {
        self.catch_up = CatchUp::Until(now);
        if !has_loop_mark {
            self.echoes = Some(Echoes::default());
            for route in self.mapping.routes.iter().filter(|route| !route.is_removed) {
                self.unread.push_front((route.id, route.filter.clone(), None));
                self.unsent_routes += 1;
            }
        }
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.catch_up == CatchUp::Done
    }

    pub(crate) fn handle_queued(&mut self) {
        self.has_more = true;
    }

    fn wants_page(&self) -> bool {
        let has_room = self.window.is_below(WINDOW_MAX) && self.window.retry_at().is_none();
        self.has_more && has_room && self.catch_up != CatchUp::Draining
    }

    pub(crate) fn poll_request(&mut self) -> Option<PageRequest> {
        if !self.wants_page() || self.read != Read::None {
            return None;
        }
        self.has_more = false;
        self.read = Read::Running;
        let retained = self.unread.front().map(|(_, filter, after)| (filter.clone(), after.clone()));
        Some(PageRequest { after: self.after, retained, offline_until: self.offline_until })
    }

    pub(crate) fn handle_page(&mut self, now: u64, page: Page, progress: &mut ProgressTracker) {
        if std::mem::replace(&mut self.read, Read::None) != Read::Running {
            return;
        }
        self.lost = page.lost;
        progress.search.handle_page(page.may_set_aside, page.resent);
        let Some((route, filter, _)) = self.unread.pop_front() else {
            self.push_queued(now, &page, progress);
            return;
        };
        let Page { messages, next, .. } = page;
        let mut entries = Vec::new();
        for stored in messages {
            if self.mapping.route(stored.message.topic()).is_some_and(|first| first.id == route) {
                entries.push((Some(stored.message.topic().detached()), self.map(now, &stored)));
            }
        }
        entries.push((next.clone(), Err(Outcome::Passed)));
        if self.unsent_routes == 0 {
            for (after, mapped) in entries {
                self.push(now, Cursor::Retained { route, after }, mapped, progress);
            }
        }
        match next {
            Some(_) => self.unread.push_front((route, filter, next)),
            None => self.unsent_routes = self.unsent_routes.saturating_sub(1),
        }
        self.has_more = true;
    }

    fn push_queued(&mut self, now: u64, page: &Page, progress: &ProgressTracker) {
        let is_probing = self.is_probing;
        if let CatchUp::Until(time) = self.catch_up
            && !is_probing
            && page.messages.last().is_none_or(|last| last.received > time)
        {
            self.catch_up = CatchUp::Draining;
        }
        for queued @ &WebhookMessage { position, received, .. } in &page.messages {
            let mut mapped = self.map(now, queued);
            if position <= self.offline_until
                && !page.still_retained.contains(&position)
                && (self.options.offline_queue == OfflineQueue::None
                    || mapped
                        .as_ref()
                        .is_ok_and(|(sent, _)| sent.qos.min(queued.message.qos()) == QoS::AtMostOnce))
            {
                mapped = Err(Outcome::Passed);
            }
            let cursor =
                if is_probing { Cursor::Probe(position) } else { Cursor::Queue { received, position } };
            self.push(now, cursor, mapped, progress);
            self.after = position;
            self.has_more = true;
        }
    }

    fn push(&mut self, now: u64, cursor: Cursor, mapped: Mapped, progress: &ProgressTracker) {
        let summary = mapped.as_ref().map_or_default(|(publish, _)| MessageSummary::of(publish));
        let origin = Origin { cursor, summary };
        let search = &progress.search;
        let mapped = mapped.and_then(|(mut publish, on_denial)| {
            if search.expects_refusal(now, summary) {
                return Err(Outcome::skipped(&publish, "the peer has just refused several like it"));
            }
            if self.is_probing {
                publish.qos = QoS::AtLeastOnce;
                return Ok((publish, OnDenial::SkipAlone));
            }
            if matches!(origin.cursor, Cursor::Queue { position, .. } if search.is_proven(position)) {
                return Ok((publish, OnDenial::SkipAlone));
            }
            let is_removed = on_denial == OnDenial::Skip;
            Ok((publish, if is_removed { on_denial } else { search.on_denial(origin.position(progress)) }))
        });
        self.window.push(origin, mapped);
    }

    fn map(&mut self, now: u64, queued: &WebhookMessage) -> Mapped {
        let mut publish = queued.to_publish();
        match queued.message.expiry_state(MonotonicMillis(now)) {
            ExpiryState::Fresh => {}
            ExpiryState::Remaining { expiry_s } => publish.properties.expiry_s = Some(expiry_s),
            ExpiryState::Expired => return Err(Outcome::Passed),
        }
        let mut mapped = self.mapping.map(publish)?;
        mapped.0.retain &= !self.options.omits_retain;
        if let Some(echoes) = self.echoes.as_mut().filter(|_| self.catch_up != CatchUp::Done) {
            echoes.record(&mapped.0);
        }
        Ok(mapped)
    }

    pub(crate) fn advance(
        &mut self,
        now: u64,
        peer: &mut Connection,
        progress: &mut ProgressTracker,
    ) -> Result<(), String> {
        let sent = self.window.transmit(now, peer, self.pacer.allowance(now));
        self.pacer.handle_sent(now, sent);
        self.finish(now, progress);
        self.detect_drops(now, peer);
        // A message that has yet to be read may show that the peer works.
        if self.window.is_halted() || (self.read == Read::None && !self.wants_page()) {
            self.retry(now, progress);
        }
        // A refusal must not keep the peer from queueing inbound messages.
        if (self.catch_up == CatchUp::Draining && self.window.is_empty()) || self.window.problem.is_some() {
            self.catch_up = CatchUp::Done;
        }
        if self.window.is_empty() && !self.has_more && self.read == Read::None {
            self.handle_end(progress);
        }
        self.window.check_progress(now, Side::Peer)
    }

    /// Some peers drop the messages above their rate limit. Only MQTT 3.1.1 lets a connection repeat them.
    fn detect_drops(&mut self, now: u64, peer: &mut Connection) {
        let since = self.window.pipelined_since().filter(|_| !peer.version.is_v5());
        let Some(due) = since.map(|since| since + self.pacer.patience_ms) else { return };
        if peer.has_responded_since(now, due) {
            let rate = self.pacer.handle_drop(now);
            self.window.abandon_in_flight(&format!(
                "the peer dropped it without PUBACK, so the bridge slows to {rate} per second; set --rate"
            ));
        }
    }

    /// The refused message may expire, or be evicted or skipped, before the next attempt, so it is read again.
    fn retry(&mut self, now: u64, progress: &mut ProgressTracker) {
        let has_later = self.window.len() > 1 || self.has_more;
        let denied = self.window.denied().filter(|_| has_later).map(|oldest| oldest.position(progress));
        if self.window.rewind(now, |_| false).is_some() {
            if let Some(position) = denied {
                progress.search.start_probing(position);
                self.is_working = false;
            }
            self.seek(progress);
        }
    }

    /// Handles the end of the queue.
    fn handle_end(&mut self, progress: &mut ProgressTracker) {
        if self.is_probing {
            progress.search.stop_probing();
            self.seek(progress);
            return;
        }
        self.is_working = true;
        self.window.problem = None;
        self.pacer.handle_idle();
        // The lost messages may have changed retained ones.
        if std::mem::replace(&mut progress.bridge.lost, self.lost) != self.lost {
            progress.bridge.copied.clear();
            self.seek(progress);
        }
    }

    pub(crate) fn handle_ack(&mut self, now: u64, ack: &Ack, is_v5: bool, progress: &mut ProgressTracker) {
        if !self.window.handle_ack(Side::Peer, ack) {
            self.pacer.handle_late_ack();
        } else if !is_v5 {
            self.pacer.handle_ack(now);
            progress.record_possible_loss(now, LossCause::Mqtt3);
        }
        self.finish(now, progress);
    }

    /// Handles the end of a connection, which is how many peers refuse a message.
    pub(crate) fn handle_disconnect(&mut self, now: u64, cause: &str, progress: &mut ProgressTracker) {
        progress.suspects_message = progress.search.is_enabled && self.window.describe_in_flight().is_some();
        let Some((origin, is_alone)) = self.window.oldest_in_flight() else { return };
        let position = origin.position(progress);
        let summary = origin.summary;
        if !self.is_probing && !progress.search.is_proven(position) {
            progress.search.handle_disconnect(position, summary);
            return;
        }
        if !is_alone {
            return;
        }
        if !self.is_probing {
            progress.reset_backoff();
        }
        progress.search.record_refusal(now, summary);
        self.window.skip_in_flight(cause);
        self.finish(now, progress);
    }

    /// Records the finished messages.
    fn finish(&mut self, now: u64, progress: &mut ProgressTracker) {
        while let Some((origin, outcome)) = self.window.pop() {
            let is_delivered = matches!(outcome, Outcome::Delivered | Outcome::Unretained);
            count(now, &origin, &outcome, progress);
            match origin.cursor {
                Cursor::Queue { position, .. } => {
                    progress.queue.until = position;
                    self.is_working |= is_delivered;
                    if is_delivered && origin.summary.has_ack {
                        progress.handle_delivered(origin.summary);
                    }
                }
                Cursor::Retained { route, after } => {
                    progress.bridge.unqueued += u64::from(outcome != Outcome::Passed);
                    progress.bridge.copied.insert(route, after.map(|topic| topic.to_string()));
                }
                Cursor::Probe(position) => {
                    progress.search.handle_probed(position, is_delivered);
                    if is_delivered {
                        self.seek(progress);
                    }
                }
            }
        }
    }
}

fn count(now: u64, origin: &Origin, outcome: &Outcome, progress: &mut ProgressTracker) {
    match (outcome, &origin.cursor) {
        (Outcome::Passed, _) | (_, Cursor::Probe(_) | Cursor::Retained { after: None, .. }) => {}
        (Outcome::Skipped(cause), Cursor::Queue { position, .. }) => {
            progress.set_aside(now, origin, RefusalSource::Queue(*position), cause);
        }
        (Outcome::Skipped(cause), Cursor::Retained { after: Some(topic), .. }) => {
            progress.set_aside(now, origin, RefusalSource::Retained(topic.to_string()), cause);
        }
        (Outcome::Delivered | Outcome::Unretained, _) => {
            progress.queue.delivered += 1;
            progress.queue.delivered_at = Some(now);
            if !origin.summary.has_ack {
                progress.record_possible_loss(now, LossCause::OutboundQos0);
            }
            if *outcome == Outcome::Unretained {
                progress.bridge.unretained += 1;
                progress.set_error(now, UNRETAINED);
            }
        }
    }
}
