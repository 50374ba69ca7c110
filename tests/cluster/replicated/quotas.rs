//! Quotas: a session loses messages only if it does not consume them, and messages never fill a replica's
//! disk.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use rand::Rng as _;
use revoq_mqtt::{Packet, PacketId, ReasonCode};
use revoq_proto::v1::Transition;
use revoq_tests::released::{SECOND, UnpackedRelease};
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, mqtt, until,
};
use tokio::time::{Instant, sleep};

use super::{connect_persistent, expect_no_message, is_long, next};

const TIMEOUT: Duration = Duration::from_secs(60);
const MIB: u64 = 1024 * 1024;
const PICTURE_BYTES: usize = 64 * 1024;

/// Starts one broker node and a device, and waits until quotas are in force.
async fn start(replicas: usize, small_disk: Option<usize>) -> Result<(ProcessFleet, DeviceWithCertificate)> {
    let settings = vec![("sessions", "replicated")];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, small_disk, ..FleetConfig::sized(replicas, 1) }).await?;
    let device = fleet.issue("device").await?;
    go_offline(&fleet, &device, "first", "unused").await?;
    wait_for_quota(&fleet, |_| true).await?;
    Ok((fleet, device))
}

async fn wait_for_quota(cluster: &ClusterAccess, is_expected: impl Fn(u64) -> bool) -> Result<()> {
    until("the quota is in force", TIMEOUT, || async {
        let listed = cluster.revoqctl_json(&["session", "queues"]).await?;
        Ok(listed["tenants"][0]["quota_queue_bytes"].as_u64().filter(|quota| is_expected(*quota)).map(drop))
    })
    .await
}

/// Changes a setting for the tenant `default` only.
async fn set_for_tenant(cluster: &ClusterAccess, key: &str, value: &str) -> Result<()> {
    cluster.revoqctl_ok(&["setting", "set", key, value, "--tenant", "default"]).await.map(drop)
}

/// Creates a persistent session, and waits until the message log knows that its client is offline.
async fn go_offline(
    cluster: &ClusterAccess,
    device: &DeviceWithCertificate,
    client_id: &str,
    filter: &str,
) -> Result<()> {
    let connect = || async { Ok(connect_persistent(cluster, 0, device, client_id).await.ok()) };
    until("the message log accepts sessions", TIMEOUT, connect).await?.0.subscribe(filter).await?;
    until("the client is offline", TIMEOUT, || async {
        let shown = cluster.revoqctl_json(&["session", "show", client_id]).await?;
        Ok(shown["kept"][0]["away_since"].is_string().then_some(()))
    })
    .await
}

/// Publishes with QoS 1, and returns whether the message was accepted.
async fn publish(client: &mut MqttTestClient, topic: &str, payload: &str) -> Result<bool> {
    client.publish(topic, payload).await?;
    match client.receive().await? {
        Packet::PubAck(ack) if ack.reason == ReasonCode::QuotaExceeded => Ok(false),
        Packet::PubAck(ack) if !ack.reason.is_error() => Ok(true),
        other => bail!("expected PUBACK, received {other:?}"),
    }
}

/// An incompressible payload that starts with its number.
fn picture(number: u64) -> String {
    static NOISE: LazyLock<String> = LazyLock::new(|| {
        let mut noise = vec![0; PICTURE_BYTES / 4 * 3];
        rand::rng().fill_bytes(&mut noise);
        base64::engine::general_purpose::STANDARD.encode(noise)
    });
    format!("{number} {}", *NOISE)
}

async fn next_picture(client: &mut MqttTestClient) -> Result<u64> {
    Ok(next(client).await?.split_once(' ').context("the picture has no number")?.0.parse()?)
}

