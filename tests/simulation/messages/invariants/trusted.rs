//! A node that acknowledges a message without the log knows every subscription whose SUBACK has been sent.

use super::subscriptions::Subscriptions;
use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::letter::{TENANTS, TOPICS};

#[derive(Debug, Default)]
pub(super) struct Trusted {
    subscriptions: Subscriptions,
}

impl Invariant for Trusted {
    fn name(&self) -> &'static str {
        "interest_table"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        self.subscriptions.note(fact, 0);
        let Fact::Trusted { node, tenant, topic } = *fact else { return Ok(()) };
        let is_it = |(client, number, _): &(usize, u8, u64)| {
            (TENANTS[client % 2], TOPICS[usize::from(*number)]) == (tenant, topic)
        };
        match self.subscriptions.standing(&scene.log.rows).find(is_it) {
            Some((client, ..)) => {
                Err(format!("node {node} missed the subscription of client {client} to {topic}"))
            }
            None => Ok(()),
        }
    }
}
