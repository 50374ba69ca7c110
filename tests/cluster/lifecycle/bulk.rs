//! Bulk imports and revocations with `revoqctl`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_credentials::Fingerprint;
use revoq_credentials::limits::BULK_ENTRIES_MAX;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::bulk_revoke_request::{Entry, entry::Target};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, LeafCertificate, ProcessFleet};
use serde_json::Value;

use super::crls::write;
use crate::revoqctl::revision_of;

fn bundle<'a>(leaves: impl IntoIterator<Item = &'a LeafCertificate>) -> String {
    leaves.into_iter().map(|leaf| pem::encode_certificates(&leaf.chain[..1])).collect()
}

async fn json(lab: &ClusterAccess, line: &str) -> Result<Value> {
    let words: Vec<_> = line.split(' ').chain(["--output", "json", "--timeout", "2m"]).collect();
    Ok(serde_json::from_str(&lab.revoqctl_ok(&words).await?)?)
}

async fn expect_errors(lab: &ClusterAccess, line: &str, errors: &[&str]) -> Result<()> {
    let done = lab.revoqctl(&line.split(' ').chain(["--timeout", "2m"]).collect::<Vec<_>>()).await?;
    ensure!(done.code == 2 && errors.iter().all(|error| done.err.contains(error)), "{line}: {done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_imports_of_one_file_at_once_both_succeed() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("plant")?;
    let leaves = (1..=300).map(|n| root.leaf(&n.to_string(), n)).collect::<Result<Vec<_>>>()?;
    write(&lab, "fleet.pem", bundle(&leaves))?;
    let import = || json(&lab, "certificate import fleet.pem");
    tokio::try_join!(import(), import())?;
    let again = import().await?;
    ensure!(again["imported"] == 0 && again["unchanged"] == 300, "{again}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_is_imported_and_revoked_with_one_fence() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    let root = ExternalAuthority::root("plant")?;
    let line = root.intermediate("line")?;
    let count = BULK_ENTRIES_MAX + 1;
    let leaves = (1..=count as u64).map(|n| line.leaf(&n.to_string(), n)).collect::<Result<Vec<_>>>()?;
    let expired = line.leaf_with("old", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1))?;
    write(&lab, "root.pem", root.pem())?;
    write(&lab, "fleet.pem", bundle([&expired]) + &bundle(&leaves) + &line.pem())?;
    json(&lab, "authority trust plant --certificate root.pem").await?;

    let import = "certificate import fleet.pem --device-name meter-${cn} --label number=${cn}";
    expect_errors(&lab, import, &["fleet.pem, line 1: "]).await?;
    let denied =
        serde_json::json!({"certificatePem": bundle(&leaves[..1]) + &line.pem(), "certState": "REVOKED"});
    write(&lab, "denied.json", denied.to_string())?;
    expect_errors(
        &lab,
        "certificate import denied.json --device-name ${cn} --skip-rejected",
        &["an ignored field"],
    )
    .await?;
    let done = json(&lab, &format!("{import} --skip-rejected --wait")).await?;
    ensure!(done["imported"] == count && done["fence"]["effective"] == true, "{done}");
    ensure!(json(&lab, "device show meter-7").await?["labels"]["number"] == "7");
    ensure!(json(&lab, "certificate list --device meter-7").await?["items"][0]["authority"] == "plant");
    let mut first = lab.connect_leaf(0, &leaves[0], "").await?.context("imported")?;
    let last = lab.connect_leaf(1, &leaves[count - 1], "").await?.context("imported")?;

    let rows: String =
        leaves.iter().map(|leaf| format!("{};x\r\n", Fingerprint::of(&leaf.chain[0]))).collect();
    let list = format!("\u{feff}Fingerprint;Note\r\n{rows}");
    write(&lab, "wrong.csv", format!("{list}{};\r\n1,23E+15;\r\n", Fingerprint([7; 32])))?;
    let errors = ["line 1003: tenant default has no certificate", "line 1004: a spreadsheet"];
    expect_errors(&lab, "certificate revoke --from wrong.csv", &errors).await?;
    write(&lab, "list.csv", list.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())?;
    let dry = json(&lab, "certificate revoke --from list.csv --dry-run").await?;
    ensure!(dry["credentials"] == count && dry["live_sessions"] == 2, "{dry}");
    first.ping().await?;
    for field in ["credentials", "unchanged"] {
        let done = json(&lab, "certificate revoke --from list.csv --wait").await?;
        ensure!(done[field] == count && done["fence"]["effective"] == true, "{done}");
    }
    first.ended().await?;
    last.ended().await?;

    // Repeating the import undoes neither a revocation nor a deletion.
    json(&lab, "device delete meter-2").await?;
    let again = json(&lab, &format!("{import} --skip-rejected --wait")).await?;
    ensure!(again["imported"] == 0 && again["unchanged"] == count - 1, "{again}");
    ensure!(
        lab.connect_leaf(0, &leaves[0], "").await?.is_none()
            && lab.connect_leaf(0, &leaves[1], "").await?.is_none()
    );
    lab.revoqctl_ok(&["audit", "verify"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serial_numbers_revoke_registered_unseen_and_ca_certificates() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("plant")?;
    let line = root.intermediate_with("line", |params| params.serial_number = Some(0x30.into()))?;
    let known = root.leaf("known", 0x10)?;
    let unseen = root.leaf("unseen", 0x20)?;
    let below = line.leaf("below", 1)?;
    write(&lab, "root.pem", root.pem())?;
    write(&lab, "fleet.pem", bundle([&known, &below]) + &line.pem())?;
    json(
        &lab,
        "authority trust plant --certificate root.pem --registration on-first-use --device-name m-${cn}",
    )
    .await?;
    json(&lab, "certificate import fleet.pem --wait").await?;
    json(&lab, "device show m-below").await?;
    let sessions = [lab.connect_leaf(0, &known, "").await?, lab.connect_leaf(0, &below, "").await?];

    write(&lab, "list.csv", "serial\n10\n20\n30\n")?;
    let revoke = "certificate revoke --from list.csv --serial-format hex --issuer";
    expect_errors(&lab, &format!("{revoke} CN=plan"), &["line 2: no registered certificate"]).await?;
    expect_errors(&lab, &format!("{revoke} CN=plant --device m-known"), &["cannot be used with"]).await?;
    ensure!(json(&lab, &format!("{revoke} CN=plant --dry-run")).await?["live_sessions"] == 2);
    let done = json(&lab, &format!("{revoke} root.pem --wait")).await?;
    ensure!(done["credentials"] == 3 && done["unregistered"] == 2, "{done}");
    let of_ca = revision_of(&lab, "revoke", "serial").await?;
    let of_batch = revision_of(&lab, "revoke", "m-known").await?;
    ensure!(of_ca < of_batch, "the fence of the batch does not cover the certificates below the CA");
    for leaf in [&known, &unseen, &below] {
        ensure!(lab.connect_leaf(0, leaf, "").await?.is_none());
    }
    for session in sessions {
        session.context("imported")?.ended().await?;
    }
    write(&lab, "unseen.pem", bundle([&unseen]))?;
    expect_errors(&lab, "certificate import unseen.pem", &["revoked"]).await?;

    let spared =
        lab.connect_leaf(0, &root.leaf("spared", 10)?, "").await?.context("decimal 10 is not listed")?;
    let entry = |device: &str| Entry { target: Some(Target::Device(device.to_owned())) };
    for (entries, error) in [
        (vec![entry("m-spared"), entry("absent")], "entry 1"),
        (vec![entry("m-spared"); BULK_ENTRIES_MAX + 1], "1 to 1000"),
    ] {
        let request = v1::BulkRevokeRequest { tenant: "default".to_owned(), entries, ..Default::default() };
        let response = v1::bulk_client::BulkClient::new(lab.channel(0)?).revoke(request).await;
        ensure!(response.as_ref().is_err_and(|status| status.message().contains(error)), "{response:?}");
    }
    write(&lab, "mixed.csv", "device,issuer,serial_decimal\nm-spared,,\n,CN=plant,16\n")?;
    let done = json(&lab, "certificate revoke --from mixed.csv --wait").await?;
    ensure!(done["credentials"] == 1 && done["unchanged"] == 1, "{done}");
    spared.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_can_be_repeated_after_the_leader_is_killed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(3, 1) }).await?;
    let root = ExternalAuthority::root("plant")?;
    let count = 2 * BULK_ENTRIES_MAX + 1;
    let leaves = (1..=count as u64).map(|n| root.leaf(&n.to_string(), n)).collect::<Result<Vec<_>>>()?;
    let rows: String = leaves.iter().map(|leaf| format!("{}\n", Fingerprint::of(&leaf.chain[0]))).collect();
    write(&fleet, "root.pem", root.pem())?;
    write(&fleet, "fleet.pem", bundle(&leaves))?;
    write(&fleet, "list.csv", rows)?;
    json(&fleet, "authority trust plant --certificate root.pem").await?;
    json(&fleet, "certificate import fleet.pem --wait").await?;
    let first = fleet.connect_leaf(0, &leaves[0], "").await?.context("imported")?;
    let last = fleet.connect_leaf(0, &leaves[count - 1], "").await?.context("imported")?;

    let leader = fleet.leader().await?;
    let kill = async {
        first.ended().await?;
        fleet.replica_process(leader).kill().await
    };
    let (done, ()) =
        tokio::try_join!(fleet.revoqctl(&["certificate", "revoke", "--from", "list.csv"]), kill)?;
    ensure!(done.code == 0 || done.err.contains("safe to repeat"), "{done:?}");
    fleet.start_replica(leader).await?;
    fleet.wait_for_agreement(Duration::from_secs(120)).await?;
    let done = json(&fleet, "certificate revoke --from list.csv --wait").await?;
    ensure!(done["fence"]["effective"] == true, "{done}");
    last.ended().await?;
    let dry = json(&fleet, "certificate revoke --from list.csv --dry-run").await?;
    ensure!(dry["credentials"] == 0 && dry["unchanged"] == count, "{dry}");
    Ok(())
}
