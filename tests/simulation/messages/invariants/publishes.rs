//! Finds the messages that an entry has published.

use std::collections::BTreeMap;

use bytes::Bytes;
use revoq_message_log::{AppliedEntry, Effect, LogCommand, Outcome, Position, Process};

use crate::messages::log::commands;
use crate::messages::test_message::id_of_encoded;

/// Tells new publish commands from resent ones.
#[derive(Debug, Default)]
pub(super) struct CommittedPublishes {
    /// The number of each process's last command.
    last: BTreeMap<Process, u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CommittedPublish {
    pub(super) message_id: u64,
    /// `None` if the command was resent, so that its position may have been reported inexactly.
    pub(super) position: Option<Position>,
    /// The claim of the publisher, if it has a persistent session.
    pub(super) claim: Option<Position>,
}

impl CommittedPublishes {
    /// Returns the accepted messages and the wills of an entry, each with the index of its effect.
    pub(super) fn of(&mut self, entry: &Bytes, applied: &AppliedEntry) -> Vec<(usize, CommittedPublish)> {
        let commands = commands(entry);
        let mut published = |effect: &Effect| match effect {
            Effect::Will { position, message, .. } => Some(CommittedPublish {
                message_id: id_of_encoded(message),
                position: Some(*position),
                claim: None,
            }),
            Effect::Answer { to: Some(to), number, position, outcome } => {
                let last = self.last.entry(*to).or_default();
                let is_new = *number > std::mem::replace(last, (*last).max(*number));
                let command = commands.iter().find(|(by, other, _)| (*by, other) == (Some(*to), number));
                let (Some((.., LogCommand::Publish(publish))), Outcome::Published(_)) = (command, outcome)
                else {
                    return None;
                };
                let message_id = id_of_encoded(publish.message);
                let claim = publish.session.map(|session| session.claim);
                Some(CommittedPublish { message_id, position: is_new.then_some(*position), claim })
            }
            _ => None,
        };
        applied
            .effects
            .iter()
            .enumerate()
            .filter_map(|(index, effect)| Some((index, published(effect)?)))
            .collect()
    }
}
