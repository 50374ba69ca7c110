//! After a client ID is claimed again, its earlier connections close within a bounded time.

use std::collections::BTreeMap;

use revoq_message_log::query;

use super::{Invariant, InvariantContext};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::messages::identities;
use crate::messages::node::GRACE_PERIOD;

/// The time allowed in addition to the lease and grace period. A node checks its lease only periodically, and
/// a new stream takes time to open.
const SLACK: SimulatedTime = 3 * SECOND;

#[derive(Debug, Default)]
pub(super) struct TakeoverInvariant {
    /// When each superseded connection was first noticed.
    superseded: BTreeMap<u64, SimulatedTime>,
}

/// Returns the connections that no longer hold their client IDs, each with its client index.
fn superseded<'a>(context: &'a InvariantContext<'_>) -> impl Iterator<Item = (u64, usize)> + 'a {
    context.nodes.iter().flat_map(|node| &node.links).filter_map(|(link, known)| {
        let (_, claim) = known.session?;
        let stored = query::session(&context.log.rows, &identities::name(known.client));
        let stands = stored.expect("in-memory reads cannot fail").is_some_and(|stored| stored.claim == claim);
        (!stands).then_some((*link, known.client))
    })
}

impl Invariant for TakeoverInvariant {
    fn name(&self) -> &'static str {
        "takeover"
    }

    fn check_periodically(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        let now = context.engine.now;
        let bound = context.engine.plan.lease_ms * MILLISECOND + GRACE_PERIOD + SLACK;
        let since = |link| self.superseded.get(&link).copied().unwrap_or(now);
        if let Some((link, client)) = superseded(context).find(|(link, _)| now > since(*link) + bound) {
            return Err(format!("old connection {link} of client {client} is open"));
        }
        self.superseded = superseded(context).map(|(link, _)| (link, since(link))).collect();
        Ok(())
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        superseded(context)
            .next()
            .map(|(link, client)| format!("old connection {link} of client {client} is open"))
    }
}
