//! Lists and deletes the retained messages of one publisher.

use anyhow::Context;
use bytes::Bytes;
use revoq_credentials::x509;
use revoq_mqtt::PacketId;
use revoq_tests::{LeafCertificate, is_long};

use super::*;
use crate::revoqctl::{fails, json, stdout, succeed};

/// Retains `count` messages of `size` bytes. The topics of different `name`s alternate.
async fn fill(client: &mut MqttTestClient, name: &str, count: usize, size: usize) -> Result<()> {
    let payload = Bytes::from(vec![b'x'; size]);
    for window in Vec::from_iter(0..count).chunks(500) {
        let mut batch = Vec::new();
        for (id, n) in (1..).zip(window) {
            let publish = packets::publish(&format!("site/{n}/{name}"), payload.clone(), QoS::AtLeastOnce)?;
            batch.push(Packet::Publish(Publish { retain: true, packet_id: PacketId::new(id), ..publish }));
        }
        client.send_all(&batch).await?;
        for _ in window {
            client.expect_puback().await?;
        }
    }
    Ok(())
}

/// Checks the numbers of listed messages, and of skipped messages without a publisher.
async fn expect_listed(lab: &ClusterAccess, arguments: &str, listed: usize, skipped: u64) -> Result<()> {
    let list = json(lab, &format!("retained list --limit 1000000 {arguments}")).await?;
    let found = list["items"].as_array().map(Vec::len).zip(list["unrecorded"].as_u64());
    ensure!(found == Some((listed, skipped)) && list["next"].is_null(), "{arguments}: {found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_selection_covers_every_topic_and_reports_unrecorded_messages() -> Result<()> {
    let lab = start("replicated", 1).await?;
    let stolen = lab.issue("pump").await?;
    let spare = lab.issue("pump").await?;
    let mut thief = connect(&lab, 0, &stolen, "thief").await?;
    retain(&mut thief, "before").await?;
    lab.set(KEY, "on").await?;
    for topic in ["state", "$hidden/state", "replaced"] {
        retain(&mut thief, topic).await?;
    }
    retain(&mut connect(&lab, 0, &spare, "owner").await?, "replaced").await?;
    let twin = x509::twin(&stolen.leaf.chain[0]).context("the certificate has no twin")?;
    let twin = LeafCertificate { chain: vec![twin.into()], key: stolen.leaf.key.clone_key() };
    retain(&mut lab.connect_retrying(0, &twin, packets::persistent("twin", 60)?, TIMEOUT).await?, "twin")
        .await?;

    let credential = format!("--fingerprint {}", fingerprint(&stolen));
    expect_listed(&lab, "--device pump", 4, 1).await?;
    expect_listed(&lab, "--device victim", 0, 1).await?;
    expect_listed(&lab, "--device pump state", 1, 0).await?;
    expect_listed(&lab, "--unrecorded", 1, 0).await?;
    for command in ["list --device victim", "delete --device pump --dry-run --skip-unrecorded"] {
        let done = succeed(&lab, &format!("retained {command}")).await?;
        ensure!(done.err.contains("may be incomplete"), "{done:?}");
        ensure!(done.err.contains("misspelled") == command.contains("victim"), "{done:?}");
    }
    fails(&lab, "retained list --jwt-issuer gone --jti 1", "by device or fingerprint").await?;
    fails(&lab, &format!("retained delete --device pump {credential}"), "cannot be used with").await?;
    fails(&lab, "retained delete --fingerprint abc", "64 hexadecimal digits").await?;
    fails(&lab, "retained delete --device=", "device").await?;
    fails(&lab, "retained delete --unrecorded", "FILTER").await?;

    lab.set("message_access", "withhold").await?;
    ensure!(json(&lab, "retained list --device pump").await?["items"][0]["payload"] == "");
    for line in ["retained delete --device pump", "retained delete --device pump --dry-run"] {
        fails(&lab, line, "deleted nothing").await?;
    }
    let deleted = json(&lab, &format!("retained delete {credential} --skip-unrecorded")).await?;
    ensure!(deleted["messages"] == 3 && deleted["unrecorded"] == 1, "{deleted}");
    let detail = format!("3 retained messages from credential {}", fingerprint(&stolen));
    ensure!(stdout(&lab, "audit list --output json").await?.contains(&detail));
    succeed(&lab, "device delete pump --yes --wait").await?;
    expect_listed(&lab, "--device pump", 1, 1).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// One call reads 16,384 messages or 128 MiB, and deletes 10,000 messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_selection_spans_many_pages() -> Result<()> {
    let (many, large) = if is_long() { (400_000, 300) } else { (17_000, 6) };
    let lab = start("replicated", 1).await?;
    let connect = async |name: &str| {
        let packet = Connect::new(revoq_mqtt::Version::V311, name.parse()?);
        lab.connect_retrying(0, &lab.issue(name).await?.leaf, packet, TIMEOUT).await
    };
    fill(&mut connect("early").await?, "early", 1_500, 1).await?;
    lab.set(KEY, "on").await?;
    fill(&mut connect("pump").await?, "pump", many, 1).await?;
    fill(&mut connect("camera").await?, "camera", large, 1_000_000).await?;
    crate::backup::retain(&mut connect("last").await?, "zone", "x").await?;
    expect_listed(&lab, "--device last", 1, 1_500).await?;
    expect_listed(&lab, "--device pump", many, 1_500).await?;
    let deleted = json(&lab, "retained delete --device pump --skip-unrecorded").await?;
    ensure!(deleted["messages"] == many && deleted["unrecorded"] == 1_500, "{deleted}");
    expect_listed(&lab, "--device pump", 0, 1_500).await?;
    expect_listed(&lab, "--device camera", large, 1_500).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
