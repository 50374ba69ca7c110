//! The content and order of presence events, on every node and for every kind of subscriber.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use futures_util::future::{join_all, try_join_all};
use revoq_mqtt::Connect;
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet};

use super::{
    PUMP, connect, disconnect, expect, lab, next, prepare, prepare_acme, run, session, set_events, with_will,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_subscriber_sees_takeovers_in_order() -> Result<()> {
    let lab = lab(1, 3).await?;
    let (monitor, pump) = prepare(&lab).await?;
    let mut plain = Vec::new();
    let mut shared = Vec::new();
    for n in 0..6 {
        let group = format!("$share/{n}/{PUMP}");
        plain.push(
            connect(&lab, n % 3, &monitor, session(&format!("plain{n}"), n >= 3)?, &[PUMP, "data"]).await?,
        );
        shared
            .push(connect(&lab, n % 3, &monitor, session(&format!("shared{n}"), n >= 3)?, &[&group]).await?);
    }
    disconnect(plain.remove(5)).await?;
    disconnect(shared.remove(5)).await?;

    let id = "a/+/#\"ü";
    let mut connections = Vec::new();
    for n in 0..6 {
        let mut client = connect(&lab, n % 3, &pump, with_will(session(id, true)?, "data")?, &[]).await?;
        client.publish_acknowledged("data", "message").await?;
        connections.push(client);
    }
    disconnect(connections.remove(5)).await?;

    plain.push(connect(&lab, 0, &monitor, session("plain5", true)?, &[]).await?);
    shared.push(connect(&lab, 1, &monitor, session("shared5", true)?, &[]).await?);
    let all =
        format!("new_session message {}client_disconnect", "will taken_over resumed message ".repeat(5));
    for subscriber in &mut plain {
        expect(subscriber, &all).await?;
    }
    for member in &mut shared {
        let events = expect(member, &all.replace("message ", "").replace("will ", "")).await?;
        ensure!(
            events.iter().all(|event| event["client_id"] == id && event["device"] == "pump"),
            "{events:?}"
        );
        ensure!(events.chunks(2).all(|pair| pair[0]["connection"] == pair[1]["connection"]), "{events:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Reads up to the message `end`, and checks that connections alternate and that the last one is open.
async fn expect_alternation(subscriber: &mut MqttTestClient, tenant: &str) -> Result<()> {
    let mut online = None;
    let mut latest = None;
    loop {
        let event = next(subscriber).await?;
        if event["reason"] == "end" {
            ensure!(online.is_some(), "the last connection has no event");
            return Ok(());
        }
        let connection = event["connection"].as_u64();
        ensure!(event["tenant"] == tenant, "{event} reached {tenant}");
        if event["type"] == "presence.connected" {
            ensure!(online.is_none() && connection > latest, "{event} follows {latest:?}");
            online = connection;
            latest = connection;
        } else {
            ensure!(online.take() == connection, "{event} does not end {latest:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_connections_alternate_and_stay_in_their_tenant() -> Result<()> {
    let lab = lab(1, 3).await?;
    let tenants = [("default", prepare(&lab).await?), ("acme", prepare_acme(&lab).await?)];
    let (monitor, pump) = &tenants[1].1;
    let mut disabled = connect(&lab, 0, monitor, session("early", false)?, &[PUMP, "data"]).await?;
    let mut unseen = lab.connect(1, pump, "unseen").await?;
    unseen.publish_acknowledged("data", "first").await?;
    expect(&mut disabled, "first").await?;
    set_events(&lab, &["on"]).await?;

    try_join_all(tenants.iter().map(async |(tenant, (monitor, pump))| {
        let mut subscribers = Vec::new();
        for n in 0..4 {
            let session = session(&n.to_string(), n == 3)?;
            subscribers.push(connect(&lab, n % 3, monitor, session, &[PUMP, "data"]).await?);
        }
        for _ in 0..20 {
            // The losers of a race are rejected or cut.
            join_all((0..3).map(|n| lab.try_connect(n, pump, "same"))).await;
        }
        let mut last = connect(&lab, 0, pump, session("same", false)?, &[]).await?;
        last.publish_acknowledged("data", "end").await?;
        try_join_all(subscribers.iter_mut().map(|subscriber| expect_alternation(subscriber, tenant))).await
    }))
    .await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reason_says_how_a_connection_ended() -> Result<()> {
    let lab = lab(1, 2).await?;
    let (monitor, pump) = prepare(&lab).await?;
    let mut subscriber = connect(&lab, 0, &monitor, session("monitor", false)?, &[PUMP]).await?;
    drop(lab.connect(1, &pump, "lost").await?);
    expect(&mut subscriber, "new_session connection_lost").await?;
    let _silent =
        connect(&lab, 1, &pump, Connect { keepalive_s: 1, ..session("silent", false)? }, &[]).await?;
    expect(&mut subscriber, "new_session keep_alive_timeout").await?;
    let _suspended = lab.connect(1, &pump, "suspended").await?;
    run(&lab, "device suspend pump --wait").await?;
    expect(&mut subscriber, "new_session denied").await?;
    run(&lab, "device reactivate pump --wait").await?;
    let _revoked = connect(&lab, 1, &pump, session("revoked", true)?, &[]).await?;
    lab.change(0, revoq_proto::v1::Transition::Revoke, pump.selector()).await?;
    expect(&mut subscriber, "new_session denied").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clients_of_a_killed_node_are_reported() -> Result<()> {
    const CLIENTS: usize = 40;
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 3) }).await?;
    fleet.wait_linked().await?;
    let (monitor, pump) = prepare(&fleet).await?;
    let mut clients = Vec::new();
    for n in 0..=CLIENTS {
        clients.push(connect(&fleet, 2, &pump, session(&n.to_string(), n % 2 == 0)?, &[]).await?);
    }
    let mut subscribers = [
        connect(&fleet, 0, &monitor, session("clean", false)?, &[PUMP]).await?,
        connect(&fleet, 1, &monitor, session("persistent", true)?, &[PUMP]).await?,
        connect(&fleet, 1, &monitor, session("shared", true)?, &[&format!("$share/g/{PUMP}")]).await?,
    ];
    fleet.broker_process(2).kill().await?;
    let _moved = connect(&fleet, 0, &pump, session("0", true)?, &[]).await?;
    for subscriber in &mut subscribers {
        let mut lost = BTreeSet::new();
        let mut moved = Vec::new();
        while lost.len() < CLIENTS || moved.len() < 2 {
            let event = next(subscriber).await?;
            if event["client_id"] == "0" {
                moved.push(event["type"].clone());
            } else {
                ensure!(
                    event["reason"] == "node_lost" && lost.insert(event["client_id"].to_string()),
                    "{event}"
                );
            }
        }
        ensure!(moved == ["presence.disconnected", "presence.connected"], "{moved:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_have_the_node_and_unless_withheld_the_address() -> Result<()> {
    let lab = lab(1, 2).await?;
    let (monitor, pump) = prepare(&lab).await?;
    let mut reader = connect(&lab, 0, &monitor, session("reader", true)?, &[PUMP]).await?;
    let mut visit = async || {
        let stream = connect(&lab, 1, &pump, session("pump", false)?, &[]).await?.into_stream();
        let address = stream.get_ref().0.local_addr()?;
        let connected = next(&mut reader).await?;
        drop(stream);
        anyhow::Ok((address.to_string(), [connected, next(&mut reader).await?]))
    };
    // A new message log enables its upgrade rules one by one.
    lab.wait_feature("complete-delivery").await?;
    while visit().await?.1[0]["node"].is_null() {}
    let (address, events) = visit().await?;
    ensure!(events.iter().all(|of| of["node"] == "broker-2" && of["address"] == address), "{events:?}");
    run(&lab, "setting set presence_address off --tenant default --wait").await?;
    let (_, events) = visit().await?;
    ensure!(events.iter().all(|of| of["node"] == "broker-2" && of.get("address").is_none()), "{events:?}");
    lab.cluster.shutdown().await;
    Ok(())
}
