//! A QoS 2 message between persistent sessions is delivered exactly once, whichever processes fail.

use std::collections::BTreeSet;

use super::{Invariant, Scene};
use crate::messages::fact::Fact;

#[derive(Debug, Default)]
pub(super) struct ExactlyOnce {
    /// Pairs of client index and message ID.
    delivered: BTreeSet<(usize, u64)>,
}

impl Invariant for ExactlyOnce {
    fn name(&self) -> &'static str {
        "exactly_once"
    }

    fn check(&mut self, fact: &Fact, _scene: &Scene<'_>) -> Result<(), String> {
        match fact {
            Fact::Delivered { client, letter, qos: 2 } if !self.delivered.insert((*client, *letter)) => {
                Err(format!("client {client} received message {letter} twice"))
            }
            _ => Ok(()),
        }
    }
}
