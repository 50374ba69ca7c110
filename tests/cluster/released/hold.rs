//! An upgrade can be rolled back until it is final.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::binary;
use revoq_tests::released::{FOURTH, UnpackedRelease};
use revoq_tests::{FleetConfig, LeafCertificate, MqttTestClient, ProcessFleet, packets, until};
use tokio::sync::watch;
use tokio::time::sleep;

use super::commands::words;
use super::{HOLD, TIMEOUT, current, start_released};
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, restore, single_replica_plan};
use crate::revoqctl::{fails, succeed};

const FINALIZE: &str = "cluster finalize-upgrade --yes";
const FEATURE: &str = "format-5";
/// Lets the leader try to enable the feature, which it does once a second.
const ENABLING_TIME: Duration = Duration::from_millis(2_500);
const SUBSCRIBERS: [(&str, &str); 2] = [("archive", "readings"), ("worker", "$share/workers/readings")];

async fn expect_postponed(fleet: &ProcessFleet, reason: &str) -> Result<()> {
    sleep(ENABLING_TIME).await;
    let status = until(reason, TIMEOUT, || async {
        Ok(Some(fleet.status(0).await?).filter(|status| status.warnings.concat().contains(reason)))
    })
    .await?;
    ensure!(status.features.iter().all(|name| name != FEATURE), "{status:?}");
    Ok(())
}

async fn expect_final(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_feature(FEATURE).await?;
    let warnings = fleet.status(0).await?.warnings;
    ensure!(!warnings.concat().contains("upgrade"), "{warnings:?}");
    Ok(())
}

/// Connects with a persistent session, as soon as the broker node accepts it.
async fn connect(fleet: &ProcessFleet, leaf: &LeafCertificate, id: &str) -> Result<MqttTestClient> {
    until(&format!("{id} connects"), TIMEOUT, || async {
        let connect = packets::persistent(id, 3_600)?;
        let attempt = MqttTestClient::connect_with(fleet.broker(0), fleet.tls(Some(leaf))?, connect).await;
        Ok(attempt.ok().and_then(Result::ok))
    })
    .await
}

