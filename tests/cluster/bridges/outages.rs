//! Peers that are down or frozen, and queues that are full.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, ReasonCode, Version};
use revoq_tests::ProcessFleet;

use super::clients::{Endpoint, Subscriber, numbered};
use super::peer::{Login, Peer, PeerKind};
use super::{BOTH_WAYS, create, run, start, succeed, wait_for_error, wait_for_status, wait_until_drained};

/// More than the window of either direction.
const BACKLOG: usize = 2_500;

with_every_peer!(backlogs_are_delivered_and_a_full_queue_recovers);
async fn backlogs_are_delivered_and_a_full_queue_recovers(mut peer: Peer) -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let mut here = local.subscribe("down/#").await?;
    let mut there = peer.endpoint.subscribe("up/#").await?;
    create(&fleet, "plant", &peer, BOTH_WAYS).await?;
    let up = numbered("up/a", 0..BACKLOG);
    let down = numbered("down/a", 0..BACKLOG);
    succeed(&fleet, "device suspend bridge-plant --wait").await?;
    peer.endpoint.publish(&down).await?;
    peer.stop().await?;
    succeed(&fleet, "device reactivate bridge-plant").await?;
    local.publish(&up).await?;
    wait_for_status(&fleet, "plant", |now| now["state"] == "failing" && now["backlog"] == BACKLOG).await?;
    let refused = run(&fleet, "bridge delete plant").await?;
    ensure!(refused.code != 0 && refused.err.contains("force"), "{refused:?}");
    peer.restart().await?;
    tokio::try_join!(there.expect(&up), here.expect(&down))?;
    let status = wait_until_drained(&fleet, "plant").await?;
    ensure!(status["dropped"] == 0 && status["skipped"] == 0, "{status}");

    overflow(&fleet, &local, &mut peer, &mut there).await?;
    wait_until_drained(&fleet, "plant").await?;
    succeed(&fleet, "bridge delete plant").await.map(drop)
}

/// Fills the queue with each value of `quota_overflow`. Every acknowledged message arrives or is counted.
async fn overflow(
    fleet: &ProcessFleet,
    local: &Endpoint,
    peer: &mut Peer,
    there: &mut Subscriber,
) -> Result<()> {
    peer.stop().await?;
    fleet.set("quota_queue_messages", "40").await?;
    let mut publisher = local.connect_clean().await?;
    let mut acknowledged = Vec::new();
    let mut publish = async || {
        let number = acknowledged.len();
        ensure!(number < 20_000, "the quota has no effect");
        publisher.publish("up/full", &number.to_string()).await?;
        let Packet::PubAck(ack) = publisher.receive().await? else { anyhow::bail!("expected PUBACK") };
        acknowledged.extend((!ack.reason.is_error()).then(|| format!("up/full {number}")));
        Ok(ack.reason)
    };
    while wait_for_status(fleet, "plant", |_| true).await?["dropped"] == 0 {
        for _ in 0..50 {
            publish().await?;
        }
    }
    fleet.set("quota_overflow", "reject").await?;
    while publish().await? != ReasonCode::QuotaExceeded {}
    let status = wait_for_status(fleet, "plant", |now| now["rejected"] != 0).await?;
    let dropped = usize::try_from(status["dropped"].as_u64().context("a count")?)?;

    peer.restart().await?;
    there.expect(&acknowledged[dropped..]).await?;
    local.publish(&["up/a recovered"]).await?;
    there.expect(&["up/a recovered"]).await?;
    wait_until_drained(fleet, "plant").await.map(drop)
}

/// The bridges share a cluster, so that their timeouts run together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_to_a_frozen_peer_is_failing_although_it_is_connected() -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let mut peers = Vec::new();
    let mut bridges = Vec::new();
    for kind in [PeerKind::Mosquitto, PeerKind::Revoq] {
        let mut peer = Peer::start(kind, Version::V5, Login::Certificate).await?;
        for version in [Version::V311, Version::V5] {
            let name = format!("plant-{}", bridges.len());
            peer.version = version;
            create(&fleet, &name, &peer, &format!("--out up --remote-prefix {name}/")).await?;
            bridges.push((peer.endpoint.subscribe(&format!("{name}/up")).await?, name));
        }
        peers.push(peer);
    }
    for peer in &peers {
        peer.set_frozen(true).await?;
    }
    local.publish(&numbered("up", 0..10)).await?;
    for (_, name) in &bridges {
        let status = wait_for_error(&fleet, name, "").await?;
        ensure!(status["backlog"] == 10 && status["delivered"] == 0, "{status}");
    }
    for peer in &peers {
        peer.set_frozen(false).await?;
    }
    for (subscriber, name) in &mut bridges {
        subscriber.expect(&numbered(&format!("{name}/up"), 0..10)).await?;
        wait_until_drained(&fleet, name).await?;
    }
    Ok(())
}
