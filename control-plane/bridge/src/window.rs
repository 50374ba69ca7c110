//! The unfinished messages of one direction, in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;

use revoq_message::Publisher;
use revoq_message_log::query::MessageLimits;
use revoq_mqtt::{Ack, Forwarded, ForwardedProperty, PacketId, Publish, QoS, ReasonCode};

use crate::connection::{Connection, Side, describe_reason};
use crate::text::describe_topic;
#[cfg(test)]
use tests::count_step;

#[cfg(not(test))]
fn count_step() {}

/// The messages in flight in each direction, unless the receiver's Receive Maximum is lower.
const IN_FLIGHT_MAX: usize = 1024; // limit: bridges
const RETRY_FIRST_MS: u64 = 10;
const RETRY_MAX_MS: u64 = 1_000;
/// A bridge is failing once its oldest message is unacknowledged for this long, and reconnects after twice that.
const STALL_MS: u64 = 10_000; // limit: bridges
/// The slowest connection that timeouts allow for: 64 kbit/s.
const BYTES_PER_MS_MIN: u64 = 8;

/// The handling of a message that the destination denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDenial {
    Retry,
    /// Retry until a later message of this route is accepted, which shows that its mapping works.
    AwaitSuccess(u64),
    /// That has happened, but the policy may have changed in between, so the message is sent once more.
    Recheck(u64),
    Skip,
    /// Like `Skip`, and the message travels alone, so that the end of the connection can be blamed on it.
    SkipAlone,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Delivered,
    /// Delivered without its RETAIN flag, which the destination does not support.
    Unretained,
    /// The text describes the message and the cause.
    Skipped(String),
    /// The message has expired or has crossed this bridge before, or the entry only advances a cursor.
    Passed,
}

impl Outcome {
    pub(crate) fn skipped(publish: &Publish, cause: &str) -> Outcome {
        Outcome::Skipped(format!("{}: {cause}", describe(publish)))
    }
}

/// A message to send, or the reason why there is none.
pub(crate) type Mapped = Result<(Publish, OnDenial), Outcome>;

#[derive(Debug, PartialEq, Eq)]
enum State {
    Queued,
    /// Includes the outcome if the message is accepted.
    InFlight(Outcome),
    /// Refused for a reason that may not apply to other messages.
    Denied(String),
    Refused(String),
    Finished(Outcome),
}

struct Entry<T> {
    origin: T,
    message: Option<(Publish, OnDenial)>,
    state: State,
}

impl<T: Display> Entry<T> {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |(publish, _)| {
            publish.topic.len() + publish.properties.forwarded.bytes().len() + publish.payload.len()
        })
    }

    fn describe(&self) -> String {
        let about = self.message.as_ref().map(|(publish, _)| describe(publish));
        format!("{} {}", self.origin, about.unwrap_or_default())
    }

    fn travels_alone(&self) -> bool {
        self.state == State::Queued && matches!(self.message, Some((_, OnDenial::SkipAlone)))
    }

    fn skip(&mut self, cause: &str) {
        if let Some((publish, _)) = &self.message {
            self.state = State::Finished(Outcome::skipped(publish, cause));
        }
    }

    /// Returns the identifier of the acknowledgement to wait for.
    fn send(&mut self, to: &mut Connection) -> Option<PacketId> {
        let (Some((publish, _)), Some(limits)) = (&self.message, &to.limits) else { return None };
        if publish.qos > limits.qos_max {
            self.state = State::Refused(format!("{} supports only QoS 0; give the rule that QoS", to.side));
            return None;
        }
        let retain = publish.retain && limits.retain_available;
        let outcome = if retain == publish.retain { Outcome::Delivered } else { Outcome::Unretained };
        let packet_id = (publish.qos > QoS::AtMostOnce).then(|| to.next_id());
        let packet = || Publish { retain, packet_id, ..publish.clone() };
        if !to.publish(packet()) && !to.publish(without_publisher(packet())) {
            self.skip(&format!(
                "too large for {}, whose Maximum Packet Size is {}",
                to.side,
                to.packet_bytes_max()
            ));
            return None;
        }
        self.state = if packet_id.is_some() { State::InFlight(outcome) } else { State::Finished(outcome) };
        packet_id
    }
}

