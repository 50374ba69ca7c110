//! Registration on first use of certificates created by the `openssl` command.

use anyhow::{Result, ensure};
use revoq_tests::process::run_with;
use revoq_tests::{ClusterAccess, InProcessTestCluster, LeafCertificate};

use super::*;
use crate::lifecycle::crls::server::FileServer;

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defect_of_a_ca_must_be_accepted_by_name() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    sign(&lab, "weak", "weak", "basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature", "sha256")
        .await?;
    sign(&lab, "root", "root", CA, "sha256").await?;
    sign(&lab, "line", "root", &format!("{CA}\npolicyConstraints=requireExplicitPolicy:0"), "sha256").await?;
    for (root, chain, defect, other) in [
        ("weak", ["a", "weak"], "no-key-cert-sign", "policy-constraints"),
        ("root", ["b", "line"], "policy-constraints", "no-key-cert-sign"),
    ] {
        sign(&lab, chain[0], chain[1], "extendedKeyUsage=clientAuth", "sha256").await?;
        let leaf = leaf(&lab, &chain)?;
        succeed(&lab, &format!("authority trust {root} --certificate {root}.pem")).await?;
        // The rule itself is refused if the authority has the defect.
        let rule = format!("authority registration {root} on-first-use --accept-defect");
        let refusal = run(&lab, &format!("{rule} {other}")).await?;
        wait_for_latest_revision(&lab).await?;
        ensure!(is_rejected(&lab, &leaf).await?, "{defect}");
        ensure!(refusal.err.contains(defect) || succeed(&lab, "session refused").await?.out.contains(defect));
        succeed(&lab, &format!("{rule} {defect}")).await?;
        revoq_tests::until("the chip is accepted", TIMEOUT, || connect(&lab, &leaf)).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chip_is_registered_only_if_a_current_crl_covers_it() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("outbound_allow", "127.0.0.1").await?;
    let maker = ExternalAuthority::root("Maker")?;
    let server = FileServer::start(&maker.crl(1, [(1, rcgen::RevocationReason::KeyCompromise)])?).await?;
    let chip = |serial: u64, url: &str| {
        maker.leaf_with(&format!("chip-{serial}"), |params| {
            params.serial_number = Some(serial.into());
            params.crl_distribution_points = vec![rcgen::CrlDistributionPoint { uris: vec![url.to_owned()] }];
        })
    };
    trust(&lab, "maker", &maker, " --registration on-first-use").await?;
    wait_for_latest_revision(&lab).await?;
    ensure!(is_rejected(&lab, &chip(1, &server.url)?).await?, "the CRL that the chip names was not read");
    let good = chip(2, &server.url)?;
    let mut client = revoq_tests::until("a good chip is accepted", TIMEOUT, || connect(&lab, &good)).await?;
    let status = crate::revoqctl::json(&lab, "crl status").await?;
    let source = status["items"][0]["name"].as_str().context("no source")?;

    let partition = rcgen::CrlIssuingDistributionPoint {
        distribution_point: rcgen::CrlDistributionPoint { uris: vec![server.url.clone()] },
        scope: None,
    };
    let partition = maker.crl_with(2, [], |list| list.issuing_distribution_point = Some(partition))?;
    let expired = maker.crl_with(3, [], |list| list.next_update = rcgen::date_time_ymd(2021, 1, 1))?;
    for (list, chip, problem) in [
        (partition, chip(3, "http://127.0.0.2:9/other.crl")?, "does not cover this certificate"),
        (expired, chip(4, &server.url)?, "expired at 2021"),
    ] {
        server.publish(&list);
        succeed(&lab, &format!("crl reset {source} --yes")).await?;
        succeed(&lab, &format!("crl refresh {source}")).await?;
        ensure!(is_rejected(&lab, &chip).await?, "{problem}");
        let refused = succeed(&lab, "session refused").await?.out;
        ensure!(refused.contains(problem) && refused.contains(source), "{refused}");
        client.ping().await?;
    }
    ensure!(crate::revoqctl::json(&lab, "device list").await?["items"].as_array().map(Vec::len) == Some(1));
    lab.cluster.shutdown().await;
    Ok(())
}
