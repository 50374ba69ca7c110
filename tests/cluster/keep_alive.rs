//! Clients with Keep Alive 0.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS, Version};
use revoq_tests::hosts::TestClusterHost;
use revoq_tests::{FleetConfig, ProcessFleet, packets};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_client_without_keep_alive_is_noticed_with_namespaces() -> Result<()> {
    let broker_environment = vec![("REVOQ_BROKER_KEEPALIVE_MAX", "2")];
    let config = FleetConfig { broker_environment, settings: Vec::new(), ..FleetConfig::sized(1, 2) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.hosts().require_namespaces()?;
    fleet.wait_linked().await?;
    let device = fleet.issue("device").await?;
    let connect = async |n, id: &str| {
        let will = Some(packets::will("gone", id.to_owned(), QoS::AtLeastOnce)?);
        let connect = Connect { keepalive_s: 0, will, ..Connect::new(Version::V311, id.parse()?) };
        fleet.connect_with(n, &device, connect).await
    };
    let mut healthy = connect(1, "healthy").await?;
    let mut observer = connect(1, "observer").await?;
    observer.subscribe("gone").await?;
    let _idle = connect(0, "idle").await?;
    let mut addressed = connect(0, "addressed").await?;
    addressed.subscribe("commands").await?;

    fleet.hosts().cut(TestClusterHost::Test, TestClusterHost::Broker(0)).await?;
    // Unacknowledged data suspends the probes.
    observer.publish("commands", "open").await?;
    let mut gone = [observer.next_message().await?.payload, observer.next_message().await?.payload];
    gone.sort();
    ensure!(gone == ["addressed", "idle"], "{gone:?}");
    healthy.ping().await
}
