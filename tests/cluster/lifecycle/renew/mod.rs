//! Devices renew their certificates and enrol, with the examples of the manual.

mod est;
pub(super) mod mqtt;
pub(crate) mod successors;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_credentials::Fingerprint;
use revoq_tests::{ClusterAccess, LeafCertificate, MqttTestClient, until};

use crate::revoqctl::stdout as ctl;

const TIMEOUT: Duration = Duration::from_secs(60);
const GUIDE: &str = include_str!("../../../../docs/guides/renewal.md");

/// The code block of the guide that contains `text`.
fn example(text: &str) -> Result<&'static str> {
    let block = GUIDE.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    Ok(block.and_then(|block| block.split_once('\n')).context("the guide lacks the example")?.1)
}

/// Returns a new key and its CSR in PEM. The CSR asks for names that no device has.
fn new_csr() -> Result<(String, String)> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::new(["other.invalid".to_owned()])?.serialize_request(&key)?;
    Ok((key.serialize_pem(), csr.pem()?))
}

fn fingerprint(leaf: &LeafCertificate) -> String {
    Fingerprint::of(&leaf.chain[0]).to_string()
}

/// `None` if the certificate is rejected.
async fn connect(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<Option<MqttTestClient>> {
    cluster.connect_leaf(0, leaf, "").await
}

async fn wait_until_superseded(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<()> {
    let show = format!("certificate show {}", fingerprint(leaf));
    let is_superseded = || async { Ok(ctl(cluster, &show).await?.contains("superseded").then_some(())) };
    until("the old certificate is superseded", TIMEOUT, is_superseded).await
}

fn expect_text(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "{expected:?} is not in {text:?}");
    Ok(())
}
