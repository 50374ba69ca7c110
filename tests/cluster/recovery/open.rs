//! The rules that apply after an ordinary `cluster open`.

use rcgen::RevocationReason::KeyCompromise;
use rcgen::{CertificateParams, KeyPair};
use revoq_tests::hosts::proxies::reserve_port;

use super::*;
use crate::backup::epochs::{force_recovery, stop_survivor};
use crate::released::rolling::renew;

/// Devices with a lost renewal, each with the denial that must reject it.
const LOST_RENEWALS: [(&str, &str); 8] = [
    ("suspended", "device suspend suspended"),
    ("revoked", "device revoke revoked"),
    ("deleted", "device delete deleted"),
    ("labelled", "certificate revoke --label site=east"),
    ("dated", "certificate revoke --authority dated --issued-before now"),
    ("issuer", "authority revoke issuer --reason ca-compromise"),
    ("predecessor", "certificate revoke predecessor.pem"),
    ("key", "certificate revoke same-key.der --reason keyCompromise"),
];
/// The same for lost registrations, whose serial numbers count from 1.
const LOST_REGISTRATIONS: [(&str, &str); 4] = [
    ("serial", "certificate revoke --issuer plant.pem --serial 0x1 --yes"),
    ("listed", "crl import plant plant.crl"),
    ("derived", "certificate revoke --label unit=derived --yes"),
    ("early", "certificate revoke --authority plant --issued-before now --yes"),
];

async fn restore_and_open(fleet: &ProcessFleet) -> Result<()> {
    succeed(fleet, &(restore_from(fleet, "backups").await? + " --no-other-brokers")).await?;
    fleet.wait_ready().await?;
    // The fence shows that the broker node has reached the new epoch.
    fleet.set("anonymous", "refuse").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_succeed_and_a_rejected_replacement_has_a_remedy() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let plant = set_up_plant(fleet).await?;
    restore_and_open(fleet).await?;
    fails(fleet, "cluster open --yes --nothing-lost", "a recovery that has not ended").await?;
    let audit = stdout(fleet, "audit list --all --output json").await?;
    ensure!(audit.contains("accepted the loss") && !audit.contains(DECLARATION), "{audit}");

    for (device, leaf) in replace_devices(fleet, &plant).await?.stock {
        ensure!(!is_accepted(fleet, &leaf).await?, "{device} is accepted");
        write_leaf(fleet, "stock.pem", &leaf)?;
        let explanation = stdout(fleet, "certificate explain stock.pem").await?;
        ensure!(explanation.contains("predates a recovery"), "{explanation}");
        let remedy =
            explanation.split('`').find_map(|part| part.strip_prefix("revoqctl ")).context("no remedy")?;
        succeed(fleet, &remedy.replace('\'', "").replace("FILE", "stock.pem")).await?;
        session(fleet, &leaf).await.context(device)?;
    }

    write_leaf(fleet, "stock.pem", &plant.leaf("mixer", 3)?)?;
    for (change, cause) in [
        ("device create mixer", "label site=west"),
        ("device revoke mixer --yes", "revoked"),
        ("authority suspend plant --accept-unknown-issuers", "authority suspended"),
    ] {
        succeed(fleet, change).await?;
        let explanation = stdout(fleet, "certificate explain stock.pem").await?;
        ensure!(explanation.contains(cause), "{change}: {explanation}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_selector_rejects_an_offline_device_whose_certificate_has_no_record() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    succeed_all(fleet, &[SAVE, "renewal enable", "device create labelled --label site=east"]).await?;
    let plant = trust(fleet, "plant", "--label unit=${cn}").await?;
    write(fleet, "plant.crl", plant.crl(1, [(2, KeyCompromise)])?)?;
    let honest = fleet.issue("honest").await?;
    let mut lost = Vec::new();
    for (device, denial) in LOST_RENEWALS {
        fleet.create_authority(device).await?;
        let leaf = fleet.issue_by(device, device).await?.leaf;
        write_leaf(fleet, &format!("{device}.pem"), &leaf)?;
        lost.push((leaf, format!("{denial} --yes --wait")));
    }
    succeed(fleet, SAVE).await?;
    let honest = renew(fleet, &honest.leaf).await?;
    for (leaf, _) in &mut lost {
        *leaf = renew(fleet, leaf).await?;
    }
    let key = KeyPair::try_from(lost.last().context("no renewal")?.0.key.secret_der())?;
    write(fleet, "same-key.der", CertificateParams::default().self_signed(&key)?.der())?;
    for (serial, (device, denial)) in (1..).zip(LOST_REGISTRATIONS) {
        let leaf = plant.leaf(device, serial)?;
        session(fleet, &leaf).await?;
        lost.push((leaf, format!("{denial} --wait")));
    }
    restore_and_open(fleet).await?;

    succeed(fleet, "certificate register other same-key.der").await?;
    for (serial, (leaf, denial)) in (100..).zip(&lost) {
        let unrelated = plant.leaf(&format!("unrelated-{serial}"), serial)?;
        ensure!(is_accepted(fleet, &unrelated).await?, "first use fails before {denial}");
        succeed(fleet, denial).await?;
        ensure!(!is_accepted(fleet, leaf).await?, "accepted after {denial}");
    }
    succeed(fleet, "tenant suspend default --wait").await?;
    ensure!(!is_accepted(fleet, &honest).await?, "accepted in a suspended tenant");
    succeed(fleet, "tenant reactivate default --wait").await?;
    session(fleet, &renew(fleet, &honest).await?).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_forced_recovery_only_first_use_waits() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(FleetConfig::default())).await?;
    let plant = trust(fleet, "plant", "").await?;
    let known = plant.leaf("pump", 1)?;
    let new = plant.leaf("valve", 2)?;
    session(fleet, &known).await?;
    stop_survivor(fleet).await?;
    force_recovery(fleet).await?;
    // The broker node can find this record only in the recovered cluster.
    let manual = plant.leaf("meter", 3)?;
    fleet.register("meter", &manual.chain[0]).await?;
    session(fleet, &manual).await?;
    session(fleet, &known).await?;
    assert_eq!(verdict(fleet, &new).await?, None);

    let opened = succeed(fleet, "cluster open --yes --no-other-brokers").await?;
    ensure!(opened.err.contains("first-use rule of authority default/plant"), "{opened:?}");
    ensure!(is_accepted(fleet, &new).await?, "first use has not resumed");
    succeed(fleet, "device revoke valve --yes --wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_creates_its_first_bridge_while_a_replica_is_down() -> Result<()> {
    let settings = vec![("sessions", "replicated"), ("message_access", "allow")];
    let config =
        FleetConfig { settings, is_on_loopback: true, has_static_peers: true, ..FleetConfig::sized(3, 1) };
    let fleet = &ProcessFleet::start(config).await?;
    fleet.wait_message_log().await?;
    fleet.replica_process(2).terminate(TIMEOUT).await?;
    fleet.leader().await?;
    fleet.wait_messages_leader(TIMEOUT).await?;
    let (address, _reservation) = reserve_port().await?;
    succeed(fleet, "setting set outbound_allow 127.0.0.1").await?;
    succeed(fleet, &format!("bridge create plant --url mqtt://{address} --out up/#")).await.map(drop)
}
