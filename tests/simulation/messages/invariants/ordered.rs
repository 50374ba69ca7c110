//! First deliveries preserve the publishing order for each publisher, topic and QoS.
//!
//! A publisher may resend a QoS 1 message. A client that subscribed between the two copies, or lost the first
//! to a full queue, receives it after later messages. That is not a violation.

use std::collections::{BTreeMap, BTreeSet};

use super::subscriptions::Subscriptions;
use super::{Invariant, Scene};
use crate::messages::fact::Fact;

#[derive(Debug, Default)]
pub(super) struct Ordered {
    /// A logical clock that counts observations.
    time: u64,
    /// When each message first reached a node.
    came: BTreeMap<u64, u64>,
    subscriptions: Subscriptions,
    delivered: BTreeSet<(usize, u64)>,
    /// The last message that each client received, by publisher, publisher's session, topic and QoS.
    last: BTreeMap<(usize, usize, u64, u8, u8), u64>,
}

impl Invariant for Ordered {
    fn name(&self) -> &'static str {
        "ordered"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        self.time += 1;
        self.subscriptions.note(fact, self.time);
        if let Fact::Came { letter, .. } = fact {
            self.came.entry(*letter).or_insert(self.time);
        }
        let Fact::Delivered { client, letter, .. } = *fact else { return Ok(()) };
        let of = scene.stage.letter(letter);
        let may_make_way = of.qos == 1 && scene.stage.plan.has_full_queues();
        if of.is_will || may_make_way || !self.delivered.insert((client, letter)) {
            return Ok(());
        }
        let last = self.last.insert((client, of.by, of.era, of.topic, of.qos), letter);
        let Some(last) = last.filter(|last| *last > letter) else { return Ok(()) };
        let mut standing = self.subscriptions.standing(&scene.log.rows);
        match standing
            .any(|(by, topic, since)| (by, topic) == (client, of.topic) && since < self.came[&letter])
        {
            true => Err(format!("client {client} received message {letter} after message {last}")),
            false => Ok(()),
        }
    }
}
