//! Denying an authority is a single change that applies to every certificate below it.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Version};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{InProcessTestCluster, MqttTestClient, until};

use super::*;

/// With `--long`, this exceeds the limit of 50,000 certificates that can be denied individually.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_root_cuts_every_certificate_below_its_intermediate() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let count = if is_long() { 55_000 } else { 60 };
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    trust(&lab, "root", &root, "").await?;
    trust(&lab, "line", &line, "").await?;
    let sample = register_many(&lab, &line, count).await?;
    let mut sessions = Vec::new();
    for leaf in &sample {
        sessions.push(session(&lab, leaf).await?);
    }
    let preview = succeed(&lab, "authority revoke root --dry-run --output json").await?;
    let preview: serde_json::Value = serde_json::from_str(&preview.out)?;
    ensure!(
        preview["credentials"] == count && preview["sessions"][0]["sessions"] == sample.len(),
        "{preview:#}"
    );

    succeed(&lab, "authority revoke root --yes --wait").await?;
    ensure!(lab.status(0).await?.denied == 0, "certificates were denied individually");
    for (session, leaf) in sessions.into_iter().zip(&sample) {
        session.ended().await?;
        ensure!(is_rejected(&lab, leaf).await?);
    }
    let explained = run(&lab, "certificate explain --device many-0").await?;
    ensure!(
        explained.out.contains("authority default/root") && explained.out.contains("revoked"),
        "{explained:?}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denying_an_authority_that_was_trusted_later_cuts_existing_sessions() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let namesake = ExternalAuthority::root("Root")?;
    let sent = root.intermediate("Sent")?;
    let trusted = root.intermediate("Trusted")?;
    let leaves = [root.leaf("a", 1)?, sent.leaf("b", 1)?, trusted.leaf("c", 1)?];
    let stranger = namesake.leaf("d", 1)?;
    register(&lab, "a", &[&leaves[0].chain[0]]).await?;
    register(&lab, "b", &[&leaves[1].chain[0], &sent.chain[0]]).await?;
    register(&lab, "c", &[&leaves[2].chain[0]]).await?;
    register(&lab, "d", &[&stranger.chain[0]]).await?;
    let [a, b, c] = [
        session(&lab, &leaves[0]).await?,
        session(&lab, &leaves[1]).await?,
        session(&lab, &leaves[2]).await?,
    ];
    let mut other = session(&lab, &stranger).await?;

    trust(&lab, "root", &root, "").await?;
    succeed(&lab, "authority suspend root --accept-unknown-issuers").await?;
    a.ended().await?;
    b.ended().await?;
    // Trusting the intermediate reveals that it is below the suspended root.
    trust(&lab, "trusted", &trusted, "").await?;
    c.ended().await?;
    other.ping().await?;
    ensure!(lab.status(0).await?.denied == 0, "certificates were denied individually");

    succeed(&lab, "authority reactivate root --wait").await?;
    succeed(&lab, "certificate revoke --authority root --issued-before now --yes").await?;
    for leaf in &leaves {
        ensure!(is_rejected(&lab, leaf).await?, "the selector missed a certificate below the root");
    }
    other.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_root_keeps_denying_and_ends_persistent_sessions() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    let leaf = line.leaf("pump", 1)?;
    trust(&lab, "root", &root, "").await?;
    trust(&lab, "line", &line, "").await?;
    register(&lab, "pump", &[&leaf.chain[0]]).await?;
    let mut persistent = Connect::new(Version::V5, "persistent".parse()?);
    persistent.clean_start = false;
    persistent.properties.session_expiry_s = Some(600);
    let client = MqttTestClient::connect_with(lab.broker(0), lab.tls(Some(&leaf))?, persistent).await?;
    ensure!(client.is_ok(), "{:?}", client.err());
    drop(client);
    let is_stored = async || Ok::<_, anyhow::Error>(run(&lab, "session show persistent").await?.code == 0);
    ensure!(is_stored().await?, "the session was not stored");

    succeed(&lab, "authority delete root --yes --wait").await?;
    until("the session is discarded", TIMEOUT, || async { Ok((!is_stored().await?).then_some(())) }).await?;
    let lab = lab.restart().await?;
    ensure!(is_rejected(&lab, &leaf).await?, "the deleted root stopped denying after the restart");
    trust(&lab, "again", &root, "").await?;
    until("the device is accepted again", TIMEOUT, || connect(&lab, &leaf)).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_revoked_authority_does_not_admit_new_certificates() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    trust(&lab, "root", &root, " --registration on-first-use").await?;
    trust(&lab, "line", &line, "").await?;
    succeed(&lab, "authority revoke line --yes").await?;
    succeed(&lab, "authority delete line --yes --wait").await?;

    let leaf = with_issuer(line.leaf("pump", 1)?, &line);
    ensure!(is_rejected(&lab, &leaf).await?);
    write(&lab, "pump", &[&leaf.chain[0]])?;
    let by_hand = run(&lab, "certificate register pump pump.pem").await?;
    ensure!(by_hand.code == 4 && by_hand.err.contains("revoked and then deleted"), "{by_hand:?}");

    let again = trust(&lab, "again", &line, "").await?;
    ensure!(again.err.contains("accepted again"), "{again:?}");
    succeed(&lab, "certificate register pump pump.pem").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_intermediate_is_taken_from_other_registrations_or_reported() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    let unknown = root.intermediate("Unknown")?;
    let [before, whole, after] = [line.leaf("before", 1)?, line.leaf("whole", 2)?, line.leaf("after", 3)?];
    let alone = unknown.leaf("alone", 1)?;
    trust(&lab, "root", &root, "").await?;
    register(&lab, "alone", &[&alone.chain[0]]).await?;
    register(&lab, "before", &[&before.chain[0]]).await?;
    register(&lab, "whole", &[&whole.chain[0], &line.chain[0]]).await?;
    register(&lab, "after", &[&after.chain[0]]).await?;
    let cut = [session(&lab, &before).await?, session(&lab, &after).await?];
    let mut reported = session(&lab, &alone).await?;

    // The leader may or may not have linked `before` to the root by now.
    let done = run(&lab, "authority revoke root --yes").await?;
    for session in cut {
        session.ended().await?;
    }
    ensure!(done.code == 4 && done.err.contains("not affected: `CN=Unknown`. If"), "{done:?}");
    reported.ping().await?;
    trust(&lab, "unknown", &unknown, "").await?;
    reported.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_authority_does_not_undo_the_revocation_of_its_predecessor() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    for (name, serial) in [("old", 1), ("new", 2)] {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.serial_number = Some(rcgen::SerialNumber::from(serial));
        write(&lab, name, &[params.self_signed(&key)?.der()])?;
        succeed(&lab, &format!("authority trust {name} --certificate {name}.pem")).await?;
    }
    succeed(&lab, "authority revoke old --reason key-compromise --yes").await?;
    let refused = run(&lab, "authority delete old --yes").await?;
    ensure!(refused.code == 4 && refused.err.contains("undo the revocation"), "{refused:?}");
    succeed(&lab, "authority delete new --yes").await?;
    succeed(&lab, "authority delete old --yes").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
