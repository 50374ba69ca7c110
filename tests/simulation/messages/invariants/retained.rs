//! O3: a new subscription receives every retained message that was acknowledged, or sent on its connection,
//! before the SUBSCRIBE. Live messages follow, with no gap and never an older value.
//!
//! There are two exceptions. A clean session misses live messages while a node restarts. And if a response of
//! the log is lost, the position of its message may no longer be known exactly.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::Position;

use super::publishes::CommittedPublishes;
use super::subscriptions::ConfirmedSubscriptions;
use super::{Invariant, InvariantContext};
use crate::clock::{SECOND, SimulatedTime};
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::MqttPacket;

/// How long the mesh may take to notice that a node has restarted.
const RELINK_TIME: SimulatedTime = 4 * SECOND;

#[derive(Debug, Default)]
pub(super) struct RetainedInvariant {
    publishes: CommittedPublishes,
    /// The position of each retained message.
    positions: BTreeMap<u64, Position>,
    resent: BTreeSet<u64>,
    /// The latest positions by tenant and topic: committed, acknowledged, and acknowledged with the mesh intact.
    committed: BTreeMap<(usize, u8), Position>,
    acknowledged: BTreeMap<(usize, u8), Position>,
    routed: BTreeMap<(usize, u8), Position>,
    nodes_changed: SimulatedTime,
    /// By connection and topic.
    states: BTreeMap<(u64, u8), SubscriptionState>,
    /// The latest position that each client has received, by client index and topic.
    received: BTreeMap<(usize, u8), Position>,
    persistent: ConfirmedSubscriptions,
}

#[derive(Clone, Copy, Debug, Default)]
struct SubscriptionState {
    /// The last retained message that the connection itself has sent.
    own: Option<u64>,
    /// The latest acknowledged position and the value of `own` when the last SUBSCRIBE was sent.
    requested: (Position, Option<u64>),
    /// The latest committed position when the last SUBSCRIBE was sent.
    previous: Position,
    /// Set from SUBACK until UNSUBSCRIBE, to the oldest position that the snapshot may have.
    required: Option<Position>,
    /// Set for a new subscription, to the positions of the snapshot and of the latest live message.
    order: Option<(Position, Position)>,
}

fn raise<K: Ord>(latest: &mut BTreeMap<K, Position>, key: K, position: Position) {
    latest.entry(key).and_modify(|latest| *latest = position.max(*latest)).or_insert(position);
}

impl RetainedInvariant {
    fn handle_sent(&mut self, link: u64, client: usize, packet: MqttPacket, context: &InvariantContext<'_>) {
        match packet {
            MqttPacket::Publish { message_id, .. } if context.engine.message(message_id).retain => {
                self.states.entry((link, context.engine.message(message_id).topic)).or_default().own =
                    Some(message_id);
            }
            MqttPacket::Subscribe { topic, .. } => {
                let state = self.states.entry((link, topic)).or_default();
                state.previous = self.committed.get(&(client % 2, topic)).copied().unwrap_or_default();
                state.requested =
                    (self.acknowledged.get(&(client % 2, topic)).copied().unwrap_or_default(), state.own);
            }
            MqttPacket::Unsubscribe { topic, .. } => {
                self.states.entry((link, topic)).and_modify(|state| {
                    state.required = None;
                    state.order = None;
                });
            }
            _ => {}
        }
    }

    fn handle_received(
        &mut self,
        link: u64,
        client: usize,
        packet: MqttPacket,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        if let MqttPacket::Suback { topic, is_new, .. } = packet {
            let state = self.states.entry((link, topic)).or_default();
            let (acknowledged, own) = state.requested;
            let own = own.and_then(|own| self.positions.get(&own).copied()).unwrap_or_default();
            // An earlier subscription's snapshot may still follow.
            state.order = is_new.then(Default::default);
            state.required = Some(acknowledged.max(own));
        }
        let MqttPacket::Deliver { message_id, is_retained, .. } = packet else { return Ok(()) };
        let (Some(&position), topic) =
            (self.positions.get(&message_id), context.engine.message(message_id).topic)
        else {
            return Ok(());
        };
        raise(&mut self.received, (client, topic), position);
        let Some(SubscriptionState {
            required: Some(required), order: Some((snapshot, live)), previous, ..
        }) = self.states.get_mut(&(link, topic))
        else {
            return Ok(());
        };
        // A persistent session may first receive the same message from the queue of a subscription that has ended.
        let may_repeat = identities::is_persistent(client) && position == *previous;
        let is_stale = if is_retained {
            position < *required || position < *live || (position == *live && !may_repeat)
        } else {
            position <= *snapshot
        };
        if self.resent.contains(&message_id) && !is_retained {
            return Ok(());
        }
        if is_retained {
            *snapshot = position;
        } else {
            *live = position.max(*live);
        }
        match is_stale {
            true => Err(format!(
                "client {client} received the outdated message {message_id} on connection {link}"
            )),
            false => Ok(()),
        }
    }
}

impl Invariant for RetainedInvariant {
    fn name(&self) -> &'static str {
        "retained"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        self.persistent.record(observation, 0);
        let key = |message_id| {
            (context.engine.message(message_id).tenant, context.engine.message(message_id).topic)
        };
        match *observation {
            ObservedMessagingEvent::Committed { ref entry, ref applied, .. } => {
                for (_, publish) in self.publishes.of(entry, applied) {
                    match publish.position.filter(|_| context.engine.message(publish.message_id).retain) {
                        Some(position) => {
                            self.positions.insert(publish.message_id, position);
                            raise(&mut self.committed, key(publish.message_id), position);
                        }
                        None => _ = self.resent.insert(publish.message_id),
                    }
                }
            }
            ObservedMessagingEvent::Acknowledged { message_id }
                if context.engine.message(message_id).retain =>
            {
                let position =
                    *self.positions.get(&message_id).ok_or("an acknowledged message is not stored")?;
                raise(&mut self.acknowledged, key(message_id), position);
                if context.engine.now > self.nodes_changed + RELINK_TIME {
                    raise(&mut self.routed, key(message_id), position);
                }
            }
            ObservedMessagingEvent::NodesChanged => {
                self.nodes_changed = context.engine.now;
                self.routed = BTreeMap::new();
            }
            ObservedMessagingEvent::Sent { link, client, packet } => {
                self.handle_sent(link, client, packet, context);
            }
            ObservedMessagingEvent::Received { link, client, packet } => {
                self.handle_received(link, client, packet, context)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Every subscription must have received the latest value of its topic.
    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let latest = |of: &BTreeMap<(usize, u8), Position>, key| of.get(&key).copied().unwrap_or_default();
        let persistent =
            self.persistent.active(&context.log.rows).filter(|_| !context.engine.plan.has_full_queues());
        let persistent = persistent
            .map(|(client, topic, _)| (client, topic, latest(&self.committed, (client % 2, topic))));
        let clean = context.clients.iter().filter(|client| !identities::is_persistent(client.index));
        let clean =
            clean.filter_map(|client| Some((client.index, client.connection?))).flat_map(|(client, link)| {
                self.states.range((link, 0)..(link + 1, 0)).filter_map(move |((_, topic), state)| {
                    Some((client, *topic, state.required?.max(latest(&self.routed, (client % 2, *topic)))))
                })
            });
        let (client, topic, due) = persistent
            .chain(clean)
            .find(|(client, topic, due)| latest(&self.received, (*client, *topic)) < *due)?;
        Some(format!("client {client} never received the message at {due} on topic {topic}"))
    }
}
