//! The outcome of a fence can be queried later.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::fleet::{FleetConfig, ProcessFleet};
use revoq_tests::wait;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader stores fences shortly after they complete, and no RPC shows when it has done so. A leader that
/// is killed earlier loses the details, so the scenario is repeated with more time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_completed_fence_survives_a_leader_change() -> Result<()> {
    for seconds in [2, 30] {
        if survives_leader_change_after(Duration::from_secs(seconds)).await? {
            return Ok(());
        }
    }
    bail!("the new leader reports a different fence")
}

async fn survives_leader_change_after(delay: Duration) -> Result<bool> {
    let settings = vec![("stale_grace", "1s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    // Release 0.1.0 cannot store fences. Creating an API token excludes nodes of that release.
    fleet.revoqctl_ok(&["api-token", "create", "ci", "--role", "auditor"]).await?;
    let device = fleet.issue("pump").await?;
    let _client = fleet.connect(0, &device, "pump").await?;
    fleet.broker_process(1).kill().await?;
    let response = fleet.transition(0, Transition::Suspend, device.selector(), false).await?;
    let before = fleet.fence(0, response.revision).await?;
    let of = |name: &str| {
        before.nodes.iter().find(|node| node.name == name).map(|node| (node.state(), node.sessions_cut))
    };
    ensure!(of("broker-1") == Some((FenceState::Confirmed, 1)), "{before:#?}");
    ensure!(of("broker-2") == Some((FenceState::Fenced, 0)), "{before:#?}");

    tokio::time::sleep(delay).await;
    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    let next = wait::until("another replica leads", TIMEOUT, async || {
        Ok(Some(fleet.leader().await?).filter(|next| *next != leader))
    })
    .await?;
    // The new leader did not observe the fence.
    let mut after = fleet.fence(next, response.revision).await?;
    // Each query computes these times from its own clock reading, in milliseconds.
    for (node, was) in after.nodes.iter_mut().zip(&before.nodes) {
        if node.until_ms.abs_diff(was.until_ms) < 1_000 {
            node.until_ms = was.until_ms;
        }
    }
    eprintln!("before the leader change: {before:?}\nafter it: {after:?}");
    Ok(after == before)
}
