//! Tolerant input parsing in `revoqctl` and the API: files saved on Windows, and values typed by hand.

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use revoq_credentials::Fingerprint;
use revoq_tests::InProcessTestCluster;
use serde_json::Value;

/// Encodes text as PowerShell's `>` does: UTF-16LE with a byte order mark and CRLF line endings.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Returns a device's leaf certificate as DER, and its chain as PEM.
fn chain(device: &str) -> Result<(Vec<u8>, String)> {
    let mut issuer = CertificateParams::default();
    issuer.distinguished_name.push(DnType::CommonName, "Factory");
    issuer.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer =
        CertifiedIssuer::self_signed(issuer, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let mut leaf = CertificateParams::default();
    leaf.distinguished_name.push(DnType::CommonName, device);
    let leaf = leaf.signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, &issuer)?;
    Ok((leaf.der().to_vec(), leaf.pem() + &issuer.pem()))
}

/// If the parser skipped the first PEM block, the issuer would be registered as the device's certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chain_registers_the_devices_own_certificate() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let forms: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{text}").into_bytes(),
        |text| format!("  {}", text.replace('\n', "\n  ")).into_bytes(),
        utf16,
    ];
    for (name, form) in ["marked", "indented", "utf16"].into_iter().zip(forms) {
        let (leaf, text) = chain(name)?;
        std::fs::write(lab.directory().join("chain.pem"), form(&text))?;
        let register = ["certificate", "register", name, "chain.pem", "--output", "json"];
        let registered: Value = serde_json::from_str(&lab.revoqctl_ok(&register).await?)?;
        let fingerprint = Fingerprint::of(&leaf).to_string();
        ensure!(registered["certificate"]["fingerprint"] == fingerprint, "{name}: {registered:#}");

        let (leaf, text) = chain(name)?;
        let registered = lab.register(name, &form(&text)).await?;
        ensure!(registered.fingerprint == Fingerprint::of(&leaf).0[..], "{name} (API): {registered:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn windows_csrs_and_compound_durations_are_accepted() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 0).await?;
    let request = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem()?;
    let request = request.replace("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST");
    std::fs::write(lab.directory().join("request.csr"), utf16(&request))?;
    lab.revoqctl_ok(&["certificate", "sign", "pump", "--csr", "request.csr", "--ttl", "1 week 12h"]).await?;

    lab.revoqctl_ok(&["setting", "set", "lease", "1m 30s"]).await?;
    let shown = lab.revoqctl_ok(&["setting", "get", "lease", "--output", "yaml"]).await?;
    ensure!(shown.contains("value: 90s"), "{shown}");
    let refused = lab.revoqctl(&["setting", "set", "lease", "1h 30m"]).await?;
    ensure!(refused.code == 2 && refused.err.contains("`1h 30m`"), "{refused:?}");
    lab.revoqctl_ok(&["audit", "verify"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
