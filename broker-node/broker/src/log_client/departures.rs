//! Paces the reports of ended connections. When a fleet loses its network, they would otherwise delay every
//! command of the clients that remain.

use std::collections::{BTreeMap, HashMap};

use revoq_message_log::Position;
use revoq_overload::Window;

/// The reports in flight while as many clients connect. A claim needs several round trips, so a window of reports that
/// keeps the log busy would shrink the window of claims to its minimum, until the last will is published.
const BESIDE_CLAIMS_MAX: usize = 16;

/// The reports that wait, at most one for each claim that this node has held.
pub(crate) struct Departures<C> {
    /// By claim.
    waiting: BTreeMap<Position, C>,
    /// When each unanswered report was sent, by command number.
    sent: HashMap<u64, u64>,
    window: Window,
    /// The number of unanswered claims.
    pub(super) claims: usize,
}

impl<C> Default for Departures<C> {
    fn default() -> Departures<C> {
        Departures { waiting: BTreeMap::new(), sent: HashMap::new(), window: Window::default(), claims: 0 }
    }
}

impl<C> Departures<C> {
    pub(super) fn push(&mut self, claim: Position, report: C) {
        self.waiting.insert(claim, report);
    }

    /// Removes a report that must be sent now: that of this claim, or else the first.
    pub(super) fn expedite(&mut self, claim: Option<Position>) -> Option<C> {
        let claim = claim.or_else(|| self.waiting.keys().next().copied())?;
        self.waiting.remove(&claim)
    }

    /// Passes the reports that are due to `send`, which returns their command numbers. `now` is in milliseconds.
    pub(super) fn send_due(&mut self, now: impl Fn() -> u64, mut send: impl FnMut(C) -> u64) {
        while let Some(first) = self.waiting.first_entry()
            && self.window.has_room()
            && (self.claims < BESIDE_CLAIMS_MAX || self.sent.len() < BESIDE_CLAIMS_MAX)
        {
            self.window.begin();
            self.sent.insert(send(first.remove()), now());
        }
    }

    /// Handles the response to any command.
    pub(super) fn handle_response(&mut self, now: impl Fn() -> u64, number: u64) {
        if !self.sent.is_empty()
            && let Some(since) = self.sent.remove(&number)
        {
            self.window.end(now(), Some(now().saturating_sub(since)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_leave_the_log_to_connecting_clients() {
        let mut departures = Departures { claims: BESIDE_CLAIMS_MAX, ..Departures::default() };
        (0..1_000).for_each(|claim| departures.push(Position(claim), claim));
        departures.send_due(|| 0, |number| number);
        assert_eq!(departures.sent.len(), BESIDE_CLAIMS_MAX);
        departures.claims = 0;
        departures.send_due(|| 0, |number| number);
        assert!(departures.sent.len() > BESIDE_CLAIMS_MAX);
    }
}
