//! More clients connect than the control plane can serve.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Packet, ReasonCode, Version};
use revoq_tests::{FleetConfig, ProcessFleet, until};
use tokio::task::JoinSet;

use super::{OTHER_LISTENERS, TIMEOUT, connected, open, tcp};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shed_clients_are_told_and_the_operator_sees_why() -> Result<()> {
    let mut config = FleetConfig::single("optional", OTHER_LISTENERS);
    config.settings.extend([("lease", "60s"), ("sessions", "replicated")]);
    let fleet = ProcessFleet::start(config).await?;
    let _first = connected(&tcp(&fleet), Version::V5, "first").await?;
    fleet.replica_process(0).pause().await?;
    let mut attempts = JoinSet::new();
    for number in 0..100 {
        let (route, mut connect) =
            (tcp(&fleet), Connect::new(Version::V5, format!("pump-{number}").parse()?));
        connect.properties.session_expiry_s = Some(600);
        attempts.spawn(async move { open(&route, connect).await });
    }
    let (_, response) = attempts.join_next().await.expect("there are attempts")??;
    ensure!(
        matches!(&response, Packet::ConnAck(ack) if ack.reason == ReasonCode::ServerBusy),
        "{response:?}"
    );
    ensure!(fleet.metric(0, "revoq_broker_connections_shed_total", "reason=\"message_log\"").await? >= 1.0);
    fleet.replica_process(0).resume().await?;
    until("the status names the message log", TIMEOUT, || async {
        let status = fleet.revoqctl_ok(&["cluster", "status", "-o", "json"]).await?;
        Ok(format!("{status:?}").contains("because the message log cannot keep up").then_some(()))
    })
    .await
}
