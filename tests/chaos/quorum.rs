//! Loss of the control plane's quorum, packet loss, and a killed broker.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::{ConnectRejection, FleetConfig, ProcessFleet, SessionEnd, TestClusterHost, until};

use crate::support::{SLACK, fence, fence_bound, rounds};

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until broker `n` reports that it is not ready, for the given reason.
async fn wait_until_unready(fleet: &ProcessFleet, n: usize, why: &str, limit: Duration) -> Result<()> {
    until(&format!("broker {n} reports {why:?}"), limit, || async {
        let (is_ready, text) = fleet.readiness(n).await?;
        Ok((!is_ready && text.contains(why)).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_changes_fail_and_brokers_follow_the_stale_policy() -> Result<()> {
    let (lease, grace) = (Duration::from_secs(1), Duration::from_secs(3));
    let settings = vec![("lease", "1s"), ("stale_grace", "3s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let (device, other) = (fleet.issue("device").await?, fleet.issue("other").await?);
    let mut session = fleet.connect(0, &device, "device").await?;
    let waiting = fleet.connect(1, &device, "elsewhere").await?;
    let leader = fleet.leader().await?;
    let (left, next) = ((leader + 1) % 3, (leader + 2) % 3);
    let lost = Instant::now();
    fleet.replica_process(leader).kill().await?;
    fleet.replica_process(next).kill().await?;

    fleet.connect(0, &other, "within the lease").await?.ping().await?;
    wait_until_unready(&fleet, 0, "grace period is running", lease + SLACK).await?;
    eprintln!("unready {:?} after losing the quorum", lost.elapsed());
    session.ping().await?;
    let refused = fleet.try_connect(0, &other, "within the grace").await?.err();
    ensure!(matches!(refused, Some(ConnectRejection::ConnAck(ReasonCode::ServerUnavailable))), "{refused:?}");
    let arguments = ["--timeout", "4s", "certificate", "suspend", "--device", "other"];
    let ended = async { Ok((session.ended().await?, lost.elapsed())) };
    let (answer, (end, took)) = tokio::try_join!(fleet.revoqctl(&arguments), ended)?;
    ensure!(answer.code == 6 && answer.err.contains("nothing was changed"), "{answer:?}");
    ensure!(end == SessionEnd::Disconnect(ReasonCode::UseAnotherServer), "{end:?}");
    ensure!(took <= lease + grace + SLACK, "closed after {took:?}");
    ensure!(waiting.ended().await? == SessionEnd::Disconnect(ReasonCode::UseAnotherServer));
    wait_until_unready(&fleet, 0, "all sessions are closed", SLACK).await?;
    eprintln!("closed {took:?} after losing the quorum; lease plus grace is {:?}", lease + grace);

    fleet.start_replica(next).await?;
    for broker in 0..2 {
        fleet.broker_ready(broker, RECOVERY_TIMEOUT).await?;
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
    let grace = Duration::from_secs(1);
    let settings = vec![("lease", "2s"), ("stale_grace", "1s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let most = fence_bound(Duration::from_secs(2), grace);
    fleet.hosts().set_host_loss(TestClusterHost::Broker(0), 20).await?;
    let mut took = Vec::new();
    for round in 0..rounds(8, 100) {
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
        ensure!(fenced.took <= most + SLACK, "took {:?}, the bound is {most:?}", fenced.took);
        if let Some(session) = session {
            session.ended().await?;
        }
        ensure!(fleet.try_connect(0, &device, "device").await?.is_err(), "accepted after the fence");
        took.push(fenced.took);
    }
    eprintln!("fences with 20 % loss: {}; the bound is {most:?}", crate::support::format_spread(&took));
    fleet.hosts().heal().await?;
    fleet.broker_ready(0, RECOVERY_TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_broker_affects_no_other_and_delays_no_fence_beyond_its_bound() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { replicas: 1, ..FleetConfig::default() }).await?;
    let (device, other) = (fleet.issue("device").await?, fleet.issue("other").await?);
    let session = fleet.connect(0, &device, "device").await?;
    let mut elsewhere = fleet.connect(1, &other, "other").await?;
    let suspended = fleet.connect(1, &device, "second").await?;
    fleet.broker_process(0).kill().await?;
    ensure!(session.ended().await? == SessionEnd::Silent);
    let fenced = fence(&fleet, 0, Transition::Suspend, &device).await?;
    let most = fence_bound(crate::support::LEASE, crate::support::GRACE);
    eprintln!("the fence took {:?}, the bound is {most:?}", fenced.took);
    fenced.expect(0, FenceState::Fenced)?;
    fenced.expect(1, FenceState::Confirmed)?;
    ensure!(fenced.took <= most + SLACK, "took {:?}, the bound is {most:?}", fenced.took);
    ensure!(suspended.ended().await? == SessionEnd::Disconnect(ReasonCode::AdministrativeAction));
    elsewhere.publish_acknowledged("nobody", "is disturbed").await?;
    fleet.start_broker(0).await?;
    fleet.broker_ready(0, RECOVERY_TIMEOUT).await?;
    ensure!(fleet.try_connect(0, &device, "device").await?.is_err(), "the suspension was missed");
    fleet.connect(0, &other, "other").await?.ping().await
}
