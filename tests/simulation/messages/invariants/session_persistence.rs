//! A persistent session ends only if its client ends it, it expires or its credential is purged.

use std::collections::BTreeMap;

use revoq_message_log::{LogCommand, Position, query};

use super::{Invariant, InvariantContext};
use crate::messages::identities;
use crate::messages::log::commands;
use crate::messages::observation::ObservedMessagingEvent;

#[derive(Debug, Default)]
pub(super) struct SessionPersistenceInvariant {
    /// The session number of each client.
    sessions: BTreeMap<usize, Position>,
}

/// Returns whether an entry is allowed to end a client's session.
fn may_end(entry: &bytes::Bytes, client: usize) -> bool {
    let name = identities::name(client);
    commands(entry).iter().any(|(_, _, command)| match command {
        LogCommand::Claim(claim) => claim.client == name && claim.clean_start,
        LogCommand::Detach(detach) => detach.client == name && detach.expiry_s == 0,
        LogCommand::Purge(purge) => usize::from(purge.fingerprint.0[0]) == client,
        _ => false,
    })
}

impl Invariant for SessionPersistenceInvariant {
    fn name(&self) -> &'static str {
        "session_persistence"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedMessagingEvent::Committed { entry, .. } = observation else { return Ok(()) };
        for client in (0..context.clients.len()).filter(|client| identities::is_persistent(*client)) {
            let stored = query::session(&context.log.rows, &identities::name(client))
                .expect("in-memory reads cannot fail");
            let number = stored.map(|stored| stored.number);
            let before = self.sessions.get(&client).copied();
            if before.is_some() && before != number && !may_end(entry, client) {
                return Err(format!("the session of client {client} was lost"));
            }
            match number {
                Some(number) => _ = self.sessions.insert(client, number),
                None => _ = self.sessions.remove(&client),
            }
        }
        Ok(())
    }
}
