//! Copies, loops, mapping and retained messages, also after a change of leader.

use anyhow::{Result, bail, ensure};
use revoq_mqtt::Version;

use super::clients::{Endpoint, Subscriber, numbered};
use super::mosquitto::write_leaf;
use super::peer::{Login, Peer, PeerKind, Server};
use super::{create, kill_leader, run, start, succeed, wait_until_drained};

/// Both directions cover the same topics, and the outbound filters overlap.
const RULES: &str = "--out # --out live/+ --in # --local-prefix here/ --remote-prefix there/";

with_every_peer!(messages_cross_once_and_survive_the_leader);
async fn messages_cross_once_and_survive_the_leader(peer: Peer) -> Result<()> {
    let (fleet, local) = start(3, 2).await?;
    let remote = &peer.endpoint;
    let second = Endpoint { address: fleet.broker(1), ..local.clone() };
    let mut here = second.subscribe("here/live/#").await?;
    let mut there = remote.subscribe("there/live/#").await?;
    local.retain(&["here/state/a old"]).await?;
    remote.retain(&["there/state/b old"]).await?;
    create(&fleet, "plant", &peer, RULES).await?;
    local.expect_retained("here/#", &["here/state/a old", "here/state/b old"]).await?;
    remote.expect_retained("there/#", &["there/state/a old", "there/state/b old"]).await?;
    expect_single_copies([(&local, "here"), (remote, "there"), (&second, "here")], &mut here, &mut there)
        .await?;

    // The leader dies with messages in flight, and the peer queues others before there is a new one.
    let mut outbound = remote.subscribe("there/up").await?;
    let mut inbound = local.subscribe("here/down").await?;
    peer.set_frozen(true).await?;
    local.publish(&numbered("here/up", 0..100)).await?;
    kill_leader(&fleet).await?;
    peer.set_frozen(false).await?;
    remote.publish(&numbered("there/down", 0..100)).await?;
    remote.retain(&["there/state/a new"]).await?;
    local.retain(&["here/state/b new"]).await?;
    local.publish(&numbered("here/up", 100..200)).await?;
    outbound.expect(&numbered("there/up", 0..200)).await?;
    inbound.expect(&numbered("here/down", 0..100)).await?;
    let status = wait_until_drained(&fleet, "plant").await?;
    ensure!(status["dropped"] == 0 && status["skipped"] == 0, "{status}");
    local.expect_retained("here/#", &["here/state/a new", "here/state/b new"]).await?;
    remote.expect_retained("there/#", &["there/state/a new", "there/state/b new"]).await
}

/// An election may repeat messages, so one round without duplicates is enough. An echo would precede the next
/// messages from the other side.
async fn expect_single_copies(
    publishers: [(&Endpoint, &str); 3],
    here: &mut Subscriber,
    there: &mut Subscriber,
) -> Result<()> {
    for round in 0..5 {
        here.duplicates = 0;
        there.duplicates = 0;
        for (turn, (endpoint, prefix)) in publishers.into_iter().enumerate() {
            // Every second message matches both outbound filters.
            let messages = |prefix: &str| -> Vec<String> {
                (0..20).map(|n| format!("{prefix}/live/{} {round}.{turn}.{n}", ["a", "a/b"][n % 2])).collect()
            };
            endpoint.publish(&messages(prefix)).await?;
            here.expect(&messages("here")).await?;
            there.expect(&messages("there")).await?;
        }
        if here.duplicates + there.duplicates == 0 {
            return Ok(());
        }
    }
    bail!("{} duplicates in the cluster, and {} at the peer", here.duplicates, there.duplicates)
}

