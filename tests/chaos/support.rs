//! Helpers shared by the chaos tests.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate, Transition};
use revoq_tests::wait::now_ms;
use revoq_tests::{DeviceWithCertificate, ProcessFleet, TestClusterHost, is_long};

/// The lease of the default cluster configuration in tests.
pub(crate) const LEASE: Duration = Duration::from_secs(3);
/// The grace period of the default cluster configuration in tests.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// Anything that takes longer is considered hung.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Allowance for the leader's conversion of a monotonic deadline to cluster time.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// Returns `many` in a long run, and `few` otherwise.
pub(crate) fn rounds(few: usize, many: usize) -> usize {
    if is_long() { many } else { few }
}

/// The maximum time from a commit until its fence completes without a node's confirmation, according to the
/// configuration reference.
fn fence_bound(lease: Duration, grace: Duration) -> Duration {
    lease.mul_f64(1.01) + Duration::from_millis(100) + grace.mul_f64(1.01)
}

/// A completed fence and its duration.
pub(crate) struct TimedFence {
    pub(crate) update: FenceUpdate,
    /// A wall-clock time after the commit.
    committed_ms: u64,
    pub(crate) took: Duration,
}

impl TimedFence {
    /// The fence state of broker `n`.
    pub(crate) fn node(&self, n: usize) -> Result<&FenceNode> {
        let name = TestClusterHost::Broker(n).to_string();
        let node = self.update.nodes.iter().find(|node| node.name == name);
        node.ok_or_else(|| anyhow::anyhow!("{name} is not in {:#?}", self.update))
    }

    /// Checks that the deadline that the leader reports for broker `n` is within the bound. The simulation's
    /// invariant `fence_deadline` checks that a fence completes on time.
    pub(crate) fn expect_bounded(&self, n: usize, grace: Duration) -> Result<()> {
        let wait = Duration::from_millis(self.node(n)?.until_ms.saturating_sub(self.committed_ms));
        let bound = fence_bound(LEASE, grace);
        eprintln!("the fence took {:?}, the bound is {bound:?}", self.took);
        ensure!(wait <= bound + CLOCK_TOLERANCE, "the deadline is {wait:?} after the commit, not {bound:?}");
        Ok(())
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
    let committed_ms = now_ms()?;
    let update = fleet.fence(n, revision).await?;
    Ok(TimedFence { update, committed_ms, took: committed.elapsed() })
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
