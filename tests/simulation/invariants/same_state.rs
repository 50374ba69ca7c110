//! Replicas at the same log index have the same state.

use super::Invariant;
use crate::oracle::{InvariantContext, ObservedClusterEvent, StoreDigest};

#[derive(Debug, Default)]
pub(super) struct SameStateInvariant;

impl Invariant for SameStateInvariant {
    fn name(&self) -> &'static str {
        "same_state"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedClusterEvent::Applied { replica, at, digest } = observation else { return Ok(()) };
        let Some(change) = context.reference.at(at.index) else {
            return Err(format!("replica {replica} applied {at:?}, which was never committed"));
        };
        if change.digest != *digest {
            return Err(format!("replica {replica} differs from the reference model at {at:?}"));
        }
        Ok(())
    }

    fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        for replica in context.replicas {
            let machine = &replica.machine;
            if StoreDigest::of(&machine.store) != machine.digest {
                return Err(format!("the digest of replica {} does not match its rows", replica.slot));
            }
            let reference = context.reference.machine();
            if machine.at == reference.at && machine.store != reference.store {
                return Err(format!("the rows of replica {} differ from the reference model", replica.slot));
            }
        }
        Ok(())
    }
}
