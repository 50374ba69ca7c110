//! A will fires once for each connection that ends without DISCONNECT, and never while a node with a fresh
//! lease serves its client. A will that has fired is published once. The exception is a denied will, which is
//! dropped if the log authorizes wills.

use std::collections::{BTreeMap, BTreeSet};

use revoq_lease::LeaseState;
use revoq_message_log::{Effect, LogCommand, Outcome, Position, Process, UpgradeRule, query};

use super::{Invariant, InvariantContext};
use crate::messages::identities;
use crate::messages::log::commands;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::test_message::{id_of, id_of_encoded};

/// How long a DISCONNECT may still be in flight after the client has reconnected, in milliseconds: 250, less
/// the difference between the leaders' clocks.
const DISCONNECT_GRACE_MS: u64 = 140;

#[derive(Debug, Default)]
pub(super) struct WillInvariant {
    /// The registered wills, by the claim of their connection.
    left: BTreeMap<Position, RegisteredWill>,
    /// The last claim on each client ID, by tenant and client ID.
    claims: BTreeMap<(String, String), Position>,
    /// When each will fired, in milliseconds, by message ID.
    fired: BTreeMap<u64, u64>,
    /// Every position at which a will became pending.
    seen: BTreeSet<Position>,
    /// The IDs of the wills that have fired but have not been published.
    pending: BTreeSet<u64>,
    /// When a stream was last opened, in milliseconds. A node without a stream is not waited for.
    reopened: u64,
    /// Whether an earlier entry has enabled [`UpgradeRule::AuthorizeWills`].
    is_authorizing: bool,
}

/// A registered will without a delay.
#[derive(Clone, Copy, Debug)]
struct RegisteredWill {
    message_id: u64,
    /// When another connection took over the client ID, in milliseconds.
    taken: Option<u64>,
    /// Set once the log knows that the connection ended. True if it ended with DISCONNECT.
    clean_disconnect: Option<bool>,
}

impl WillInvariant {
    /// Returns the message ID of the will that this effect fires, if any.
    fn follow(&mut self, effect: &Effect, context: &InvariantContext<'_>) -> Result<Option<u64>, String> {
        match effect {
            Effect::WillPending(position) if self.seen.insert(*position) => {
                let pending = query::pending_wills(&context.log.rows, Position(position.0 - 1));
                let pending = pending.expect("in-memory reads cannot fail");
                let will = pending.first().filter(|will| will.position == *position);
                let message_id =
                    id_of(&will.ok_or_else(|| format!("no will is pending at {position}"))?.message);
                self.pending.insert(message_id);
                Ok(Some(message_id))
            }
            Effect::Will { message, .. } => {
                let message_id = id_of_encoded(message);
                if self.is_authorizing && identities::is_will_denied(message_id) {
                    return Err(format!("will {message_id} is denied, but was published"));
                }
                Ok((!self.pending.remove(&message_id)).then_some(message_id))
            }
            _ => Ok(None),
        }
    }

    fn fire(&mut self, message_id: u64, time: u64, context: &InvariantContext<'_>) -> Result<(), String> {
        if self.fired.insert(message_id, time).is_some() {
            return Err(format!("will {message_id} fired twice"));
        }
        for node in context.nodes.iter().filter(|node| node.lease_state(context.engine) == LeaseState::Fresh)
        {
            let is_its = |link: &&crate::messages::node::ClientConnection| {
                link.is_up && link.connect.will.is_some_and(|(own, _)| own == message_id)
            };
            let Some(link) = node.links.values().find(is_its) else { continue };
            let stored = query::session(&context.log.rows, &identities::name(link.client));
            let claim = stored.expect("in-memory reads cannot fail").map(|stored| stored.claim);
            // The session of a revoked credential is removed before its node finds out.
            if claim.is_some() && claim == link.session.map(|(_, claim)| claim) {
                return Err(format!("will {message_id} fired while node {} serves its client", node.slot));
            }
        }
        Ok(())
    }

