//! Wills of clients whose broker node is killed or paused.

use anyhow::Result;

use super::{
    NEVER, connect, expect, expect_retained, set_policy, start, wait_dropped, with_will, without_will,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wills_of_a_killed_node_are_authorized() -> Result<()> {
    let fleet = start("replicated", &[]).await?;
    let device = fleet.issue("device").await?;
    set_policy(&fleet, "deny publish wills/granted/#").await?;
    let mut subscriber = connect(&fleet, 0, &device, without_will("subscriber", NEVER)?).await?;
    subscriber.subscribe("wills/#").await?;
    subscriber.subscribe("$SYS/wills/#").await?;
    let kinds = [("clean", 0, 0), ("persistent", 0, NEVER), ("delayed", 1, NEVER), ("taken-over", 0, NEVER)];
    let mut clients = Vec::new();
    let mut topics = Vec::new();
    for prefix in ["wills/kept", "wills/granted", "wills/removed", "$SYS/wills"] {
        for (kind, delay_s, expiry_s) in kinds {
            let topic = format!("{prefix}/{kind}");
            clients.push(connect(&fleet, 1, &device, with_will(&topic, delay_s, expiry_s)?).await?);
            topics.push(topic);
        }
    }
    set_policy(&fleet, "deny publish wills/removed/#").await?;
    fleet.broker_process(1).kill().await?;
    for topic in topics.iter().filter(|topic| topic.ends_with("taken-over")) {
        connect(&fleet, 0, &device, without_will(topic, 0)?).await?;
    }
    wait_dropped(&fleet, "policy", kinds.len()).await?;
    wait_dropped(&fleet, "reserved_topic", kinds.len()).await?;
    let allowed = &topics[..2 * kinds.len()];
    expect(&mut subscriber, allowed).await?;
    expect_retained(&fleet, 0, allowed).await
}

/// The fence completes without the paused node, which wakes up with a view that still allows the will.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_lease_does_not_authorize_wills_from_a_stale_view() -> Result<()> {
    for sessions in ["replicated", "node"] {
        let fleet = start(sessions, &[("lease", "3s"), ("stale_grace", "1s")]).await?;
        let device = fleet.issue("device").await?;
        let kept = connect(&fleet, 1, &device, with_will("wills/kept", 0, 0)?).await?;
        let removed = connect(&fleet, 1, &device, with_will("wills/removed", 0, 0)?).await?;
        fleet.broker_process(1).pause().await?;
        drop((kept, removed));
        set_policy(&fleet, "deny publish wills/removed").await?;
        fleet.broker_process(1).resume().await?;
        wait_dropped(&fleet, "policy", 1).await?;
        expect_retained(&fleet, 1, &["wills/kept".to_owned()]).await?;
    }
    Ok(())
}
