//! A bridge publishes as a device: after the fence of a denial, none of its messages enters the cluster.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{QoS, Version};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_tests::TestClusterHost::{Broker, Replica};
use revoq_tests::{ProcessFleet, until};
use tokio::time::timeout;
use tonic::Code;

use super::clients::{Endpoint, Subscriber, numbered, text};
use super::peer::{Login, Peer, PeerKind};
use super::{TIMEOUT, create, fleet_config, start_with, succeed, wait_for_status, wait_until_drained};
use crate::backup::NO_UNKNOWN_BROKERS;
use crate::lifecycle::crls::restore::lose_and_restore;

const REACTIVATE: &str = "device reactivate gateway";
const NEW_TOKEN: &str = "bridge update plant --device gateway";

/// A cluster that requires client certificates, with the bridge `plant` that publishes as `gateway`.
struct BridgedCluster {
    fleet: ProcessFleet,
    local: Endpoint,
    peer: Peer,
    backend: Subscriber,
}

impl BridgedCluster {
    async fn start(replicas: usize, brokers: usize) -> Result<BridgedCluster> {
        let peer = Peer::start(PeerKind::Mosquitto, Version::V5, Login::Password).await?;
        let mut config = fleet_config(replicas, brokers);
        config.settings.push(("stale_grace", "2s"));
        // Only a cluster with several replicas is partitioned.
        config.has_relays = replicas > 1;
        let (fleet, local) = start_with(config).await?;
        succeed(&fleet, "device create gateway --label site=north").await?;
        let mut backend = local.subscribe("down/#").await?;
        create(&fleet, "plant", &peer, "--in down/# --device gateway").await?;
        peer.endpoint.publish(&["down/north first"]).await?;
        backend.expect(&["down/north first"]).await?;
        Ok(BridgedCluster { fleet, local, peer, backend })
    }

    /// Checks that the bridge is paused for `cause`, and has published nothing new.
    async fn expect_paused(&mut self, cause: &str) -> Result<()> {
        wait_for_status(&self.fleet, "plant", |now| {
            now["state"] == "paused" && now["reason"].to_string().contains(cause)
        })
        .await?;
        self.expect_nothing_new().await
    }

    async fn expect_nothing_new(&mut self) -> Result<()> {
        let marker = [format!("down/marker {}", rand::random::<u64>())];
        self.local.publish(&marker).await?;
        self.backend.expect(&marker).await
    }

    /// Returns the index of the broker node that serves the bridge.
    async fn serving_node(&self) -> Result<usize> {
        until("the bridge has a session", TIMEOUT, || async {
            let sessions = self.fleet.sessions().await.unwrap_or_default().sessions;
            let session = sessions.iter().find(|it| it.device == "gateway" && it.transport == "bridge");
            Ok((0..self.fleet.brokers())
                .find(|n| session.is_some_and(|it| it.node_name == Broker(*n).to_string())))
        })
        .await
    }

