//! Each command of a broker node is applied once and in order, so a QoS 2 message is stored once.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{Effect, Process};

use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::letter::number;

#[derive(Debug, Default)]
pub(super) struct AppliedOnce {
    /// The sequence number of the last answered command of each process.
    last: BTreeMap<Process, u64>,
    stored: BTreeSet<u64>,
}

impl Invariant for AppliedOnce {
    fn name(&self) -> &'static str {
        "applied_once"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        let Fact::Committed { applied, .. } = fact else { return Ok(()) };
        for effect in &applied.effects {
            match effect {
                Effect::Stored { message, .. } => {
                    let letter = number(message);
                    if scene.stage.letter(letter).qos == 2 && !self.stored.insert(letter) {
                        return Err(format!("message {letter} was stored twice"));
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
