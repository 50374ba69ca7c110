//! Pauses the input of a client that exceeds its connection's publish rate, or a budget that it shares.

use std::sync::Arc;

use revoq_limits::{Rate, RateLimiter};
use revoq_mqtt::{Packet, PacketType};

use super::connected::ConnectedState;
use super::{ConnectionState, Session, SessionCore};
use crate::budget::paused_until;
use crate::{MonotonicMillis, PublishBudget, PublishTurns};

/// The longest time between two checks of an overdrawn budget, in milliseconds. Each check lets the driver notice
/// that the client has left.
const RECHECK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The connection's own limiters, for PUBLISH packets and for their bytes.
    own: [RateLimiter; 2],
    budget: Option<Arc<PublishBudget>>,
    turns: Option<Box<dyn PublishTurns>>,
    /// Whether the next PUBLISH has its turn. A large one arrives in many parts.
    has_turn: bool,
    wait: Option<BudgetWait>,
}

/// The wait of a PUBLISH for the budget, or for its turn.
#[derive(Clone, Copy, Debug)]
struct BudgetWait {
    since: MonotonicMillis,
    recheck_at: MonotonicMillis,
    is_for_turn: bool,
}

impl Throttle {
    fn take_turn(&mut self, now: MonotonicMillis) -> bool {
        self.has_turn = self.has_turn || self.turns.as_mut().is_none_or(|turns| turns.take(now));
        self.has_turn
    }

    /// Returns the wait, unless it has ended or must be checked again.
    fn current_wait(&self, now: MonotonicMillis) -> Option<BudgetWait> {
        let is_queued = || self.turns.as_ref().is_some_and(|turns| turns.is_waiting());
        self.wait.filter(|wait| wait.recheck_at > now && (!wait.is_for_turn || is_queued()))
    }
}

impl Session {
    /// Sets the budget that the client's messages are charged to, in addition to the rates in its
    /// [`Config`](crate::Config). While it is overdrawn, input pauses before the next PUBLISH.
    pub fn set_publish_budget(&mut self, budget: Option<Arc<PublishBudget>>) {
        if let ConnectionState::Connected(connected) = &mut self.state
            && (budget.is_some() || connected.throttle.is_some())
        {
            let throttle = connected.throttle.get_or_insert_default();
            if throttle.budget.as_ref().map(Arc::as_ptr) != budget.as_ref().map(Arc::as_ptr) {
                throttle.budget = budget;
                throttle.wait = None;
            }
        }
    }

    /// Sets the queue in which each PUBLISH must get a turn. Input pauses before a PUBLISH that has none.
    pub fn set_publish_turns(&mut self, turns: Option<Box<dyn PublishTurns>>) {
        if let ConnectionState::Connected(connected) = &mut self.state {
            connected.throttle.get_or_insert_default().turns = turns;
        }
    }

    /// Whether the next PUBLISH has had to wait for its turn.
    #[must_use]
    pub fn awaits_turn(&self) -> bool {
        let ConnectionState::Connected(connected) = &self.state else { return false };
        connected.throttle.as_ref().and_then(|throttle| throttle.wait).is_some_and(|wait| wait.is_for_turn)
    }

    /// If a PUBLISH waits for the budget or for its turn, returns when it began to wait.
    #[must_use]
    #[inline]
    pub fn awaits_budget_since(&self) -> Option<MonotonicMillis> {
        let ConnectionState::Connected(connected) = &self.state else { return None };
        Some(connected.throttle.as_ref()?.current_wait(self.core.now)?.since)
    }
}

impl ConnectedState {
    /// Pauses input, and returns true, if `input` begins with a PUBLISH that must wait for the budget or its turn.
    #[inline]
    pub(super) fn pause_for_budget(&mut self, core: &mut SessionCore, input: &[u8]) -> bool {
        let Some(throttle) = self.throttle.as_deref_mut() else { return false };
        if input.first().is_none_or(|&first| PacketType::of(first) != Some(PacketType::Publish)) {
            return false;
        }
        let since = throttle.wait.take().map_or(core.now, |wait| wait.since);
        let overdrawn_until = throttle.budget.as_ref().and_then(|budget| budget.overdrawn_until(core.now));
        if overdrawn_until.is_none() && throttle.take_turn(core.now) {
            return false;
        }
        let latest = core.now + RECHECK_MS;
        let recheck_at = overdrawn_until.map_or(latest, |until| until.min(latest));
        throttle.wait = Some(BudgetWait { since, recheck_at, is_for_turn: overdrawn_until.is_none() });
        // The pause does not count towards the keep-alive.
        self.last_activity = recheck_at;
        core.outbound.count_pause(overdrawn_until.is_none());
        true
    }

    /// Charges a packet of size `bytes` against the rate limits, if it is a PUBLISH.
    pub(super) fn meter(&mut self, core: &mut SessionCore, packet: &Packet, bytes: usize) {
        let messages_per_s = core.config.publish_rate_max;
        let bytes_per_s = core.config.publish_bytes_rate_max;
        let is_limited = self.throttle.is_some() || messages_per_s.is_some() || bytes_per_s.is_some();
        if !is_limited || !matches!(packet, Packet::Publish(_)) {
            return;
        }
        let throttle = self.throttle.get_or_insert_default();
        throttle.has_turn = false;
        for (limiter, (per_s, units)) in
            throttle.own.iter_mut().zip([(messages_per_s, 1), (bytes_per_s, bytes as u64)])
        {
            if let Some(per_s) = per_s {
                limiter.charge(core.now.0, Rate::per_second(per_s.into()), units);
            }
        }
        if let Some(budget) = &throttle.budget {
            budget.charge(core.now, bytes as u64);
        }
        if self.paused_until(core.now).is_some() {
            core.outbound.count_pause(false);
        }
    }

    /// Returns when reading resumes, if the client has exceeded a publish rate.
    #[inline]
    pub(super) fn paused_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let throttle = self.throttle.as_ref()?;
        let recheck_at = throttle.current_wait(now).map(|wait| wait.recheck_at);
        throttle.own.iter().filter_map(|rate| paused_until(*rate, now)).chain(recheck_at).max()
    }
}
