//! Registration on first use of certificates created by the `openssl` command.

use anyhow::{Result, ensure};
use revoq_tests::process::run_with;
use revoq_tests::{ClusterAccess, InProcessTestCluster, LeafCertificate};

use super::*;

const CA: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign";

/// Writes `NAME.pem` and `NAME.key`. Without extensions the certificate is X.509 v1.
async fn sign(
    cluster: &ClusterAccess,
    name: &str,
    issuer: &str,
    extensions: &str,
    digest: &str,
) -> Result<()> {
    std::fs::write(cluster.directory().join("extensions"), extensions)?;
    let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
    let signer = if name == issuer {
        format!("-key {name}.key")
    } else {
        format!("-CA {issuer}.pem -CAkey {issuer}.key")
    };
    for line in [
        format!(
            "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out request"
        ),
        format!("x509 -req -in request {signer} -days 2 -{digest} {extensions} -out {name}.pem"),
    ] {
        let mut openssl = tokio::process::Command::new("openssl");
        let done = run_with(openssl.args(line.split_whitespace()).current_dir(cluster.directory())).await?;
        ensure!(done.code == 0, "openssl {line}: {done:?}");
    }
    Ok(())
}

fn leaf(cluster: &ClusterAccess, chain: &[&str]) -> Result<LeafCertificate> {
    let read = |file: String| std::fs::read_to_string(cluster.directory().join(file));
    let text = chain.iter().map(|name| read(format!("{name}.pem"))).collect::<Result<String, _>>()?;
    LeafCertificate::from_pem(&text, &read(format!("{}.key", chain[0]))?)
}

async fn with_root() -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    sign(&lab, "root", "root", CA, "sha256").await?;
    succeed(&lab, "authority trust root --certificate root.pem --registration on-first-use").await?;
    Ok(lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_1_leaves_are_registered_on_first_use() -> Result<()> {
    let lab = with_root().await?;
    sign(&lab, "line", "root", CA, "sha256").await?;
    sign(&lab, "last", "root", "basicConstraints=critical,CA:TRUE,pathlen:0", "sha256").await?;
    sign(&lab, "deep", "last", CA, "sha256").await?;
    sign(&lab, "bound", "root", &format!("{CA}\nnameConstraints=permitted;DNS:example.com"), "sha256")
        .await?;
    for (chain, digest, is_accepted) in [
        (&["direct", "root"][..], "sha256", true),
        (&["below", "line"], "sha256", true),
        (&["weak", "root"], "sha1", false),
        (&["forged", "direct"], "sha256", false),
        (&["too-deep", "deep", "last"], "sha256", false),
        (&["constrained", "bound"], "sha256", false),
    ] {
        sign(&lab, chain[0], chain[1], "", digest).await?;
        let leaf = leaf(&lab, chain)?;
        ensure!(
            revoq_credentials::x509::parse(&leaf.chain[0])?.version == 1,
            "this openssl writes no v1 certificates"
        );
        wait_for_latest_revision(&lab).await?;
        ensure!(is_rejected(&lab, &leaf).await? != is_accepted, "{chain:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Waits until the broker node has every change so far.
async fn wait_for_latest_revision(cluster: &ClusterAccess) -> Result<()> {
    cluster.fence(0, cluster.status(0).await?.revision).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_intermediate_without_key_cert_sign_is_rejected() -> Result<()> {
    let lab = with_root().await?;
    sign(&lab, "line", "root", "basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature", "sha256")
        .await?;
    wait_for_latest_revision(&lab).await?;
    for (name, extensions) in [("v1", ""), ("v3", "extendedKeyUsage=clientAuth")] {
        sign(&lab, name, "line", extensions, "sha256").await?;
        let leaf = leaf(&lab, &[name, "line"])?;
        ensure!(is_rejected(&lab, &leaf).await?, "{name}");
        write(&lab, "chain", &[&leaf.chain[0], &leaf.chain[1]])?;
    }
    ensure!(succeed(&lab, "session refused").await?.out.contains("keyCertSign"));
    for line in ["certificate register pump chain.pem", "authority trust line --certificate line.pem"] {
        let refused = run(&lab, line).await?;
        ensure!(refused.code != 0 && refused.err.contains("keyCertSign"), "{line}: {refused:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
