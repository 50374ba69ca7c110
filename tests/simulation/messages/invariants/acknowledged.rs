//! An acknowledged QoS 1 or 2 PUBLISH reaches every persistent session whose SUBACK was sent before the
//! PUBLISH arrived, unless it is counted as dropped from a full queue.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::query;

use super::subscriptions::Subscriptions;
use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::letter::TENANTS;

#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// A logical clock that counts observations.
    time: u64,
    /// When each message first reached a node.
    came: BTreeMap<u64, u64>,
    acknowledged: BTreeSet<u64>,
    subscriptions: Subscriptions,
    /// Pairs of client index and message ID.
    delivered: BTreeSet<(usize, u64)>,
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn check(&mut self, fact: &Fact, _scene: &Scene<'_>) -> Result<(), String> {
        self.time += 1;
        match *fact {
            Fact::Came { letter, .. } => _ = self.came.entry(letter).or_insert(self.time),
            Fact::Acknowledged { letter } => _ = self.acknowledged.insert(letter),
            Fact::Delivered { client, letter, .. } => _ = self.delivered.insert((client, letter)),
            _ => {}
        }
        self.subscriptions.note(fact, self.time);
        Ok(())
    }

    fn lacks(&self, scene: &Scene<'_>) -> Option<String> {
        let mut missing = Vec::new();
        for (client, topic, since) in self.subscriptions.standing(&scene.log.rows) {
            let is_missing = |letter: &&u64| {
                let of = scene.stage.letter(**letter);
                let is_wanted = of.tenant == client % 2 && of.topic == topic && self.came[*letter] > since;
                is_wanted && !self.delivered.contains(&(client, **letter))
            };
            missing.extend(self.acknowledged.iter().filter(is_missing).map(|letter| (client, *letter)));
        }
        let sums = |tenant: &&str| query::sums(&scene.log.rows, tenant).expect("in-memory reads cannot fail");
        let dropped: u64 = TENANTS.iter().map(|tenant| sums(tenant).dropped).sum();
        // A message that is dropped from one queue is missed by every subscriber of that queue.
        let is_excused = missing.len() as u64 <= dropped * scene.clients.len() as u64;
        let (client, letter) = missing.first().filter(|_| !is_excused)?;
        Some(format!("client {client} never received message {letter}, {:?}", scene.stage.letter(*letter)))
    }
}
