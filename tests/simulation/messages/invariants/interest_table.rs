//! A node that acknowledges a message without the log knows every subscription whose SUBACK has been sent.

use super::subscriptions::ConfirmedSubscriptions;
use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::test_message::{TENANTS, TOPICS};

#[derive(Debug, Default)]
pub(super) struct InterestTableInvariant {
    subscriptions: ConfirmedSubscriptions,
}

impl Invariant for InterestTableInvariant {
    fn name(&self) -> &'static str {
        "interest_table"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        self.subscriptions.record(observation, 0);
        let ObservedMessagingEvent::AcknowledgedWithoutLog { node, tenant, topic } = *observation else {
            return Ok(());
        };
        let is_it = |(client, number, _): &(usize, u8, u64)| {
            (TENANTS[client % 2], TOPICS[usize::from(*number)]) == (tenant, topic)
        };
        match self.subscriptions.active(&context.log.rows).find(is_it) {
            Some((client, ..)) => {
                Err(format!("node {node} missed the subscription of client {client} to {topic}"))
            }
            None => Ok(()),
        }
    }
}
