//! A bad address, certificate, password or mapping gives an error that names the cause, and loses nothing.

use anyhow::{Context, Result, ensure};
use revoq_tests::ProcessFleet;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::hosts::proxies::reserve_port;

use super::clients::numbered;
use super::mosquitto::write_leaf;
use super::peer::{Login, POLICY, Peer, Server};
use super::{BOTH_WAYS, create, run, start, succeed, wait_for_error, wait_for_status, wait_until_drained};

with_every_peer!(a_mistake_is_named_and_loses_nothing);
async fn a_mistake_is_named_and_loses_nothing(peer: Peer) -> Result<()> {
    let ((fleet, local), (closed, _reservation)) = (start(1, 1).await?, reserve_port().await?);
    let (mut here, mut there) = (local.subscribe("down/#").await?, peer.endpoint.subscribe("up/#").await?);
    let stranger = ExternalAuthority::root("stranger")?;
    write_leaf(peer.directory(), "wrong", &stranger.leaf("bridge", 1)?)?;
    std::fs::write(peer.directory().join("wrong.password"), "wrong")?;
    std::fs::write(peer.directory().join("stranger.pem"), stranger.pem())?;
    std::fs::write(fleet.directory().join("policy"), POLICY)?;
    succeed(&fleet, "policy apply local policy --all --wait").await?;
    create(&fleet, "plant", &peer, BOTH_WAYS).await?;
    let correct = format!("bridge update plant {} {BOTH_WAYS}", peer.options());
    expect_refusals(&fleet, &peer, &correct).await?;

    let (port, closed) = (format!(":{}", peer.port), format!(":{}", closed.port()));
    let mistakes = [
        (port.as_str(), closed.as_str(), "refused"),
        ("localhost", "127.0.0.1", "name"),
        ("/ca.pem", "/stranger.pem", "--ca"),
        ("/bridge.", "/wrong.", if peer.login == Login::Password { "password" } else { "certificate" }),
    ];
    for (n, (right, wrong, cause)) in mistakes.into_iter().enumerate() {
        succeed(&fleet, &correct.replace(right, wrong)).await?;
        wait_for_error(&fleet, "plant", cause).await.with_context(|| wrong.to_owned())?;
        let (up, down) = (numbered(&format!("up/{n}"), 0..3), numbered(&format!("down/{n}"), 0..3));
        tokio::try_join!(local.publish(&up), peer.endpoint.publish(&down))?;
        succeed(&fleet, &correct).await?;
        tokio::try_join!(there.expect(&up), here.expect(&down))?;
        wait_until_drained(&fleet, "plant").await?;
    }

    // The bridge is paused meanwhile, so that the messages meet the new mapping.
    let mut mappings = vec![(["up/# out 1", "down/# in 1 denied/"], "denied/down")];
    if peer.version.is_v5() {
        mappings.push((["up/# out 1 \"\" denied/", "down/# in 1"], "authorized"));
    }
    if matches!(peer.server, Server::Revoq(_)) {
        mappings.push((["up/# out 1", "down/# in 1 \"\" denied/"], "denied/down/#"));
    }
    for (n, ([outbound, inbound], cause)) in mappings.into_iter().enumerate() {
        succeed(&fleet, "device suspend bridge-plant --wait").await?;
        wait_for_status(&fleet, "plant", |now| now["state"] == "paused").await?;
        fleet.revoqctl_ok(&["bridge", "update", "plant", "--topic", outbound, "--topic", inbound]).await?;
        let (up, down) = (numbered(&format!("up/m{n}"), 0..30), numbered(&format!("down/m{n}"), 0..30));
        tokio::try_join!(local.publish(&up), peer.endpoint.publish(&down))?;
        succeed(&fleet, "device reactivate bridge-plant").await?;
        wait_for_error(&fleet, "plant", cause).await?;
        succeed(&fleet, &correct).await?;
        tokio::try_join!(there.expect(&up), here.expect(&down))?;
        let status = wait_until_drained(&fleet, "plant").await?;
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
