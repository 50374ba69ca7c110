//! An imported `connection` block forwards what mosquitto forwarded with it.

use anyhow::{Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::{ProcessFleet, mqtt};
use serde_json::Value;

use super::clients::{Endpoint, Subscriber, numbered};
use super::mosquitto::{Mosquitto, PASSWORD};
use super::peer::{Login, Peer, PeerKind, Server};
use super::{fleet_config, permit_bridges, succeed, wait_for_error, wait_for_status, wait_until_drained};

const BRIDGE: &str = "mosquitto-head_office";
/// It gives the bridge no rights.
const ACL: &str = "user tester\ntopic #\n";
const TOPICS: &str = "topic down/# in 1   # orders\ntopic \"\" IN 2 down/renamed down/special\n\
                      topic # out 1 sensors/ up/north/\ntopic $SYS/broker/uptime";

fn block(peer: &Peer) -> String {
    let port = peer.port;
    let files = peer.directory().display();
    let login = match peer.login {
        Login::Certificate => {
            format!("bridge_certfile {files}/bridge.pem\nbridge_keyfile {files}/bridge.key")
        }
        Login::Password => format!("remote_username bridge\nremote_password {PASSWORD}"),
    };
    let protocol = if peer.version.is_v5() { "bridge_protocol_version mqttv50" } else { "" };
    format!(
        "connection Head_Office\naddress localhost:{port}\nbridge_cafile {files}/ca.pem\n{login}\n{protocol}\n\
         remote_clientid north\nrestart_timeout 1\n{TOPICS}"
    )
}

/// Runs the import, which must print no secret, and returns its warnings.
async fn import(fleet: &ProcessFleet, options: &str) -> Result<String> {
    let done =
        succeed(fleet, &format!("import mosquitto site/mosquitto.conf --output json{options}")).await?;
    let printed = format!("{done:?}");
    ensure!(!printed.contains(PASSWORD) && !printed.contains("PRIVATE KEY"), "{printed}");
    Ok(serde_json::from_str::<Value>(&done.out)?["bridge_warnings"].to_string())
}

async fn expect_forwarding(
    local: &Endpoint,
    here: &mut Subscriber,
    remote: &Endpoint,
    there: &mut Subscriber,
    payload: &str,
) -> Result<()> {
    let on = |topic: &str| format!("{topic} {payload}");
    remote.publish(&["down/special", "down/a"].map(on)).await?;
    here.expect(&["down/renamed", "down/a"].map(on)).await?;
    local.publish(&["up/private", "sensors/a"].map(on)).await?;
    there.expect(&[on("up/north/a")]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_with_a_password_is_carried_over() -> Result<()> {
    Box::pin(carry_over(&Peer::start(PeerKind::Mosquitto, Version::V311, Login::Password).await?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_with_a_certificate_is_carried_over() -> Result<()> {
    Box::pin(carry_over(&Peer::start(PeerKind::Mosquitto, Version::V5, Login::Certificate).await?)).await
}

async fn carry_over(peer: &Peer) -> Result<()> {
    let fleet = ProcessFleet::start(fleet_config(1, 1)).await?;
    let remote = &peer.endpoint;
    let directory = fleet.directory().join("site");
    std::fs::create_dir(&directory)?;
    let mut site = Mosquitto::install(&directory, &["tester"], ACL).await?;
    let mutual = "cafile ca.pem\nrequire_certificate true\nuse_identity_as_username true";
    let address = site.add_tls_listener(mutual).await?;
    let tester = site.root.leaf("tester", 1)?;
    let old = Endpoint { address, tls: mqtt::tls(&site.root.chain[0], Some(&tester), rustls::ALL_VERSIONS)? };
    site.configure(&block(peer))?;
    remote.retain(&["down/ready yes"]).await?;
    site.start().await?;
    old.expect_retained("down/#", &["down/ready yes"]).await?;
    remote.retain(&["down/ready "]).await?;
    old.expect_retained("down/#", &[]).await?;
    let mut before = old.subscribe("down/#").await?;
    let mut there = remote.subscribe("up/#").await?;
    expect_forwarding(&old, &mut before, remote, &mut there, "mosquitto").await?;

    expect_left_out(&fleet).await?;
    let new = Endpoint { address: fleet.broker(0), tls: fleet.tls(Some(&tester))? };
    let mut here = new.subscribe("down/#").await?;
    site.stop().await?;
    remote.publish(&["down/a queued"]).await?;
    ensure!(import(&fleet, "").await?.contains("topic: it is not forwarded"), "$SYS is left out");
    wait_until_drained(&fleet, BRIDGE).await?;
    if peer.version.is_v5() {
        // mosquitto 2.0.11 sends no session expiry interval, so its session has ended with its connection.
        remote.publish(&["down/a queued"]).await?;
    }
    // The peer repeats the messages that mosquitto had not acknowledged.
    while here.receive().await? != "down/a queued" {}
    expect_forwarding(&new, &mut here, remote, &mut there, "revoq").await?;

    site.configure(&format!("{}\ntopic # in 1 down/added/ more/", block(peer)))?;
    import(&fleet, "").await?;
    remote.retain(&["more/a 1"]).await?;
    here.expect(&["down/added/a 1"]).await?;
    succeed(&fleet, &format!("device delete bridge-{BRIDGE} --yes --wait")).await?;
    import(&fleet, "").await?;
    wait_for_status(&fleet, BRIDGE, |now| now["state"] == "paused").await?;
    site.configure("")?;
    ensure!(import(&fleet, "").await?.contains(&format!("bridge delete {BRIDGE}")));
    Ok(())
}

/// Imports everything but the bridge, and permits bridges one setting at a time.
async fn expect_left_out(fleet: &ProcessFleet) -> Result<()> {
    for (cause, setting) in [
        ("set message_access", "message_access allow"),
        ("add outbound_allow", "outbound_allow 127.0.0.2"),
        ("the bridge is not imported", "outbound_allow 127.0.0.1"),
    ] {
        let warnings = import(fleet, "").await?;
        ensure!(warnings.contains(cause), "{cause}: {warnings}");
        succeed(fleet, &format!("setting set {setting}")).await?;
    }
    import(fleet, " --dry-run").await?;
    ensure!(import(fleet, " --no-bridges").await? == "[]");
    ensure!(!succeed(fleet, "bridge list").await?.out.contains(BRIDGE));
    Ok(())
}

/// Imports a block with these lines, and waits until its bridge is active.
async fn import_block(fleet: &ProcessFleet, peer: &Peer, lines: &str) -> Result<()> {
    let directory = fleet.directory().join("site");
    std::fs::create_dir(&directory)?;
    let mut site = Mosquitto::install(&directory, &["tester"], ACL).await?;
    site.add_tls_listener("").await?;
    site.configure(&block(peer).replace(TOPICS, lines))?;
    ensure!(!import(fleet, " --allow-wider-access").await?.contains("not imported"));
    wait_until_drained(fleet, BRIDGE).await.map(drop)
}

/// Starts a cluster that permits bridges, and has no device yet.
async fn start_empty() -> Result<ProcessFleet> {
    let fleet = ProcessFleet::start(fleet_config(1, 1)).await?;
    permit_bridges(&fleet).await?;
    Ok(fleet)
}

async fn publish(fleet: &ProcessFleet, messages: &[String], options: &str) -> Result<()> {
    for message in messages {
        succeed(fleet, &format!("message publish {message} --qos 1{options}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_rule_with_qos_0_replays_nothing_but_the_retained_value() -> Result<()> {
    let fleet = start_empty().await?;
    let mut peer = Peer::start(PeerKind::Mosquitto, Version::V311, Login::Password).await?;
    import_block(&fleet, &peer, "topic W/# out 0\ntopic W1/# out 1").await?;
    peer.stop().await?;
    wait_for_error(&fleet, BRIDGE, "").await?;
    publish(&fleet, &numbered("W/setpoint", 0..40), "").await?;
    publish(&fleet, &numbered("W/mode", 0..2), " --retain").await?;
    publish(&fleet, &numbered("W1/order", 0..1), "").await?;
    peer.restart().await?;
    let status = wait_until_drained(&fleet, BRIDGE).await?;
    ensure!(status["dropped"] == 41 && status["delivered"] == 2, "{status}");
    peer.endpoint.expect_retained("W/#", &["W/mode 1"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_session_no_retain_flag_and_a_state_topic_are_imported() -> Result<()> {
    for version in [Version::V311, Version::V5] {
        let fleet = start_empty().await?;
        let mut peer = Peer::start(PeerKind::Mosquitto, version, Login::Password).await?;
        peer.stop().await?;
        peer.restart_with("retain_available false", &[]).await?;
        let mut there = peer.endpoint.subscribe("up/#").await?;
        let lines =
            "topic up/# out 1\ncleansession true\nbridge_outgoing_retain false\nnotification_topic up/state";
        import_block(&fleet, &peer, lines).await?;
        publish(&fleet, &numbered("up/a", 0..1), " --retain").await?;
        there.expect(&["up/state 1", "up/a 0"]).await?;
        let Server::Mosquitto(mosquitto) = &peer.server else { unreachable!() };
        ensure!(mosquitto.log().lines().any(|line| line.contains(" as north ") && line.contains(", c1,")));
        succeed(&fleet, &format!("bridge delete {BRIDGE} --force")).await?;
        there.expect(&["up/state 0"]).await?;
    }
    Ok(())
}
