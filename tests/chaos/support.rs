//! Helpers shared by the chaos tests.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate, Transition};
use revoq_tests::{DeviceWithCertificate, ProcessFleet, TestClusterHost};

/// The lease of the default cluster configuration in tests.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// The grace period of the default cluster configuration in tests.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// Allowance for scheduling, network and response delays on a busy machine.
pub(crate) const SLACK: Duration = Duration::from_secs(1);

/// Whether `REVOQ_LONG` selects the long versions of the tests.
pub(crate) fn is_long_run() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}

/// Returns `many` in a long run, and `few` otherwise.
pub(crate) fn rounds(few: usize, many: usize) -> usize {
    if is_long_run() { many } else { few }
}

/// The maximum time from a commit until its fence completes without a node's confirmation, according to the
/// configuration reference.
pub(crate) fn fence_bound(lease: Duration, grace: Duration) -> Duration {
    lease.mul_f64(1.01) + Duration::from_millis(100) + grace.mul_f64(1.01)
}

/// A completed fence and its duration.
pub(crate) struct TimedFence {
    pub(crate) update: FenceUpdate,
    pub(crate) at: Instant,
    pub(crate) took: Duration,
}

impl TimedFence {
    /// The fence state of broker `n`.
    pub(crate) fn node(&self, n: usize) -> Result<&FenceNode> {
        let name = TestClusterHost::Broker(n).to_string();
        let node = self.update.nodes.iter().find(|node| node.name == name);
        node.ok_or_else(|| anyhow::anyhow!("{name} is not in {:#?}", self.update))
    }

    pub(crate) fn expect(&self, n: usize, state: FenceState) -> Result<()> {
        let node = self.node(n)?;
        ensure!(node.state() == state, "{state:?} expected: {node:#?}");
        Ok(())
    }
}

/// Changes the state of a device through replica `n`, and times the fence from the commit.
pub(crate) async fn fence(
    fleet: &ProcessFleet,
    n: usize,
    transition: Transition,
    device: &DeviceWithCertificate,
) -> Result<TimedFence> {
    let revision = fleet.transition(n, transition, device.selector(), false).await?.revision;
    let committed = Instant::now();
    let update = fleet.fence(n, revision).await?;
    let at = Instant::now();
    Ok(TimedFence { update, at, took: at - committed })
}

/// Formats the minimum, median and maximum of `times`.
pub(crate) fn format_spread(times: &[Duration]) -> String {
    let mut sorted = times.to_vec();
    sorted.sort();
    match (sorted.first(), sorted.last()) {
        (Some(least), Some(most)) => {
            format!("min {least:?}, median {:?}, max {most:?} of {}", sorted[sorted.len() / 2], sorted.len())
        }
        _ => "none".to_owned(),
    }
}
