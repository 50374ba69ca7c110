//! A cluster with default settings gives no client and no administrator more than an operator has granted.

mod apply;
pub(crate) mod disk;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Version};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, MqttTestClient, ProcessFleet, until};

use crate::revoqctl::{fails, json, stdout, succeed};

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Whether a client without any credential can connect.
pub(crate) async fn admits_anonymous(cluster: &ClusterAccess) -> Result<bool> {
    let connect = Connect::new(Version::V5, "nobody".parse()?);
    Ok(MqttTestClient::connect_with(cluster.broker(0), cluster.tls(None)?, connect).await?.is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_has_only_its_own_topics_until_the_tenant_is_opened_and_none_without_a_policy() -> Result<()>
{
    let lab = InProcessTestCluster::start_unchanged().await?;
    succeed(&lab, "tenant create acme").await?;
    for tenant in ["default", "acme"] {
        let run = async |line: &str| succeed(&lab, &format!("{line} --tenant {tenant}")).await;
        run("authority create factory").await?;
        run("device create backend --label service=yes").await?;
        run("device create pump --label service=no").await?;
        let pump = lab.issue_in(tenant, "factory", "pump").await?;
        let backend = lab.issue_in(tenant, "factory", "backend").await?;
        let mut service = lab.connect(0, &backend, "backend").await?;
        service.subscribe("#").await?;
        let mut client = lab.connect(0, &pump, "pump").await?;
        ensure!(client.subscribe("#").await.is_err());
        for topic in ["devices/valve/commands", "test", "devices/pump/state"] {
            client.publish_acknowledged(topic, topic).await?;
        }
        ensure!(service.next_message().await?.payload == "devices/pump/state");
        let diagnosis = run("device diagnose pump").await?.out;
        for part in ["`publish test` was denied", "`devices/pump/#`", "policy apply allow-all"] {
            ensure!(diagnosis.contains(part), "{diagnosis}");
        }

        run("policy apply allow-all --wait").await?;
        client.subscribe("#").await?;
        ensure!(client.subscribe("$revoq/events/#").await.is_err());
        run("policy apply own-topics --wait").await?;
        ensure!(client.subscribe("devices/valve/#").await.is_err(), "own-topics must replace allow-all");

        run("policy delete services").await?;
        let deleted = run("policy delete own-topics --wait").await?;
        ensure!(deleted.err.contains("every client is refused"), "{deleted:?}");
        client.publish("devices/pump/state", "late").await?;
        client.ended().await?;
        ensure!(lab.try_connect(0, &pump, "pump").await?.is_err());
    }
    ensure!(json(&lab, "cluster status").await?["warnings"].to_string().matches("upgrade").count() == 0);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_device_cannot_return_without_its_certificate() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    succeed(&lab, "setting set client_certificate optional --wait").await?;
    ensure!(!admits_anonymous(&lab).await?);
    succeed(&lab, "setting set anonymous allow --wait").await?;
    ensure!(admits_anonymous(&lab).await?);
    lab.set("anonymous", "").await?;
    ensure!(!admits_anonymous(&lab).await?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_with_a_known_mistake_is_refused_unless_it_is_marked_as_literal() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let write = |name: &str, text: &str| std::fs::write(lab.directory().join(name), text);
    for (filter, meant) in [("secret/*", "secret/#"), ("'secret/#'", "secret/#"), ("'secret'", "secret")] {
        write("p.policy", &format!("deny subscribe {filter}"))?;
        fails(&lab, "policy apply p p.policy --all", "line 1").await?;
        if !filter.contains('#') {
            write("p.toml", &format!("[tenants.default.policies.p]\ntext = \"deny subscribe {filter}\""))?;
            fails(&lab, "apply p.toml", &format!("`deny subscribe {meant}`")).await?;
        }
    }
    write("p.policy", "deny publish devices/${device}/config")?;
    write("p.toml", "[tenants.default.policies.p]\nall = true\ntext = 'deny publish devices/+/config'")?;
    for line in ["policy apply p p.policy --all", "apply p.toml"] {
        fails(&lab, line, "such as deny-p").await?;
    }
    succeed(&lab, "policy apply deny-p p.policy --all").await?;
    write("p.policy", "deny subscribe secret/* # literal")?;
    succeed(&lab, "policy apply p p.policy --all").await?;
    write("p.policy", &stdout(&lab, "policy show p").await?)?;
    succeed(&lab, "policy apply p p.policy").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_keys_become_one_device_only_if_an_operator_says_so() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let vendor = ExternalAuthority::root("Vendor")?;
    let chips = [vendor.leaf("chip", 1)?, vendor.leaf("chip", 2)?, vendor.leaf("chip", 3)?];
    let pem = |index: usize| revoq_credentials::pem::encode_certificates(&chips[index].chain[..1]);
    std::fs::write(lab.directory().join("ca.pem"), vendor.pem())?;
    std::fs::write(lab.directory().join("chips.pem"), pem(0) + &pem(1))?;
    succeed(
        &lab,
        "authority trust vendor --certificate ca.pem --registration on-first-use --device-name v-${cn}",
    )
    .await?;
    fails(&lab, "certificate import chips.pem", "--several-keys").await?;

    let connect = |index: usize| lab.connect_leaf(0, &chips[index], "chip");
    let mut first = until("the first chip is registered", TIMEOUT, || connect(0)).await?;
    ensure!(connect(1).await?.is_none(), "another key has joined the device");
    first.ping().await?;
    fails(&lab, "certificate import chips.pem", "--several-keys").await?;
    ensure!(
        succeed(&lab, "certificate import chips.pem --several-keys").await?.err.contains("such as v-chip")
    );
    succeed(&lab, "authority registration vendor on-first-use --several-keys --wait").await?;
    until("the third chip is registered", TIMEOUT, || connect(2)).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_role_reads_a_payload_and_a_backup_is_whole() -> Result<()> {
    let config = FleetConfig { has_safe_defaults: true, has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.set("sessions", "replicated").await?;
    fleet.wait_message_log().await?;
    let pump = fleet.issue("pump").await?;
    let mut client = fleet.connect_with(0, &pump, revoq_tests::packets::persistent("pump", 600)?).await?;
    let mut retained =
        revoq_tests::packets::publish("devices/pump/code", "hunter2", revoq_mqtt::QoS::AtLeastOnce)?;
    retained.retain = true;
    client.send(&revoq_mqtt::Packet::Publish(retained)).await?;
    client.expect_puback().await?;
    for line in ["retained list", "retained list --output json"] {
        let listed = stdout(&fleet, line).await?;
        ensure!(listed.contains("devices/pump/code") && !listed.contains("hunter2"), "{listed}");
    }
    fleet.set("message_access", "allow").await?;

    fleet.broker_process(0).terminate(TIMEOUT).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    crate::backup::epochs::restore_without_log(&fleet).await?;
    succeed(&fleet, crate::backup::NO_UNKNOWN_BROKERS).await?;
    fleet.start_broker(0).await?;
    fleet.wait_ready().await?;
    let resumed = fleet
        .connect_retrying(0, &pump.leaf, revoq_tests::packets::persistent("pump", 600)?, TIMEOUT)
        .await?;
    ensure!(resumed.is_session_present());
    ensure!(stdout(&fleet, "retained list").await?.contains("hunter2"));
    Ok(())
}

#[test]
fn a_broker_node_serves_its_metrics_on_loopback() {
    assert!(revoq_broker::Config::default().http_listen.is_some_and(|address| address.ip().is_loopback()));
}
