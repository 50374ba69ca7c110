//! Clients with habits that their firmware cannot change.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, Publish, QoS, Version};
use revoq_proto::v1::Transition;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::login;
use revoq_tests::process::OutputFollower;
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, InProcessTestCluster, LeafCertificate, MqttTestClient, packets,
    until,
};

use super::{DevicePemFiles, OUTPUT_TIMEOUT, paho_script};
use crate::first_use::{connect_until_accepted, trust};
use crate::revoqctl::{json, succeed};

fn start(
    lab: &InProcessTestCluster,
    script: &str,
    device: &DeviceWithCertificate,
    version: &str,
) -> Result<OutputFollower> {
    let directory = lab.write_pem(device)?;
    let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
    OutputFollower::start(&mut paho_script(lab, script, lab.broker(0), Some(&files), "2.1.0", version)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_one_packet_at_a_time_gets_every_message() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let device = lab.issue("meter").await?;
    let mut backend = connect_until_accepted(&lab, 0, &device.leaf, "backend").await?;
    let command = |text: String, retain| {
        Ok(Packet::Publish(Publish { retain, ..packets::publish("commands/meter", text, QoS::AtMostOnce)? }))
    };
    backend.send(&command("retained".to_owned(), true)?).await?;
    for version in ["3", "5"] {
        let mut client = start(&lab, "add_reader.py", &device, version)?;
        client.wait_for_line("message retained", OUTPUT_TIMEOUT).await?;
        for burst in [2, 5, 500] {
            let commands = (1..=burst).map(|number| command(format!("{number} of {burst}."), false));
            backend.send_all(&commands.collect::<Result<Vec<_>>>()?).await?;
            client.wait_for_line(&format!("message {burst} of {burst}."), OUTPUT_TIMEOUT).await?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gmqtt_returns_after_a_suspension_if_its_tenant_closes_without_connack() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.wait_feature("format-7").await?;
    succeed(&lab, "setting set suspended_clients close --tenant default --wait").await?;
    let device = lab.issue("meter").await?;
    let mut client = start(&lab, "final_refusal.py", &device, "5")?;
    client.wait_for_line("accepted", OUTPUT_TIMEOUT).await?;
    lab.change(0, Transition::Suspend, device.selector()).await?;
    let refusal = until("the client has tried again", OUTPUT_TIMEOUT, async || {
        Ok(json(&lab, "session refused").await?["items"].get(0).cloned())
    })
    .await?;
    ensure!(refusal["code"] == "denied" && refusal["fields"]["state"] == "suspended", "{refusal}");
    lab.change(0, Transition::Reactivate, device.selector()).await?;
    client.wait_for_line("accepted", OUTPUT_TIMEOUT).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// Returns whether a client that must be turned away gets a CONNACK.
async fn gets_connack(
    lab: &InProcessTestCluster,
    leaf: Option<&LeafCertificate>,
    username: &str,
) -> Result<bool> {
    let mut connect = login(Version::V311, username, None)?;
    connect.username.take_if(|_| username.is_empty());
    let result = MqttTestClient::connect_with(lab.broker(0), lab.tls(leaf)?, connect).await?;
    Ok(matches!(result.err().context("the client is accepted")?, ConnectRejection::ConnAck(_)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_suspended_clients_of_the_tenant_are_closed_without_connack() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.wait_feature("format-7").await?;
    let factory = ExternalAuthority::root("Factory")?;
    let other = ExternalAuthority::root("Other")?;
    let pending = factory.leaf("pending", 1)?;
    let registered = other.leaf("registered", 1)?;
    trust(&lab, "pumps", &factory, &["--registration", "on-approval"]).await?;
    lab.register("registered", &registered.chain[0]).await?;
    let line = ExternalAuthority::root("Line")?;
    let new = line.leaf("new", 1)?;
    trust(&lab, "line", &line, &["--registration", "on-first-use"]).await?;
    lab.create_token("valve", "valve-token").await?;
    lab.create_token("former", "former-token").await?;
    for line in [
        "tenant create acme",
        "setting set anonymous refuse",
        "setting set client_certificate optional",
        "device suspend registered",
        "device suspend valve",
        "authority suspend line --accept-unknown-issuers",
        "device revoke former --yes",
    ] {
        succeed(&lab, line).await?;
    }
    for (tenant, is_closed) in [("acme", false), ("default", true)] {
        succeed(&lab, &format!("setting set suspended_clients close --tenant {tenant} --wait")).await?;
        for (leaf, username) in
            [(Some(&pending), ""), (Some(&registered), ""), (Some(&new), ""), (None, "valve-token")]
        {
            ensure!(gets_connack(&lab, leaf, username).await? != is_closed, "{tenant}: {username}");
        }
        ensure!(
            gets_connack(&lab, None, "former-token").await? && gets_connack(&lab, None, "unknown").await?
        );
    }
    lab.cluster.shutdown().await;
    Ok(())
}
