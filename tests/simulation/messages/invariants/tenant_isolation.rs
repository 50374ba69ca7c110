//! No message is delivered to a client of another tenant.

use super::{Invariant, InvariantContext};
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct TenantIsolationInvariant;

impl Invariant for TenantIsolationInvariant {
    fn name(&self) -> &'static str {
        "tenant_isolation"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedMessagingEvent::Delivered { client, message_id, .. }
                if context.engine.message(*message_id).tenant != client % 2 =>
            {
                Err(format!("client {client} received message {message_id} of another tenant"))
            }
            _ => Ok(()),
        }
    }
}