    /// Records a granted claim.
    fn claimed(&mut self, claim: &revoq_message_log::ClaimCommand<'_>, position: Position, time: u64) {
        let name = (claim.client.tenant.to_owned(), claim.client.id.to_owned());
        if let Some(left) = self.claims.insert(name, position).and_then(|before| self.left.get_mut(&before)) {
            left.taken.get_or_insert(time);
        }
        if let Some(will) = claim.will.filter(|will| will.delay_s == 0) {
            self.left.insert(
                position,
                RegisteredWill {
                    message_id: id_of_encoded(will.message),
                    taken: None,
                    clean_disconnect: None,
                },
            );
        }
    }

    fn detached(&mut self, detach: &revoq_message_log::DetachCommand<'_>, time: u64) -> Result<(), String> {
        let Some(left) = self.left.get_mut(&detach.claim) else { return Ok(()) };
        left.clean_disconnect.get_or_insert(detach.is_will_void);
        let taken = left.taken;
        let published = self.fired.get(&left.message_id);
        // A will that fired before the takeover had another cause: its node was lost.
        let is_wrong = taken.is_some_and(|taken| {
            time < taken + DISCONNECT_GRACE_MS
                && self.reopened + DISCONNECT_GRACE_MS < taken
                && published.is_some_and(|published| *published >= taken)
        });
        if detach.is_will_void && is_wrong {
            return Err(format!(
                "will {} was published although its client sent DISCONNECT",
                left.message_id
            ));
        }
        Ok(())
    }
}

/// Returns the claim that was granted for a command, if any.
fn granted(effects: &[Effect], by: Option<Process>, command: u64) -> Option<Position> {
    effects.iter().find_map(|effect| match effect {
        Effect::Answer { to, number, position, outcome: Outcome::Claimed { claim, .. } }
            if (*to, *number) == (by, command) && position == claim =>
        {
            Some(*claim)
        }
        _ => None,
    })
}

/// Returns whether a command was processed. Commands from a process that has exited are ignored.
fn is_answered(effects: &[Effect], by: Option<Process>, command: u64) -> bool {
    let is_it = |effect: &Effect| matches!(effect, Effect::Answer { to, number, .. } if (*to, *number) == (by, command));
    effects.iter().any(is_it)
}

impl Invariant for WillInvariant {
    fn name(&self) -> &'static str {
        "wills"
    }

    fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedMessagingEvent::Committed { entry, applied, .. } = observation else { return Ok(()) };
        let time =
            revoq_rows::decode::<revoq_message_log::MessageLogEntry<'_>>(entry).map_or(0, |entry| entry.time);
        let commands = commands(entry);
        let purges = commands.iter().any(|(_, _, command)| matches!(command, LogCommand::Purge(_)));
        let authorizes = commands
            .iter()
            .any(|(_, _, command)| *command == LogCommand::Enable(UpgradeRule::AuthorizeWills));
        for (by, number, command) in commands {
            match command {
                LogCommand::Claim(claim) => {
                    if let Some(position) = granted(&applied.effects, by, number) {
                        self.claimed(&claim, position, time);
                    }
                }
                LogCommand::RegisterProcess(_) => self.reopened = time,
                LogCommand::Detach(detach) if is_answered(&applied.effects, by, number) => {
                    self.detached(&detach, time)?;
                }
                _ => {}
            }
        }
        for effect in &applied.effects {
            let Some(message_id) = self.follow(effect, context)? else { continue };
            self.fire(message_id, time, context)?;
            if purges {
                // After a purge, a later DISCONNECT from the client cannot cancel the will.
                self.left.retain(|_, left| left.message_id != message_id);
            }
        }
        self.is_authorizing |= authorizes;
        Ok(())
    }

    /// Every connection that ended without DISCONNECT must have fired its will.
    fn unmet_condition(&self, _context: &InvariantContext<'_>) -> Option<String> {
        if let Some(message_id) =
            self.pending.iter().find(|message_id| !identities::is_will_denied(**message_id))
        {
            return Some(format!("will {message_id} is allowed, but was never published"));
        }
        let is_due = |left: &&RegisteredWill| match left.clean_disconnect {
            Some(is_clean) => !is_clean,
            None => left.taken.is_some(),
        };
        let lacking = |left: &&RegisteredWill| is_due(left) && !self.fired.contains_key(&left.message_id);
        self.left.values().find(lacking).map(|left| format!("{left:?} was never published"))
    }
}
