//! Reconnect storms with passwords. When all devices reconnect at once, all are accepted and live sessions
//! are still served. Refusing a suspended device does not hash its password each time.
//!
//! The part `fleet-password` of `benches/run` limits the duration of such a storm.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use revoq_broker::ListenerKind;
use revoq_credentials::login::scram;
use revoq_mqtt::{Connect, Packet, QoS, ReasonCode, Version};
use revoq_proto::v1;
use revoq_tests::mqtt::message;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::set_verifier;
use revoq_tests::transports::{TransportStream, open};
use revoq_tests::{FleetConfig, ProcessFleet, is_long};
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

/// The maximum number of concurrent connection attempts. The node works off this many in a few seconds.
const CONCURRENT_CONNECTS: usize = 500;
/// The number of passwords that are set concurrently.
const CONCURRENT_COMMANDS: usize = 64;
/// The pause between messages of the live session.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(5);
/// The longest time in which no device is admitted.
const STALL_MAX: Duration = Duration::from_secs(60);

async fn log_in(fleet: &ProcessFleet, username: &str) -> Result<RawMqttClient> {
    let stream = open(ListenerKind::Tls, fleet.broker(0), fleet.tls(None)?).await?;
    let (raw, reason) = send_connect(stream, username).await?;
    ensure!(reason == ReasonCode::Success, "{username}: {reason:?}");
    Ok(raw)
}

/// Sends CONNECT, and returns the reason code of CONNACK.
async fn send_connect(stream: TransportStream, username: &str) -> Result<(RawMqttClient, ReasonCode)> {
    let mut raw = RawMqttClient::new(stream, Version::V311);
    let mut connect = Connect { keepalive_s: 600, ..Connect::new(Version::V311, username.parse()?) };
    connect.username = Some(username.parse()?);
    connect.password = Some(Bytes::from_static(b"pencil"));
    raw.send_packet(&Packet::Connect(Box::new(connect))).await?;
    let Packet::ConnAck(ack) = raw.packet().await? else { return Err(raw.failed("no CONNACK")) };
    Ok((raw, ack.reason))
}

/// Starts a cluster with the devices `pump-0` to `pump-{last}`, each with a password.
async fn fleet_with_passwords(last: usize, iterations: u32) -> Result<Arc<ProcessFleet>> {
    revoq_resources::open_files::raise_limit();
    let settings = vec![("client_certificate", "off"), ("anonymous", "refuse")];
    let fleet = Arc::new(ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 1) }).await?);
    // All devices share one verifier. The node does not exploit that, and hashes each password.
    let verifier = scram::verifier("pencil", vec![7; 16], iterations).expect("a valid password");
    let verifier = v1::Verifier::from(&verifier);
    let limit = Arc::new(Semaphore::new(CONCURRENT_COMMANDS));
    let mut setting = JoinSet::new();
    for n in 0..=last {
        let fleet = fleet.clone();
        let verifier = verifier.clone();
        let limit = limit.clone();
        setting.spawn(async move {
            let _permit = limit.acquire().await?;
            set_verifier(&fleet, &format!("pump-{n}"), &format!("pump-{n}"), verifier).await
        });
    }
    while let Some(set) = setting.join_next().await {
        set??;
    }
    Ok(fleet)
}

/// Measures a live session's round-trip times until `end` is set, and returns them sorted. Runs on a
/// dedicated thread, so that the other clients do not add to the times.
async fn measure_latency(
    fleet: Arc<ProcessFleet>,
    username: String,
    mut end: watch::Receiver<bool>,
) -> Result<Vec<Duration>> {
    let mut raw = log_in(&fleet, &username).await?;
    // This thread outlives a failed test, and must not keep its servers running.
    drop(fleet);
    raw.subscribe_at("live", QoS::AtMostOnce).await?;
    let mut took = Vec::new();
    while took.is_empty() || !*end.borrow_and_update() {
        let publish = message("live", "live", None)?;
        let begun = Instant::now();
        raw.send_packet(&publish).await?;
        raw.delivery().await?;
        took.push(begun.elapsed());
        tokio::time::sleep(MESSAGE_INTERVAL).await;
    }
    took.sort_unstable();
    Ok(took)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_sessions_are_served_during_a_reconnect_storm_with_passwords() -> Result<()> {
    let devices = if is_long() { 15_000 } else { 100 };
    let fleet = fleet_with_passwords(devices, 4_096).await?;
    let (ended, end) = watch::channel(false);
    let live = {
        let fleet = fleet.clone();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || runtime.block_on(measure_latency(fleet, format!("pump-{devices}"), end)))
    };
    let begun = Instant::now();
    let limit = Arc::new(Semaphore::new(CONCURRENT_CONNECTS));
    let mut connecting = JoinSet::new();
    for n in 0..devices {
        let fleet = fleet.clone();
        let limit = limit.clone();
        connecting.spawn(async move {
            let _permit = limit.acquire().await?;
            log_in(&fleet, &format!("pump-{n}")).await
        });
    }
    let mut sessions = Vec::new();
    while let Some(session) = tokio::time::timeout(STALL_MAX, connecting.join_next())
        .await
        .with_context(|| format!("admission stalled after {} devices", sessions.len()))?
    {
        sessions.push(session??);
    }
    let took = begun.elapsed();
    ended.send_replace(true);
    let live = live.join().map_err(|_| anyhow!("the live session panicked"))??;
    let p99 = live.get(live.len() * 99 / 100).copied().context("the live session has no samples")?;
    println!(
        "{devices} devices connected in {took:.1?}; the live session's p99 was {p99:.1?} of {} samples",
        live.len()
    );
    ensure!(sessions.len() == devices, "only {} devices connected", sessions.len());
    Ok(())
}

/// Compares CPU time, which other processes do not add to. A hash costs many times as much as a connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_device_that_retries_does_not_have_its_password_hashed_again() -> Result<()> {
    const DEVICES: usize = 10;
    let fleet = fleet_with_passwords(DEVICES - 1, 100_000).await?;
    let node = fleet.broker_process(0);
    let cost_of_logins = async |expected: ReasonCode| {
        let before = node.cpu_time().await?;
        for n in 0..DEVICES {
            let stream = open(ListenerKind::Tls, fleet.broker(0), fleet.tls(None)?).await?;
            let (_, reason) = send_connect(stream, &format!("pump-{n}")).await?;
            ensure!(reason == expected, "pump-{n}: {reason:?}");
        }
        Ok(node.cpu_time().await? - before)
    };
    let hashed = cost_of_logins(ReasonCode::Success).await?;
    fleet.revoqctl_ok(&["tenant", "suspend", "default", "--wait"]).await?;
    cost_of_logins(ReasonCode::NotAuthorized).await?;
    let retried = cost_of_logins(ReasonCode::NotAuthorized).await?;
    ensure!(retried < hashed / 2, "the retries cost {retried:?}, and the first logins {hashed:?}");
    Ok(())
}
