//! Denying an external authority denies the certificates that it signed, whether they were registered before
//! or after it was trusted.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;

use crate::first_use::trust;

/// Registers a leaf certificate from a file that contains all of `chain`.
async fn register(lab: &InProcessTestCluster, device: &str, chain: &[&[u8]]) -> Result<()> {
    let file = format!("{device}.pem");
    std::fs::write(lab.directory().join(&file), revoq_credentials::pem::encode_certificates(chain))?;
    lab.revoqctl_ok(&["certificate", "register", device, &file]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denying_an_external_authority_denies_its_certificates() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Factory CA")?;
    let line = factory.intermediate("Line 7")?;
    let before = factory.leaf("m1", 1)?;
    let after = factory.leaf("m2", 2)?;
    let below = line.leaf("m3", 1)?;
    let stranger = ExternalAuthority::root("Factory CA")?.leaf("m4", 1)?;
    // `m1` is registered before the authority is trusted, `m2` afterwards, and `m3` together with its
    // intermediate. `m4` is from a different authority with the same name.
    register(&lab, "m1", &[&before.chain[0]]).await?;
    register(&lab, "m3", &[&below.chain[0], &line.chain[0]]).await?;
    register(&lab, "m4", &[&stranger.chain[0]]).await?;
    let mut early = lab.connect_leaf(0, &before, "early").await?;
    trust(&lab, "factory-a", &factory, &[]).await?;
    register(&lab, "m2", &[&after.chain[0]]).await?;

    for (change, back) in [("suspend", Some("reactivate")), ("revoke", None)] {
        for (leaf, who) in
            [(&before, "before"), (&after, "after"), (&below, "below"), (&stranger, "stranger")]
        {
            ensure!(lab.connect_leaf(0, leaf, who).await?.is_some(), "{who} is rejected before `{change}`");
        }
        let output = lab.revoqctl_ok(&["authority", change, "factory-a", "--yes", "--wait"]).await?;
        ensure!(output.contains('3') && output.contains("confirmed"), "{output}");
        early.take().expect("the client was accepted").ended().await?;
        for (leaf, who) in [(&before, "before"), (&after, "after"), (&below, "below")] {
            ensure!(lab.connect_leaf(0, leaf, who).await?.is_none(), "{who} is accepted after `{change}`");
        }
        ensure!(
            lab.connect_leaf(0, &stranger, "stranger").await?.is_some(),
            "another authority's device is rejected"
        );
        if let Some(back) = back {
            lab.revoqctl_ok(&["authority", back, "factory-a", "--wait"]).await?;
            early = lab.connect_leaf(0, &before, "early").await?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_of_a_deleted_authority_are_rejected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Factory CA")?;
    let leaf = factory.leaf("m1", 1)?;
    register(&lab, "m1", &[&leaf.chain[0]]).await?;
    trust(&lab, "factory-a", &factory, &[]).await?;
    ensure!(lab.connect_leaf(0, &leaf, "m1").await?.is_some(), "a registered certificate is rejected");
    lab.revoqctl_ok(&["authority", "delete", "factory-a", "--yes", "--wait"]).await?;
    ensure!(lab.connect_leaf(0, &leaf, "m1").await?.is_none(), "accepted although its authority is deleted");
    lab.cluster.shutdown().await;
    Ok(())
}
