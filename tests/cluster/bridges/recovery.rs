//! Bridges after a restore, and after the deletion of their tenant.

use anyhow::{Result, ensure};
use revoq_tests::{ProcessFleet, until};

use super::clients::{Endpoint, Subscriber, numbered};
use super::peer::Peer;
use super::{BOTH_WAYS, TIMEOUT, create, run, start, succeed, wait_for_error, wait_until_drained};
use crate::backup::NO_UNKNOWN_BROKERS;
use crate::lifecycle::crls::restore::lose_and_restore;

const BRIDGE: &str = "plant --tenant acme";

async fn create_tenant(fleet: &ProcessFleet) -> Result<Endpoint> {
    succeed(fleet, "tenant create acme").await?;
    succeed(fleet, "authority create factory --tenant acme").await?;
    Endpoint::new(fleet, 0, &fleet.issue_in("acme", "factory", "tester").await?)
}

with_every_peer!(a_bridge_survives_a_restore_and_ends_with_its_tenant);
async fn a_bridge_survives_a_restore_and_ends_with_its_tenant(mut peer: Peer) -> Result<()> {
    let (fleet, other_tenant) = start(1, 1).await?;
    let local = create_tenant(&fleet).await?;
    let (mut here, mut there) = (local.subscribe("down/#").await?, peer.endpoint.subscribe("up/#").await?);
    let mut outsider = other_tenant.subscribe("down/#").await?;
    create(&fleet, BRIDGE, &peer, BOTH_WAYS).await?;

    // The allow list keeps the bridge away from its peer, so that both sides queue messages.
    fleet.set("outbound_allow", "none").await?;
    let status = wait_for_error(&fleet, BRIDGE, "outbound_allow").await?;
    let (up, down) = (numbered("up/a", 0..30), numbered("down/a", 0..30));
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

    let client_id = status["client_id"].as_str().unwrap_or_default();
    let wait_for_connection = async |is_expected: bool| {
        let poll = || async { Ok((peer.is_connected(client_id).await? == is_expected).then_some(())) };
        until(&format!("the bridge is connected: {is_expected}"), TIMEOUT, poll).await
    };
    wait_for_connection(true).await?;
    delete_tenant(&fleet).await?;
    wait_for_connection(false).await?;
    a_new_tenant_inherits_no_backlog(&fleet, &mut peer, &mut there).await
}

async fn delete_tenant(fleet: &ProcessFleet) -> Result<()> {
    succeed(fleet, "tenant delete acme --yes --wait").await.map(drop)
}

async fn a_new_tenant_inherits_no_backlog(
    fleet: &ProcessFleet,
    peer: &mut Peer,
    there: &mut Subscriber,
) -> Result<()> {
    peer.stop().await?;
    let queue = async |message: &str| {
        let local = create_tenant(fleet).await?;
        ensure!(run(fleet, &format!("bridge show {BRIDGE}")).await?.code == 3, "the bridge still exists");
        succeed(fleet, &format!("bridge create {BRIDGE} {} {BOTH_WAYS}", peer.options())).await?;
        local.publish(&[message]).await
    };
    queue("up/a deleted").await?;
    delete_tenant(fleet).await?;
    queue("up/a new").await?;
    peer.restart().await?;
    there.expect(&["up/a new"]).await
}