/// Pipelines messages to one connection. They leave the window in order, once they are finished.
///
/// After a refusal, the window waits for the messages in flight and starts again from the refused one, so that the
/// last copies of all messages arrive in order. Each start sends a single message, and each acknowledgement allows
/// one more in flight. A message that is refused again, or ends the connection, therefore travels alone.
pub(crate) struct Window<T> {
    entries: VecDeque<Entry<T>>,
    bytes: usize,
    /// The number of entries at the front that are past [`State::Queued`].
    sent: usize,
    /// The number of entries that were ever popped. An entry's *number* is this plus its index.
    popped: usize,
    /// The numbers of the entries in flight. Acknowledgements may come in any order, and behind any denied entry.
    in_flight: BTreeMap<PacketId, usize>,
    /// The route and number of each denied entry that has [`OnDenial::AwaitSuccess`].
    awaiting_success: BTreeSet<(u64, usize)>,
    in_flight_max: usize,
    /// Whether an entry needs a rewind before any other is sent.
    is_halted: bool,
    retry_at: Option<u64>,
    retry_delay_ms: u64,
    /// When the oldest entry began to wait for its acknowledgement.
    waiting_since: Option<u64>,
    /// The reason why the oldest message cannot be delivered.
    pub(crate) problem: Option<String>,
}

