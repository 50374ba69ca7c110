//! Continuous policy changes do not starve suspensions.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::QoS;
use revoq_proto::v1::Transition;
use revoq_proto::v1::policy_clients::{All, Clients};
use revoq_tests::mqtt::RESPONSE_TIMEOUT;
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, SessionEnd, is_long,
    until,
};
use tokio::task::JoinSet;

/// The number of sessions that each suspension cuts.
const SESSIONS_CUT: usize = 5;
const ROUNDS: usize = 15;
/// The number of deny statements. With the two allow statements, the policy reaches the limit of 100.
const STATEMENTS: usize = 98;

/// The number of sessions that each policy change re-authorizes.
fn subscriber_count() -> u64 {
    if is_long() { 300 } else { 50 }
}

/// Connects subscribers, and counts the messages that they receive.
async fn connect_subscribers(
    access: &ClusterAccess,
    received: &Arc<AtomicU64>,
) -> Result<JoinSet<SessionEnd>> {
    let device = access.issue("crowd").await?;
    let mut subscribers = JoinSet::new();
    for n in 0..subscriber_count() {
        let mut client = access.connect(0, &device, &format!("crowd-{n}")).await?;
        client.subscribe_at("news", QoS::AtMostOnce).await?;
        let received = received.clone();
        let count = move |_| {
            received.fetch_add(1, Ordering::Relaxed);
        };
        subscribers.spawn(client.listen(count));
    }
    Ok(subscribers)
}

/// Repeatedly changes the policy of all clients and publishes to them. Each session must be re-authorized
/// before it receives the message.
async fn change_policies(
    access: &ClusterAccess,
    writer: &mut MqttTestClient,
    changes: &AtomicU64,
) -> Result<!> {
    loop {
        let change = changes.fetch_add(1, Ordering::Relaxed);
        let mut text = String::new();
        for n in 0..STATEMENTS {
            writeln!(text, "deny publish,subscribe secret/{change}/{n}/${{device}}/#")?;
        }
        text.push_str("allow connect\nallow publish,subscribe #");
        access.apply_policy("storm", &text, Clients::All(All {})).await?;
        writer.publish_acknowledged("news", "changed").await?;
    }
}

/// Returns the median time from a suspension request to the end of the last session.
async fn median_suspension_time(access: &ClusterAccess, victim: &DeviceWithCertificate) -> Result<Duration> {
    let mut took = Vec::new();
    for _ in 0..ROUNDS {
        let mut sessions = Vec::new();
        for n in 0..SESSIONS_CUT {
            sessions.push(access.connect(0, victim, &format!("victim-{n}")).await?);
        }
        let begun = Instant::now();
        let order = access.transition(0, Transition::Suspend, victim.selector(), false);
        let ends = try_join_all(sessions.into_iter().map(MqttTestClient::ended));
        let (answer, ends) = tokio::join!(order, ends);
        ends?;
        took.push(begun.elapsed());
        access.fence(0, answer?.revision).await?;
        access.change(0, Transition::Reactivate, victim.selector()).await?;
    }
    took.sort_unstable();
    Ok(took[ROUNDS / 2])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_changes_do_not_starve_a_suspension() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::single("required", [])).await?;
    let received = Arc::default();
    let changes = AtomicU64::new(0);
    let mut subscribers = connect_subscribers(&fleet, &received).await?;
    let victim = fleet.issue("victim").await?;
    let mut writer = fleet.connect(0, &fleet.issue("writer").await?, "writer").await?;
    let alone = median_suspension_time(&fleet, &victim).await?;
    let suspensions = async {
        let is_served =
            || async { Ok((received.load(Ordering::Relaxed) >= subscriber_count()).then_some(())) };
        until("the subscribers are served after a change", RESPONSE_TIMEOUT, is_served).await?;
        median_suspension_time(&fleet, &victim).await
    };
    // The changes never stop, so a suspension that waits for them never completes.
    let beside = tokio::select! {
        beside = suspensions => beside?,
        Err(error) = change_policies(&fleet, &mut writer, &changes) => return Err(error),
    };
    let changes = changes.into_inner();
    let received = received.load(Ordering::Relaxed);
    println!("{alone:.1?} when idle, {beside:.1?} during {changes} changes; {received} messages received");
    ensure!(subscribers.try_join_next().is_none(), "a subscriber was cut");
    Ok(())
}
