//! Selecting certificates by issuer and serial number, in the forms that OpenSSL prints.

use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, DnType, DnValue, IsCa, Issuer, KeyPair, SerialNumber};
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::run_with;
use serde_json::Value;
use tokio::process::Command;

async fn register(
    lab: &InProcessTestCluster,
    device: &str,
    authority: &ExternalAuthority,
    serial: u64,
) -> Result<()> {
    lab.register(device, &authority.leaf(device, serial)?.chain[0]).await?;
    Ok(())
}

fn write(lab: &InProcessTestCluster, file: &str, authority: &ExternalAuthority) -> Result<()> {
    Ok(std::fs::write(lab.directory().join(file), authority.pem())?)
}

async fn state(lab: &InProcessTestCluster, device: &str) -> Result<String> {
    let shown = lab.revoqctl_ok(&["device", "show", device, "--output", "json"]).await?;
    let shown: Value = serde_json::from_str(&shown)?;
    Ok(shown["all_certificates"][0]["state"].as_str().context("a certificate has a state")?.to_owned())
}

/// An authority was renewed with a new key under the same name. The old and the new authority both number
/// their certificates from 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorities_with_the_same_name_are_distinguished_by_key() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let old = ExternalAuthority::root("Factory CA")?;
    let new = ExternalAuthority::root("Factory CA")?;
    write(&lab, "old.pem", &old)?;
    write(&lab, "other.pem", &ExternalAuthority::root("Factory CA")?)?;
    register(&lab, "old-1", &old, 1).await?;
    register(&lab, "new-1", &new, 1).await?;
    let revoke = ["certificate", "revoke", "--serial", "0x01", "--issuer"];
    let missing = lab.revoqctl(&[&revoke[..], &["other.pem"]].concat()).await?;
    ensure!(missing.code == 3 && missing.err.contains("issuer CN=Factory CA"), "{missing:?}");
    let output = lab.revoqctl_ok(&[&revoke[..], &["old.pem"]].concat()).await?;
    ensure!(
        output.starts_with("revoke certificate 0x01 of issuer CN=Factory CA: 1 certificate;"),
        "{output}"
    );
    ensure!(state(&lab, "old-1").await? == "revoked" && state(&lab, "new-1").await? == "inactive");
    // The name alone still selects the certificates of both authorities.
    let dry = lab.revoqctl_ok(&[&revoke[..], &["CN=Factory CA", "--dry-run"]].concat()).await?;
    ensure!(dry.contains("1 certificate, 1 unchanged"), "{dry}");
    let audited = lab.revoqctl_ok(&["audit", "list"]).await?;
    ensure!(audited.contains("not_found"), "the failed request is not audited: {audited}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serial_number_that_matches_as_both_decimal_and_hex_is_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let both = ExternalAuthority::root("Both")?;
    let one = ExternalAuthority::root("One")?;
    for (device, authority, serial) in [("ten", &both, 10), ("sixteen", &both, 16), ("alone", &one, 16)] {
        register(&lab, device, authority, serial).await?;
    }
    let suspend = ["certificate", "suspend", "--issuer"];
    let refused = lab.revoqctl(&[&suspend[..], &["CN=Both", "--serial", "10"]].concat()).await?;
    ensure!(refused.code == 4, "{refused:?}");
    for named in
        ["0x0a is certificate", "device default/ten", "0x10 is certificate", "device default/sixteen"]
    {
        ensure!(refused.err.contains(named), "{named}: {refused:?}");
    }
    ensure!(state(&lab, "ten").await? == "inactive" && state(&lab, "sixteen").await? == "inactive");
    let output = lab.revoqctl_ok(&[&suspend[..], &["CN=One", "--serial", "10"]].concat()).await?;
    ensure!(output.contains("certificate 0x10 of issuer CN=One"), "{output}");
    for (text, device) in [("Serial Number: 16 (0x10)", "sixteen"), ("0x0a", "ten")] {
        lab.revoqctl_ok(&[&suspend[..], &["CN=Both", "--serial", text]].concat()).await?;
        ensure!(state(&lab, device).await? == "suspended", "{text}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Older authorities write names in `T61String` and `BMPString`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_issuer_is_found_as_openssl_prints_it() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let mut above = CertificateParams::default();
    above.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let name = &mut above.distinguished_name;
    *name = rcgen::DistinguishedName::new();
    name.push(DnType::CountryName, "DE");
    name.push(DnType::OrganizationName, DnValue::TeletexString("Plant, Inc.".try_into()?));
    name.push(DnType::CommonName, DnValue::BmpString("Gr\u{f6}\u{df}e".try_into()?));
    let mut leaf = CertificateParams::default();
    leaf.serial_number = Some(SerialNumber::from(0x3f_a910));
    let leaf = leaf.signed_by(
        &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        &Issuer::new(above, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?),
    )?;
    std::fs::write(lab.directory().join("leaf.pem"), leaf.pem())?;
    lab.revoqctl_ok(&["certificate", "register", "pump", "leaf.pem"]).await?;

    let mut openssl = Command::new("openssl");
    openssl.args(["x509", "-in", "leaf.pem", "-noout", "-issuer", "-serial"]).current_dir(lab.directory());
    let printed = run_with(&mut openssl).await?;
    let (issuer, serial) = printed.out.trim().split_once('\n').with_context(|| format!("{printed:?}"))?;
    let find = ["certificate", "show", "--issuer", issuer, "--serial", serial, "--output", "json"];
    let found: Value = serde_json::from_str(&lab.revoqctl_ok(&find).await?)?;
    ensure!(
        found["device"] == "pump" && found["issuer"] == "CN=Gr\u{f6}\u{df}e,O=Plant\\, Inc.,C=DE",
        "{found:#}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}
