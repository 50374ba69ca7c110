//! A will fires once for each connection that ends without DISCONNECT, and never while its client is served under a lease. It is then
//! published once, unless it is denied and the log authorizes wills.

use std::collections::{BTreeMap, BTreeSet};

use revoq_lease::Permitted;
use revoq_message_log::{Command, Effect, Outcome, Position, Process, Rule, query};

use super::{Invariant, Scene};
use crate::messages::fact::Fact;
use crate::messages::letter::{number, number_in};
use crate::messages::log::commands;
use crate::messages::people;

/// So long, ms, a DISCONNECT may be under way when the client has another connection already.
const GOODBYE: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Wills {
    /// By the claim of the connection.
    left: BTreeMap<Position, Left>,
    /// The last claim of each client id, by tenant and id.
    claims: BTreeMap<(String, String), Position>,
    /// When a letter fired as a will, ms.
    fired: BTreeMap<u64, u64>,
    /// Every position at which a will became pending.
    seen: BTreeSet<Position>,
    /// Letters that have fired and are not published.
    pending: BTreeSet<u64>,
    /// An earlier entry has enabled [`Rule::AuthorizeWills`].
    is_authorizing: bool,
}

/// A will without delay.
#[derive(Clone, Copy, Debug)]
struct Left {
    letter: u64,
    /// When another connection took the client id, ms.
    taken: Option<u64>,
    /// The log knows that the connection ended, and how.
    goodbye: Option<bool>,
}

impl Wills {
    /// The letter of the will that fires with this effect, if one does.
    fn follow(&mut self, effect: &Effect, scene: &Scene<'_>) -> Result<Option<u64>, String> {
        match effect {
            Effect::WillPending(position) if self.seen.insert(*position) => {
                let pending = query::pending_wills(&scene.log.rows, Position(position.0 - 1));
                let pending = pending.expect("rows in memory are read");
                let will = pending.first().filter(|will| will.position == *position);
                let letter =
                    number_in(&will.ok_or_else(|| format!("no will is pending at {position}"))?.message);
                self.pending.insert(letter);
                Ok(Some(letter))
            }
            Effect::Will { message, .. } => {
                let letter = number(message);
                if self.is_authorizing && people::is_will_denied(letter) {
                    return Err(format!("will {letter} is denied, and is published"));
                }
                Ok((!self.pending.remove(&letter)).then_some(letter))
            }
            _ => Ok(None),
        }
    }

    fn fire(&mut self, letter: u64, time: u64, scene: &Scene<'_>) -> Result<(), String> {
        if self.fired.insert(letter, time).is_some() {
            return Err(format!("will {letter} fires again"));
        }
        for node in scene.nodes.iter().filter(|node| node.permitted(scene.stage) == Permitted::Fresh) {
            let is_its = |link: &&crate::messages::node::Link| {
                link.is_up && link.connect.will.is_some_and(|(own, _)| own == letter)
            };
            let Some(link) = node.links.values().find(is_its) else { continue };
            let stored = query::session(&scene.log.rows, &people::name(link.client));
            let claim = stored.expect("rows in memory are read").map(|stored| stored.claim);
            // The session of a credential that has ended is gone before its node hears of it.
            if claim.is_some() && claim == link.session.map(|(_, claim)| claim) {
                return Err(format!("will {letter} is published, and node {} serves its client", node.seat));
            }
        }
        Ok(())
    }

    /// A claim that was granted.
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
        // What came before the next claim had another cause: its node was lost.
        let is_wrong = taken.is_some_and(|taken| {
            time < taken + GOODBYE && published.is_some_and(|published| *published >= taken)
        });
        if detach.is_will_void && is_wrong {
            return Err(format!("will {} was published, and its client had said goodbye", left.letter));
        }
        Ok(())
    }
}

/// The claim that a command came to.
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

/// Whether a command was looked at: one of a process that is gone is not.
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
                // Whatever its client still says comes too late.
                self.left.retain(|_, left| left.letter != letter);
            }
        }
        self.is_authorizing |=
            commands(entry).iter().any(|(_, _, command)| *command == Command::Enable(Rule::AuthorizeWills));
        Ok(())
    }

    /// What ended without DISCONNECT left its will.
    fn lacks(&self, _scene: &Scene<'_>) -> Option<String> {
        if let Some(letter) = self.pending.iter().find(|letter| !people::is_will_denied(**letter)) {
            return Some(format!("will {letter} is allowed, and was never published"));
        }
        let is_due = |left: &&Left| match left.goodbye {
            Some(is_goodbye) => !is_goodbye,
            None => left.taken.is_some(),
        };
        let lacking = |left: &&Left| is_due(left) && !self.fired.contains_key(&left.letter);
        self.left.values().find(lacking).map(|left| format!("{left:?} was never published"))
    }
}
