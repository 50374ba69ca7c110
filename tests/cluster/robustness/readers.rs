//! Subscribers that stop reading under heavy load. Their receive windows fill up, and the broker's memory
//! stays bounded.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Ack, Packet, PacketId, QoS, ReasonCode, Version};
use revoq_tests::link::PacketConnection;
use revoq_tests::{ProcessFleet, until};
use tokio::sync::Semaphore;

use super::{
    TIMEOUT, WellBehavedClient, connected, expect_healthy, faults, fleet, next, over, publish, subscribe,
    tcp, tls,
};

/// Stalled subscribers: one with QoS 0 and one with QoS 1 on each transport.
const READERS: usize = 10;
const MESSAGES: u32 = 6_000;
const PAYLOAD: usize = 8 * 1024;
/// The number of PUBLISH packets in flight.
const WINDOW: u32 = 64;
/// Allows for one shared copy of every message, and for socket buffers. This is far less than a copy per
/// subscriber.
const GROWTH_KIB_MAX: u64 = 96 * 1024;
const CONNECTIONS: &str = "revoq_broker_connections";

/// Publishes all messages one window at a time. The subscriber that does read sets the pace, because its
/// queue is bounded too.
async fn publish_all(mut link: PacketConnection, credit: &Semaphore) -> Result<()> {
    let filling = vec![b'.'; PAYLOAD];
    for first in (0..MESSAGES).step_by(WINDOW as usize) {
        let end = MESSAGES.min(first + WINDOW);
        credit.acquire_many(end - first).await?.forget();
        let packets: Result<Vec<Packet>> = (first..end)
            .map(|number| -> Result<Packet> {
                let payload = Bytes::from([&number.to_be_bytes()[..], &filling].concat());
                let id = u16::try_from(number - first + 1)?;
                Ok(Packet::Publish(publish("flood", QoS::AtLeastOnce, id, payload)?))
            })
            .collect();
        link.send(&packets?).await?;
        for _ in first..end {
            match next(&mut link).await? {
                Packet::PubAck(ack) if !ack.reason.is_error() => {}
                other => bail!("PUBACK expected, not {other:?}"),
            }
        }
    }
    Ok(())
}

/// Expects every message, in order.
async fn read_all(mut link: PacketConnection, credit: &Semaphore) -> Result<()> {
    for expected in 0..MESSAGES {
        let Packet::Publish(publish) = next(&mut link).await? else { bail!("PUBLISH expected") };
        let number = publish.payload.first_chunk().map(|bytes| u32::from_be_bytes(*bytes));
        ensure!(number == Some(expected), "expected {expected}, received {number:?}");
        let id: PacketId = publish.packet_id.context("no packet identifier")?;
        link.send(&[Packet::PubAck(Ack::new(id, ReasonCode::Success))]).await?;
        credit.add_permits(1);
    }
    Ok(())
}

async fn sessions_cut(fleet: &ProcessFleet) -> Result<f64> {
    let too_slow = fleet.metric(0, "revoq_broker_gates_shut_total", "cause=\"too_slow\"").await?;
    Ok(too_slow + faults(fleet, ReasonCode::QuotaExceeded).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_subscribers_lose_qos_0_messages_or_their_connection_and_disturb_no_others() -> Result<()> {
    let fleet = fleet(vec![
        ("REVOQ_BROKER_QUEUE_MESSAGES_MAX", "500"),
        ("REVOQ_BROKER_QUEUE_BYTES_MAX", "2097152"),
        ("REVOQ_BROKER_MAILBOX_BYTES_MAX", "2097152"),
    ])
    .await?;
    let bystander = WellBehavedClient::start(&fleet).await?;
    let others = fleet.metric(0, CONNECTIONS, "").await?;
    let mut idle = Vec::new();
    for n in 0..READERS {
        let (route, version) = match n % 5 {
            0 => (tcp(&fleet), Version::V5),
            1 => (tls(&fleet)?, Version::V311),
            2 => (over(&fleet, ListenerKind::WebSocket)?, Version::V311),
            3 => (over(&fleet, ListenerKind::SecureWebSocket)?, Version::V5),
            _ => (over(&fleet, ListenerKind::Quic)?, Version::V5),
        };
        let qos = if n < READERS / 2 { QoS::AtMostOnce } else { QoS::AtLeastOnce };
        let mut link = connected(&route, version, &format!("idle-{n}")).await?;
        subscribe(&mut link, &["flood"], qos).await?;
        idle.push(link);
    }
    let mut reader = connected(&tls(&fleet)?, Version::V5, "reader").await?;
    subscribe(&mut reader, &["flood"], QoS::AtLeastOnce).await?;
    let publisher = connected(&tcp(&fleet), Version::V5, "publisher").await?;
    let before = fleet.broker_process(0).resident_kib().await?;
    let credit = Semaphore::new(2 * WINDOW as usize);
    tokio::try_join!(publish_all(publisher, &credit), read_all(reader, &credit))?;
    let after = fleet.broker_process(0).resident_kib().await?;
    eprintln!("resident: {before} KiB before, {after} KiB after");
    ensure!(after < before + GROWTH_KIB_MAX, "memory grew from {before} KiB to {after} KiB");
    let half = (READERS / 2) as f64;
    until("the QoS 1 readers are cut", TIMEOUT, || async {
        Ok((sessions_cut(&fleet).await? >= half).then_some(()))
    })
    .await?;
    ensure!(sessions_cut(&fleet).await? == half, "other clients were cut too");
    let left = || async { Ok((fleet.metric(0, CONNECTIONS, "").await? == others + half).then_some(())) };
    until("their connections are closed", TIMEOUT, left).await?;
    // The QUIC subscriber may avoid a reset, because its QUIC stack may still accept the final packet.
    let resets = fleet.metric(0, "revoq_broker_resets_total", "").await?;
    ensure!(resets >= half - 1.0, "{resets} of {half} sockets were reset");
    let dropped = fleet.metric(0, "revoq_broker_dropped_messages_total", "").await?;
    ensure!(dropped > f64::from(MESSAGES), "only {dropped} QoS 0 messages were dropped");
    // The QoS 0 subscribers are still connected, and receive the messages that remained queued.
    for link in &mut idle[..READERS / 2] {
        link.send(&[Packet::PingReq]).await?;
        while next(link).await? != Packet::PingResp {}
    }
    bystander.finish().await?;
    drop(idle);
    expect_healthy(&fleet, 0.0).await
}
