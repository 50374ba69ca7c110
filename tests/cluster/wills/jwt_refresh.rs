//! Clients that replace their JWT with AUTH.

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use revoq_mqtt::{Authentication, Connect, Packet, ReasonCode};
use revoq_tests::scram::auth;
use revoq_tests::wait::now_ms;
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, until};

use super::jwts::{SECRET, jwt, start_with_issuer};
use super::{NEVER, TIMEOUT, expect, wait_connected, wait_dropped, with_timers, with_will, without_will};
use crate::lifecycle::crls::restore::lose_and_restore;
use crate::publishers::properties;
use crate::revoqctl::{json, run, stdout as revoqctl};

const TRUST: &str = "jwt trust idp --issuer idp --audience mqtt --secret-file hmac --create-devices --wait";

fn token(id: &str) -> Result<String> {
    jwt("idp", "pump", id, NEVER)
}

fn persistent(client_id: &str) -> Result<Connect> {
    Ok(Connect { clean_start: false, ..without_will(client_id, NEVER)? })
}

async fn connect(fleet: &ProcessFleet, jwt: String, mut connect: Connect) -> Result<MqttTestClient> {
    connect.properties.authentication =
        Some(Authentication { method: "JWT".parse()?, data: Some(jwt.into()) });
    let client = MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?;
    client.map_err(|rejection| anyhow!("{rejection:?}"))
}

async fn connect_eventually(fleet: &ProcessFleet, jwt: &str, packet: Connect) -> Result<MqttTestClient> {
    until("the JWT is accepted", TIMEOUT, async || {
        Ok(connect(fleet, jwt.to_owned(), packet.clone()).await.ok())
    })
    .await
}

async fn present(client: &mut MqttTestClient, jwt: String) -> Result<()> {
    Ok(client.send(&auth(ReasonCode::ReAuthenticate, "JWT", Bytes::from(jwt))).await?)
}

async fn refresh(client: &mut MqttTestClient, jwt: String) -> Result<()> {
    present(client, jwt).await?;
    let response = client.receive().await?;
    ensure!(matches!(&response, Packet::Auth(auth) if auth.reason == ReasonCode::Success), "{response:?}");
    Ok(())
}

/// Waits until the message log has enabled the rule that a replacement needs.
async fn wait_refreshable(fleet: &ProcessFleet) -> Result<()> {
    let probe = async || {
        refresh(&mut connect(fleet, token("probe")?, without_will("probe", 0)?).await?, token("next")?).await
    };
    until("a JWT can be replaced", TIMEOUT, async || Ok(probe().await.ok())).await
}

async fn revoke(fleet: &ProcessFleet, id: &str) -> Result<()> {
    revoqctl(fleet, &format!("jwt revoke idp --jti {id} --wait")).await.map(drop)
}

/// Waits until the device has no session, online or offline.
async fn wait_purged(fleet: &ProcessFleet) -> Result<()> {
    wait_connected(fleet, 0).await?;
    until("the session is purged", TIMEOUT, async || {
        Ok((!revoqctl(fleet, "device revoke pump --dry-run").await?.contains("offline")).then_some(()))
    })
    .await
}

async fn check_revocations(fleet: &ProcessFleet) -> Result<()> {
    let mut client = connect(fleet, token("1")?, persistent("pump")?).await?;
    client.subscribe("wills/#").await?;
    refresh(&mut client, token("2")?).await?;
    revoke(fleet, "1").await?;
    expect(&mut client, &[]).await?;
    ensure!(fleet.sessions().await?.sessions.iter().any(|session| session.jwt_id == "2"));

    let resume = Connect { clean_start: false, ..with_will("wills/pump", NEVER, NEVER)? };
    let mut offline = connect(fleet, token("3")?, resume).await?;
    refresh(&mut offline, token("2")?).await?;
    drop(offline);
    wait_connected(fleet, 1).await?;
    revoke(fleet, "2").await?;
    ensure!(client.ping().await.is_err(), "the new JWT outlived its fence");
    wait_dropped(fleet, "credential", 1).await?;
    wait_purged(fleet).await
}