    /// Suspends the device at one replica, which may be holding an election, and waits for the fence.
    async fn suspend_at(&self, replica: usize) -> Result<v1::FenceUpdate> {
        until("the fence of the suspension", TIMEOUT, || async {
            let device =
                Selector::Device(v1::DeviceName { tenant: "default".into(), name: "gateway".into() });
            let revision = match self.fleet.transition(replica, v1::Transition::Suspend, device, false).await
            {
                Ok(response) => Some(response.revision),
                Err(repeated) if repeated.code() == Code::FailedPrecondition => {
                    self.fleet.status(replica).await.ok().filter(|now| now.denied > 0).map(|now| now.revision)
                }
                Err(_) => None,
            };
            let Some(revision) = revision else { return Ok(None) };
            Ok(self.fleet.fence(replica, revision).await.ok())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_denial_stops_inbound_messages_and_the_peer_keeps_them() -> Result<()> {
    let mut site = Box::pin(BridgedCluster::start(1, 1)).await?;
    for (denial, cause, remedies) in [
        ("device suspend gateway", "device suspended", &[REACTIVATE][..]),
        ("certificate suspend --label site=north", "token suspended", &["token reactivate --device gateway"]),
        (
            "token revoke --device gateway",
            "token revoked",
            &["token delete --device gateway --yes", NEW_TOKEN],
        ),
        ("device delete gateway", "token deleted", &[NEW_TOKEN]),
    ] {
        let message = [format!("down/north {denial}")];
        succeed(&site.fleet, &format!("{denial} --yes --wait")).await?;
        site.peer.endpoint.publish(&message).await?;
        // No update undoes a denial, unless it names a device in place of a deleted token.
        let update = if remedies == [NEW_TOKEN] { "bridge update plant --protocol 5" } else { NEW_TOKEN };
        succeed(&site.fleet, update).await?;
        site.expect_paused(cause).await.context(denial)?;
        for remedy in remedies {
            succeed(&site.fleet, remedy).await?;
        }
        site.backend.expect(&message).await?;
    }
    succeed(&site.fleet, "bridge delete plant --force --wait").await?;
    ensure!(site.fleet.sessions().await?.sessions.iter().all(|it| it.device != "gateway"));
    site.peer.endpoint.publish(&["down/north deleted"]).await?;
    site.expect_nothing_new().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_and_labels_apply_and_a_restore_keeps_a_later_revocation() -> Result<()> {
    let mut site = Box::pin(BridgedCluster::start(1, 1)).await?;
    let policy =
        "allow connect\nallow subscribe #\nallow publish down/marker\nallow publish down/${label.site}\n";
    std::fs::write(site.fleet.directory().join("policy"), policy)?;
    for (change, denied, allowed) in [
        ("policy apply sites policy --all --wait", "down/south 1", "down/north 1"),
        ("device label gateway site=east --wait", "down/north 2", "down/east 2"),
    ] {
        succeed(&site.fleet, change).await?;
        site.peer.endpoint.publish(&[denied, allowed]).await?;
        site.backend.expect(&[allowed]).await?;
    }
    wait_for_status(&site.fleet, "plant", |now| now["inbound_skipped"].as_u64() >= Some(2)).await?;

    succeed(&site.fleet, "cluster backup --messages old.backup").await?;
    succeed(&site.fleet, "token revoke --device gateway --yes --wait").await?;
    site.peer.endpoint.publish(&["down/east revoked"]).await?;
    lose_and_restore(&site.fleet).await?;
    succeed(&site.fleet, NO_UNKNOWN_BROKERS).await?;
    site.expect_paused("token revoked").await
}

/// The messages are in the node's socket when it wakes up, before it knows of the suspension.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_node_publishes_nothing_from_its_tunnel_after_the_fence() -> Result<()> {
    let mut site = Box::pin(BridgedCluster::start(1, 1)).await?;
    let messages = numbered("down/north", 0..40);
    site.fleet.broker_process(0).pause().await?;
    site.peer.endpoint.retain(&messages).await?;
    let fence = site.suspend_at(0).await?;
    ensure!(fence.nodes.iter().any(|node| node.state() == v1::FenceState::Fenced), "{fence:?}");
    site.fleet.broker_process(0).resume().await?;
    site.expect_paused("device suspended").await?;
    site.local.expect_retained("down/#", &[]).await?;
    succeed(&site.fleet, REACTIVATE).await?;
    site.backend.expect(&messages).await
}

/// Both ends of the tunnel are in the minority, which still reaches the peer and never learns of the suspension.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fence_holds_when_the_leader_and_its_node_are_cut_off_together() -> Result<()> {
    let mut site = Box::pin(BridgedCluster::start(3, 2)).await?;
    let fleet = &site.fleet;
    let node = site.serving_node().await?;
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    let nearby = Endpoint { address: fleet.broker(node), ..site.local.clone() };
    let witness = until("a subscription", TIMEOUT, || async {
        let mut client = nearby.connect_clean().await?;
        Ok(client.subscribe_at("down/late", QoS::AtMostOnce).await.is_ok().then_some(client))
    })
    .await?;
    let majority = [Replica((leader + 1) % 3), Replica((leader + 2) % 3), Broker(1 - node)];
    fleet.hosts().partition(&[Replica(leader), Broker(node)], &majority).await?;
    site.suspend_at((leader + 1) % 3).await?;

    let late = numbered("down/late", 0..40);
    let mut leaked = Vec::new();
    site.peer.endpoint.publish(&late).await?;
    timeout(TIMEOUT, witness.listen(|message| leaked.push(text(&message)))).await?;
    ensure!(leaked.is_empty(), "{leaked:?}");
    fleet.hosts().heal().await?;
    fleet.wait_ready().await?;
    site.expect_paused("device suspended").await?;
    succeed(&site.fleet, REACTIVATE).await?;
    site.backend.expect(&late).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_leaves_a_drained_node() -> Result<()> {
    let site = Box::pin(BridgedCluster::start(1, 2)).await?;
    let node = site.serving_node().await?;
    let other = Endpoint { address: site.fleet.broker(1 - node), ..site.local.clone() };
    let mut backend = other.subscribe("down/moved").await?;
    succeed(&site.fleet, &format!("node drain {} --duration 1s --wait", Broker(node))).await?;
    site.peer.endpoint.publish(&["down/moved 1"]).await?;
    backend.expect(&["down/moved 1"]).await?;
    wait_until_drained(&site.fleet, "plant").await?;
    ensure!(site.serving_node().await? != node);
    Ok(())
}
