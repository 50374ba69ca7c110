//! A single wrong wall clock causes no irreversible change and blocks no revocation.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, QoS, Will};
use revoq_proto::v1::{self, FenceState, Transition};
use revoq_tests::faketime::FakeClock;
use revoq_tests::packets::{self, persistent};
use revoq_tests::wait::now_ms;
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, UnpackedRelease, access, mqtt, until,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const HOUR_S: u32 = 3_600;
const DAY_S: i64 = 86_400;
/// Longer than a certificate's lifetime of 7 days plus the 30 days for which its denial is kept after it
/// expires.
const JUMP_S: i64 = 40 * DAY_S;

/// Uses the default lease, which is long enough not to expire on a busy machine.
fn fleet_config(replicas: usize) -> FleetConfig {
    FleetConfig { settings: vec![("sessions", "replicated")], ..FleetConfig::sized(replicas, 1) }
}

/// State that a jump of 40 days would destroy: a denial, a persistent session, a queued message and a
/// retained message.
struct ClockJumpSensitiveState {
    revoked: DeviceWithCertificate,
    device: DeviceWithCertificate,
}

impl ClockJumpSensitiveState {
    async fn create(fleet: &ProcessFleet) -> Result<ClockJumpSensitiveState> {
        let revoked = fleet.issue_for("revoked", 7 * DAY_S.unsigned_abs() * 1_000).await?;
        fleet.change(0, Transition::Revoke, revoked.selector()).await?;
        let expirable = ClockJumpSensitiveState { revoked, device: fleet.issue("device").await? };
        expirable.store_messages(fleet).await?;
        Ok(expirable)
    }

    async fn store_messages(&self, fleet: &ProcessFleet) -> Result<()> {
        let mut offline = connect(fleet, &self.device, persistent("offline", HOUR_S)?).await?;
        offline.subscribe("queued").await?;
        drop(offline);
        let mut publisher = connect(fleet, &self.device, persistent("publisher", 0)?).await?;
        for topic in ["queued", "retained"] {
            let mut packet = mqtt::message(topic, topic, PacketId::new(1))?;
            if let Packet::Publish(publish) = &mut packet {
                publish.retain = topic == "retained";
                publish.properties.expiry_s = Some(HOUR_S);
            }
            publisher.send(&packet).await?;
            ensure!(matches!(publisher.receive().await?, Packet::PubAck(_)));
        }
        Ok(())
    }

    async fn expect_intact(&self, fleet: &ProcessFleet) -> Result<()> {
        expect_expiry_to_run(fleet, &self.device).await?;
        let mut client = connect(fleet, &self.device, persistent("offline", HOUR_S)?).await?;
        ensure!(client.is_session_present(), "the persistent session has expired");
        ensure!(client.next_message().await.context("the queued message")?.payload == "queued");
        client.subscribe("retained").await?;
        ensure!(client.next_message().await.context("the retained message")?.payload == "retained");
        ensure!(fleet.try_connect(0, &self.revoked, "revoked").await?.is_err(), "the denial was pruned");
        Ok(())
    }
}

/// Connects with retries. When its replica's clock jumps, a broker node suspects that it was paused, and
/// accepts no client until its next lease.
async fn connect(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    connect: Connect,
) -> Result<MqttTestClient> {
    fleet.connect_retrying(0, &device.leaf, connect, TIMEOUT).await
}

/// Waits for the will of a session that expires after one second. By then the message log has expired
/// everything that it considers due.
async fn expect_expiry_to_run(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    let mut observer = connect(fleet, device, persistent("observer", 0)?).await?;
    observer.subscribe("will").await?;
    let will = Will { delay_s: HOUR_S, ..packets::will("will", "gone", QoS::AtLeastOnce)? };
    drop(connect(fleet, device, Connect { will: Some(will), ..persistent("brief", 1)? }).await?);
    ensure!(observer.next_message().await.context("the will")?.payload == "gone");
    Ok(())
}

/// Issues a certificate through replica `n`, checks that it is valid now, and revokes it through the same
/// replica. Every broker node must confirm.
async fn issue_and_revoke_through(fleet: &ProcessFleet, n: usize, name: &str) -> Result<()> {
    let device = access::issue(fleet.channel(n)?, "default", access::AUTHORITY, name).await?;
    let client = connect(fleet, &device, persistent(name, 0)?).await?;
    let fence = fleet.change(n, Transition::Revoke, device.selector()).await?;
    ensure!(fence.nodes.iter().all(|node| node.state() == FenceState::Confirmed), "{fence:?}");
    client.ended().await?;
    Ok(())
}

