//! A will fires once for each connection that ends without DISCONNECT, and never while a node with a fresh
//! lease serves its client. It is then published once, unless it is denied and the log authorizes wills.

use std::collections::{BTreeMap, BTreeSet};

use revoq_lease::Permitted;
use revoq_message_log::{Command, Effect, Outcome, Position, Process, Rule, query};

use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::letter::{number, number_in};
use crate::messages::log::commands;
use crate::messages::people;

/// How long a DISCONNECT may still be in flight after the client has reconnected, in milliseconds.
const GOODBYE: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Wills {
    /// The registered wills, by the claim of their connection.
    left: BTreeMap<Position, Left>,
    /// The last claim on each client ID, by tenant and client ID.
    claims: BTreeMap<(String, String), Position>,
    /// When each will fired, in milliseconds, by message ID.
    fired: BTreeMap<u64, u64>,
    /// Every position at which a will became pending.
    seen: BTreeSet<Position>,
    /// The IDs of the wills that have fired but have not been published.
    pending: BTreeSet<u64>,
    /// Whether an earlier entry has enabled [`UpgradeRule::AuthorizeWills`].
    is_authorizing: bool,
}

/// A registered will without a delay.
#[derive(Clone, Copy, Debug)]
struct Left {
    letter: u64,
    /// When another connection took over the client ID, in milliseconds.
    taken: Option<u64>,
    /// Set once the log knows that the connection ended. True if it ended with DISCONNECT.
    goodbye: Option<bool>,
}

impl Wills {
    /// Returns the message ID of the will that this effect fires, if any.
    fn follow(&mut self, effect: &Effect, scene: &Scene<'_>) -> Result<Option<u64>, String> {
        match effect {
            Effect::WillPending(position) if self.seen.insert(*position) => {
                let pending = query::pending_wills(&scene.log.rows, Position(position.0 - 1));
                let pending = pending.expect("in-memory reads cannot fail");
                let will = pending.first().filter(|will| will.position == *position);
                let letter =
                    number_in(&will.ok_or_else(|| format!("no will is pending at {position}"))?.message);
                self.pending.insert(letter);
                Ok(Some(letter))
            }
            Effect::Will { message, .. } => {
                let letter = number(message);
                if self.is_authorizing && people::is_will_denied(letter) {
                    return Err(format!("will {letter} is denied, but was published"));
                }
                Ok((!self.pending.remove(&letter)).then_some(letter))
            }
            _ => Ok(None),
        }
    }

    fn fire(&mut self, letter: u64, time: u64, scene: &Scene<'_>) -> Result<(), String> {
        if self.fired.insert(letter, time).is_some() {
            return Err(format!("will {letter} fired twice"));
        }
        for node in scene.nodes.iter().filter(|node| node.permitted(scene.stage) == Permitted::Fresh) {
            let is_its = |link: &&crate::messages::node::Link| {
                link.is_up && link.connect.will.is_some_and(|(own, _)| own == letter)
            };
            let Some(link) = node.links.values().find(is_its) else { continue };
            let stored = query::session(&scene.log.rows, &people::name(link.client));
            let claim = stored.expect("in-memory reads cannot fail").map(|stored| stored.claim);
            // The session of a revoked credential is removed before its node finds out.
            if claim.is_some() && claim == link.session.map(|(_, claim)| claim) {
                return Err(format!("will {letter} fired while node {} serves its client", node.seat));
            }
        }
        Ok(())
    }

    /// Records a granted claim.
    fn claimed(&mut self, claim: &revoq_message_log::Claim<'_>, position: Position, time: u64) {
        let name = (claim.client.tenant.to_owned(), claim.client.id.to_owned());
        if let Some(left) = self.claims.insert(name, position).and_then(|before| self.left.get_mut(&before)) {
            left.taken.get_or_insert(time);
        }
        if let Some(will) = claim.will.filter(|will| will.delay_s == 0) {
            self.left.insert(position, Left { letter: number(will.message), taken: None, goodbye: None });
        }
    }

    fn detached(&mut self, detach: &revoq_message_log::Detach<'_>, time: u64) -> Result<(), String> {
        let Some(left) = self.left.get_mut(&detach.claim) else { return Ok(()) };
        left.goodbye.get_or_insert(detach.is_will_void);
        let (taken, published) = (left.taken, self.fired.get(&left.letter));
        // A will that fired before the takeover had another cause: its node was lost.
        let is_wrong = taken.is_some_and(|taken| {
            time < taken + GOODBYE && published.is_some_and(|published| *published >= taken)
        });
        if detach.is_will_void && is_wrong {
            return Err(format!("will {} was published although its client sent DISCONNECT", left.letter));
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

impl Invariant for Wills {
    fn name(&self) -> &'static str {
        "wills"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        let Fact::Committed { entry, applied, .. } = fact else { return Ok(()) };
        let time = revoq_rows::decode::<revoq_message_log::Entry<'_>>(entry).map_or(0, |entry| entry.time);
        for (by, number, command) in commands(entry) {
            match command {
                Command::Claim(claim) => {
                    if let Some(position) = granted(&applied.effects, by, number) {
                        self.claimed(&claim, position, time);
                    }
                }
                Command::Detach(detach) if is_answered(&applied.effects, by, number) => {
                    self.detached(&detach, time)?;
                }
                _ => {}
            }
        }
        let purges = commands(entry).iter().any(|(_, _, command)| matches!(command, Command::Purge(_)));
        for effect in &applied.effects {
            let Some(letter) = self.follow(effect, scene)? else { continue };
            self.fire(letter, time, scene)?;
            if purges {
                // After a purge, a later DISCONNECT from the client cannot cancel the will.
                self.left.retain(|_, left| left.letter != letter);
            }
        }
        self.is_authorizing |=
            commands(entry).iter().any(|(_, _, command)| *command == Command::Enable(Rule::AuthorizeWills));
        Ok(())
    }

    /// Every connection that ended without DISCONNECT must have fired its will.
    fn lacks(&self, _scene: &Scene<'_>) -> Option<String> {
        if let Some(letter) = self.pending.iter().find(|letter| !people::is_will_denied(**letter)) {
            return Some(format!("will {letter} is allowed, but was never published"));
        }
        let is_due = |left: &&Left| match left.goodbye {
            Some(is_goodbye) => !is_goodbye,
            None => left.taken.is_some(),
        };
        let lacking = |left: &&Left| is_due(left) && !self.fired.contains_key(&left.letter);
        self.left.values().find(lacking).map(|left| format!("{left:?} was never published"))
    }
}
