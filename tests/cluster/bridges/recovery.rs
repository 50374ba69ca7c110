//! Bridges after a restore, and after the deletion of their tenant.

use anyhow::{Context, Result, ensure};
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::{ProcessFleet, until};

use super::clients::{Endpoint, numbered};
use super::peer::Peer;
use super::{BOTH_WAYS, TIMEOUT, create, run, start, succeed, wait_for_error, wait_until_drained};
use crate::backup::NO_UNKNOWN_BROKERS;
use crate::lifecycle::crls::restore::lose_and_restore;
use crate::revoqctl::stdout;

const BRIDGE: &str = "plant --tenant acme";

async fn create_tenant(fleet: &ProcessFleet) -> Result<Endpoint> {
    fleet.create_open_tenant("acme").await?;
    succeed(fleet, "authority create factory --tenant acme").await?;
    Endpoint::new(fleet, 0, &fleet.issue_in("acme", "factory", "tester").await?)
}

with_every_peer!(a_bridge_survives_a_restore_and_ends_with_its_tenant);
async fn a_bridge_survives_a_restore_and_ends_with_its_tenant(peer: Peer) -> Result<()> {
    let (fleet, other_tenant) = start(1, 1).await?;
    let local = create_tenant(&fleet).await?;
    let mut here = local.subscribe("down/#").await?;
    let mut there = peer.endpoint.subscribe("up/#").await?;
    let mut outsider = other_tenant.subscribe("down/#").await?;
    create(&fleet, BRIDGE, &peer, BOTH_WAYS).await?;

    // The allow list keeps the bridge away from its peer, so that both sides queue messages.
    fleet.set("outbound_allow", "none").await?;
    let status = wait_for_error(&fleet, BRIDGE, "outbound_allow").await?;
    let up = numbered("up/a", 0..30);
    let down = numbered("down/a", 0..30);
    other_tenant.publish(&["up/a foreign"]).await?;
    tokio::try_join!(local.publish(&up), peer.endpoint.publish(&down))?;
    succeed(&fleet, "cluster backup --messages old.backup").await?;
    lose_and_restore(&fleet).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    succeed(&fleet, "setting set outbound_allow 127.0.0.1").await?;
    tokio::try_join!(there.expect(&up), here.expect(&down))?;
    wait_until_drained(&fleet, BRIDGE).await?;
    other_tenant.publish(&["down/a own"]).await?;
    outsider.expect(&["down/a own"]).await?;

    delete_tenant(&fleet, &local, &peer, status["client_id"].as_str().context("a client ID")?).await
}

/// Deletes the tenant while one of its bridges is connected, and another has a backlog.
async fn delete_tenant(fleet: &ProcessFleet, local: &Endpoint, peer: &Peer, client_id: &str) -> Result<()> {
    let (closed, _reservation) = reserve_port().await?;
    succeed(fleet, &format!("bridge create offline --tenant acme --url mqtt://{closed} --out #")).await?;
    local.publish(&["up/a backlog"]).await?;
    // Without inbound rules, the bridge outlives the tenant's devices.
    wait_until_drained(fleet, BRIDGE).await?;
    succeed(fleet, &format!("bridge update {BRIDGE} --topic up/#")).await?;
    for line in ["device delete tester", "device delete bridge-plant", "authority delete factory"] {
        succeed(fleet, &format!("{line} --tenant acme --yes --no-wait")).await?;
    }
    wait_until_drained(fleet, BRIDGE).await?;
    let wait_for_bridges = async |exist: bool| {
        until(&format!("a connection and a backlog exist: {exist}"), TIMEOUT, || async {
            let has_backlog = stdout(fleet, "session queues").await?.contains("acme");
            Ok(([peer.is_connected(client_id).await?, has_backlog] == [exist; 2]).then_some(()))
        })
        .await
    };
    wait_for_bridges(true).await?;
    succeed(fleet, "tenant delete acme --yes --no-wait").await?;
    wait_for_bridges(false).await?;
    let shown = run(fleet, &format!("bridge show {BRIDGE}")).await?;
    ensure!(shown.code == 3, "{shown:?}");
    Ok(())
}
