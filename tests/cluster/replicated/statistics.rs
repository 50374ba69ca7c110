//! The `$SYS` topics include each tenant's own data in the message log.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet};
use tokio::time::timeout;

use super::{LEADER_TIMEOUT, connect_persistent, next, retain, text};

/// The number of `$SYS` topics, which count as retained messages.
const TOPICS: usize = 16;

/// Waits until each statistic has been published with its expected value.
async fn expect(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    mut expected: Vec<(&str, usize)>,
) -> Result<()> {
    let mut observer = fleet.connect(0, device, "observer").await?;
    observer.subscribe_at("$SYS/broker/#", QoS::AtMostOnce).await?;
    let observe = async {
        while !expected.is_empty() {
            let message = observer.next_message().await?;
            let name = message.topic.as_str().trim_start_matches("$SYS/broker/");
            expected.retain(|(other, value)| *other != name || value.to_string() != text(&message));
        }
        Ok(())
    };
    let observed = timeout(LEADER_TIMEOUT, observe).await;
    observed.with_context(|| format!("never published: {expected:?}"))?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_count_the_message_log_per_tenant() -> Result<()> {
    let settings = vec![("sessions", "replicated")];
    let broker_environment = vec![("REVOQ_BROKER_SYS_INTERVAL", "1s")];
    let plan = FleetConfig { settings, broker_environment, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(plan).await?;
    let device = fleet.issue("device").await?;
    let (mut persistent, _) = connect_persistent(&fleet, 0, &device, "persistent").await?;
    persistent.subscribe("a").await?;
    persistent.subscribe("b").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    retain(&mut publisher, "state", "on").await?;
    for _ in 0..3 {
        publisher.publish_acknowledged("a", "unacknowledged").await?;
        persistent.receive().await?;
    }
    drop(persistent);
    publisher.publish_acknowledged("b", "queued").await?;
    let counts = |offline, stored, subscriptions: usize, retained: usize, sent| {
        vec![
            ("clients/disconnected", offline),
            ("store/messages/count", stored),
            // The observer has a subscription too.
            ("subscriptions/count", subscriptions + 1),
            ("retained messages/count", retained + TOPICS),
            ("publish/messages/sent", sent),
        ]
    };
    expect(&fleet, &device, counts(1, 5, 2, 1, 0)).await?;

    fleet.create_open_tenant("other").await?;
    fleet.revoqctl_ok(&["--tenant", "other", "authority", "create", "own"]).await?;
    expect(&fleet, &fleet.issue_in("other", "own", "stranger").await?, counts(0, 0, 0, 0, 0)).await?;

    let (mut persistent, _) = connect_persistent(&fleet, 0, &device, "persistent").await?;
    for _ in 0..4 {
        next(&mut persistent).await?;
    }
    expect(&fleet, &device, counts(0, 1, 2, 1, 4)).await?;
    let delivered = fleet.metric(0, "revoq_broker_delivered_messages_total", "").await?;
    ensure!(delivered == 4.0, "{delivered} deliveries");
    Ok(())
}
