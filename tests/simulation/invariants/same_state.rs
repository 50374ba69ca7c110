//! Replicas at the same log index have the same state.

use super::Invariant;
use crate::oracle::{Digest, Fact, Scene};

#[derive(Debug, Default)]
pub(super) struct SameState;

impl Invariant for SameState {
    fn name(&self) -> &'static str {
        "same_state"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        let Fact::Applied { replica, at, digest } = fact else { return Ok(()) };
        let Some(change) = scene.truth.at(at.index) else {
            return Err(format!("replica {replica} applied {at:?}, which was never committed"));
        };
        if change.digest != *digest {
            return Err(format!(
                "replica {replica} differs from the reference model at {at:?}"
            ));
        }
        Ok(())
    }

    fn end(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        for replica in scene.replicas {
            let machine = &replica.machine;
            if Digest::of(&machine.store) != machine.digest {
                return Err(format!("the digest of replica {} does not match its rows", replica.seat));
            }
            let truth = scene.truth.machine();
            if machine.at == truth.at && machine.store != truth.store {
                return Err(format!("the rows of replica {} differ from the reference model", replica.seat));
            }
        }
        Ok(())
    }
}
