//! Once a client id is claimed anew, no earlier connection of it lives for long.

use std::collections::BTreeMap;

use revoq_message_log::query;

use super::{Invariant, Scene};
use crate::clock::{MILLISECOND, SECOND, Time};
use crate::messages::node::GRACE;
use crate::messages::people;

/// Beyond lease and grace: a node looks at its lease now and then, and a new stream has to begin.
const SLACK: Time = 3 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Fenced {
    /// Connections whose client ids others have: since when.
    old: BTreeMap<u64, Time>,
}

/// Connections that are not those of their client ids any more, and the clients.
fn old<'a>(scene: &'a Scene<'_>) -> impl Iterator<Item = (u64, usize)> + 'a {
    scene.nodes.iter().flat_map(|node| &node.links).filter_map(|(link, known)| {
        let (_, claim) = known.session?;
        let stored = query::session(&scene.log.rows, &people::name(known.client));
        let stands = stored.expect("rows in memory are read").is_some_and(|stored| stored.claim == claim);
        (!stands).then_some((*link, known.client))
    })
}

impl Invariant for Fenced {
    fn name(&self) -> &'static str {
        "fenced"
    }

    fn survey(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let (now, bound) = (scene.stage.now, scene.stage.plan.lease_ms * MILLISECOND + GRACE + SLACK);
        let since = |link| self.old.get(&link).copied().unwrap_or(now);
        if let Some((link, client)) = old(scene).find(|(link, _)| now > since(*link) + bound) {
            return Err(format!("connection {link} of client {client} lives on"));
        }
        self.old = old(scene).map(|(link, _)| (link, since(link))).collect();
        Ok(())
    }

    fn lacks(&self, scene: &Scene<'_>) -> Option<String> {
        old(scene).next().map(|(link, client)| format!("connection {link} of client {client} lives on"))
    }
}