/// Publishes consecutive numbers, each until it is acknowledged. Returns only on an error.
async fn publish(fleet: &ProcessFleet, leaf: &LeafCertificate, count: &watch::Sender<u64>) -> Result<()> {
    let mut client = connect(fleet, leaf, "publisher").await?;
    loop {
        let number = count.borrow().to_string();
        match client.publish_acknowledged("readings", &number).await {
            Ok(()) => count.send_modify(|count| *count += 1),
            Err(_) => client = connect(fleet, leaf, "publisher").await?,
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn expect_traffic(count: &watch::Sender<u64>) -> Result<()> {
    let wanted = *count.borrow() + 5;
    until("messages are acknowledged", TIMEOUT, || async { Ok((*count.borrow() >= wanted).then_some(())) })
        .await
}

/// Only the last replica has the hold, which must bind the others too.
async fn upgrade_with_hold(fleet: &ProcessFleet, count: &watch::Sender<u64>) -> Result<()> {
    for (n, variables) in [vec![], vec![], vec![HOLD]].iter().enumerate() {
        fleet.replica_process(n).terminate(TIMEOUT).await?;
        fleet.replica_process(n).replace_binary(binary("revoq-control")?).await;
        fleet.start_replica_with(n, variables).await?;
        fleet.wait_ready().await?;
        expect_traffic(count).await?;
    }
    fails(fleet, FINALIZE, "broker-1").await?;
    fleet.upgrade_broker(0).await?;
    expect_traffic(count).await?;
    expect_postponed(fleet, "on hold").await
}

async fn roll_back(
    fleet: &ProcessFleet,
    release: &UnpackedRelease,
    count: &watch::Sender<u64>,
) -> Result<()> {
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    fleet.broker_process(0).replace_binary(release.path("revoq-broker")).await;
    fleet.start_broker(0).await?;
    expect_traffic(count).await?;
    for n in 0..fleet.replicas() {
        // After a crash, the release also applies the entries that its successor had only logged.
        fleet.replica_process(n).kill().await?;
        fleet.replica_process(n).replace_binary(release.path("revoq-control")).await;
        fleet.start_replica_with(n, &[HOLD]).await?;
        fleet.wait_ready().await?;
        expect_traffic(count).await?;
    }
    release.revoqctl_ok(fleet, &["audit", "verify"]).await.map(drop)
}

/// Registers certificates by concurrent first uses, which are batched, and revokes the first of them.
async fn register_and_revoke(fleet: &ProcessFleet) -> Result<Vec<LeafCertificate>> {
    let authority = ExternalAuthority::root("maker")?;
    std::fs::write(fleet.directory().join("ca.pem"), authority.pem())?;
    fleet
        .revoqctl_ok(&words("authority trust maker --certificate ca.pem --registration on-first-use"))
        .await?;
    let leaves = (1..=20).map(|n| authority.leaf(&format!("pump-{n}"), n)).collect::<Result<Vec<_>>>()?;
    try_join_all(leaves.iter().map(|leaf| connect(fleet, leaf, "pump"))).await?;
    fleet.revoqctl_ok(&words("device revoke pump-1 --yes --wait")).await?;
    Ok(leaves)
}

async fn expect_registered(fleet: &ProcessFleet, leaves: &[LeafCertificate]) -> Result<()> {
    ensure!(connect(fleet, &leaves[1], "pump").await?.is_session_present(), "a session is lost");
    ensure!(fleet.connect_leaf(0, &leaves[0], "").await?.is_none(), "a revocation is lost");
    Ok(())
}

/// Runs `steps` while a client publishes. Afterwards, offline subscribers must receive every acknowledged message.
async fn under_traffic(
    fleet: &ProcessFleet,
    count: &watch::Sender<u64>,
    steps: impl Future<Output = Result<()>>,
) -> Result<()> {
    let leaf = &fleet.issue("meter").await?.leaf;
    for (id, filter) in SUBSCRIBERS {
        connect(fleet, leaf, id).await?.subscribe(filter).await?;
    }
    fleet.wait_feature("session-ordering").await?;
    tokio::select! {
        done = steps => done?,
        failed = publish(fleet, leaf, count) => failed?,
    }
    let acknowledged = *count.borrow();
    for (id, _) in SUBSCRIBERS {
        let (mut client, mut expected) = (connect(fleet, leaf, id).await?, 0);
        while expected < acknowledged {
            let number: u64 = std::str::from_utf8(&client.next_message().await?.payload)?.parse()?;
            ensure!(number <= expected, "{id} received message {number}, but not {expected}");
            expected = expected.max(number + 1);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_upgrade_is_rolled_back_repeated_and_finalized_under_traffic_without_loss() -> Result<()> {
    let release = UnpackedRelease::find(FOURTH)?;
    let fleet = &start_released(&release, current(3)).await?;
    let count = &watch::Sender::new(0);
    std::fs::write(fleet.directory().join("jwt.secret"), [b's'; 64])?;
    let trust = "jwt trust sso --issuer sso --audience mqtt --secret-file jwt.secret";
    let steps = async {
        upgrade_with_hold(fleet, count).await?;
        // The first use of an older feature does not prevent the rollback.
        succeed(fleet, trust).await?;
        let leaves = register_and_revoke(fleet).await?;
        roll_back(fleet, &release, count).await?;
        expect_registered(fleet, &leaves).await?;
        upgrade_with_hold(fleet, count).await?;
        fleet.revoqctl_ok(&words(FINALIZE)).await?;
        expect_final(fleet).await?;
        expect_registered(fleet, &leaves).await?;
        expect_traffic(count).await
    };
    under_traffic(fleet, count, Box::pin(steps)).await?;
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_hold_an_old_broker_can_return_after_a_shutdown_or_a_crash() -> Result<()> {
    let release = UnpackedRelease::find(FOURTH)?;
    let binaries = release.binaries(0..1, 1..2);
    let mut config = FleetConfig { replicas: 1, binaries, ..FleetConfig::default() };
    config.settings.push(("sessions", "replicated"));
    let fleet = &ProcessFleet::start(config).await?;
    // The upgraded replica has never seen this node.
    fleet.broker_process(1).terminate(TIMEOUT).await?;
    fleet.upgrade_replica(0).await?;
    expect_postponed(fleet, "broker-2 stopped recently").await?;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;

    fleet.broker_process(1).kill().await?;
    until("the node is fenced", TIMEOUT, || async {
        Ok(fleet.status(0).await?.nodes.iter().any(|node| node.status == "fenced").then_some(()))
    })
    .await?;
    expect_postponed(fleet, "broker-2 stopped recently").await?;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;
    fleet.upgrade_broker(1).await?;
    expect_final(fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_does_not_affect_a_new_cluster() -> Result<()> {
    let fleet = &ProcessFleet::start(FleetConfig { replica_environment: vec![HOLD], ..current(1) }).await?;
    expect_final(fleet).await?;
    fails(fleet, "cluster finalize-upgrade", "--yes").await?;
    fleet.revoqctl_ok(&words(FINALIZE)).await.map(drop)
}

/// Takes a backup during a hold, which every later start of the replica has too.
async fn back_up_on_hold(release: &UnpackedRelease) -> Result<ProcessFleet> {
    // The wait for unknown broker nodes after a restore must outlast the test.
    let mut config = FleetConfig { settings: vec![("stale_grace", "1h")], ..single_replica_plan() };
    config.replica_environment.push(HOLD);
    let fleet = start_released(release, config).await?;
    fleet.issue("meter").await?;
    fleet.upgrade_replica(0).await?;
    fleet.upgrade_broker(0).await?;
    expect_postponed(&fleet, "on hold").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    Ok(fleet)
}

/// Restores the backup and replays the audit log. Returns a certificate that is in neither.
async fn lose_certificate(fleet: &ProcessFleet) -> Result<LeafCertificate> {
    let log = succeed(fleet, "audit list --all --output json").await?.out;
    std::fs::write(fleet.directory().join("audit.json"), log)?;
    let lost = fleet.issue("meter").await?.leaf;
    destroy_all_replicas(fleet).await?;
    let context = restore(fleet, &fleet.directory().join("state.backup")).await?;
    succeed(fleet, &format!("{context} audit replay audit.json --finish")).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    connect(fleet, &lost, "meter").await?;
    Ok(lost)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_keeps_the_hold_and_denials_reach_lost_certificates() -> Result<()> {
    let release = UnpackedRelease::find(FOURTH)?;
    let fleet = &back_up_on_hold(&release).await?;
    succeed(fleet, FINALIZE).await?;
    let lost = lose_certificate(fleet).await?;
    succeed(fleet, "device revoke meter --yes --wait").await?;
    ensure!(fleet.connect_leaf(0, &lost, "").await?.is_none(), "the lost certificate is accepted");
    expect_postponed(fleet, "on hold").await
}
