//! O4: a message that is in flight when its subscription ends is delivered, on that connection or a later one.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{Position, query};

use super::{Invariant, InvariantContext};
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct InFlightInvariant {
    /// The session to which each message was in flight, by client index and message ID.
    in_flight: BTreeMap<(usize, u64), Position>,
    delivered: BTreeSet<(usize, u64)>,
}

impl Invariant for InFlightInvariant {
    fn name(&self) -> &'static str {
        "in_flight"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match *observation {
            ObservedMessagingEvent::UnsubscribedInFlight { session, claim, client, message_id }
                if context.log.is_ordered(claim) =>
            {
                self.in_flight.insert((client, message_id), session);
            }
            ObservedMessagingEvent::Delivered { client, message_id, .. } => {
                _ = self.delivered.insert((client, message_id));
            }
            _ => {}
        }
        Ok(())
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let is_missing = |(key, session): &(&(usize, u64), &Position)| {
            let stored = || {
                query::session(&context.log.rows, &identities::name(key.0))
                    .expect("in-memory reads cannot fail")
            };
            !self.delivered.contains(key) && stored().is_some_and(|stored| stored.number == **session)
        };
        let ((client, message_id), _) = self.in_flight.iter().find(is_missing)?;
        Some(format!(
            "client {client} never received message {message_id}, which was in flight at UNSUBSCRIBE"
        ))
    }
}
