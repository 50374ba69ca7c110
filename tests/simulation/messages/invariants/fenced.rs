//! After a client ID is claimed again, its earlier connections close within a bounded time.

use std::collections::BTreeMap;

use revoq_message_log::query;

use super::{Invariant, Scene};
use crate::clock::{MILLISECOND, SECOND, Time};
use crate::messages::node::GRACE;
use crate::messages::people;

/// The time allowed in addition to the lease and grace period. A node checks its lease only periodically, and
/// a new stream takes time to open.
const SLACK: Time = 3 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Fenced {
    /// When each superseded connection was first noticed.
    old: BTreeMap<u64, Time>,
}

/// Returns the connections that no longer hold their client IDs, each with its client index.
fn old<'a>(scene: &'a Scene<'_>) -> impl Iterator<Item = (u64, usize)> + 'a {
    scene.nodes.iter().flat_map(|node| &node.links).filter_map(|(link, known)| {
        let (_, claim) = known.session?;
        let stored = query::session(&scene.log.rows, &people::name(known.client));
        let stands = stored.expect("in-memory reads cannot fail").is_some_and(|stored| stored.claim == claim);
        (!stands).then_some((*link, known.client))
    })
}

impl Invariant for Fenced {
    fn name(&self) -> &'static str {
        "takeover"
    }

    fn survey(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let (now, bound) = (scene.stage.now, scene.stage.plan.lease_ms * MILLISECOND + GRACE + SLACK);
        let since = |link| self.old.get(&link).copied().unwrap_or(now);
        if let Some((link, client)) = old(scene).find(|(link, _)| now > since(*link) + bound) {
            return Err(format!("old connection {link} of client {client} is open"));
        }
        self.old = old(scene).map(|(link, _)| (link, since(link))).collect();
        Ok(())
    }

    fn lacks(&self, scene: &Scene<'_>) -> Option<String> {
        old(scene).next().map(|(link, client)| format!("old connection {link} of client {client} is open"))
    }
}
