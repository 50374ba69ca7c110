//! Uploaded CRLs: holds, partitions, intermediates and the REST API.

use anyhow::{Context, Result, ensure};
use rcgen::RevocationReason::{CaCompromise, CertificateHold, KeyCompromise};
use rcgen::{CrlDistributionPoint, CrlIssuingDistributionPoint, date_time_ymd};
use revoq_credentials::Fingerprint;
use revoq_proto::CRL_BYTES_MAX;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::run;
use revoq_tests::{ClusterAccess, InProcessTestCluster};
use serde_json::{Value, json};

use super::{connect, ctl, fails, session, trust, write};

async fn import(lab: &ClusterAccess, source: &str, crl: &[u8]) -> Result<Value> {
    write(lab, "ca.crl", crl)?;
    ctl(lab, &format!("crl import {source} ca.crl --wait")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_are_lifted_only_by_their_partition_and_revocations_never() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let namesake = ExternalAuthority::root("Plant")?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&lab, "namesake", &namesake.pem()).await?;
    trust(&lab, "plant", &root.pem()).await?;
    let held = root.leaf("a", 1)?;
    let revoked = root.leaf("b", 2)?;
    let unseen = root.leaf("c", 3)?;
    let sessions = [session(&lab, &held).await?, session(&lab, &revoked).await?];
    let mut bystander = session(&lab, &namesake.leaf("d", 2)?).await?;
    let partition = |name: &str, number, entries: &[_]| {
        let distribution_point = CrlDistributionPoint { uris: vec![format!("urn:partition:{name}")] };
        let scope = Some(CrlIssuingDistributionPoint { distribution_point, scope: None });
        root.crl_with(number, entries.iter().copied(), |params| params.issuing_distribution_point = scope)
    };
    let entries = [(1, CertificateHold), (2, KeyCompromise), (3, KeyCompromise)];
    let done = import(&lab, "north", &partition("north", 5, &entries)?).await?;
    ensure!(done["held"] == 1 && done["revoked"] == 1 && done["entries"] == 3, "{done}");
    for client in sessions {
        client.ended().await?;
    }
    bystander.ping().await?;
    for leaf in [&held, &revoked] {
        let why =
            lab.revoqctl(&["certificate", "explain", &Fingerprint::of(&leaf.chain[0]).to_string()]).await?;
        ensure!(why.out.contains("default/north"), "{why:?}");
    }
    let reactivate = format!("certificate reactivate {}", Fingerprint::of(&held.chain[0]));
    fails(&lab, &reactivate, "default/north keeps certificate").await?;
    let table = lab.revoqctl_ok(&["crl", "import", "north", "ca.crl", "--wait"]).await?;
    ensure!(table.contains("confirmed") && !table.contains("SESSIONS CUT"), "{table}");

    import(&lab, "south", &partition("south", 9, &[])?).await?;
    fails(&lab, "crl import north ca.crl", "issuing distribution point").await?;
    write(&lab, "old.crl", partition("north", 4, &[])?)?;
    fails(&lab, "crl import north old.crl", "outdated").await?;
    fails(&lab, "crl import other old.crl", "outdated").await?;
    fails(&lab, "crl status other", "does not exist").await?;
    ensure!(connect(&lab, &held).await?.is_none() && connect(&lab, &unseen).await?.is_none());

    ctl(&lab, "crl reset north").await?;
    ensure!(ctl(&lab, "crl import north old.crl --wait").await?["released"] == 1);
    ensure!(connect(&lab, &held).await?.is_some() && connect(&lab, &revoked).await?.is_none());
    ensure!(lab.revoqctl_ok(&["audit", "list", "--tenant", "default"]).await?.contains("crl.reset"));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listed_intermediate_denies_everything_below_it() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    let line = root.intermediate_with("Line", |params| params.serial_number = Some(7.into()))?;
    let [mut known, mut unseen] = [line.leaf("a", 1)?, line.leaf("b", 2)?];
    known.chain.push(line.chain[0].clone());
    unseen.chain.push(line.chain[0].clone());
    trust(&lab, "plant", &root.pem()).await?;
    for (number, reason) in [(1, CertificateHold), (3, CaCompromise)] {
        let client = session(&lab, &known).await?;
        ensure!(import(&lab, "plant", &root.crl(number, [(7, reason)])?).await?["issuers"] == 1);
        client.ended().await?;
        ensure!(connect(&lab, &known).await?.is_none() && connect(&lab, &unseen).await?.is_none());
        import(&lab, "plant", &root.crl(number + 1, [])?).await?;
    }
    ensure!(connect(&lab, &known).await?.is_none());
    ensure!(ctl(&lab, "crl status").await?["uncovered_issuers"] == json!(["CN=Line"]));

    let stale = root.crl_with(5, [], |params| {
        params.this_update = date_time_ymd(2020, 1, 1);
        params.next_update = date_time_ymd(2020, 1, 2);
    })?;
    write(&lab, "ca.crl", stale)?;
    for (after, is_locked_out) in [("never", false), ("1h", true)] {
        ctl(&lab, &format!("crl set plant --lockout-after {after}")).await?;
        let dry = lab.revoqctl(&["crl", "import", "plant", "ca.crl", "--dry-run"]).await?;
        ensure!(dry.err.contains("stale") && dry.err.contains("lockout") == is_locked_out, "{dry:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_transports_accept_files_up_to_the_limit() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&lab, "plant", &root.pem()).await?;
    let token = ctl(&lab, "api-token create ci --role administrator").await?;
    let header = format!("Authorization: Bearer {}", token["token"].as_str().context("a token")?);
    let url = format!("http://{}/api/v1/crl-sources/plant/crl", lab.rest(0)?);
    let path = lab.directory().join("ca.crl").display().to_string();
    let upload = async || {
        let done = run("curl", ["-sS", "--noproxy", "*", "-H", &header, "-T", &path, &url]).await?;
        serde_json::from_str::<Value>(&done.out).with_context(|| format!("{done:?}"))
    };
    let crl = root.crl(1, [(1, KeyCompromise)])?;
    let padded = |bytes: usize| [&crl[..], &vec![b'\n'; bytes - crl.len()]].concat();
    write(&lab, "ca.crl", padded(CRL_BYTES_MAX + 1))?;
    ensure!(upload().await?["status"] == 413);
    fails(&lab, "crl import plant ca.crl", "larger than 96 MiB").await?;
    write(&lab, "ca.crl", padded(CRL_BYTES_MAX))?;
    ensure!(upload().await?["added"] == 1);
    let again = ctl(&lab, "crl import plant ca.crl").await?;
    ensure!(again["entries"] == 1 && again["added"] == 0, "{again}");
    lab.cluster.shutdown().await;
    Ok(())
}