with_every_peer!(deletions_of_retained_messages_are_forwarded);
async fn deletions_of_retained_messages_are_forwarded(mut peer: Peer) -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let remote = peer.endpoint.clone();
    create(&fleet, "plant", &peer, "--out s/# --in s/#").await?;
    let all = ["s/a on", "s/b on", "s/c on", "s/d on", "s/e on", "s/f on"];
    let expect_on_both = async |expected: &[&str]| {
        local.expect_retained("s/#", expected).await?;
        remote.expect_retained("s/#", expected).await?;
        wait_until_drained(&fleet, "plant").await.map(drop)
    };
    local.retain(&all[..3]).await?;
    remote.retain(&all[3..]).await?;
    expect_on_both(&all).await?;

    remote.retain(&["s/a "]).await?;
    local.retain(&["s/b "]).await?;
    succeed(&fleet, "retained delete s/c --yes").await?;
    expect_on_both(&all[3..]).await?;

    // Neither side may restore a message that the other deleted while they were disconnected.
    succeed(&fleet, "device suspend bridge-plant --wait").await?;
    remote.retain(&["s/d "]).await?;
    peer.stop().await?;
    local.retain(&["s/e "]).await?;
    peer.restart().await?;
    succeed(&fleet, "device reactivate bridge-plant").await?;
    expect_on_both(&all[5..]).await?;
    remote.retain(&["s/f last"]).await?;
    expect_on_both(&["s/f last"]).await
}

with_every_peer!(a_new_session_keeps_retained_values_and_their_publisher);
async fn a_new_session_keeps_retained_values_and_their_publisher(peer: Peer) -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let remote = &peer.endpoint;
    succeed(&fleet, "setting set publisher_identity on --wait").await?;
    create(&fleet, "plant", &peer, "--out s/# --in s/#").await?;
    let before = ["s/own/changed old", "s/own/deleted old", "s/own/kept old"];
    local.retain(&before).await?;
    remote.expect_retained("s/#", &before).await?;
    wait_until_drained(&fleet, "plant").await?;
    let expect = async |round: u8, values: &[&str]| {
        // The second marker follows all messages that the subscription returned.
        for topic in [format!("s/{round}/first"), format!("s/{round}/second")] {
            let marker = format!("{topic} on");
            remote.retain(&[marker.as_str()]).await?;
            local.expect_retained(&topic, &[marker.as_str()]).await?;
        }
        for side in [&local, remote] {
            side.expect_retained("s/own/#", values).await?;
        }
        let listed = run(&fleet, "retained list --device tester").await?.out;
        ensure!(listed.contains("s/own/changed") && listed.contains("s/own/kept"), "{listed}");
        wait_until_drained(&fleet, "plant").await.map(drop)
    };

    succeed(&fleet, "bridge delete plant --wait").await?;
    local.retain(&["s/own/changed newer"]).await?;
    create(&fleet, "plant", &peer, "--out s/# --in s/#").await?;
    expect(1, &["s/own/changed newer", "s/own/deleted old", "s/own/kept old"]).await?;

    succeed(&fleet, "device suspend bridge-plant --wait").await?;
    local.retain(&["s/own/changed newest", "s/own/deleted "]).await?;
    succeed(&fleet, "bridge update plant --client-id second").await?;
    succeed(&fleet, "device reactivate bridge-plant").await?;
    expect(2, &["s/own/changed newest", "s/own/kept old"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_that_bridge_to_each_other_do_not_loop() -> Result<()> {
    let peer = Peer::start(PeerKind::Revoq, Version::V5, Login::Certificate).await?;
    let Server::Revoq(other) = &peer.server else { bail!("the peer is not a cluster") };
    let (fleet, local) = start(1, 1).await?;
    create(&fleet, "plant", &peer, "--out #").await?;
    write_leaf(other.directory(), "back", &fleet.issue("back").await?.leaf)?;
    std::fs::write(other.directory().join("ca.pem"), &fleet.bundle().authority)?;
    let port = fleet.broker(0).port();
    let files = "--ca ca.pem --certificate back.pem --key back.key";
    succeed(other, &format!("bridge create plant --url mqtts://localhost:{port} {files} --out #")).await?;

    // A message that circulated would pass again in every round.
    let mut here = local.subscribe("a").await?;
    let mut there = peer.endpoint.subscribe("a").await?;
    for (message, endpoint) in numbered("a", 0..20).iter().zip([&local, &peer.endpoint].into_iter().cycle()) {
        endpoint.publish(&[message]).await?;
        here.expect(&[message]).await?;
        there.expect(&[message]).await?;
    }
    let echoes = here.duplicates + there.duplicates;
    ensure!(echoes <= 20, "{echoes} echoes of 20 messages");
    Ok(())
}
