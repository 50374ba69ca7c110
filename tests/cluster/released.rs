//! The current binaries open the data of earlier releases without loss.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, Packet, Version};
use revoq_proto::pem;
use revoq_tests::released::{FIRST, SECOND, UnpackedRelease};
use revoq_tests::{InProcessTestCluster, LeafCertificate, MqttTestClient};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

/// Fields with human-readable text, which may be reworded between releases.
const PROSE_FIELDS: [&str; 1] = ["description"];

/// Returns the command whose output is stored under `name`. For example, `certificate-list-tenant-acme` is
/// `certificate list --tenant acme`.
fn command(name: &str) -> Vec<String> {
    let words: Vec<&str> = name.split('-').collect();
    let mut command: Vec<String> = words.iter().take(2).map(ToString::to_string).collect();
    command.extend(words[2..].chunks(2).flat_map(|pair| [format!("--{}", pair[0]), pair[1..].concat()]));
    command.extend(["--output".to_owned(), "json".to_owned()]);
    command
}

/// Returns whether `now` contains everything in `then` unchanged. Additions are allowed.
fn contains_all(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => then.iter().all(|(key, value)| {
            PROSE_FIELDS.contains(&key.as_str()) || now.get(key).is_some_and(|now| contains_all(now, value))
        }),
        (Value::Array(now), Value::Array(then)) => {
            then.iter().all(|value| now.iter().any(|now| contains_all(now, value)))
        }
        _ => now == then,
    }
}

fn leaf(directory: &Path) -> Result<LeafCertificate> {
    let read = |name: &str| std::fs::read_to_string(directory.join(name));
    let chain = pem::decode_all("chain", pem::CERTIFICATE, &read("chain.pem")?)?;
    let key = pem::private_key("key", &read("key.pem")?)?;
    Ok(LeafCertificate {
        chain: chain.into_iter().map(CertificateDer::from).collect(),
        key: PrivateKeyDer::try_from(key.der).map_err(anyhow::Error::msg)?,
    })
}

/// Connects with a persistent session. Returns the client and Session Present.
async fn connect_persistent(lab: &InProcessTestCluster, client_id: &str) -> Result<(MqttTestClient, bool)> {
    let tls = lab.tls(Some(&leaf(&lab.directory().join("pump-1"))?))?;
    let mut connect = Connect::new(Version::V5, client_id.parse()?);
    (connect.clean_start, connect.properties.session_expiry_s) = (false, Some(600));
    let connected = MqttTestClient::connect_with(lab.broker(0), tls, connect).await?;
    let client = connected.map_err(|refused| anyhow::anyhow!("{client_id}: {refused:?}"))?;
    let present = client.is_session_present();
    Ok((client, present))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_first_release_can_switch_to_replicated_sessions() -> Result<()> {
    let Some(released) = UnpackedRelease::unpack(FIRST)? else { return Ok(()) };
    let mut lab = InProcessTestCluster::open(released.into_directory(), 3, 1).await?;
    for is_replicated in [false, true] {
        if is_replicated {
            lab.revoqctl_ok(&["setting", "set", "sessions", "replicated", "--wait"]).await?;
        }
        let (mut client, _) = connect_persistent(&lab, "lasting").await?;
        client.subscribe("news").await?;
        drop(client);
        let (mut other, _) = connect_persistent(&lab, "other").await?;
        other.publish_acknowledged("news", "it is there").await?;
        drop(other);
        lab = lab.restart().await?;
        let (mut client, present) = connect_persistent(&lab, "lasting").await?;
        ensure!(present == is_replicated, "replicated {is_replicated}: Session Present is {present}");
        if present {
            let packet = client.receive().await?;
            ensure!(matches!(&packet, Packet::Publish(of) if of.payload == "it is there"), "{packet:?}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Compares every list with the release's output, and checks which devices can connect.
async fn expect_data_intact(lab: &InProcessTestCluster, devices: &[(&str, bool)]) -> Result<()> {
    let mut compared = 0;
    for file in std::fs::read_dir(lab.directory().join("expected"))? {
        let path = file?.path();
        let name = path.file_stem().and_then(|name| name.to_str()).context("invalid file name")?.to_owned();
        let then: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
        let arguments = command(&name);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let now: Value = serde_json::from_str(&lab.revoqctl_ok(&arguments).await?)?;
        ensure!(contains_all(&now["items"], &then["items"]), "{name}: expected {then:#}\ngot {now:#}");
        compared += 1;
    }
    ensure!(compared >= 11, "only {compared} lists were compared");
    lab.revoqctl_ok(&["audit", "verify"]).await?;
    for &(device, is_accepted) in devices {
        let tls = lab.tls(Some(&leaf(&lab.directory().join(device))?))?;
        let connected = MqttTestClient::connect(lab.broker(0), tls, Version::V5, device).await?;
        ensure!(connected.is_ok() == is_accepted, "{device}: {:?}", connected.err());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_first_release_opens_without_loss() -> Result<()> {
    let Some(released) = UnpackedRelease::unpack(FIRST)? else { return Ok(()) };
    let lab = InProcessTestCluster::open(released.into_directory(), 3, 1).await?;
    expect_data_intact(&lab, &[("pump-1", true), ("pump-2", false), ("pump-3", false), ("lab-7", true)])
        .await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_second_release_opens_without_loss_and_is_migrated() -> Result<()> {
    let Some(released) = UnpackedRelease::unpack(SECOND)? else { return Ok(()) };
    let factory = released.path("factory-1");
    std::fs::create_dir(&factory)?;
    std::fs::copy(released.path("factory-1.pem"), factory.join("chain.pem"))?;
    std::fs::copy(released.path("factory-1.key"), factory.join("key.pem"))?;
    let lab = InProcessTestCluster::open(released.into_directory(), 3, 1).await?;
    expect_data_intact(&lab, &[("pump-1", true), ("pump-2", false), ("pump-3", false), ("factory-1", true)])
        .await?;

    let is_upgraded = || async {
        Ok(lab.status(0).await?.features.iter().any(|name| name == "durable-revocation").then_some(()))
    };
    revoq_tests::until("the feature is in use", std::time::Duration::from_secs(60), is_upgraded).await?;
    let tls = lab.tls(Some(&leaf(&factory)?))?;
    let client = MqttTestClient::connect(lab.broker(0), tls, Version::V5, "factory-1")
        .await?
        .ok()
        .context("the device was refused")?;
    // Only the migrated index lists the certificate under the root.
    lab.revoqctl_ok(&["certificate", "suspend", "--authority", "root", "--issued-before", "now", "--wait"])
        .await?;
    client.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}
