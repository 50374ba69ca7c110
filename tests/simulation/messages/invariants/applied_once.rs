//! Each command of a broker node is applied once and in order, so a QoS 2 message is stored once.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{Effect, Process};

use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::test_message::id_of_encoded;

#[derive(Debug, Default)]
pub(super) struct AppliedOnceInvariant {
    /// The sequence number of the last answered command of each process.
    last: BTreeMap<Process, u64>,
    stored: BTreeSet<u64>,
}

impl Invariant for AppliedOnceInvariant {
    fn name(&self) -> &'static str {
        "applied_once"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedMessagingEvent::Committed { applied, .. } = observation else { return Ok(()) };
        for effect in &applied.effects {
            match effect {
                Effect::Stored { message, .. } => {
                    let message_id = id_of_encoded(message);
                    if context.engine.message(message_id).qos == 2 && !self.stored.insert(message_id) {
                        return Err(format!("message {message_id} was stored twice"));
                    }
                }
                Effect::Answer { to: Some(to), number, .. } => {
                    let last = self.last.entry(*to).or_default();
                    if *number > *last + 1 {
                        return Err(format!("{to:?}: command {number} directly follows command {last}"));
                    }
                    *last = (*last).max(*number);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
