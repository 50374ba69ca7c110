//! Credentials that are denied while a will is delayed.

use std::time::Instant;

use anyhow::Result;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use revoq_tests::ProcessFleet;
use revoq_tests::access::TENANT;

use super::{
    NEVER, WillDelayWindow, connect, expect, expect_retained, start, wait_connected, wait_dropped,
    with_timers, with_will, without_will,
};

/// Connects a client for each change, with its will on `wills/NAME`.
async fn changes(
    fleet: &ProcessFleet,
    seconds: u32,
) -> Result<Vec<(String, revoq_tests::MqttTestClient, Transition, Selector)>> {
    let mut changes = Vec::new();
    for (verb, transition) in [("suspended", Transition::Suspend), ("revoked", Transition::Revoke)] {
        for what in ["certificate", "device", "authority"] {
            let tenant = TENANT.to_owned();
            let name = format!("{verb}-{what}");
            fleet.create_authority(&name).await?;
            let device = fleet.issue_by(&name, &name).await?;
            let topic = format!("wills/{name}");
            let client = connect(fleet, 0, &device, with_will(&topic, seconds, NEVER)?).await?;
            let selector = match what {
                "certificate" => device.selector(),
                "device" => Selector::Device(v1::DeviceName { tenant, name }),
                _ => Selector::Authority(v1::AuthorityName { tenant, name }),
            };
            changes.push((topic, client, transition, selector));
        }
    }
    Ok(changes)
}

async fn denied_while_offline(sessions: &'static str, seconds: u32) -> Result<bool> {
    let fleet = start(sessions, &[("will_on_cut", "true")]).await?;
    let bystander = fleet.issue("bystander").await?;
    let mut subscriber = connect(&fleet, 1, &bystander, without_will("subscriber", 0)?).await?;
    subscriber.subscribe("wills/#").await?;
    let changes = changes(&fleet, seconds).await?;
    let published = vec!["wills/bystander".to_owned()];
    connect(&fleet, 0, &bystander, with_will(&published[0], seconds, NEVER)?).await?;
    let timer = WillDelayWindow { seconds, started: Instant::now() };
    let offline = |(topic, _client, transition, selector)| (topic, transition, selector);
    let changes: Vec<_> = changes.into_iter().map(offline).collect();
    wait_connected(&fleet, 1).await?;
    for (_, transition, selector) in &changes {
        fleet.change(0, *transition, selector.clone()).await?;
    }
    if !timer.is_running() {
        return Ok(false);
    }
    wait_dropped(&fleet, "credential", changes.len()).await?;
    expect(&mut subscriber, &published).await?;
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_drops_the_wills_of_offline_clients_with_replicated_sessions() -> Result<()> {
    with_timers(async |seconds| denied_while_offline("replicated", seconds).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_drops_the_wills_of_offline_clients_with_node_sessions() -> Result<()> {
    with_timers(async |seconds| denied_while_offline("node", seconds).await).await
}

async fn tenant_suspended(sessions: &'static str, seconds: u32) -> Result<bool> {
    let fleet = start(sessions, &[("will_on_cut", "true")]).await?;
    let device = fleet.issue("device").await?;
    let _connected = connect(&fleet, 0, &device, with_will("wills/connected", 0, NEVER)?).await?;
    let offline = connect(&fleet, 0, &device, with_will("wills/offline", seconds, NEVER)?).await?;
    let timer = WillDelayWindow { seconds, started: Instant::now() };
    drop(offline);
    wait_connected(&fleet, 1).await?;
    fleet.change(0, Transition::Suspend, Selector::Tenant(TENANT.into())).await?;
    if !timer.is_running() {
        return Ok(false);
    }
    wait_dropped(&fleet, "credential", 2).await?;
    fleet.change(0, Transition::Reactivate, Selector::Tenant(TENANT.into())).await?;
    expect_retained(&fleet, 0, &[]).await?;
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_tenant_publishes_no_will() -> Result<()> {
    with_timers(async |seconds| tenant_suspended("replicated", seconds).await).await?;
    with_timers(async |seconds| tenant_suspended("node", seconds).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_will_of_a_deleted_device_is_dropped() -> Result<()> {
    for sessions in ["replicated", "node"] {
        let fleet = start(sessions, &[]).await?;
        fleet.revoqctl_ok(&["device", "create", "pump", "--label", "site=north"]).await?;
        connect(&fleet, 0, &fleet.issue("pump").await?, with_will("wills/pump", NEVER, NEVER)?).await?;
        wait_connected(&fleet, 0).await?;
        let pump = v1::DeviceName { tenant: TENANT.into(), name: "pump".into() };
        fleet.change(0, Transition::Delete, Selector::Device(pump)).await?;
        wait_dropped(&fleet, "credential", 1).await?;
        expect_retained(&fleet, 0, &[]).await?;
    }
    Ok(())
}
