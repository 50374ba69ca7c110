//! Once a credential is purged, no row refers to it, then or later.

use std::collections::BTreeSet;

use revoq_message_log::{Effect, Fingerprint, LogCommand, Outcome};
use revoq_rows::{Reader as _, prefix};

use super::{Invariant, InvariantContext};
use crate::messages::log::commands;
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct CredentialPurgeInvariant {
    ended: BTreeSet<Fingerprint>,
}

impl Invariant for CredentialPurgeInvariant {
    fn name(&self) -> &'static str {
        "purged"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedMessagingEvent::Committed { entry, applied, .. } = observation else { return Ok(()) };
        let is_done = |number: u64| {
            let is_it = |effect: &Effect| matches!(effect, Effect::Answer { to: None, number: of, outcome: Outcome::Done, .. } if *of == number);
            applied.effects.iter().any(is_it)
        };
        for (_, number, command) in commands(entry) {
            if let LogCommand::Purge(purge) = command
                && is_done(number)
            {
                self.ended.insert(purge.fingerprint);
            }
        }
        for fingerprint in &self.ended {
            let (from, to) = prefix([&[0, b'K'], &fingerprint.0[..]].concat());
            if !context.log.rows.scan(&from, &to, 1).expect("in-memory reads cannot fail").is_empty() {
                return Err(format!("a session still uses the purged credential {fingerprint:?}"));
            }
        }
        Ok(())
    }
}
