//! A rolling upgrade from the previous release, in which replicas of both releases write the same rows, and the
//! migration of older data. Both keep every denial.

use anyhow::{Context, Result, ensure};
use rcgen::RevocationReason::{CertificateHold, KeyCompromise};
use rcgen::{CertificateParams, KeyPair};
use revoq_credentials::{Feature, Fingerprint, pem};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::released::{PREVIOUS, THIRD, UnpackedRelease};
use revoq_tests::{LeafCertificate, MqttTestClient, ProcessFleet, until};
use rustls::pki_types::PrivatePkcs8KeyDer;

use super::{TIMEOUT, current, start_released};
use crate::revoqctl::stdout as run;

/// In a tenant with a JWT issuer, denying a device writes further rows.
const TRUST_JWTS: &str = "jwt trust sso --issuer sso --audience mqtt --secret-file jwt.secret";

/// A device that has exchanged its manufacturer's certificate.
struct RenewedDevice {
    name: String,
    predecessor: Fingerprint,
    successor: LeafCertificate,
}

async fn connect(fleet: &ProcessFleet, leaf: &LeafCertificate) -> Result<Option<MqttTestClient>> {
    fleet.connect_leaf(0, leaf, "").await
}

async fn session(fleet: &ProcessFleet, device: &RenewedDevice) -> Result<MqttTestClient> {
    until(&format!("{} is accepted", device.name), TIMEOUT, || connect(fleet, &device.successor)).await
}

async fn expect_rejected(fleet: &ProcessFleet, devices: &[RenewedDevice]) -> Result<()> {
    for device in devices {
        ensure!(connect(fleet, &device.successor).await?.is_none(), "{} is accepted", device.name);
    }
    Ok(())
}

/// Trusts a new CA. Its devices are called `NAME-1`, `NAME-2` and so on, after their serial numbers.
async fn manufacture(
    fleet: &ProcessFleet,
    name: &str,
    count: u64,
) -> Result<(ExternalAuthority, Vec<RenewedDevice>)> {
    let authority = ExternalAuthority::root(name)?;
    let mut devices = Vec::new();
    std::fs::write(fleet.directory().join("ca.pem"), authority.pem())?;
    run(fleet, &format!("authority trust {name} --certificate ca.pem")).await?;
    for serial in 1..=count {
        let name = format!("{name}-{serial}");
        let leaf = authority.leaf(&name, serial)?;
        fleet.register(&name, &leaf.chain[0]).await?;
        let successor = renew(fleet, &leaf).await?;
        devices.push(RenewedDevice { name, predecessor: Fingerprint::of(&leaf.chain[0]), successor });
    }
    Ok((authority, devices))
}

pub(crate) async fn renew(fleet: &ProcessFleet, leaf: &LeafCertificate) -> Result<LeafCertificate> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?.pem()?;
    let response = until("the renewal is answered", TIMEOUT, || async {
        let Some(mut client) = connect(fleet, leaf).await? else { return Ok(None) };
        client.publish("$revoq/certificate/renew", &csr).await?;
        let response = String::from_utf8(client.next_message().await?.payload.to_vec())?;
        Ok((!response.starts_with("unavailable:")).then_some(response))
    })
    .await?;
    let chain = pem::decode_all("chain", pem::CERTIFICATE, &response).with_context(|| response.clone())?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    Ok(LeafCertificate { chain: chain.into_iter().map(Into::into).collect(), key })
}

/// Denies renewed devices in each way whose rows differ in format 4, and returns them.
async fn renew_and_deny(fleet: &ProcessFleet, name: &str) -> Result<Vec<RenewedDevice>> {
    let (authority, devices) = manufacture(fleet, name, 8).await?;
    let crl = authority.crl(1, [(7, KeyCompromise), (8, CertificateHold)])?;
    std::fs::write(fleet.directory().join("ca.crl"), crl)?;
    let line = authority.intermediate("line")?;
    let chain = [line.leaf("spare", 1)?.chain[0].to_vec(), line.chain[0].to_vec()];
    let chain = chain.map(|der| pem::encode(pem::CERTIFICATE, &der)).concat();
    std::fs::write(fleet.directory().join("spare.pem"), chain)?;
    std::fs::write(fleet.directory().join("spare.crl"), line.crl(1, [(1, CertificateHold)])?)?;
    for line in [
        "certificate register spare spare.pem".to_owned(),
        "crl import spare spare.crl".to_owned(),
        "crl remove spare --yes".to_owned(),
        "device delete spare --yes".to_owned(),
        format!("certificate suspend --fingerprint {}", devices[0].predecessor),
        format!("certificate revoke --fingerprint {} --yes", devices[1].predecessor),
        format!("certificate delete --fingerprint {} --yes", devices[2].predecessor),
        format!("device suspend {name}-4"),
        format!("device revoke {name}-5 --yes"),
        format!("device delete {name}-6 --yes"),
        format!("crl import {name} ca.crl --wait"),
    ] {
        run(fleet, &line).await?;
    }
    expect_rejected(fleet, &devices).await?;
    fleet.wait_for_agreement(TIMEOUT).await?;
    Ok(devices)
}

async fn start_renewing(release: &UnpackedRelease, replicas: usize) -> Result<ProcessFleet> {
    let fleet = start_released(release, current(replicas)).await?;
    run(&fleet, "renewal enable --accept-external").await?;
    run(&fleet, "setting set client_certificate optional").await?;
    std::fs::write(fleet.directory().join("jwt.secret"), [b's'; 64])?;
    Ok(fleet)
}

/// Checks that the denials outlast the upgrade, and that the suspensions of `early`, which come first, can be lifted.
async fn expect_denials_kept(fleet: &ProcessFleet, denied: &[RenewedDevice]) -> Result<()> {
    fleet.wait_feature(Feature::LATEST.name()).await?;
    expect_rejected(fleet, denied).await?;
    run(fleet, &format!("certificate reactivate --fingerprint {}", denied[0].predecessor)).await?;
    run(fleet, "device reactivate early-4").await?;
    run(fleet, "crl remove early --yes").await?;
    for serial in [1, 4, 8] {
        session(fleet, &denied[serial - 1]).await?;
    }
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_cluster_renews_and_denies_without_diverging() -> Result<()> {
    let release = UnpackedRelease::find(PREVIOUS)?;
    let fleet = start_renewing(&release, 3).await?;
    fleet.upgrade_replica(0).await?;
    let mut denied = renew_and_deny(&fleet, "early").await?;
    fleet.upgrade_replica(1).await?;
    fleet.upgrade_broker(0).await?;
    run(&fleet, TRUST_JWTS).await?;
    denied.extend(renew_and_deny(&fleet, "late").await?);

    fleet.upgrade_replica(2).await?;
    expect_denials_kept(&fleet, &denied).await?;
    release.revoqctl_ok(&fleet, &["audit", "verify"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_migration_keeps_the_denials_of_renewed_devices() -> Result<()> {
    let release = UnpackedRelease::find(THIRD)?;
    let fleet = start_renewing(&release, 1).await?;
    let (_, current) = manufacture(&fleet, "current", 1).await?;
    let mut denied = renew_and_deny(&fleet, "early").await?;
    run(&fleet, TRUST_JWTS).await?;
    denied.extend(renew_and_deny(&fleet, "late").await?);

    fleet.upgrade_all().await?;
    expect_denials_kept(&fleet, &denied).await?;
    let live = session(&fleet, &current[0]).await?;
    run(&fleet, "authority suspend current --wait").await?;
    live.ended().await?;
    release.revoqctl_ok(&fleet, &["audit", "verify"]).await.map(drop)
}
