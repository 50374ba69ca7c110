//! O2: a connection's messages, and then its will, precede everything from the client's next connection.
//!
//! In the log, which decides the retained values and the order for persistent sessions, this holds for every
//! retained message, will and message of a persistent session. For clean subscribers it holds unless the
//! previous connection's node failed to report, or a flush timed out.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{AppliedEntry, Effect, LogCommand, Outcome, Position};

use super::publishes::CommittedPublishes;
use super::{Invariant, InvariantContext};
use crate::clock::{SECOND, SimulatedTime};
use crate::messages::log::commands;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::MqttPacket;
use crate::messages::test_message::id_of_encoded;

/// How long after a flush has timed out its messages may still arrive.
const LATE_DELIVERY_MAX: SimulatedTime = 2 * SECOND;

/// The command that caused an effect.
#[derive(Clone, Copy)]
struct AnsweredCommand<'a> {
    command: &'a LogCommand<'a>,
    outcome: Outcome,
}

#[derive(Debug, Default)]
pub(super) struct HandoverInvariant {
    publishes: CommittedPublishes,
    /// The claim of the connection that published each message. `None` if the client sent it on several.
    claims: BTreeMap<u64, Option<Position>>,
    /// The connections whose takeover is in progress.
    taken_over: BTreeSet<Position>,
    /// The connections that the log has ended, each with whether their node had reported the end by then.
    ended: BTreeMap<Position, bool>,
    flush_timed_out: Option<SimulatedTime>,
    /// By publisher.
    in_log: BTreeMap<usize, ObservedOrder>,
    /// By the subscriber's connection and publisher.
    live: BTreeMap<(u64, usize), ObservedOrder>,
    delivered: BTreeSet<(u64, u64)>,
}

/// The order in which one subscriber, or the log, has received a publisher's messages.
#[derive(Debug, Default)]
struct ObservedOrder {
    /// The latest claim that a message other than a will came from.
    latest: Position,
    wills: BTreeSet<Position>,
}

impl ObservedOrder {
    /// Records a message, and returns whether it follows a later connection and whether it follows its will.
    fn record(&mut self, claim: Position, is_will: bool) -> (bool, bool) {
        let order = (self.latest > claim, !is_will && self.wills.contains(&claim));
        if is_will {
            self.wills.insert(claim);
        } else {
            self.latest = self.latest.max(claim);
        }
        order
    }
}

impl HandoverInvariant {
    fn check_entry(
        &mut self,
        entry: &bytes::Bytes,
        applied: &AppliedEntry,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let commands = commands(entry);
        let mut published = self.publishes.of(entry, applied).into_iter().peekable();
        for (index, effect) in applied.effects.iter().enumerate() {
            let answer = applied.effects[index..].iter().find_map(|effect| match effect {
                Effect::Answer { to, number, outcome, .. } => {
                    let (_, _, command) =
                        commands.iter().find(|(by, other, _)| (by, other) == (to, number))?;
                    Some(AnsweredCommand { command, outcome: *outcome })
                }
                _ => None,
            });
            self.follow(effect, answer);
            let Some((_, publish)) = published.next_if(|(at, _)| *at == index) else { continue };
            let message_id = publish.message_id;
            let message = context.engine.message(publish.message_id);
            let unique =
                self.claims.get(&message_id).copied().flatten().filter(|_| message.retain || message.is_will);
            let Some(claim) = publish.claim.or(unique).filter(|_| publish.position.is_some()) else {
                continue;
            };
            let (follows_successor, follows_will) =
                self.in_log.entry(message.publisher).or_default().record(claim, message.is_will);
            // The will of a node that is declared lost fires while its connection may still be open.
            if context.log.is_ordered(claim)
                && (follows_successor || follows_will && self.ended.contains_key(&claim))
            {
                return Err(format!("message {message_id} of the connection {claim} was stored too late"));
            }
        }
        Ok(())
    }

    /// Tracks the connections.
    fn follow(&mut self, effect: &Effect, answer: Option<AnsweredCommand<'_>>) {
        let command = answer.map(|answer| answer.command);
        let outcome = answer.map(|answer| answer.outcome);
        match (effect, command, outcome) {
            (
                Effect::Answer { .. },
                Some(LogCommand::Claim(command)),
                Some(Outcome::Claimed { claim, .. }),
            ) => {
                self.claims.extend(command.will.map(|will| (id_of_encoded(will.message), Some(claim))));
            }
            (Effect::TakenOver { claim, .. }, Some(LogCommand::Claim(_)), _) => {
                _ = self.taken_over.insert(*claim);
            }
            (Effect::Parted(claim), ..) => {
                let is_reported =
                    self.taken_over.remove(claim) && matches!(command, Some(LogCommand::Detach(_)));
                self.ended.entry(*claim).or_insert(is_reported);
            }
            (Effect::Answer { .. }, Some(LogCommand::Detach(detach)), Some(Outcome::Done)) => {
                self.ended.entry(detach.claim).or_insert(true);
            }
            _ => {}
        }
    }

    fn check_live(
        &mut self,
        link: u64,
        message_id: u64,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let Some(claim) = self.claims.get(&message_id).copied().flatten() else { return Ok(()) };
        let message = context.engine.message(message_id);
        let is_first = self.delivered.insert((link, message_id));
        let order = self.live.entry((link, message.publisher)).or_default().record(claim, message.is_will);
        let is_promised = context.log.is_ordered(claim)
            && (message.is_will || self.ended.get(&claim) == Some(&true))
            && self.flush_timed_out.is_none_or(|at| at + LATE_DELIVERY_MAX < context.engine.now);
        match is_first && is_promised && order != (false, false) {
            true => Err(format!(
                "message {message_id} of the connection {claim} reached connection {link} too late"
            )),
            false => Ok(()),
        }
    }
}

impl Invariant for HandoverInvariant {
    fn name(&self) -> &'static str {
        "handover"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedMessagingEvent::Committed { entry, applied, .. } => {
                self.check_entry(entry, applied, context)?;
            }
            ObservedMessagingEvent::PublishReceived { message_id, claim, .. } => {
                self.claims.entry(*message_id).and_modify(|claim| *claim = None).or_insert(Some(*claim));
            }
            ObservedMessagingEvent::FlushTimedOut => self.flush_timed_out = Some(context.engine.now),
            ObservedMessagingEvent::Received {
                link,
                packet: MqttPacket::Deliver { message_id, qos: 0, is_retained: false, .. },
                ..
            } => {
                self.check_live(*link, *message_id, context)?;
            }
            _ => {}
        }
        Ok(())
    }
}
