//! Decides how often the leader sends heartbeats.
//!
//! They are most of an idle replica's work, so an idle leader sends fewer. Election timeouts count from the last
//! one, so a failover takes no longer. An idle leader may only stall for less time, which is why any sign of
//! overload restores the configured interval.
use std::time::{Duration, Instant};

use crate::config::Config;

/// A leader is idle after this long without a new entry or a late heartbeat.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// The interval of an idle leader, if the configuration leaves room for it.
const IDLE_INTERVAL: Duration = Duration::from_millis(300);

/// The heartbeat interval of one replica. Time is an argument.
pub(super) struct HeartbeatPacer {
    busy_interval: Duration,
    idle_interval: Duration,
    /// The interval that is running.
    interval: Duration,
    busy_at: Instant,
    last_log: u64,
}

impl HeartbeatPacer {
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        // Followers refuse candidates for `election_max` after a heartbeat.
        let idle_interval = IDLE_INTERVAL.min(config.election_max / 2).max(config.heartbeat);
        Self {
            busy_interval: config.heartbeat,
            idle_interval,
            interval: config.heartbeat,
            busy_at: now,
            last_log: 0,
        }
    }

    /// Returns the time from the heartbeats that are being sent until the next ones. `silence` is the age of the
    /// last request that a quorum acknowledged, so it grows if either this replica or its followers are late.
    pub(super) fn next_interval(
        &mut self,
        now: Instant,
        last_log: u64,
        silence: Option<Duration>,
    ) -> Duration {
        let is_late = silence.is_none_or(|silence| silence > self.interval + self.busy_interval / 2);
        if std::mem::replace(&mut self.last_log, last_log) != last_log || is_late {
            self.busy_at = now;
        }
        self.interval = if now < self.busy_at + IDLE_AFTER { self.busy_interval } else { self.idle_interval };
        self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the intervals for heartbeats at a time, with a last index and a silence. Times are in ms.
    fn intervals(config: &Config, heartbeats: &[(u64, u64, u64)]) -> Vec<u128> {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut pacer = HeartbeatPacer::new(config, start);
        let next =
            |&(at, last_log, silence)| pacer.next_interval(start + ms(at), last_log, Some(ms(silence)));
        heartbeats.iter().map(next).map(|interval| interval.as_millis()).collect()
    }

    #[test]
    fn an_entry_or_a_late_heartbeat_restores_the_configured_interval() {
        let config = Config::new(1, 1);
        let entry = [(0, 1, 100), (1_999, 1, 100), (2_000, 1, 100), (2_300, 1, 300), (2_600, 2, 10)];
        assert_eq!(intervals(&config, &entry), [100, 100, 300, 300, 100]);
        let late = [(0, 1, 100), (2_000, 1, 100), (2_400, 1, 400), (4_399, 1, 100), (4_400, 1, 100)];
        assert_eq!(intervals(&config, &late), [100, 300, 100, 100, 300]);
    }

    #[test]
    fn the_idle_interval_respects_the_configuration() {
        for (heartbeat, election_max, expected) in [(20, 120, 60), (100, 201, 100), (500, 2_000, 500)] {
            let [heartbeat, election_max] = [heartbeat, election_max].map(Duration::from_millis);
            let config = Config { heartbeat, election_max, ..Config::new(1, 1) };
            assert_eq!(intervals(&config, &[(0, 1, 0), (2_000, 1, 0)])[1], expected);
        }
    }
}
