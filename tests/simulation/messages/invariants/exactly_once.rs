//! A QoS 2 message between persistent sessions is delivered exactly once, whichever processes fail.

use std::collections::BTreeSet;

use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct ExactlyOnceInvariant {
    /// Pairs of client index and message ID.
    delivered: BTreeSet<(usize, u64)>,
}

impl Invariant for ExactlyOnceInvariant {
    fn name(&self) -> &'static str {
        "exactly_once"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        _context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedMessagingEvent::Delivered { client, message_id, qos: 2, .. }
                if !self.delivered.insert((*client, *message_id)) =>
            {
                Err(format!("client {client} received message {message_id} twice"))
            }
            _ => Ok(()),
        }
    }
}
