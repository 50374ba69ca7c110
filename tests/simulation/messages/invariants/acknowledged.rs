//! O5: an acknowledged QoS 1 or 2 PUBLISH reaches every persistent session whose SUBACK was sent before the
//! PUBLISH arrived, unless it is counted as dropped from a full queue.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::query;

use super::subscriptions::ConfirmedSubscriptions;
use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::test_message::TENANTS;

#[derive(Debug, Default)]
pub(super) struct AcknowledgedDeliveryInvariant {
    /// A logical clock that counts observations.
    time: u64,
    /// When each message first reached a node.
    arrivals: BTreeMap<u64, u64>,
    acknowledged: BTreeSet<u64>,
    subscriptions: ConfirmedSubscriptions,
    /// Pairs of client index and message ID.
    delivered: BTreeSet<(usize, u64)>,
}

impl Invariant for AcknowledgedDeliveryInvariant {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        _context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        self.time += 1;
        match *observation {
            ObservedMessagingEvent::PublishReceived { message_id, .. } => {
                _ = self.arrivals.entry(message_id).or_insert(self.time);
            }
            ObservedMessagingEvent::Acknowledged { message_id } => _ = self.acknowledged.insert(message_id),
            ObservedMessagingEvent::Delivered { client, message_id, .. } => {
                _ = self.delivered.insert((client, message_id));
            }
            _ => {}
        }
        self.subscriptions.record(observation, self.time);
        Ok(())
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let mut missing = Vec::new();
        for (client, topic, since) in self.subscriptions.active(&context.log.rows) {
            let is_missing = |message_id: &&u64| {
                let of = context.engine.message(**message_id);
                let is_wanted =
                    of.tenant == client % 2 && of.topic == topic && self.arrivals[*message_id] > since;
                is_wanted && !self.delivered.contains(&(client, **message_id))
            };
            missing
                .extend(self.acknowledged.iter().filter(is_missing).map(|message_id| (client, *message_id)));
        }
        let sums = |tenant: &&str| {
            query::tenant_usage(&context.log.rows, tenant).expect("in-memory reads cannot fail")
        };
        let dropped: u64 = TENANTS.iter().map(|tenant| sums(tenant).dropped).sum();
        // A message that is dropped from one queue is missed by every subscriber of that queue.
        let is_excused = missing.len() as u64 <= dropped * context.clients.len() as u64;
        let (client, message_id) = missing.first().filter(|_| !is_excused)?;
        Some(format!(
            "client {client} never received message {message_id}, {:?}",
            context.engine.message(*message_id)
        ))
    }
}