async fn check_rejections(fleet: &ProcessFleet) -> Result<()> {
    for (index, (offered, cause)) in [
        (jwt("idp", "valve", "4", NEVER)?, "another device"),
        (token("1")?, "revoked"),
        (token("4")? + "A", "signature"),
        (jwt("elsewhere", "pump", "4", NEVER)?, "no JWT issuer"),
        (String::new(), "not a signed JWT"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut client = connect(fleet, token("3")?, persistent("pump")?).await?;
        ensure!(client.is_session_present() == (index > 0), "a rejection keeps the session");
        present(&mut client, offered.clone()).await?;
        client.disconnected(ReasonCode::NotAuthorized).await?;
        let refused = json(fleet, "session refused").await?.to_string();
        ensure!(refused.contains(cause), "{cause}: {refused}");
        ensure!(connect(fleet, offered, without_will("new", 0)?).await.is_ok() == (index == 0), "{cause}");
    }
    Ok(())
}

/// Two clients swap a short-lived and a long-lived JWT.
async fn check_expiry(fleet: &ProcessFleet) -> Result<()> {
    let mut subscriber = connect(fleet, token("reader")?, without_will("reader", 0)?).await?;
    with_timers(async |seconds| {
        let end = now_ms()? + u64::from(seconds - 1) * 1_000;
        let short = jwt("idp", "pump", "short", seconds)?;
        let swap = async {
            let mut shortened = connect(fleet, token("long")?, without_will("shortened", 0)?).await?;
            refresh(&mut shortened, short.clone()).await?;
            let mut extended = connect(fleet, short, with_will("wills/extended", 1, NEVER)?).await?;
            refresh(&mut extended, token("long")?).await.map(|()| (shortened, extended))
        };
        let (shortened, mut extended) = match swap.await {
            Err(_) if now_ms()? >= end => return Ok(false),
            clients => clients?,
        };
        shortened.disconnected(ReasonCode::NotAuthorized).await?;
        extended.ping().await.map(|()| true)
    })
    .await?;
    subscriber.subscribe("wills/#").await?;
    ensure!(subscriber.next_message().await?.topic.as_str() == "wills/extended");
    Ok(())
}

async fn check_publisher(fleet: &ProcessFleet) -> Result<()> {
    fleet.set("publisher_identity", "on").await?;
    let mut reader = connect(fleet, token("reader")?, without_will("reader", 0)?).await?;
    reader.subscribe("named").await?;
    let mut client = connect(fleet, token("before")?, with_will("named", 0, 0)?).await?;
    client.publish_acknowledged("named", "before").await?;
    refresh(&mut client, token("after")?).await?;
    client.publish_acknowledged("named", "after").await?;
    drop(client);
    let mut publisher = async || properties(&reader.next_message().await?);
    let before = publisher().await?;
    let after = publisher().await?;
    let will = publisher().await?;
    ensure!(before != after && after == will, "{before}; {after}; {will}");
    Ok(())
}

/// Each client keeps swapping to the JWT that is being revoked. None may hold it after the fence.
async fn check_race(fleet: &ProcessFleet) -> Result<()> {
    let valid = token("valid")?;
    let doomed = token("doomed")?;
    let mut clients = Vec::new();
    for number in 0..4 {
        clients.push(connect(fleet, valid.clone(), without_will(&format!("racer-{number}"), 0)?).await?);
    }
    let is_fenced = std::cell::Cell::new(false);
    let race = async |mut client: MqttTestClient| loop {
        let is_served = refresh(&mut client, doomed.clone()).await.is_ok();
        let was_fenced = is_fenced.get();
        if !is_served || refresh(&mut client, valid.clone()).await.is_err() {
            return Ok(());
        }
        ensure!(!was_fenced, "a revoked JWT outlived its fence");
    };
    let fence = async { revoke(fleet, "doomed").await.map(|()| is_fenced.set(true)) };
    tokio::try_join!(fence, futures_util::future::try_join_all(clients.into_iter().map(race))).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cuts_expiry_wills_and_sessions_follow_the_new_jwt() -> Result<()> {
    for sessions in ["replicated", "node"] {
        let fleet = start_with_issuer(sessions).await?;
        wait_refreshable(&fleet).await?;
        check_revocations(&fleet).await?;
        check_rejections(&fleet).await?;
        check_expiry(&fleet).await?;
        check_race(&fleet).await?;
        check_publisher(&fleet).await?;
    }
    Ok(())
}

async fn start_replicated(replicas: usize) -> Result<ProcessFleet> {
    let settings = vec![("sessions", "replicated"), ("client_certificate", "optional")];
    let config = FleetConfig { settings, has_static_peers: true, ..FleetConfig::sized(replicas, 1) };
    let fleet = ProcessFleet::start(config).await?;
    std::fs::write(fleet.directory().join("hmac"), SECRET)?;
    revoqctl(&fleet, TRUST).await?;
    wait_refreshable(&fleet).await.map(|()| fleet)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jwt_is_replaced_after_a_leader_change_and_ends_with_its_tenant() -> Result<()> {
    let fleet = start_replicated(3).await?;
    fleet.create_open_tenant("acme").await?;
    revoqctl(&fleet, &format!("--tenant acme {TRUST} --audience-claim /aud")).await?;
    let in_acme = |id| anyhow::Ok(Connect { username: Some("acme/jwt".parse()?), ..persistent(id)? });
    let mut client = connect_eventually(&fleet, &token("1")?, in_acme("pump")?).await?;

    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    let fresh = token("2")?;
    connect_eventually(&fleet, &fresh, in_acme("probe")?).await?;
    fleet.start_replica(leader).await?;
    fleet.wait_ready().await?;
    refresh(&mut client, fresh).await?;
    revoqctl(&fleet, "--tenant acme jwt revoke idp --jti 1 --wait").await?;
    revoke(&fleet, "2").await?;
    client.subscribe("commands").await?;

    revoqctl(&fleet, "tenant suspend acme --wait").await?;
    ensure!(refresh(&mut client, token("3")?).await.is_err(), "a new JWT outlived the tenant's fence");
    for line in ["--tenant acme device delete pump --yes", "tenant delete acme --yes --wait"] {
        revoqctl(&fleet, line).await?;
    }
    ensure!(connect(&fleet, token("3")?, in_acme("pump")?).await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_session_belongs_to_the_new_jwt() -> Result<()> {
    let fleet = start_replicated(1).await?;
    for (device, old, new) in [("pump", "1", "2"), ("valve", "2", "3")] {
        let mut client = connect(&fleet, jwt("idp", device, old, NEVER)?, persistent(device)?).await?;
        refresh(&mut client, jwt("idp", device, new, NEVER)?).await?;
    }
    wait_connected(&fleet, 0).await?;
    revoqctl(&fleet, "cluster backup old.backup --messages").await?;
    revoke(&fleet, "2").await?;
    lose_and_restore(&fleet).await?;
    wait_refreshable(&fleet).await?;
    until("only the session of the revoked JWT is purged", TIMEOUT, async || {
        let stored = async |id| run(&fleet, &format!("session show {id}")).await.map(|done| done.code == 0);
        Ok((!stored("pump").await? && stored("valve").await?).then_some(()))
    })
    .await?;
    let mut client = connect(&fleet, jwt("idp", "valve", "3", NEVER)?, persistent("valve")?).await?;
    ensure!(client.is_session_present());
    present(&mut client, jwt("idp", "valve", "2", NEVER)?).await?;
    client.disconnected(ReasonCode::NotAuthorized).await
}

async fn own_publisher(client: &mut MqttTestClient) -> Result<String> {
    client.send(&revoq_tests::mqtt::message("named", "", None)?).await?;
    properties(&client.next_message().await?)
}

/// The broker node has cached the JWT, and accepts clean sessions before the log has granted their claims.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_connected_during_an_outage_replaces_its_jwt_afterwards() -> Result<()> {
    let fleet = start_replicated(1).await?;
    let cached = token("1")?;
    fleet.set("stale_grace", "1h").await?;
    fleet.set("stale_new", "serve").await?;
    fleet.set("publisher_identity", "on").await?;
    let other = token("other")?;
    let mut first = connect(&fleet, cached.clone(), without_will("first", 0)?).await?;
    first.subscribe("named").await?;
    refresh(&mut first, other.clone()).await?;
    let recorded = own_publisher(&mut first).await?;
    fleet.replica_process(0).kill().await?;
    present(&mut first, cached.clone()).await?;
    first.ping().await?;
    ensure!(own_publisher(&mut first).await? == recorded, "the client acts under a JWT that the log lacks");
    let mut early = connect(&fleet, cached.clone(), without_will("early", 0)?).await?;
    let mut late = connect(&fleet, cached.clone(), without_will("late", 0)?).await?;
    // The same JWT needs no commit.
    refresh(&mut early, cached).await?;
    present(&mut early, other).await?;
    early.disconnected(ReasonCode::ServerBusy).await?;
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    wait_refreshable(&fleet).await?;
    refresh(&mut late, token("2")?).await
}