impl<T: Display> Window<T> {
    pub(crate) fn new() -> Window<T> {
        Window {
            entries: VecDeque::new(),
            bytes: 0,
            sent: 0,
            popped: 0,
            in_flight: BTreeMap::new(),
            awaiting_success: BTreeSet::new(),
            in_flight_max: 1,
            is_halted: false,
            retry_at: None,
            retry_delay_ms: RETRY_FIRST_MS,
            waiting_since: None,
            problem: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted
    }

    pub(crate) fn is_below(&self, limits: MessageLimits) -> bool {
        self.entries.len() < limits.messages_max && self.bytes < limits.bytes_max
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.len() >= IN_FLIGHT_MAX / 2
    }

    pub(crate) fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Whether the oldest message has been refused many times.
    pub(crate) fn is_blocked(&self) -> bool {
        self.retry_delay_ms == RETRY_MAX_MS
    }

    pub(crate) fn push(&mut self, origin: T, mapped: Mapped) {
        let entry = match mapped {
            Ok(message) => Entry { origin, message: Some(message), state: State::Queued },
            Err(outcome) => Entry { origin, message: None, state: State::Finished(outcome) },
        };
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Sends at most `allowance` messages, and returns their number.
    pub(crate) fn transmit(&mut self, now: u64, to: &mut Connection, allowance: u64) -> u64 {
        self.retry_at.take_if(|at| now >= *at || *at > now + RETRY_MAX_MS);
        let Some(limits) = to.limits.as_ref().filter(|_| self.retry_at.is_none()) else { return 0 };
        let receive_max = limits.receive_max.map_or(usize::MAX, |max| max.get().into());
        let mut count = 0;
        while !self.is_halted
            && self.in_flight.len() < self.in_flight_max.min(receive_max)
            && count < allowance
            && to.has_room()
            && let Some(entry) = self.entries.get_mut(self.sent)
        {
            if entry.travels_alone() {
                if !self.in_flight.is_empty() {
                    break;
                }
                self.in_flight_max = 1;
            }
            count_step();
            self.sent += 1;
            if entry.state == State::Queued {
                if let Some(id) = entry.send(to) {
                    self.in_flight.insert(id, self.popped + self.sent - 1);
                }
                count += 1;
                self.waiting_since.take_if(|_| self.sent == 1);
                self.is_halted = matches!(entry.state, State::Refused(_));
            }
        }
        count
    }

    /// Returns whether the message was in flight.
    pub(crate) fn handle_ack(&mut self, from: Side, ack: &Ack) -> bool {
        count_step();
        let Some(number) = self.in_flight.remove(&ack.packet_id) else { return false };
        let entry = &mut self.entries[number - self.popped];
        let (State::InFlight(outcome), &Some((_, handling))) = (&entry.state, &entry.message) else {
            return false;
        };
        let outcome = outcome.clone();
        self.in_flight_max = IN_FLIGHT_MAX.min(self.in_flight_max + 1);
        let detail = ack.properties.reason_string.as_ref();
        let cause = || format!("{from} refused it: {}", describe_reason(ack.reason, detail));
        let is_denial = matches!(
            ack.reason,
            ReasonCode::NotAuthorized
                | ReasonCode::TopicNameInvalid
                | ReasonCode::ImplementationSpecificError
        );
        match (ack.reason, handling) {
            (ReasonCode::PacketTooLarge | ReasonCode::PayloadFormatInvalid, _) => entry.skip(&cause()),
            // The message is too large for the message log.
            (ReasonCode::ImplementationSpecificError, _) if from == Side::Local => entry.skip(&cause()),
            (_, OnDenial::Skip | OnDenial::SkipAlone | OnDenial::Recheck(_)) if is_denial => {
                entry.skip(&cause());
            }
            (_, OnDenial::AwaitSuccess(route)) if is_denial => {
                entry.state = State::Denied(cause());
                self.awaiting_success.insert((route, number));
                self.waiting_since = None;
            }
            (_, OnDenial::Retry) if is_denial => {
                entry.state = State::Denied(cause());
                self.is_halted = true;
            }
            (reason, _) if reason.is_error() => {
                entry.state = State::Refused(cause());
                self.is_halted = true;
            }
            (_, OnDenial::Recheck(_)) => {
                let cause = "later messages have overtaken it, so all are repeated".to_owned();
                entry.state = State::Refused(cause);
                self.is_halted = true;
            }
            (_, OnDenial::AwaitSuccess(route)) => {
                entry.state = State::Finished(outcome);
                self.recheck(route, number);
            }
            (_, OnDenial::Retry | OnDenial::Skip | OnDenial::SkipAlone) => {
                entry.state = State::Finished(outcome);
            }
        }
        true
    }

    /// Queues the denied messages of a route again, up to the entry with the number `end`.
    fn recheck(&mut self, route: u64, end: usize) {
        for (_, number) in self.awaiting_success.extract_if((route, 0)..(route, end), |_| true) {
            count_step();
            let at = number - self.popped;
            let entry = &mut self.entries[at];
            if let Some((_, handling)) = &mut entry.message {
                entry.state = State::Queued;
                *handling = OnDenial::Recheck(route);
                self.sent = self.sent.min(at);
            }
        }
    }

    /// The oldest message, if it is denied.
    pub(crate) fn denied(&self) -> Option<&T> {
        self.entries
            .front()
            .filter(|oldest| matches!(oldest.state, State::Denied(_)))
            .map(|oldest| &oldest.origin)
    }

    /// The oldest message if it is in flight, and whether no other has been sent.
    pub(crate) fn oldest_in_flight(&self) -> Option<(&T, bool)> {
        let oldest = self.entries.front().filter(|oldest| matches!(oldest.state, State::InFlight(..)))?;
        Some((&oldest.origin, (self.sent, self.in_flight.len()) == (1, 1)))
    }

    /// Since when the oldest message has been in flight, if later ones have been sent too.
    pub(crate) fn pipelined_since(&self) -> Option<u64> {
        self.waiting_since.filter(|_| self.sent > 1 && !self.in_flight.is_empty())
    }

    /// Treats the messages in flight as refused, and repeats them after the longest delay.
    pub(crate) fn abandon_in_flight(&mut self, cause: &str) {
        for entry in self.entries.iter_mut().filter(|entry| matches!(entry.state, State::InFlight(..))) {
            entry.state = State::Refused(cause.to_owned());
        }
        self.in_flight.clear();
        self.is_halted = true;
        self.retry_delay_ms = RETRY_MAX_MS;
    }

    /// Skips the only message in flight, because it has ended the connection.
    pub(crate) fn skip_in_flight(&mut self, cause: &str) {
        if let (1, 1, Some(entry)) = (self.sent, self.in_flight.len(), self.entries.front_mut()) {
            entry.skip(cause);
            self.in_flight.clear();
        }
    }

    /// Removes the oldest message, if it is finished.
    pub(crate) fn pop(&mut self) -> Option<(T, Outcome)> {
        let State::Finished(outcome) = &self.entries.front()?.state else { return None };
        let outcome = outcome.clone();
        let entry = self.entries.pop_front()?;
        self.popped += 1;
        self.bytes -= entry.bytes();
        self.sent = self.sent.saturating_sub(1);
        self.problem = None;
        self.waiting_since = None;
        self.retry_delay_ms = RETRY_FIRST_MS;
        Some((entry.origin, outcome))
    }

    /// Schedules a retry, if a message is refused and no response is outstanding. Returns the finished
    /// messages that `is_final` selects, which are removed rather than repeated.
    pub(crate) fn rewind(&mut self, now: u64, is_final: impl Fn(&T) -> bool) -> Option<Vec<(T, Outcome)>> {
        if !self.in_flight.is_empty() || (!self.is_halted && self.sent < self.entries.len()) {
            return None;
        }
        self.problem = Some(self.entries.iter().find_map(|entry| match &entry.state {
            State::Denied(cause) | State::Refused(cause) => {
                Some(format!("cannot deliver {}: {cause}", entry.describe()))
            }
            _ => None,
        })?);
        // Only messages of other routes can have overtaken a denied one.
        let repeats_all = std::mem::take(&mut self.is_halted);
        self.sent = 0;
        self.in_flight_max = 1;
        self.waiting_since = None;
        self.retry_at = Some(now + self.retry_delay_ms);
        self.retry_delay_ms = RETRY_MAX_MS.min(self.retry_delay_ms * 2);
        let entries = std::mem::take(&mut self.entries);
        let mut removed = Vec::new();
        self.awaiting_success.clear();
        self.bytes = 0;
        for Entry { origin, message, state } in entries {
            match (state, message) {
                (State::Finished(outcome), _) if is_final(&origin) => removed.push((origin, outcome)),
                (State::Finished(outcome), message) if message.is_none() || !repeats_all => {
                    self.push(origin, Err(outcome));
                }
                (_, Some((publish, OnDenial::Recheck(route)))) => {
                    self.push(origin, Ok((publish, OnDenial::AwaitSuccess(route))));
                }
                (_, message) => self.push(origin, message.ok_or(Outcome::Passed)),
            }
        }
        Some(removed)
    }

    /// Forgets the messages, because they will be read again. None may be in flight.
    pub(crate) fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.in_flight.clear();
        self.awaiting_success.clear();
        self.bytes = 0;
        self.sent = 0;
    }

    /// The time that the oldest message may need to reach its destination.
    pub(crate) fn transfer_ms(&self) -> u64 {
        self.entries.front().map_or(0, |oldest| oldest.bytes() as u64 / BYTES_PER_MS_MIN)
    }

    pub(crate) fn describe_in_flight(&self) -> Option<String> {
        self.entries.iter().find(|entry| matches!(entry.state, State::InFlight(..))).map(Entry::describe)
    }

    /// Detects a destination that keeps the connection open, but takes no messages.
    pub(crate) fn check_progress(&mut self, now: u64, to: Side) -> Result<(), String> {
        let Some(oldest) = self.entries.front() else { return Ok(()) };
        let waited_ms = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        if waited_ms >= 2 * STALL_MS + self.transfer_ms() {
            return Err(format!("{to} acknowledged nothing for {} s", waited_ms / 1000));
        }
        if waited_ms >= STALL_MS {
            self.problem.get_or_insert_with(|| format!("{to} has not acknowledged {}", oldest.describe()));
        }
        Ok(())
    }
}

fn without_publisher(mut publish: Publish) -> Publish {
    let others = publish.properties.forwarded.iter().filter(|property| {
        !matches!(property, ForwardedProperty::User(name, _) if Publisher::is_reserved(name.as_bytes()))
    });
    publish.properties.forwarded = Forwarded::new(others).expect("a subset of valid properties");
    publish
}

fn describe(publish: &Publish) -> String {
    let topic = describe_topic(publish.topic.as_str());
    let retained = if publish.retain { ", retained" } else { "" };
    format!("{topic} ({} bytes, QoS {}{retained})", publish.payload.len(), publish.qos)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use revoq_mqtt::{PublishProperties, Version};

    use super::*;
    use crate::inbound::RECEIVE_MAX;

    thread_local! {
        static STEPS: Cell<usize> = const { Cell::new(0) };
    }

    /// Counts a visit to an entry.
    pub(super) fn count_step() {
        STEPS.set(STEPS.get() + 1);
    }

    /// Delivers messages behind a denied one of another route, and acknowledges each flight in reverse order.
    fn steps(messages: usize, in_flight_max: usize) -> usize {
        let mut peer = Connection::new(Side::Peer, Version::V5, 0);
        peer.limits = Some(Box::default());
        let mut window = Window::new();
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: "a".parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: "x".into(),
        };
        for number in 0..messages {
            window.push(number, Ok((publish.clone(), OnDenial::AwaitSuccess(u64::from(number > 0)))));
        }
        STEPS.set(0);
        while window.sent < messages {
            window.in_flight_max = in_flight_max;
            window.transmit(0, &mut peer, u64::MAX);
            peer.handle_written(peer.output().len());
            for (id, number) in window.in_flight.clone().into_iter().rev() {
                let reason = if number == 0 { ReasonCode::NotAuthorized } else { ReasonCode::Success };
                assert!(window.handle_ack(Side::Peer, &Ack::new(id, reason)));
                assert!(!window.handle_ack(Side::Peer, &Ack::new(id, reason)));
            }
        }
        assert_eq!((window.denied(), window.len()), (Some(&0), messages));
        STEPS.get()
    }

    #[test]
    fn a_window_takes_steps_in_proportion_to_its_messages_however_they_are_acknowledged() {
        let messages = usize::from(RECEIVE_MAX);
        assert!(steps(messages, IN_FLIGHT_MAX) <= 11 * steps(messages / 10, IN_FLIGHT_MAX / 10));
    }
}
