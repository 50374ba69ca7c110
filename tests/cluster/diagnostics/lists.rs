//! The lists of devices by presence, and of the subscribers of a topic.

use anyhow::{Result, ensure};
use revoq_proto::v1;
use revoq_tests::access::TENANT;
use revoq_tests::{ClusterAccess, packets};

use super::{diagnostics, disconnect, mosquitto, start_fleet, wait_for, wait_for_diagnosis};
use crate::revoqctl::succeed;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_are_listed_by_presence_and_by_subscription() -> Result<()> {
    let fleet = start_fleet().await?;
    let live = fleet.issue("live").await?;
    let away = fleet.issue("away").await?;
    let mut clients = [
        (fleet.connect(0, &live, "clean").await?, "data/+"),
        (fleet.connect(1, &live, "shared").await?, "$share/group/data/#"),
        (fleet.connect_with(2, &live, packets::persistent("persistent", 3_600)?).await?, "data/a"),
        (fleet.connect(2, &live, "unrelated").await?, "data/b"),
    ];
    for (client, filter) in &mut clients {
        client.subscribe(filter).await?;
    }
    let mut offline = fleet.connect_with(1, &away, packets::persistent("offline", 3_600)?).await?;
    offline.subscribe("data/#").await?;
    disconnect(offline).await?;
    check_subscribers(&fleet).await?;

    mosquitto(&fleet, 2, &fleet.issue("held").await?, "mosquitto_pub -q 1 -t data/c -m x").await?;
    wait_for_diagnosis(&fleet, "away", "a queued message", |found| {
        found.persistent_sessions.iter().any(|session| session.messages == 1)
    })
    .await?;
    succeed(&fleet, "device suspend held --wait").await?;
    fleet.issue("new").await?;
    wait_for_diagnosis(&fleet, "new", "no use", |found| found.status.contains("never been used")).await?;
    check_presence(&fleet).await
}

async fn check_subscribers(cluster: &ClusterAccess) -> Result<()> {
    let request = v1::ListSubscribersRequest { tenant: TENANT.into(), topic: "data/a".into(), limit: 0 };
    let expected = [
        ["away", "offline", "", "data/#"],
        ["live", "clean", "broker-1", "data/+"],
        ["live", "persistent", "broker-3", "data/a"],
        ["live", "shared", "broker-2", "$share/group/data/#"],
    ];
    let fetch =
        || async { anyhow::Ok(diagnostics(cluster)?.list_subscribers(request.clone()).await?.into_inner()) };
    wait_for(&format!("{expected:?}"), fetch, |list: &v1::ListSubscribersResponse| {
        let mut rows = Vec::new();
        for one in &list.subscribers {
            for subscription in &one.subscriptions {
                rows.push([&*one.device, &*one.client_id, &*one.node_name, &*subscription.filter]);
            }
        }
        rows.sort_unstable();
        rows == expected && list.subscribers.len() == expected.len() && !list.has_more
    })
    .await?;
    let limited = v1::ListSubscribersRequest { limit: 2, ..request };
    let list = diagnostics(cluster)?.list_subscribers(limited).await?.into_inner();
    ensure!(list.subscribers.len() == 2 && list.has_more, "{list:#?}");
    Ok(())
}

async fn check_presence(cluster: &ClusterAccess) -> Result<()> {
    let any = v1::State::Unspecified;
    for (state, presence, offline_ms, expected) in [
        (any, "", 0, "away offline, held offline, live online, new never"),
        (any, "online", 0, "live online"),
        (any, "offline", 0, "away offline, held offline, new never"),
        (any, "never", 0, "new never"),
        (any, "", 1, "away offline, held offline, new never"),
        (any, "", 3_600_000, ""),
        (v1::State::Suspended, "", 0, "held offline"),
    ] {
        let tenant = TENANT.into();
        let state = state.into();
        let presence = presence.into();
        let request = v1::ListPresenceRequest { tenant, state, presence, offline_ms, ..Default::default() };
        let fetch =
            || async { anyhow::Ok(diagnostics(cluster)?.list_presence(request.clone()).await?.into_inner()) };
        wait_for(&format!("{expected:?} for {request:?}"), fetch, |list: &v1::ListPresenceResponse| {
            let row =
                |one: &v1::DevicePresence| Some(format!("{} {}", one.device.as_ref()?.name, one.presence));
            let mut rows: Vec<String> = list.devices.iter().filter_map(row).collect();
            rows.sort();
            let mut offline = list.devices.iter().filter(|one| one.presence == "offline");
            let is_orderly = |last: &v1::LastDisconnect| last.reason == "client_disconnect";
            rows.join(", ") == expected
                && offline.all(|one| one.last_disconnect.as_ref().is_some_and(is_orderly))
        })
        .await?;
    }
    Ok(())
}
