//! First deliveries preserve the publishing order for each publisher, topic and QoS.
//!
//! A publisher may resend a QoS 1 message. A client misses the first copy if it subscribed between the two
//! copies, or if its queue was full. It then receives the second copy after messages that were published
//! later. That is not a violation.

use std::collections::{BTreeMap, BTreeSet};

use super::subscriptions::ConfirmedSubscriptions;
use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct DeliveryOrderInvariant {
    /// A logical clock that counts observations.
    time: u64,
    /// When each message first reached a node.
    arrivals: BTreeMap<u64, u64>,
    subscriptions: ConfirmedSubscriptions,
    delivered: BTreeSet<(usize, u64)>,
    /// The last message that each client received, by publisher, publisher's session, topic and QoS.
    last: BTreeMap<(usize, usize, u64, u8, u8), u64>,
}

impl Invariant for DeliveryOrderInvariant {
    fn name(&self) -> &'static str {
        "ordered"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        self.time += 1;
        self.subscriptions.record(observation, self.time);
        if let ObservedMessagingEvent::PublishReceived { message_id, .. } = observation {
            self.arrivals.entry(*message_id).or_insert(self.time);
        }
        let ObservedMessagingEvent::Delivered { client, message_id, qos: 1.., is_retained: false } =
            *observation
        else {
            return Ok(());
        };
        let of = context.engine.message(message_id);
        let may_be_dropped = of.qos == 1 && context.engine.plan.has_full_queues();
        if of.is_will || may_be_dropped || !self.delivered.insert((client, message_id)) {
            return Ok(());
        }
        let last = self.last.insert((client, of.publisher, of.session_count, of.topic, of.qos), message_id);
        let Some(last) = last.filter(|last| *last > message_id) else { return Ok(()) };
        let mut standing = self.subscriptions.active(&context.log.rows);
        match standing
            .any(|(by, topic, since)| (by, topic) == (client, of.topic) && since < self.arrivals[&message_id])
        {
            true => Err(format!("client {client} received message {message_id} after message {last}")),
            false => Ok(()),
        }
    }
}