/// Waits until replica `n` reports this clock skew, to within a minute.
async fn wait_for_skew(fleet: &ProcessFleet, n: usize, seconds: i64) -> Result<()> {
    until(&format!("a skew of {seconds} s"), TIMEOUT, || async {
        let skew = fleet.replica_metric(n, "revoq_control_clock_skew_seconds").await?;
        Ok(((skew - seconds as f64).abs() < 60.0).then_some(()))
    })
    .await
}

async fn wait_for_warning(fleet: &ProcessFleet, n: usize, text: &str) -> Result<()> {
    until(&format!("cluster status warns of `{text}`"), TIMEOUT, || async {
        Ok(fleet.status(n).await?.warnings.iter().any(|warning| warning.contains(text)).then_some(()))
    })
    .await
}

/// Moves the clock of the only replica, and confirms the jump.
async fn move_cluster_time(fleet: &ProcessFleet, clock: &FakeClock, from: i64, to: i64) -> Result<()> {
    clock.set(to)?;
    wait_for_skew(fleet, 0, to - from).await?;
    fleet.revoqctl_ok(&["cluster", "accept-clock"]).await?;
    wait_for_skew(fleet, 0, 0).await?;
    until("the broker node follows cluster time", TIMEOUT, || async {
        let skew = fleet.metric(0, "revoq_broker_clock_skew_seconds", "").await?;
        Ok(((skew - to.abs() as f64).abs() < 60.0).then_some(()))
    })
    .await
}

