//! Disconnects clients gradually, so that the other nodes and the control plane can absorb the reconnects.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::access::{AccessControl, NodeCommand};
use crate::config::Drain;
use crate::gate::DisconnectCause;

/// The minimum interval between batches of disconnects, and the interval between checks for remaining
/// clients.
const STEP: Duration = Duration::from_millis(100);

impl Drain {
    /// Drains the node before shutdown. Returns when no clients remain or the time is up.
    pub(crate) async fn run(self, access: &AccessControl) {
        if self == Drain::default() {
            return;
        }
        access.mark_leaving();
        tracing::info!(delay = ?self.delay, duration = ?self.duration, "no longer ready; clients will be disconnected");
        sleep(self.delay).await;
        access.stopping.cancel();
        // With few clients, the reconnects cause no noticeable load, so finish early.
        let enough = STEP.saturating_mul(u32::try_from(access.registry.len()).unwrap_or(u32::MAX));
        disconnect_all(access, self.duration.min(enough), DisconnectCause::Draining).await;
    }
}

/// Executes drain and rebalance commands. A new command cancels the previous one. Never returns.
pub(crate) async fn run_commands(access: &AccessControl) {
    let mut commands = access.commands.subscribe();
    loop {
        let command = *commands.borrow_and_update();
        let another = tokio::select! {
            another = commands.changed() => another,
            () = execute(access, command) => commands.changed().await,
        };
        if another.is_err() {
            return;
        }
    }
}

async fn execute(access: &AccessControl, command: NodeCommand) {
    match command {
        NodeCommand::Serve => {}
        NodeCommand::Drain { duration, .. } => {
            tracing::info!(
                sessions = access.registry.len(),
                ?duration,
                "drained: sending clients to other nodes"
            );
            disconnect_all(access, duration, DisconnectCause::Moved).await;
            tracing::info!("no clients are left on this node");
        }
        NodeCommand::Rebalance { share, duration } => rebalance(access, share, duration).await,
    }
}

/// Returns when no clients remain, or when the time is up and all gates are shut.
async fn disconnect_all(access: &AccessControl, duration: Duration, why: DisconnectCause) {
    let mut pace = DrainPacer::new(duration);
    loop {
        let count = access.registry.len();
        if count == 0 {
            return;
        }
        let now = Instant::now();
        access.disconnect_some(pace.due(now, count), why);
        if pace.is_over(now) {
            return;
        }
        sleep_until(pace.next.min(Instant::now() + STEP)).await;
    }
}

/// Disconnects the clients in excess of the node's share, oldest first. Each is disconnected at most once, so
/// a client that reconnects may stay. No more are disconnected once enough have left on their own.
async fn rebalance(access: &AccessControl, share: usize, duration: Duration) {
    let surplus = |access: &AccessControl| access.registry.len().saturating_sub(share);
    let going = access.registry.oldest(surplus(access));
    if going.is_empty() {
        return;
    }
    tracing::info!(sessions = going.len(), share, ?duration, "rebalance: sending clients to other nodes");
    let mut rest = &going[..];
    let mut pace = DrainPacer::new(duration);
    while !rest.is_empty() {
        let due = pace.due(Instant::now(), rest.len());
        let (now, later) = rest.split_at(due);
        rest = later;
        access.disconnect_these(&now[..due.min(surplus(access))], DisconnectCause::Moved);
        sleep_until(pace.next).await;
    }
}

/// Spreads disconnects evenly over a period.
struct DrainPacer {
    end: Instant,
    /// When the next batch is due.
    next: Instant,
}

impl DrainPacer {
    fn new(duration: Duration) -> DrainPacer {
        let now = Instant::now();
        DrainPacer { end: now + duration, next: now }
    }

    fn is_over(&self, now: Instant) -> bool {
        now >= self.end
    }

    /// Returns how many of the `count` remaining clients to disconnect now, in order to finish on time.
    fn due(&mut self, now: Instant, count: usize) -> usize {
        let left = self.end.saturating_duration_since(now);
        if left.is_zero() {
            return count;
        }
        if now < self.next || count == 0 {
            return 0;
        }
        let [left, step, count] = [left.as_micros(), STEP.as_micros(), count as u128];
        let group = (count * step).div_ceil(left).min(count);
        let pause = u64::try_from(left * group / count).unwrap_or(u64::MAX);
        self.next = now + Duration::from_micros(pause);
        usize::try_from(group).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of `count` clients are disconnected in each quarter of `duration`.
    fn quarters(count: usize, duration: Duration) -> [usize; 4] {
        let mut pace = DrainPacer::new(duration);
        let start = pace.next;
        let mut left = count;
        let mut gone = [0; 4];
        while left > 0 {
            let now = pace.next;
            let due = pace.due(now, left);
            let quarter = (now - start).as_millis() * 4 / duration.as_millis();
            gone[usize::try_from(quarter).expect("a small index")] += due;
            left -= due;
        }
        gone
    }

    #[test]
    fn disconnects_are_spread_evenly_for_any_number_of_clients() {
        for (count, seconds) in [(4, 300), (50, 4), (200, 300), (6_000, 4), (1_000_000, 600)] {
            let gone = quarters(count, Duration::from_secs(seconds));
            let even = count / 4;
            assert!(
                gone.iter().all(|of| of.abs_diff(even) <= 2 + even / 20),
                "{count} in {seconds} s: {gone:?}"
            );
        }
    }

    #[test]
    fn a_zero_duration_disconnects_all_clients_at_once() {
        let mut pace = DrainPacer::new(Duration::ZERO);
        assert_eq!(pace.due(pace.next, 70), 70);
        assert!(pace.is_over(pace.next));
    }
}
