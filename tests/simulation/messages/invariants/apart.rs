//! No message is delivered to a client of another tenant.

use super::{Invariant, Scene};
use crate::messages::fact::Fact;

#[derive(Debug, Default)]
pub(super) struct Apart;

impl Invariant for Apart {
    fn name(&self) -> &'static str {
        "tenant_isolation"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        match fact {
            Fact::Delivered { client, letter, .. } if scene.stage.letter(*letter).tenant != client % 2 => {
                Err(format!("client {client} received message {letter} of another tenant"))
            }
            _ => Ok(()),
        }
    }
}
