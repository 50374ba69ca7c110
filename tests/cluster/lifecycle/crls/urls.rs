//! Polling: bad responses, stale lists and distribution points.

use anyhow::{Result, ensure};
use rcgen::RevocationReason::{CertificateHold, KeyCompromise};
use rcgen::{CrlDistributionPoint, date_time_ymd};
use revoq_proto::CRL_BYTES_MAX;
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;
use serde_json::Value;

use super::server::FileServer;
use super::{connect, ctl, fails, session, trust, wait_for_problem, wait_for_source};

fn has_error(cause: &str) -> impl Fn(&Value) -> bool {
    move |source| source["error"].as_str().is_some_and(|error| error.contains(cause))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_lists_change_nothing_and_polling_recovers() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&lab, "plant", &root.pem()).await?;
    let held = root.leaf("a", 1)?;
    let valid = root.leaf("b", 2)?;
    session(&lab, &held).await?;
    let mut client = session(&lab, &valid).await?;
    let server = FileServer::start(&root.crl(5, [(1, CertificateHold)])?).await?;
    let follow = format!("crl follow plant {} --interval 1s --wait", server.url);
    fails(&lab, &follow, "outbound_allow").await?;
    fails(&lab, "setting set outbound_allow localhost", "not an IP address").await?;
    ctl(&lab, "setting set outbound_allow 127.0.0.1").await?;
    ensure!(ctl(&lab, &follow.replace("--wait", "--dry-run")).await?["held"] == 1);
    ensure!(ctl(&lab, &follow).await?["held"] == 1, "the dry run changed nothing");
    ensure!(ctl(&lab, "crl refresh plant --dry-run").await?["entries"] == 1);

    // Each of these would lift the hold and revoke the other certificate.
    let entries = [(2, KeyCompromise)];
    let next = root.crl(6, entries)?;
    for (file, cause) in [
        (ExternalAuthority::root("Plant")?.crl(6, entries)?, "forged"),
        (next[..next.len() - 1].to_vec(), "truncated"),
        (root.crl(4, entries)?, "outdated"),
        (
            root.crl_with(6, entries, |params| params.this_update = date_time_ymd(3000, 1, 1))?,
            "in the future",
        ),
        (Vec::new(), "not a CRL"),
    ] {
        server.publish(&file);
        fails(&lab, "crl refresh plant", cause).await?;
        wait_for_source(&lab, has_error(cause)).await?;
    }
    server.publish_with_length(&next, CRL_BYTES_MAX + 1);
    wait_for_source(&lab, has_error("larger than the limit")).await?;
    wait_for_problem(&lab, "failing", 1.0).await?;
    client.ping().await?;
    ensure!(connect(&lab, &held).await?.is_none());

    server.publish(&next);
    client.ended().await?;
    let mut client = session(&lab, &held).await?;
    wait_for_problem(&lab, "failing", 0.0).await?;

    server.publish(&root.crl_with(7, entries, |params| params.next_update = date_time_ymd(2021, 1, 1))?);
    wait_for_problem(&lab, "stale", 1.0).await?;
    client.ping().await?;
    server.publish(&[]);
    ctl(&lab, "crl set plant --lockout-after 1h").await?;
    client.ended().await?;
    wait_for_problem(&lab, "locked_out", 1.0).await?;
    ctl(&lab, "crl set plant --lockout-after never").await?;
    session(&lab, &held).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distribution_points_of_verified_certificates_are_followed_on_request() -> Result<()> {
    const LDAP: &str = "ldap:///CN=Plant";
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    let legacy = ExternalAuthority::root("Legacy")?;
    trust(&lab, "plant", &root.pem()).await?;
    trust(&lab, "legacy", &legacy.pem()).await?;
    let server = FileServer::start(&root.crl(1, [(1, KeyCompromise)])?).await?;
    let leaf = |issuer: &ExternalAuthority, serial: u64, urls: &[&str]| {
        issuer.leaf_with(&format!("pump-{serial}"), |params| {
            let uris = urls.iter().map(ToString::to_string).collect();
            params.crl_distribution_points = vec![CrlDistributionPoint { uris }];
            params.serial_number = Some(serial.into());
        })
    };
    let unverified = leaf(&ExternalAuthority::root("Plant")?, 3, &[&format!("{}?unverified", server.url)])?;
    lab.register("unverified", &unverified.chain[0]).await?;
    let client = session(&lab, &leaf(&root, 1, &[LDAP, &server.url])?).await?;
    ctl(&lab, "setting set outbound_allow 127.0.0.1").await?;
    session(&lab, &leaf(&legacy, 2, &[LDAP])?).await?;
    ctl(&lab, "crl discovery on").await?;
    client.ended().await?;

    wait_for_source(&lab, has_error("ldap: URLs are not supported")).await?;
    let status = ctl(&lab, "crl status").await?;
    ensure!(status["items"].as_array().map(Vec::len) == Some(2), "{status}");
    lab.cluster.shutdown().await;
    Ok(())
}