async fn single_replica() -> Result<(ProcessFleet, FakeClock)> {
    let fleet = ProcessFleet::start(fleet_config(1)).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    until("the time is stored", TIMEOUT, || async {
        Ok(fleet.data(0).join("clock.toml").exists().then_some(()))
    })
    .await?;
    clock.restart(&fleet, 0).await?;
    Ok((fleet, clock))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_40_days_ahead_destroys_nothing() -> Result<()> {
    let fleet = ProcessFleet::start(fleet_config(3)).await?;
    let expirable = ClockJumpSensitiveState::create(&fleet).await?;
    let leader = fleet.leader().await?;
    let follower = (leader + 1) % 3;
    let clock = FakeClock::new(&fleet, follower)?;
    clock.set(JUMP_S)?;
    // Without a checkpoint, the follower can learn the time only from the other replicas.
    std::fs::remove_file(fleet.data(follower).join("clock.toml")).ok();
    clock.restart(&fleet, follower).await?;
    issue_and_revoke_through(&fleet, follower, "pump").await?;
    expirable.expect_intact(&fleet).await?;

    wait_for_skew(&fleet, follower, JUMP_S).await?;
    wait_for_skew(&fleet, leader, 0).await?;
    wait_for_warning(&fleet, leader, "ahead of cluster time").await?;
    let warnings = || fleet.replica_process(follower).log().matches("ahead of cluster time").count();
    until("a warning is logged", TIMEOUT, || async { Ok((warnings() == 1).then_some(())) }).await?;
    let refused = fleet.revoqctl(&["cluster", "accept-clock"]).await?;
    ensure!(refused.code != 0 && refused.err.contains("majority"), "{refused:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_40_days_ahead_or_behind_destroys_nothing() -> Result<()> {
    let fleet = ProcessFleet::start(fleet_config(3)).await?;
    let mut clocks = Vec::new();
    for n in 0..3 {
        clocks.push(FakeClock::new(&fleet, n)?);
        clocks[n].restart(&fleet, n).await?;
    }
    let of_messages = fleet.wait_messages_leader(TIMEOUT).await?;
    // Deadlines that are set while a clock is behind must not expire when the clock is corrected.
    clocks[of_messages].set(-JUMP_S)?;
    wait_for_skew(&fleet, of_messages, -JUMP_S).await?;
    let expirable = ClockJumpSensitiveState::create(&fleet).await?;
    for (round, leader) in [of_messages, fleet.leader().await?].into_iter().enumerate() {
        clocks[leader].set(JUMP_S)?;
        wait_for_skew(&fleet, leader, JUMP_S).await?;
        issue_and_revoke_through(&fleet, leader, &format!("pump-{round}")).await?;
        expect_expiry_to_run(&fleet, &expirable.device).await?;
        clocks[leader].set(0)?;
        wait_for_skew(&fleet, leader, 0).await?;
    }
    expirable.expect_intact(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_replica_that_jumps_destroys_nothing_even_after_a_restart() -> Result<()> {
    let (fleet, clock) = single_replica().await?;
    let expirable = ClockJumpSensitiveState::create(&fleet).await?;
    for (name, jump) in [("behind", -JUMP_S), ("ahead", JUMP_S)] {
        clock.set(jump)?;
        wait_for_skew(&fleet, 0, jump).await?;
        issue_and_revoke_through(&fleet, 0, name).await?;
    }
    expect_expiry_to_run(&fleet, &expirable.device).await?;
    clock.restart(&fleet, 0).await?;
    issue_and_revoke_through(&fleet, 0, "restarted").await?;
    wait_for_warning(&fleet, 0, "revoqctl cluster accept-clock").await?;
    let dry = fleet.revoqctl_ok(&["cluster", "accept-clock", "--dry-run"]).await?;
    ensure!(dry.contains("would move"), "{dry}");
    expirable.expect_intact(&fleet).await?;
    ensure!(fleet.status(0).await?.denied == 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_wrong_time_does_not_block_the_log() -> Result<()> {
    let (fleet, clock) = single_replica().await?;
    let ClockJumpSensitiveState { device, .. } = ClockJumpSensitiveState::create(&fleet).await?;
    move_cluster_time(&fleet, &clock, 0, JUMP_S).await?;
    expect_expiry_to_run(&fleet, &device).await?;
    let client = connect(&fleet, &device, persistent("offline", HOUR_S)?).await?;
    ensure!(!client.is_session_present(), "the session survived a confirmed jump");
    drop(client);

    move_cluster_time(&fleet, &clock, JUMP_S, 0).await?;
    expect_expiry_to_run(&fleet, &device).await?;
    issue_and_revoke_through(&fleet, 0, "pump").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_time_warns_while_a_certificate_is_dated_in_the_future() -> Result<()> {
    let (fleet, clock) = single_replica().await?;
    fleet.issue("pump").await?;
    move_cluster_time(&fleet, &clock, 0, DAY_S).await?;
    let misdated = fleet.issue("valve").await?;
    move_cluster_time(&fleet, &clock, DAY_S, 0).await?;
    let denial = ["certificate", "revoke", "--issued-before", "now", "--yes", "--wait"];
    let dry = fleet.revoqctl(&[&denial[..4], &["--dry-run"]].concat()).await?;
    ensure!(dry.code == 0 && dry.err.contains("cluster time was ahead"), "{dry:?}");
    let warned = fleet.revoqctl(&denial).await?;
    ensure!(warned.code == 0 && warned.err.contains("cluster time was ahead"), "{warned:?}");
    fleet.change(0, Transition::Revoke, misdated.selector()).await?;
    let repeated = fleet.revoqctl(&denial).await?;
    ensure!(repeated.code == 0 && !repeated.err.contains("cluster time was ahead"), "{repeated:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_broker_node_whose_clock_is_behind_do_not_expire_early() -> Result<()> {
    let (fleet, clock) = single_replica().await?;
    let device = fleet.issue("device").await?;
    let revoked = fleet.issue("revoked").await?;
    fleet.change(0, Transition::Revoke, revoked.selector()).await?;
    // Broker nodes read their clock without libc, so libfaketime moves the clocks of the rest of the cluster
    // instead.
    move_cluster_time(&fleet, &clock, 0, DAY_S).await?;
    let expirable = ClockJumpSensitiveState { revoked, device };
    expirable.store_messages(&fleet).await?;
    expirable.expect_intact(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_of_the_previous_release_outvote_a_wrong_clock_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(revoq_tests::released::PREVIOUS)?;
    let binaries = released.binaries(0..2, 0..1);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..fleet_config(3) }).await?;
    let expirable = ClockJumpSensitiveState::create(&fleet).await?;
    let clock = FakeClock::new(&fleet, 2)?;
    clock.set(JUMP_S)?;
    std::fs::remove_file(fleet.data(2).join("clock.toml")).ok();
    clock.restart(&fleet, 2).await?;
    wait_for_skew(&fleet, 2, JUMP_S).await?;

    let request = v1::CreateJoinTokenRequest { kind: v1::NodeKind::Broker.into(), uses: 1, ttl_ms: 1_000 };
    let token = v1::cluster_client::ClusterClient::new(fleet.channel(2)?).create_join_token(request).await?;
    ensure!(token.into_inner().expires_ms < now_ms()? + 60_000, "the token expires by the wrong clock");
    issue_and_revoke_through(&fleet, 2, "pump").await?;
    expirable.expect_intact(&fleet).await
}
