//! More clients connect than the cluster can serve.

use anyhow::{Result, ensure};
use revoq_credentials::login::scram;
use revoq_mqtt::{Connect, Packet, ReasonCode, Version};
use revoq_proto::v1;
use revoq_tests::link::PacketConnection;
use revoq_tests::{FleetConfig, ProcessFleet, until};
use tokio::task::JoinSet;

use super::{OTHER_LISTENERS, TIMEOUT, connected, open, tcp, tls};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shed_clients_are_told_and_the_operator_sees_why() -> Result<()> {
    let mut config = FleetConfig::single("optional", OTHER_LISTENERS);
    config.settings.extend([("lease", "60s"), ("sessions", "replicated")]);
    let fleet = ProcessFleet::start(config).await?;
    let _first = connected(&tcp(&fleet), Version::V5, "first").await?;
    fleet.replica_process(0).pause().await?;
    let mut attempts = JoinSet::new();
    // A lone node has up to 128 claims in progress.
    for number in 0..200 {
        let route = tcp(&fleet);
        let mut connect = Connect::new(Version::V5, format!("pump-{number}").parse()?);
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

/// Sets the password `pencil` for 200 devices of a new tenant, and returns their CONNECT packets.
async fn logins(fleet: &ProcessFleet, tenant: &str, iterations: u32) -> Result<Vec<Connect>> {
    fleet.create_open_tenant(tenant).await?;
    let verifier =
        v1::Verifier::from(&scram::verifier("pencil", vec![7; 16], 4_096).expect("a valid password"));
    let mut passwords = v1::passwords_client::PasswordsClient::new(fleet.channel(0)?);
    let mut logins = Vec::new();
    for device in (0..200).map(|number| format!("pump-{number}")) {
        let username = Some(format!("{tenant}/{device}").parse()?);
        let password = Some("pencil".into());
        logins.push(Connect { username, password, ..Connect::new(Version::V5, device.parse()?) });
        let tenant = tenant.to_owned();
        let verifier = Some(v1::Verifier { iterations, ..verifier.clone() });
        passwords
            .set(v1::SetPasswordRequest {
                tenant,
                username: device.clone(),
                device,
                verifier,
                ..Default::default()
            })
            .await?;
    }
    Ok(logins)
}

/// With their iterations, the first tenant's passwords are wrong, and each costs more than all of the second's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_with_slow_password_hashes_keeps_no_other_tenant_waiting() -> Result<()> {
    let fleet = super::fleet(Vec::new()).await?;
    let (slow, quick) = tokio::try_join!(logins(&fleet, "slow", 1_000_000), logins(&fleet, "quick", 4_096))?;
    let mut waiting = Vec::new();
    let mut attempts = JoinSet::new();
    for connect in slow {
        let mut link = PacketConnection::open(&tcp(&fleet), Version::V5).await?;
        link.send(&[Packet::Connect(Box::new(connect))]).await?;
        waiting.push(link);
    }
    for connect in quick {
        let route = tls(&fleet)?;
        attempts.spawn(async move { open(&route, connect).await });
    }
    for attempt in attempts.join_all().await {
        let (_, response) = attempt?;
        ensure!(
            matches!(&response, Packet::ConnAck(ack) if ack.reason == ReasonCode::Success),
            "{response:?}"
        );
    }
    let hashed = fleet.metric(0, "revoq_broker_authentications_total", "result=\"wrong\"").await?;
    let cpus = std::thread::available_parallelism()?.get();
    ensure!(hashed < (50 * cpus) as f64, "the second tenant waited for {hashed} hashes of the first");
    Ok(())
}
