//! A bad address, certificate, password or mapping gives an error that names the cause, and loses nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::{ProcessFleet, until};
use tokio::time::sleep;

use super::clients::{Endpoint, Subscriber, numbered};
use super::mosquitto::write_leaf;
use super::peer::{Login, POLICY, Peer, Server};
use super::{
    BOTH_WAYS, TIMEOUT, create, run, start, succeed, wait_for_error, wait_for_status, wait_until_drained,
};

/// Lets the bridge's timer for ending the subscription of a removed rule expire.
const UNSUBSCRIBE_DELAY: Duration = Duration::from_millis(600);

with_every_peer!(a_mistake_is_named_and_loses_nothing);
async fn a_mistake_is_named_and_loses_nothing(peer: Peer) -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let (closed, _reservation) = reserve_port().await?;
    let mut here = local.subscribe("down/#").await?;
    let mut there = peer.endpoint.subscribe("up/#").await?;
    let stranger = ExternalAuthority::root("stranger")?;
    write_leaf(peer.directory(), "wrong", &stranger.leaf("bridge", 1)?)?;
    std::fs::write(peer.directory().join("wrong.password"), "wrong")?;
    std::fs::write(peer.directory().join("stranger.pem"), stranger.pem())?;
    std::fs::write(fleet.directory().join("policy"), POLICY)?;
    succeed(&fleet, "policy apply local policy --all --wait").await?;
    create(&fleet, "plant", &peer, BOTH_WAYS).await?;
    let correct = format!("bridge update plant {} {BOTH_WAYS}", peer.options());
    expect_refusals(&fleet, &peer, &correct).await?;

    let port = format!(":{}", peer.port);
    let closed = format!(":{}", closed.port());
    let mistakes = [
        (port.as_str(), closed.as_str(), "refused"),
        ("localhost", "127.0.0.1", "not valid for name"),
        ("/ca.pem", "/stranger.pem", "unknownissuer"),
        ("/bridge.", "/wrong.", if peer.login == Login::Password { "password" } else { "certificate" }),
    ];
    for (n, (right, wrong, cause)) in mistakes.into_iter().enumerate() {
        succeed(&fleet, &correct.replace(right, wrong)).await?;
        wait_for_error(&fleet, "plant", cause).await.with_context(|| wrong.to_owned())?;
        if wrong == closed {
            expect_pointer_to_the_bridge(&fleet).await?;
        }
        let up = numbered(&format!("up/{n}"), 0..3);
        let down = numbered(&format!("down/{n}"), 0..3);
        tokio::try_join!(local.publish(&up), peer.endpoint.publish(&down))?;
        succeed(&fleet, &correct).await?;
        tokio::try_join!(there.expect(&up), here.expect(&down))?;
        wait_until_drained(&fleet, "plant").await?;
    }
    expect_mapping_errors(&fleet, &local, &peer, &mut here, &mut there).await
}

/// The connection of the bridge's device ends shortly after that to the peer.
async fn expect_pointer_to_the_bridge(fleet: &ProcessFleet) -> Result<()> {
    until("the diagnosis of the device points to its bridge", TIMEOUT, async || {
        let diagnosis = succeed(fleet, "device diagnose bridge-plant --output json").await?.out;
        Ok(diagnosis.contains("`revoqctl bridge show plant ").then_some(()))
    })
    .await
}

/// Maps topics to a prefix that the destination or the source denies.
async fn expect_mapping_errors(
    fleet: &ProcessFleet,
    local: &Endpoint,
    peer: &Peer,
    here: &mut Subscriber,
    there: &mut Subscriber,
) -> Result<()> {
    let map = async |outbound: &str, inbound: &str| {
        let rules = ["--topic", outbound, "--topic", inbound, "--topic", "other in 1"];
        fleet.revoqctl_ok(&[&["bridge", "update", "plant"], &rules[..]].concat()).await
    };
    let outbound = "up/# out 1";
    let inbound = "down/# in 1";
    map(outbound, inbound).await?;
    wait_until_drained(fleet, "plant").await?;
    let mut mistakes = vec![(outbound, "down/# in 1 denied/", "denied/down")];
    // MQTT 3.1.1 cannot report a denied PUBLISH, and mosquitto denies no SUBSCRIBE.
    if peer.version.is_v5() {
        mistakes.push((r#"up/# out 1 "" denied/"#, inbound, "denied/up"));
    }
    if matches!(peer.server, Server::Revoq(_)) {
        mistakes.push((outbound, r#"down/# in 1 "" denied/"#, "denied/down/#"));
    }
    for (n, (wrong_outbound, wrong_inbound, cause)) in mistakes.into_iter().enumerate() {
        let up = numbered(&format!("up/m{n}"), 0..30);
        let down = numbered(&format!("down/m{n}"), 0..30);
        // The bridge is paused meanwhile, so that the messages meet the new mapping.
        succeed(fleet, "device suspend bridge-plant --wait").await?;
        wait_for_status(fleet, "plant", |now| now["state"] == "paused").await?;
        map(wrong_outbound, wrong_inbound).await?;
        tokio::try_join!(local.publish(&up), peer.endpoint.publish(&down[..20]))?;
        peer.endpoint.publish(&["other accepted"]).await?;
        succeed(fleet, "device reactivate bridge-plant").await?;
        wait_for_error(fleet, "plant", cause).await?;
        sleep(UNSUBSCRIBE_DELAY).await;
        peer.endpoint.publish(&down[20..]).await?;
        map(outbound, inbound).await?;
        tokio::try_join!(there.expect(&up), here.expect(&down)).context(cause)?;
        let status = wait_until_drained(fleet, "plant").await?;
        ensure!(status["dropped"] == 0 && status["skipped"] == 0, "{status}");
    }
    Ok(())
}

/// Checks the mistakes that can be found without a connection.
async fn expect_refusals(fleet: &ProcessFleet, peer: &Peer, correct: &str) -> Result<()> {
    let mut mistakes = vec![
        ("mqtts:", "https:", "mqtts"),
        ("/ca.pem", "/wrong.password", "certificate"),
        ("up/#", "up/#/a", "wildcard"),
        ("up/#", "up/# --remote-prefix +/", "wildcard"),
        ("down/#", "$revoq/events/#", "reserved"),
    ];
    mistakes.extend((peer.login == Login::Certificate).then_some(("/bridge.key", "/wrong.key", "key")));
    for (right, wrong, cause) in mistakes {
        let done = run(fleet, &correct.replace(right, wrong)).await?;
        ensure!(done.code != 0 && done.err.to_lowercase().contains(cause), "{wrong}: {done:?}");
    }
    Ok(())
}
