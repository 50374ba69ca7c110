//! Reports wrong clocks to operators.

use std::time::Duration;

use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_credentials::settings::format_duration;
use revoq_state::cluster::time::ClusterTime;
use tracing::{info, warn};

use crate::state::CredentialState;

/// The minimum time between two warnings in the log.
const LOG_INTERVAL_MS: u64 = 5 * 60_000;

/// Logs the skew of this replica's clock, at a limited rate.
#[derive(Default)]
pub(super) struct ClockSkewLogger {
    /// The monotonic time before which no further warning is logged.
    quiet_until: u64,
    /// The last line was a warning.
    has_warned: bool,
}

impl ClockSkewLogger {
    pub(super) fn report(&mut self, state: &CredentialState) {
        let now = state.clock.tick();
        match state.own_clock_warning() {
            Some(warning) if now >= self.quiet_until => {
                warn!(skew_ms = state.clock.skew(), "{warning}");
                *self = ClockSkewLogger { quiet_until: now + LOG_INTERVAL_MS, has_warned: true };
            }
            None if std::mem::take(&mut self.has_warned) => info!("the clock agrees with cluster time again"),
            _ => {}
        }
    }
}

impl CredentialState {
    /// One warning for each voter whose clock is skewed, with the remedy.
    pub fn clock_warnings(&self) -> Vec<String> {
        let own = self.own_clock_warning();
        let state = self.clock.state.lock();
        let peers = state.peers.iter().filter(|_| state.time.is_verified()).filter_map(|(node, reading)| {
            Some(skew_warning(
                &state.time,
                *node,
                &describe(state.time.skew(reading.wall, reading.monotonic)?)?,
            ))
        });
        own.into_iter().chain(peers).collect()
    }

    fn own_clock_warning(&self) -> Option<String> {
        let skew = describe(self.clock.skew())?;
        let node = self.group.status().node;
        if self.is_only_voter() {
            return Some(format!(
                "the clock of replica {node} has jumped, and is {skew} cluster time; correct it, or, if it is right, \
                 run `revoqctl cluster accept-clock`"
            ));
        }
        // Until a majority responds, the difference may be downtime.
        self.clock.with(|time, _| time.is_verified().then(|| skew_warning(time, node, &skew)))
    }
}

fn skew_warning(time: &ClusterTime, node: u64, skew: &str) -> String {
    let advice = if time.has_majority() {
        "and is ignored; correct it, and check NTP there"
    } else {
        "but no majority of the clocks agrees; check the clock and NTP of every replica"
    };
    format!("the clock of replica {node} is {skew} cluster time, {advice}")
}

/// Formats a skew, for example as "40d ahead of" or "5s behind". Returns `None` within the tolerance.
fn describe(skew_ms: i64) -> Option<String> {
    // Rounding down to the tolerance would contradict the warning.
    let seconds = ((skew_ms.unsigned_abs() + 500) / 1_000).max(SKEW_TOLERANCE_MS / 1_000 + 1);
    let rounded = Duration::from_secs(seconds);
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    (skew_ms.unsigned_abs() > SKEW_TOLERANCE_MS).then(|| format!("{} {direction}", format_duration(rounded)))
}
