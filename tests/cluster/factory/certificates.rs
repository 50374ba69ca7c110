//! First use with the certificates of secure elements, and with valid but unusual ones.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::{InProcessTestCluster, until};

use super::{connects, read, start};
use crate::revoqctl::{fails, json, stdout, succeed};

/// Trusts the CA in `NAME.pem` on first use, and waits for the broker node.
async fn trust(lab: &InProcessTestCluster, name: &str, template: &str) -> Result<()> {
    succeed(lab, &format!("authority trust {name} --certificate {name}.pem")).await?;
    succeed(lab, &format!("authority registration {name} on-first-use --device-name {template} --wait"))
        .await
        .map(drop)
}

/// Checks that a client is refused, and waits for the cause. A refusal in the handshake has no client ID.
async fn expect_refusal(lab: &InProcessTestCluster, name: &str, cause: &str) -> Result<()> {
    ensure!(!connects(lab, name).await?, "{name} was accepted");
    let found = until(cause, Duration::from_secs(30), async || {
        let refused = json(lab, "session refused").await?;
        let items = refused["items"].as_array().into_iter().flatten();
        let mut own = items.filter(|item| item["client_id"].as_str().is_none_or(|id| id == name));
        Ok(own.any(|item| item["cause"].as_str().is_some_and(|text| text.contains(cause))).then_some(()))
    });
    if found.await.is_err() {
        anyhow::bail!("{name} is not refused with {cause:?}: {}", stdout(lab, "session refused").await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chips_without_a_name_of_their_own_become_separate_devices() -> Result<()> {
    let lab = start("chips").await?;
    fails(&lab, "certificate explain chip-1.pem", "revoqctl certificate register").await?;
    trust(&lab, "vendor", "${cn}").await?;
    let missing = "`CN=Signer 101,O=Vendor` is missing";
    expect_refusal(&lab, "chip-1", missing).await?;
    let explained = json(&lab, "certificate explain chip-1.pem").await?.to_string();
    ensure!(explained.contains(missing) && explained.contains("revoqctl authority trust"), "{explained}");

    trust(&lab, "signer", "${cn}").await?;
    ensure!(connects(&lab, "chip-1").await?);
    expect_refusal(&lab, "chip-2", "was registered with another key").await?;
    succeed(&lab, "authority registration signer on-first-use --several-keys --wait").await?;
    for chip in ["chip-2", "chip-3"] {
        ensure!(connects(&lab, chip).await?, "{chip}");
    }
    let diagnosis = lab.revoqctl_json(&["device", "diagnose", "IoT Node"]).await?.to_string();
    ensure!(diagnosis.contains("3 different keys"), "{diagnosis}");

    let rule = "authority registration signer on-first-use --wait --device-name";
    succeed(&lab, &format!("{rule} chip-${{serial}}")).await?;
    ensure!(connects(&lab, "chip-4").await?);
    ensure!(json(&lab, "certificate show chip-4.pem").await?["device"] == "chip-a4");
    fails(&lab, &format!("{rule} ${{cn}} --label id=${{fingerprint}}"), "at most 63").await?;
    succeed(&lab, &format!("{rule} ${{fingerprint}}")).await?;
    ensure!(connects(&lab, "chip-5").await?);
    let shown = json(&lab, "certificate show chip-5.pem").await?;
    ensure!(shown["device"].is_string() && shown["device"] == shown["fingerprint"], "{shown}");

    // The remedy that the diagnosis gives.
    let deleted = lab.revoqctl(&["device", "delete", "IoT Node", "--yes", "--wait"]).await?;
    ensure!(deleted.code == 0, "{deleted:?}");
    let revision = json(&lab, "certificate register chip-a1 chip-1.pem").await?["revision"].as_u64();
    lab.fence(0, revision.context("a revision")?).await?;
    ensure!(connects(&lab, "chip-1").await?, "{}", stdout(&lab, "session refused").await?);

    trust(&lab, "idevid", "${cn}").await?;
    expect_refusal(&lab, "nameless", "another --device-name").await?;
    succeed(&lab, "authority registration idevid on-first-use --device-name ${san.hw_serial} --label type=${san.hw_type} --wait").await?;
    ensure!(connects(&lab, "nameless").await?);
    ensure!(json(&lab, "device show 00c0ffee").await?["labels"]["type"] == "1.3.6.1.4.1.32473.1");
    succeed(&lab, "authority registration idevid on-first-use --device-name ${dn.serialNumber} --wait")
        .await?;
    ensure!(connects(&lab, "numbered").await?);
    ensure!(json(&lab, "certificate show numbered.pem").await?["device"] == "SN-0042");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_openssl_accepts_connects_or_is_refused_with_its_cause() -> Result<()> {
    let lab = start("unusual").await?;
    let table = read(&lab, "unusual.tsv")?;
    let mut trusted = Vec::new();
    for row in table.lines() {
        let [name, root, cause] = row.split('\t').collect::<Vec<_>>()[..] else { anyhow::bail!("{row}") };
        if !trusted.contains(&root) {
            trust(&lab, root, "${cn}").await?;
            trusted.push(root);
        }
        if cause.is_empty() {
            ensure!(connects(&lab, name).await?, "{name}: {}", stdout(&lab, "session refused").await?);
            continue;
        }
        expect_refusal(&lab, name, cause).await?;
        // The other causes are those of the handshake, which no registration changes.
        if !cause.starts_with("certificate ") {
            let explained = json(&lab, &format!("certificate explain {name}.pem")).await?.to_string();
            ensure!(explained.contains(cause) && explained.contains("certificate register"), "{explained}");
            let revision =
                json(&lab, &format!("certificate register {name} {name}.pem")).await?["revision"].as_u64();
            lab.fence(0, revision.context("a revision")?).await?;
            ensure!(connects(&lab, name).await?, "{name} is refused although it is registered");
        }
    }
    ensure!(!trusted.is_empty());
    lab.cluster.shutdown().await;
    Ok(())
}
