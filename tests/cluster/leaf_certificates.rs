//! A registered certificate is evaluated on its own, regardless of the chain that the client sends with it.
//! `certificate explain` reaches the same verdict.

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use revoq_tests::{InProcessTestCluster, LeafCertificate};
use rustls::pki_types::PrivateKeyDer;

/// Certificate parameters that are valid from January 1 of the first year to January 1 of the second.
fn parameters(name: &str, years: [i32; 2]) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    [parameters.not_before, parameters.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
    parameters
}

/// A leaf certificate, with the expired intermediate that signed it.
fn device(name: &str, years: [i32; 2]) -> Result<LeafCertificate> {
    let mut above = parameters("Line 7", [2001, 2002]);
    above.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let above_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let intermediate = above.self_signed(&above_key)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let leaf = parameters(name, years).signed_by(&key, &Issuer::new(above, above_key))?;
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
    Ok(LeafCertificate { chain: vec![leaf.der().clone(), intermediate.der().clone()], key })
}

async fn is_accepted(lab: &InProcessTestCluster, leaf: &LeafCertificate) -> Result<bool> {
    Ok(lab.connect_leaf(0, leaf, "device").await?.is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_and_the_handshake_always_agree() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let devices = [("good", [2020, 2999], true), ("early", [2999, 3000], false)];
    let mut known = Vec::new();
    for (name, years, is_good) in devices {
        let whole = device(name, years)?;
        let alone = LeafCertificate { chain: vec![whole.chain[0].clone()], key: whole.key.clone_key() };
        lab.register(name, &whole.chain[0]).await?;
        known.push((name, [whole, alone], is_good));
    }
    for authority in ["unrelated", "another"] {
        for (name, leaves, is_good) in &known {
            for leaf in leaves {
                let sent = leaf.chain.len();
                ensure!(is_accepted(&lab, leaf).await? == *is_good, "{name} with a chain of {sent}");
            }
            let explained = lab.revoqctl_ok(&["certificate", "explain", "--device", name]).await?;
            ensure!(explained.contains("would be accepted") == *is_good, "{explained}");
        }
        // A new authority invalidates the broker nodes' cache of leaf certificates.
        lab.create_authority(authority).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}
