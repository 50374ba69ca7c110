//! Imports of exports, manifests and bundles.

use anyhow::{Result, ensure};
use revoq_tests::{InProcessTestCluster, LeafCertificate};

use super::{connects, read, start};
use crate::revoqctl::{fails, json, succeed};

/// Runs an import, and checks how many certificates are new, suspended and revoked.
async fn import(lab: &InProcessTestCluster, arguments: &str, expected: [u64; 3]) -> Result<()> {
    let done = json(lab, &format!("certificate import {arguments}")).await?;
    let counts = ["imported", "suspended", "revoked"].map(|count| done[count].as_u64());
    ensure!(counts == expected.map(Some), "{arguments}: {done}");
    Ok(())
}

async fn statuses_are_kept(lab: &InProcessTestCluster) -> Result<()> {
    fails(lab, "certificate import aws.json", "device AWS IoT Certificate has another key").await?;
    let shared = succeed(lab, "certificate import aws.json --several-keys --dry-run").await?;
    ensure!(shared.out.contains("1 suspended and 1 revoked"), "{shared:?}");
    fails(lab, "certificate register pump revoked.json", "a status other than active").await?;
    import(lab, "aws.json --device-name ${fingerprint} --wait", [3, 1, 1]).await?;
    import(lab, "aws.json --device-name ${fingerprint} --wait", [0, 0, 0]).await?;
    fails(lab, "certificate import changed.json", "revoqctl certificate revoke").await?;
    import(lab, "table.csv --wait", [2, 0, 1]).await?;
    for file in ["with-crl.pem", "with-crl.p7b"] {
        import(lab, &format!("{file} --dry-run"), [3, 1, 1]).await?;
    }
    import(lab, "database --wait", [3, 1, 1]).await?;
    for name in ["active", "row-on", "good"] {
        ensure!(connects(lab, name).await?, "{name} is refused");
    }
    for name in ["inactive", "revoked", "row-off", "stolen", "held"] {
        ensure!(!connects(lab, name).await?, "{name} is accepted");
    }
    // An imported suspension is not a request for approval.
    succeed(lab, "certificate approve --all --yes").await?;
    ensure!(json(lab, "certificate show inactive.pem").await?["state"] == "suspended");
    succeed(lab, "certificate reactivate inactive.pem --wait").await?;
    ensure!(connects(lab, "inactive").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn factory_files_are_imported_and_what_they_deny_stays_out() -> Result<()> {
    let lab = start("exports").await?;
    // With this rule, a certificate that the import merely skipped would be accepted.
    succeed(&lab, "authority trust line --certificate line.pem --registration on-first-use").await?;
    statuses_are_kept(&lab).await?;

    succeed(&lab, "authority registration line required --wait").await?;
    fails(&lab, "certificate import manifest.json --manifest-signer plant.pem", "line 3: no certificate in")
        .await?;
    fails(&lab, "certificate import bundled.pem --manifest-signer manifest-signer.pem", "not a manifest")
        .await?;
    import(&lab, "manifest.json --manifest-signer manifest-signer.pem", [2, 0, 0]).await?;
    succeed(&lab, "certificate register single single.p7b").await?;
    succeed(&lab, "certificate sign modem --csr keygen.txt --out modem").await?;
    import(&lab, "bundled.p7b --wait", [1, 0, 0]).await?;
    for name in ["element-1", "element-2", "single", "bundled"] {
        ensure!(connects(&lab, name).await?, "{name} is refused");
    }
    let modem = LeafCertificate::from_pem(&read(&lab, "modem/cert.pem")?, &read(&lab, "modem.key")?)?;
    ensure!(lab.connect_leaf(0, &modem, "modem").await?.is_some());

    std::fs::write(lab.directory().join("fleet.xlsx"), b"PK\x03\x04\x14\0")?;
    for command in ["certificate import", "password import", "certificate revoke --from"] {
        fails(&lab, &format!("{command} fleet.xlsx"), "save the sheet as CSV").await?;
    }
    succeed(&lab, "audit verify").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
