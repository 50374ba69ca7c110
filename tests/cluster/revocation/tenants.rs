//! Certificates of one tenant below an authority of another.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;

use super::*;

/// Tenants `a` and `b`. The context `a.toml` is an administrator of `a`.
async fn two_tenants() -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.create_open_tenant("a").await?;
    lab.create_open_tenant("b").await?;
    succeed(&lab, "administrator issue ann --role administrator --tenant a --out a.toml").await?;
    Ok(lab)
}

async fn expect_forbidden(lab: &InProcessTestCluster, line: &str) -> Result<()> {
    let refused = run(lab, &format!("--context a.toml {line}")).await?;
    ensure!(refused.code != 0 && refused.err.contains("whole cluster"), "{line}: {refused:?}");
    ensure!(
        !refused.err.contains("b/") && !refused.err.contains("tenant b"),
        "the error reveals the other tenant: {refused:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_cluster_administrator_registers_below_another_tenants_first_use_authority() -> Result<()> {
    let lab = two_tenants().await?;
    let root = ExternalAuthority::root("Root of B")?;
    let line = root.intermediate("Line of B")?;
    trust(&lab, "root", &root, " --tenant b --registration on-first-use").await?;
    let direct = root.leaf("pump", 1)?;
    let below = line.leaf("valve", 1)?;
    write(&lab, "pump", &[&direct.chain[0]])?;
    expect_forbidden(&lab, "certificate register pump pump.pem").await?;
    // Omitting the intermediate does not help, once a device has presented it.
    drop(session(&lab, &with_issuer(line.leaf("first", 2)?, &line)).await?);
    // Hiding the intermediate among other intermediates of the same name does not help either.
    for number in 0..10 {
        let namesake = ExternalAuthority::root("Root of A")?.intermediate("Line of B")?;
        write(&lab, "decoy", &[&namesake.leaf("decoy", 1)?.chain[0], &namesake.chain[0]])?;
        succeed(&lab, &format!("--context a.toml certificate register decoy-{number} decoy.pem")).await?;
    }
    write(&lab, "valve", &[&below.chain[0]])?;
    expect_forbidden(&lab, "certificate register valve valve.pem").await?;
    // Revoking the ECDSA twin of a certificate would cut the original's sessions.
    succeed(&lab, "authority create own --tenant b").await?;
    let issued = lab.issue_in("b", "own", "meter").await?;
    write(
        &lab,
        "twin",
        &[&revoq_credentials::x509::twin(&issued.leaf.chain[0]).expect("the signature is ECDSA")],
    )?;
    expect_forbidden(&lab, "certificate register twin twin.pem").await?;

    succeed(&lab, "certificate register pump pump.pem --tenant a").await?;
    let mut overlapping = session(&lab, &direct).await?;
    let scoped = succeed(&lab, "authority suspend root --tenant b --wait").await?;
    ensure!(scoped.err.contains("tenant a has 1"), "{scoped:?}");
    overlapping.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_cluster_administrator_trusts_a_ca_above_another_tenants_certificates() -> Result<()> {
    let lab = two_tenants().await?;
    let root = ExternalAuthority::root("Root")?;
    let namesake = ExternalAuthority::root("Root")?;
    let leaf = root.leaf("pump", 1)?;
    write(&lab, "pump", &[&leaf.chain[0]])?;
    succeed(&lab, "certificate register pump pump.pem --tenant b").await?;
    write(&lab, "root", &[&root.chain[0]])?;
    expect_forbidden(&lab, "authority trust root --certificate root.pem").await?;
    trust(&lab, "namesake", &namesake, " --context a.toml").await?;

    trust(&lab, "root", &root, " --tenant a").await?;
    let mut overlapping = session(&lab, &leaf).await?;
    let by_tenant = succeed(&lab, "--context a.toml authority suspend root --wait").await?;
    ensure!(by_tenant.err.contains("keep working") && !by_tenant.err.contains("pump"), "{by_tenant:?}");
    let by_cluster = succeed(&lab, "authority revoke root --tenant a --yes --wait").await?;
    ensure!(by_cluster.err.contains("tenant b has 1") && by_cluster.err.contains("pump"), "{by_cluster:?}");
    overlapping.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}
