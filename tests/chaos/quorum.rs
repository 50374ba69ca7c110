//! Loss of the control plane's quorum, packet loss, and a killed broker.

use anyhow::{Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::{ConnectRejection, FleetConfig, ProcessFleet, SessionEnd, TestClusterHost, until};

use crate::support::{GRACE, TIMEOUT, fence, format_spread, rounds};

/// Waits until broker `n` reports that it is not ready, for the given reason.
async fn wait_until_unready(fleet: &ProcessFleet, n: usize, why: &str) -> Result<()> {
    until(&format!("broker {n} reports {why:?}"), TIMEOUT, || async {
        let (is_ready, text) = fleet.readiness(n).await?;
        Ok((!is_ready && text.contains(why)).then_some(()))
    })
    .await
}

/// Kills the leader and a follower. Returns the remaining replica and the killed follower.
async fn lose_quorum(fleet: &ProcessFleet) -> Result<(usize, usize)> {
    let leader = fleet.leader().await?;
    let left = (leader + 1) % 3;
    let next = (leader + 2) % 3;
    tokio::try_join!(fleet.replica_process(leader).kill(), fleet.replica_process(next).kill())?;
    Ok((left, next))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_only_existing_sessions_are_served_during_the_grace_period() -> Result<()> {
    let settings = vec![("lease", "3s"), ("stale_grace", "1h")];
    let fleet = ProcessFleet::start(FleetConfig { brokers: 1, settings, ..FleetConfig::default() }).await?;
    let device = fleet.issue("device").await?;
    let mut session = fleet.connect(0, &device, "device").await?;
    lose_quorum(&fleet).await?;
    match fleet.try_connect(0, &device, "within the lease").await? {
        Ok(mut client) => client.ping().await?,
        Err(refused) => ensure!(!fleet.readiness(0).await?.0, "rejected despite a lease: {refused:?}"),
    }
    wait_until_unready(&fleet, 0, "grace period is running").await?;
    session.ping().await?;
    let refused = fleet.try_connect(0, &device, "within the grace").await?.err();
    ensure!(matches!(refused, Some(ConnectRejection::ConnAck(ReasonCode::ServerUnavailable))), "{refused:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_changes_fail_and_sessions_end_after_the_grace_period() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::default()).await?;
    let device = fleet.issue("device").await?;
    let other = fleet.issue("other").await?;
    let sessions =
        [fleet.connect(0, &device, "device").await?, fleet.connect(1, &device, "elsewhere").await?];
    let (left, next) = lose_quorum(&fleet).await?;
    for session in sessions {
        session.disconnected(ReasonCode::UseAnotherServer).await?;
    }
    wait_until_unready(&fleet, 0, "all sessions are closed").await?;
    let answer = fleet.revoqctl(&["--timeout", "4s", "certificate", "suspend", "--device", "other"]).await?;
    ensure!(answer.code == 6 && answer.err.contains("nothing was changed"), "{answer:?}");

    fleet.start_replica(next).await?;
    for broker in 0..2 {
        fleet.broker_ready(broker, TIMEOUT).await?;
        fleet.connect(broker, &other, "let in again").await?.ping().await?;
    }
    let fenced = fence(&fleet, left, Transition::Suspend, &other).await?;
    for broker in 0..2 {
        fenced.expect(broker, FenceState::Confirmed)?;
        ensure!(fleet.try_connect(broker, &other, "suspended").await?.is_err());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_meets_its_bound_despite_packet_loss() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::default()).await?;
    fleet.hosts().set_host_loss(TestClusterHost::Broker(0), 20).await?;
    let mut took = Vec::new();
    for round in 0..rounds(4, 100) {
        let device = fleet.issue(&format!("device-{round}")).await?;
        // Packet loss may have let the broker's lease expire for a moment.
        let session = match fleet.try_connect(0, &device, "device").await? {
            Ok(session) => Some(session),
            Err(ConnectRejection::ConnAck(_)) => None,
            Err(refused) => anyhow::bail!("{refused:?}"),
        };
        let fenced = fence(&fleet, round % 3, Transition::Suspend, &device).await?;
        fenced.expect(1, FenceState::Confirmed)?;
        let state = fenced.node(0)?.state();
        ensure!([FenceState::Confirmed, FenceState::Fenced].contains(&state), "{:#?}", fenced.update);
        fenced.expect_bounded(0, GRACE)?;
        if let Some(session) = session {
            session.ended().await?;
        }
        ensure!(fleet.try_connect(0, &device, "device").await?.is_err(), "accepted after the fence");
        took.push(fenced.took);
    }
    eprintln!("fences with 20 % loss: {}", format_spread(&took));
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_broker_affects_no_other_and_delays_no_fence_beyond_its_bound() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { replicas: 1, ..FleetConfig::default() }).await?;
    let device = fleet.issue("device").await?;
    let other = fleet.issue("other").await?;
    let session = fleet.connect(0, &device, "device").await?;
    let mut elsewhere = fleet.connect(1, &other, "other").await?;
    let suspended = fleet.connect(1, &device, "second").await?;
    fleet.broker_process(0).kill().await?;
    ensure!(session.ended().await? == SessionEnd::Silent);
    let fenced = fence(&fleet, 0, Transition::Suspend, &device).await?;
    fenced.expect(0, FenceState::Fenced)?;
    fenced.expect(1, FenceState::Confirmed)?;
    fenced.expect_bounded(0, GRACE)?;
    suspended.disconnected(ReasonCode::AdministrativeAction).await?;
    elsewhere.publish_acknowledged("nobody", "is disturbed").await?;
    fleet.start_broker(0).await?;
    fleet.broker_ready(0, TIMEOUT).await?;
    ensure!(fleet.try_connect(0, &device, "device").await?.is_err(), "the suspension was missed");
    fleet.connect(0, &other, "other").await?.ping().await
}
