//! Detects congestion between the node and its clients, such as a saturated uplink or gateway.

use crate::queue::PATIENCE_MIN_MS;

/// The limit on unanswered handshakes right after congestion.
const LIMIT_MIN: u64 = 64;
/// The responses that raise the limit by one.
const RESPONSES_PER_STEP: u64 = 4;
/// The responses that make up for one timeout.
const LOSS_WEIGHT: u64 = 4;
/// The limit ends once it has delayed no client for this long.
const IDLE_MS: u64 = 2_000;

/// Identifies a handshake that has started.
#[derive(Clone, Copy, Debug)]
pub struct Handshake {
    number: u64,
    since: u64,
    /// How long its client had waited for its turn.
    waited_ms: u64,
}

/// Limits the handshakes in progress after clients have timed out in a queue that they share.
///
/// A shared queue delays all clients in order, whereas a slow client is overtaken. A handshake therefore counts as
/// *unanswered* only until its own client or any later one responds.
#[derive(Debug, Default)]
pub(crate) struct Handshakes {
    started: u64,
    /// The highest number whose client has responded.
    answered: u64,
    /// Whether that client took long enough for the network to be a cause of timeouts.
    is_slow: bool,
    /// The recent timeouts by their weight, minus the responses.
    losses: u64,
    /// The responses since the last congestion, while the limit lasts.
    responses: Option<u64>,
    limited_until: u64,
}

impl Handshakes {
    pub(crate) fn has_room(&self) -> bool {
        self.responses.is_none_or(|count| self.unanswered() < LIMIT_MIN + count / RESPONSES_PER_STEP)
    }

    pub(crate) fn unanswered(&self) -> u64 {
        self.started - self.answered
    }

    /// Records that a client wants to start.
    pub(crate) fn record_demand(&mut self, now: u64) {
        if self.limited_until <= now {
            self.responses = None;
        } else if !self.has_room() {
            self.limited_until = now + IDLE_MS;
        }
    }

    pub(crate) fn begin(&mut self, now: u64, waited_ms: u64) -> Handshake {
        self.started += 1;
        Handshake { number: self.started, since: now, waited_ms }
    }

    pub(crate) fn end(&mut self, now: u64, handshake: Handshake, has_responded: bool) {
        debug_assert!(handshake.number.max(self.answered) <= self.started, "only a started handshake ends");
        let is_slow = handshake.since + PATIENCE_MIN_MS <= now;
        let is_unanswered = self.answered < handshake.number;
        // The network is not to blame if the client spent over a quarter of its time waiting for its turn.
        let was_delayed = now < handshake.since + 3 * handshake.waited_ms;
        if has_responded {
            if is_unanswered {
                self.answered = handshake.number;
                self.is_slow = is_slow;
            }
            self.losses = self.losses.saturating_sub(1);
            self.responses = self.responses.map(|count| count + 1);
        } else if is_slow && !was_delayed && (is_unanswered || self.is_slow) {
            self.record_loss(now);
        }
    }

    /// Records that a client finished its handshake, but left before CONNACK.
    pub(crate) fn record_departure(&mut self, now: u64) {
        if self.is_slow {
            self.record_loss(now);
        }
    }

    fn record_loss(&mut self, now: u64) {
        self.losses += LOSS_WEIGHT;
        if self.losses >= LIMIT_MIN * LOSS_WEIGHT {
            self.losses = 0;
            self.responses = Some(0);
            self.limited_until = now + IDLE_MS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stalled(handshakes: &mut Handshakes) -> Vec<Handshake> {
        (0..LIMIT_MIN).map(|_| handshakes.begin(0, 0)).collect()
    }

    #[test]
    fn timeouts_limit_the_handshakes_until_a_client_responds() {
        let mut handshakes = Handshakes::default();
        for handshake in stalled(&mut handshakes) {
            assert!(handshakes.has_room());
            handshakes.end(5_000, handshake, false);
        }
        assert!(!handshakes.has_room());
        let next = handshakes.begin(5_000, 0);
        handshakes.end(5_001, next, true);
        assert!(handshakes.has_room());
    }

    #[test]
    fn departures_show_congestion_only_after_slow_handshakes() {
        for (now, has_room) in [(1, true), (5_000, false)] {
            let mut handshakes = Handshakes::default();
            let started: Vec<_> = (0..4).flat_map(|_| stalled(&mut handshakes)).collect();
            for handshake in &started[..started.len() / 2] {
                handshakes.end(now, *handshake, true);
                handshakes.record_departure(now);
            }
            assert_eq!(handshakes.has_room(), has_room);
        }
    }

    #[test]
    fn overtaken_clients_and_health_checks_show_no_congestion() {
        let mut handshakes = Handshakes::default();
        let slow = stalled(&mut handshakes);
        let quick = handshakes.begin(0, 0);
        handshakes.end(0, quick, true);
        stalled(&mut handshakes).into_iter().for_each(|check| handshakes.end(1, check, false));
        slow.into_iter().for_each(|handshake| handshakes.end(5_000, handshake, false));
        assert!(handshakes.has_room());
    }
}