/// Checks that a connected subscriber of `meter/#` is served.
async fn expect_reading(
    publisher: &mut MqttTestClient,
    meter: &mut MqttTestClient,
    number: u64,
) -> Result<()> {
    ensure!(publish(publisher, "meter/1", &number.to_string()).await?, "reading {number} was rejected");
    ensure!(next(meter).await? == number.to_string(), "reading {number} was lost");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_the_queues_of_an_unknown_tenant_fails() -> Result<()> {
    let (fleet, _) = start(1, None).await?;
    let listed = fleet.revoqctl(&["session", "queues", "--tenant", "nowhere"]).await?;
    ensure!(listed.code == 3 && listed.err.contains("nowhere"), "{listed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_quota_evicts_from_the_offline_session() -> Result<()> {
    let (fleet, device) = start(1, None).await?;
    let quota = if is_long() { 4096 * MIB } else { 4 * MIB };
    fleet.set("quota_queue_bytes", &quota.to_string()).await?;
    wait_for_quota(&fleet, |bytes| bytes == quota).await?;
    go_offline(&fleet, &device, "archive", "camera/#").await?;
    go_offline(&fleet, &device, "valve", "valve/#").await?;
    let (mut meter, _) = connect_persistent(&fleet, 0, &device, "meter").await?;
    meter.subscribe("meter/#").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    ensure!(publish(&mut publisher, "valve/1", "close").await?);
    // Each picture costs two round trips, so the long form uses larger pictures.
    let copies = if is_long() { 8 } else { 1 };
    let pictures = quota * 3 / 2 / (copies * PICTURE_BYTES) as u64;
    for number in 0..pictures {
        ensure!(
            publish(&mut publisher, "camera/1", &picture(number).repeat(copies)).await?,
            "picture {number} was rejected"
        );
        expect_reading(&mut publisher, &mut meter, number).await?;
    }
    let queue = until("the leader has evicted messages", TIMEOUT, || async {
        let listed = fleet.revoqctl_json(&["session", "queues"]).await?;
        let is_within = listed["tenants"][0]["queued_bytes"].as_u64().is_some_and(|bytes| bytes <= quota);
        Ok(is_within.then(|| listed["items"][0].clone()))
    })
    .await?;
    ensure!(queue["client_id"] == "archive" && queue["state"] == "offline", "{queue}");
    let evicted = queue["evicted"].as_u64().context("evictions are not listed")?;
    ensure!(
        fleet.revoqctl_json(&["session", "show", "archive"]).await?["kept"][0]["messages_evicted"] == evicted
    );
    ensure!(fleet.replica_metric(0, "revoq_control_messages_evicted_total").await? == evicted as f64);
    until("the drops are logged", TIMEOUT, || async {
        Ok(fleet.replica_process(0).log().contains("messages were dropped").then_some(()))
    })
    .await?;

    let (mut archive, _) = connect_persistent(&fleet, 0, &device, "archive").await?;
    for number in evicted..pictures {
        ensure!(next_picture(&mut archive).await? == number, "picture {number} is missing");
    }
    ensure!(next(&mut connect_persistent(&fleet, 0, &device, "valve").await?.0).await? == "close");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_can_reject_instead_of_evicting() -> Result<()> {
    let (fleet, device) = start(1, None).await?;
    set_for_tenant(&fleet, "quota_overflow", "reject").await?;
    set_for_tenant(&fleet, "quota_queue_bytes", "1MiB").await?;
    wait_for_quota(&fleet, |bytes| bytes == MIB).await?;
    ensure!(fleet.revoqctl_json(&["setting", "get", "quota_overflow"]).await?["value"] == "drop-oldest");
    ensure!(
        fleet.revoqctl_json(&["setting", "get", "quota_overflow", "--tenant", "default"]).await?["value"]
            == "reject"
    );
    go_offline(&fleet, &device, "archive", "camera/#").await?;
    let (mut meter, _) = connect_persistent(&fleet, 0, &device, "meter").await?;
    meter.subscribe("meter/#").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for number in 0..20 {
        let is_accepted = publish(&mut publisher, "camera/1", &picture(number)).await?;
        ensure!(is_accepted == (number < 15), "picture {number} accepted: {is_accepted}");
        expect_reading(&mut publisher, &mut meter, number).await?;
    }
    ensure!(fleet.replica_metric(0, "revoq_control_messages_rejected_total").await? == 5.0);
    until("the usage is exported", TIMEOUT, || async {
        Ok((fleet.replica_metric(0, "revoq_control_messages_quota_used_ratio").await? > 0.9).then_some(()))
    })
    .await?;
    let (mut archive, _) = connect_persistent(&fleet, 0, &device, "archive").await?;
    for number in 0..15 {
        ensure!(next_picture(&mut archive).await? == number, "picture {number} is missing");
    }
    expect_no_message(&mut archive).await
}

/// Even the short run exceeds the 100,000 messages per queue that earlier releases allowed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_backlog_is_delivered_in_full_by_default() -> Result<()> {
    const BATCH: u16 = 100;
    let messages: usize = if is_long() { 300_000 } else { 101_000 };
    let (fleet, device) = start(1, None).await?;
    go_offline(&fleet, &device, "backend", "readings").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for first in (0..messages).step_by(BATCH.into()) {
        let packet = |(id, number): (u16, usize)| {
            mqtt::message("readings", &format!("{number:0100}"), PacketId::new(id))
        };
        publisher.send_all(&(1..=BATCH).zip(first..).map(packet).collect::<Result<Vec<_>>>()?).await?;
        for _ in 0..BATCH {
            let answer = publisher.receive().await?;
            ensure!(matches!(&answer, Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
        }
    }
    let (mut backend, _) = connect_persistent(&fleet, 0, &device, "backend").await?;
    for number in 0..messages {
        ensure!(next(&mut backend).await?.parse::<usize>()? == number, "message {number} is missing");
    }
    Ok(())
}

/// A follower has the small disk, and the quotas exceed its size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_filled_by_messages_does_not_stop_a_revocation_with_mounts() -> Result<()> {
    const SMALL: usize = 1;
    let (fleet, device) = start(2, Some(SMALL)).await?;
    let metric = async |name: &str| fleet.replica_metric(SMALL, &format!("revoq_control_{name}")).await;
    let size = metric("disk_size_bytes").await?;
    wait_for_quota(&fleet, |bytes| (bytes as f64) < size / 2.0).await?;
    // Other data leaves about 50 MiB for messages, so that the test is short.
    if !is_long() {
        std::fs::write(fleet.data(SMALL).join("ballast"), vec![0_u8; 240 << 20])?;
    }
    fleet.set("quota_total_bytes", "100GiB").await?;
    wait_for_quota(&fleet, |bytes| bytes as f64 > size).await?;
    go_offline(&fleet, &device, "archive", "camera/#").await?;
    let (mut meter, _) = connect_persistent(&fleet, 0, &device, "meter").await?;
    meter.subscribe("meter/#").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let mut accepted = 0;
    let reserve = metric("disk_reserve_bytes").await?;
    // A rejection may be transient, until the leader's next measurement.
    let mut last_accepted = Instant::now();
    while last_accepted.elapsed() < Duration::from_secs(7) {
        if publish(&mut publisher, "camera/1", &picture(accepted)).await? {
            accepted += 1;
            last_accepted = Instant::now();
        } else {
            sleep(Duration::from_millis(20)).await;
        }
    }
    let stored = accepted * PICTURE_BYTES as u64;
    let free = metric("disk_free_bytes").await?;
    eprintln!("{stored} bytes were accepted; {free} of {size} are free, and {reserve} reserved");
    ensure!(stored > 8 * MIB, "only {accepted} pictures were accepted");
    ensure!(free > reserve, "messages used the disk reserve");
    expect_reading(&mut publisher, &mut meter, 1).await?;

    let stolen = fleet.issue("stolen").await?;
    let session = fleet.connect(0, &stolen, "stolen").await?;
    let revision = fleet.transition(SMALL, Transition::Revoke, stolen.selector(), false).await?.revision;
    ensure!(fleet.fence(SMALL, revision).await?.complete);
    session.ended().await?;

    let (mut archive, _) = connect_persistent(&fleet, 0, &device, "archive").await?;
    for number in 0..accepted {
        ensure!(next_picture(&mut archive).await? == number, "picture {number} is missing");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_evicts_nothing_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(SECOND)?;
    let binaries = released.binaries(0..1, 0..1);
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, binaries, ..FleetConfig::sized(1, 1) }).await?;
    let device = fleet.issue("device").await?;
    go_offline(&fleet, &device, "archive", "camera/#").await?;
    let publish_pictures = async |numbers: std::ops::Range<u64>| {
        let mut publisher = fleet.connect(0, &device, "publisher").await?;
        for number in numbers {
            ensure!(publish(&mut publisher, "camera/1", &picture(number)).await?, "{number} was rejected");
        }
        Ok(())
    };
    publish_pictures(0..100).await?;
    fleet.upgrade_all().await?;
    wait_for_quota(&fleet, |_| true).await?;
    publish_pictures(100..120).await?;
    let (mut archive, _) = connect_persistent(&fleet, 0, &device, "archive").await?;
    for number in 0..120 {
        ensure!(next_picture(&mut archive).await? == number, "picture {number} was lost");
    }
    Ok(())
}
