//! Serial numbers that are revoked before their first use, and compromised keys.

use anyhow::{Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serial_number_is_revoked_before_its_device_first_connects() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    trust(&lab, "root", &root, " --registration on-first-use").await?;
    let stolen = root.leaf("stolen", 0x1f)?;
    let good = root.leaf("good", 0x20)?;

    let ambiguous = run(&lab, "certificate revoke --issuer CN=Root --serial 31 --yes").await?;
    ensure!(ambiguous.code == 4 && ambiguous.err.contains("0x1f or 0x31"), "{ambiguous:?}");
    let unknown = run(&lab, "certificate revoke --issuer CN=Other --serial 0x1f --yes").await?;
    ensure!(unknown.code != 0 && unknown.err.contains("authority trust"), "{unknown:?}");
    succeed(&lab, "certificate revoke --issuer CN=Root --serial 0x20 --dry-run").await?;
    let done = succeed(&lab, "certificate revoke --issuer CN=Root --serial 0x1f --yes --wait").await?;
    ensure!(done.err.contains("no registered certificate"), "{done:?}");

    ensure!(is_rejected(&lab, &stolen).await? && !is_rejected(&lab, &good).await?);
    write(&lab, "stolen", &[&stolen.chain[0]])?;
    let by_hand = run(&lab, "certificate register stolen stolen.pem").await?;
    ensure!(by_hand.code == 4 && by_hand.err.contains("revoked serial 0x1f"), "{by_hand:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_the_serial_number_of_an_intermediate_cuts_everything_below_it() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let bad = root.intermediate("Bad")?;
    let good = root.intermediate("Good")?;
    trust(&lab, "root", &root, " --registration on-first-use").await?;
    let seen = with_issuer(bad.leaf("seen", 1)?, &bad);
    let unseen = with_issuer(bad.leaf("unseen", 2)?, &bad);
    let doomed = session(&lab, &seen).await?;
    let mut other = session(&lab, &with_issuer(good.leaf("other", 1)?, &good)).await?;

    let serial = revoq_credentials::x509::parse(&bad.chain[0])?.serial;
    let revoke = format!("certificate revoke --issuer root.pem --serial {serial}");
    let preview: serde_json::Value =
        serde_json::from_str(&succeed(&lab, &format!("{revoke} --dry-run --output json")).await?.out)?;
    ensure!(preview["sessions"][0]["sessions"] == 1, "{preview:#}");
    succeed(&lab, &format!("{revoke} --yes --wait")).await?;
    doomed.ended().await?;
    other.ping().await?;
    let lab = lab.restart().await?;
    ensure!(is_rejected(&lab, &seen).await? && is_rejected(&lab, &unseen).await?);
    let explained = run(&lab, "certificate explain --device seen").await?;
    ensure!(explained.out.contains(&format!("serial {serial}")), "{explained:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compromised_key_is_not_signed_or_registered_again_in_its_tenant() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(
        lab.directory().join("pump.csr"),
        CertificateParams::default().serialize_request(&key)?.pem()?,
    )?;
    write(&lab, "own", &[CertificateParams::default().self_signed(&key)?.der()])?;
    succeed(&lab, "certificate sign pump --csr pump.csr").await?;
    succeed(&lab, "device revoke pump --reason key-compromise --yes").await?;
    succeed(&lab, "device delete pump --yes").await?;
    for again in ["certificate sign valve --csr pump.csr", "certificate register valve own.pem"] {
        let refused = run(&lab, again).await?;
        ensure!(refused.code == 4 && refused.err.contains("generate a new key pair"), "{again}: {refused:?}");
    }
    succeed(&lab, "tenant create other").await?;
    succeed(&lab, "certificate register valve own.pem --tenant other").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reason_of_a_revocation_can_be_raised_to_compromise() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let request = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    std::fs::write(lab.directory().join("pump.csr"), request.pem()?)?;
    succeed(&lab, "certificate sign pump --csr pump.csr").await?;
    succeed(&lab, "device revoke pump --yes").await?;
    let compromise = "device revoke pump --reason key-compromise --yes";
    succeed(&lab, compromise).await?;
    ensure!(run(&lab, compromise).await?.code == 4, "the repeated revocation was not refused");
    let refused = run(&lab, "certificate sign valve --csr pump.csr").await?;
    ensure!(refused.code == 4 && refused.err.contains("generate a new key pair"), "{refused:?}");
    lab.cluster.shutdown().await;
    Ok(())
}
