//! Responses to the client that are deferred until another node has acted. Other processing continues in the
//! meantime, and PUBACK packets are still sent in message order.

use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_mqtt::{PacketId, ReasonCode, TopicFilter};
use revoq_session::{PublishToken, StreamId};

use super::Connection;
use super::run::Progress;
use crate::clock::{self, Now};
use crate::messages::shard::Acknowledgement;

/// A result to pass to the session.
pub(super) enum Answer {
    Published(PublishToken, ReasonCode),
    /// The outcome of a PUBLISH that went to the message log.
    Logged(Option<PublishToken>, Acknowledgement),
    /// A SUBACK, and the filters to roll back because the message log rejected them.
    Subscribed(StreamId, PacketId, Vec<ReasonCode>, Vec<TopicFilter>),
    Unsubscribed(StreamId, PacketId, Vec<ReasonCode>),
    /// The log has recorded the packet identifiers for these outgoing messages.
    Sending(Vec<PacketId>),
    /// The log has recorded that the client received these messages.
    Received(Vec<PacketId>),
    /// The log has released the packet identifiers of these incoming messages.
    Released(Vec<PacketId>),
}

/// A deferred response.
pub(super) enum Delayed {
    /// Waits until other nodes have been notified. The response is taken out on delivery.
    After(BoxFuture<'static, ()>, Option<Answer>),
    /// Waits for the message log's result. The future yields `None` if the connection has ended.
    Logged { answer: BoxFuture<'static, Option<Answer>>, is_suback: bool },
}

impl Delayed {
    /// Creates a response, other than SUBACK, that depends on the message log.
    pub(super) fn logged(answer: BoxFuture<'static, Option<Answer>>) -> Delayed {
        Delayed::Logged { answer, is_suback: false }
    }

    fn is_suback(&self) -> bool {
        match self {
            Delayed::After(_, answer) => matches!(answer, Some(Answer::Subscribed(..))),
            Delayed::Logged { is_suback, .. } => *is_suback,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Answer>> {
        match self {
            Delayed::After(until, answer) => until.poll_unpin(cx).map(|()| answer.take()),
            Delayed::Logged { answer, .. } => answer.poll_unpin(cx),
        }
    }
}

impl Connection {
    /// Delivers a response immediately, or once `until` completes.
    pub(super) fn answer(&mut self, now: Now, response: Answer, until: Option<BoxFuture<'static, ()>>) {
        match until {
            None => self.give(now, response),
            Some(until) => self.answers.push(Delayed::After(until, Some(response))),
        }
    }

    fn give(&mut self, now: Now, answer: Answer) {
        let tick = clock::tick(now);
        match answer {
            Answer::Published(token, reason) => self.session.handle_published(tick, token, reason),
            Answer::Logged(token, acknowledgement) => self.acknowledge(now, token, acknowledgement),
            Answer::Subscribed(stream, packet_id, reasons, refused) => {
                if let Some(attached) = self.attached.as_mut().filter(|_| !refused.is_empty()) {
                    attached.subscriptions.remove(&refused);
                }
                self.session.handle_subscribed(tick, stream, packet_id, reasons);
            }
            Answer::Unsubscribed(stream, packet_id, reasons) => {
                self.session.handle_unsubscribed(tick, stream, packet_id, reasons);
            }
            Answer::Sending(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_sending(tick, packet_id));
            }
            Answer::Received(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_received(tick, packet_id));
            }
            Answer::Released(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_released(tick, packet_id));
            }
        }
    }

    /// Returns whether a SUBACK is pending. Retained messages must follow it, as they do when no other node
    /// has to be notified, because devices expect the SUBACK to be the next packet.
    pub(super) fn owes_suback(&self) -> bool {
        self.answers.iter().any(Delayed::is_suback)
    }

    /// Delivers the responses that are ready.
    pub(super) fn poll_answers(&mut self, cx: &mut Context<'_>, now: Now) -> Progress {
        if self.answers.is_empty() {
            return false;
        }
        let mut answers = std::mem::take(&mut self.answers);
        let before = answers.len();
        answers.retain_mut(|delayed| match delayed.poll(cx) {
            Poll::Pending => true,
            Poll::Ready(answer) => {
                if let Some(answer) = answer {
                    self.give(now, answer);
                }
                false
            }
        });
        let is_progress = answers.len() < before;
        if !answers.is_empty() {
            // Delivering a response may have queued more.
            answers.append(&mut self.answers);
            self.answers = answers;
        }
        is_progress
    }
}
