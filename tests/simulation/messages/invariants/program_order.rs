//! O1: a connection's packets take effect in the order sent, whether or not the client waits for responses.
//!
//! A persistent session therefore receives an acknowledged message that it published after sending SUBSCRIBE.
//! [`retained`](super::retained) checks a SUBSCRIBE after a retained message, and
//! [`handover`](super::handover) checks that the will comes last.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{Position, query};

use super::{Invariant, InvariantContext};
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::MqttPacket;

#[derive(Debug, Default)]
pub(super) struct ProgramOrderInvariant {
    /// The session of each connection.
    sessions: BTreeMap<u64, Position>,
    /// The connections and topics for which SUBSCRIBE was sent more recently than UNSUBSCRIBE.
    subscribed: BTreeSet<(u64, u8)>,
    /// The messages that have been sent at least once.
    sent: BTreeSet<u64>,
    /// The messages that their publisher must receive, each with its session and whether it is acknowledged.
    expected: BTreeMap<u64, (Position, bool)>,
}

impl Invariant for ProgramOrderInvariant {
    fn name(&self) -> &'static str {
        "program_order"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let message = |message_id: u64| context.engine.message(message_id);
        match *observation {
            ObservedMessagingEvent::Connected { link, client, session, .. }
                if identities::is_persistent(client) =>
            {
                self.sessions.insert(link, session);
            }
            ObservedMessagingEvent::Sent { link, packet: MqttPacket::Subscribe { topic, .. }, .. } => {
                self.subscribed.insert((link, topic));
            }
            ObservedMessagingEvent::Sent { link, client, packet: MqttPacket::Unsubscribe { topic, .. } } => {
                self.subscribed.remove(&(link, topic));
                self.expected.retain(|id, _| (message(*id).publisher, message(*id).topic) != (client, topic));
            }
            ObservedMessagingEvent::Sent { link, packet: MqttPacket::Publish { message_id, .. }, .. } => {
                // A resent message follows no SUBSCRIBE, because the first one may have been lost with it.
                if !self.sent.insert(message_id) {
                    self.expected.remove(&message_id);
                } else if let Some(session) = self.sessions.get(&link)
                    && self.subscribed.contains(&(link, message(message_id).topic))
                {
                    self.expected.insert(message_id, (*session, false));
                }
            }
            ObservedMessagingEvent::Acknowledged { message_id } => {
                self.expected.entry(message_id).and_modify(|(_, is_acknowledged)| *is_acknowledged = true);
            }
            ObservedMessagingEvent::Delivered { client, message_id, .. }
                if message(message_id).publisher == client =>
            {
                self.expected.remove(&message_id);
            }
            _ => {}
        }
        Ok(())
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let is_missing = |(message_id, (session, is_acknowledged)): &(&u64, &(Position, bool))| {
            let name = identities::name(context.engine.message(**message_id).publisher);
            let stored = query::session(&context.log.rows, &name).expect("in-memory reads cannot fail");
            *is_acknowledged && stored.is_some_and(|stored| stored.number == *session)
        };
        let (message_id, _) =
            self.expected.iter().find(is_missing).filter(|_| !context.engine.plan.has_full_queues())?;
        Some(format!("message {message_id} overtook the SUBSCRIBE that was sent before it"))
    }
}
