//! A persistent session ends only if its client ends it, it expires or its credential is purged.

use std::collections::BTreeMap;

use revoq_message_log::{Command, Position, query};

use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::log::commands;
use crate::messages::people;

#[derive(Debug, Default)]
pub(super) struct Present {
    /// The session number of each client.
    sessions: BTreeMap<usize, Position>,
}

/// Returns whether an entry is allowed to end a client's session.
fn may_end(entry: &bytes::Bytes, client: usize) -> bool {
    let name = people::name(client);
    commands(entry).iter().any(|(_, _, command)| match command {
        Command::Claim(claim) => claim.client == name && claim.clean_start,
        Command::Detach(detach) => detach.client == name && detach.expiry_s == 0,
        Command::Purge(purge) => usize::from(purge.fingerprint.0[0]) == client,
        _ => false,
    })
}

impl Invariant for Present {
    fn name(&self) -> &'static str {
        "session_persistence"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        let Fact::Committed { entry, .. } = fact else { return Ok(()) };
        for client in (0..scene.clients.len()).filter(|client| people::is_kept(*client)) {
            let stored =
                query::session(&scene.log.rows, &people::name(client)).expect("in-memory reads cannot fail");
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
