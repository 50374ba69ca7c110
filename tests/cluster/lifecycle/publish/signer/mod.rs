//! Authorities whose key is in Vault, in `SoftHSM2`, or behind a command that fails.

mod command;
mod vault;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_tests::process::OutputFollower;
use revoq_tests::{ClusterAccess, InProcessTestCluster, LeafCertificate, until};
use tokio::process::Command;

use super::{expect_status, fail, start_with, succeed, url};

const TIMEOUT: Duration = Duration::from_secs(120);
const GUIDE: &str = include_str!("../../../../../docs/guides/external-keys.md");

/// The code block of the guide that contains `text`.
fn example(text: &str) -> Result<&'static str> {
    let block = GUIDE.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    Ok(block.and_then(|block| block.split_once('\n')).context("the guide lacks the example")?.1)
}

/// Creates the authority `factory`, and saves its certificate as [`expect_status`] needs it.
async fn create_factory(lab: &ClusterAccess, key: &str) -> Result<()> {
    lab.wait_feature("format-7").await?;
    succeed(lab, &format!("revoqctl authority create factory --key {key}")).await?;
    let root = lab.revoqctl_ok(&["authority", "root", "factory"]).await?;
    for file in ["root.pem", "factory.pem"] {
        std::fs::write(lab.directory().join(file), &root)?;
    }
    Ok(())
}

/// Issues a certificate, verifies it with OpenSSL, connects with mosquitto, and cuts that session.
async fn issue_connect_and_cut(lab: &InProcessTestCluster, device: &str) -> Result<()> {
    succeed(lab, &format!("revoqctl certificate issue {device} --out {device}")).await?;
    expect_status(lab, 0, device, None).await?;
    std::fs::write(lab.directory().join("server.pem"), &lab.bundle().authority)?;
    let line = format!(
        "-oL mosquitto_sub -d -V 5 -h localhost -p {} --cafile server.pem --cert {device}/cert.pem --key \
         {device}/key.pem -t commands",
        lab.broker(0).port()
    );
    let mut subscriber =
        OutputFollower::start(Command::new("stdbuf").args(line.split(' ')).current_dir(lab.directory()))?;
    subscriber.wait_for_line("Subscribed", TIMEOUT).await?;
    succeed(
        lab,
        &format!("revoqctl certificate revoke --device {device} --reason keyCompromise --yes --wait"),
    )
    .await?;
    subscriber.wait_for_line("Received DISCONNECT", TIMEOUT).await?;
    for replica in 0..lab.replicas() {
        expect_status(lab, replica, device, Some("keyCompromise")).await?;
    }
    Ok(())
}

fn new_csr() -> Result<(KeyPair, String)> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?.pem()?;
    Ok((key, csr))
}

fn leaf(response: &str, key: &KeyPair) -> Result<LeafCertificate> {
    ensure!(response.contains("BEGIN CERTIFICATE"), "{response}");
    LeafCertificate::from_pem(response, &key.serialize_pem())
}

/// Waits until `cluster status` warns of the signer with `cause`, or no longer does.
async fn expect_warning(lab: &ClusterAccess, cause: Option<&str>) -> Result<()> {
    until(&format!("the signer's warning is {cause:?}"), TIMEOUT, || async {
        let warnings = lab.status(0).await?.warnings.concat();
        Ok(cause.map_or(!warnings.contains("external key"), |cause| warnings.contains(cause)).then_some(()))
    })
    .await
}
