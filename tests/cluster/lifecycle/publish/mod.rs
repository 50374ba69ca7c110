//! Issuing authorities as OpenSSL sees them: their CRLs, OCSP responses and chains.

mod company_root;
mod signer;
mod status;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{ProcessOutput, run_with};
use revoq_tests::{ClusterAccess, InProcessTestCluster};
use tempfile::TempDir;
use tokio::process::Command;

async fn start(replicas: usize) -> Result<InProcessTestCluster> {
    start_with(TempDir::new()?, replicas, "").await
}

/// `more` is added to the replicas' configuration file.
async fn start_with(directory: TempDir, replicas: usize, more: &str) -> Result<InProcessTestCluster> {
    let config = format!("revocation_listen = '127.0.0.1:0'\n{more}");
    let lab = InProcessTestCluster::open_with_control(directory, replicas, 1, &config).await?;
    lab.wait_feature("published-revocation").await?;
    succeed(&lab, &format!("revoqctl setting set revocation_url {}/", url(&lab, 0)?)).await?;
    Ok(lab)
}

fn url(lab: &InProcessTestCluster, replica: usize) -> Result<String> {
    Ok(format!("http://{}", lab.cluster.replica(replica)?.revocation_address().context("no listener")?))
}

/// Runs a space-separated command line in the cluster's directory. Returns whether it succeeded, and all output.
async fn run(cluster: &ClusterAccess, line: &str) -> Result<(bool, String)> {
    let words: Vec<_> = line.split_whitespace().collect();
    let ProcessOutput { code, out, err } = match words.split_first().context("an empty command")? {
        (&"revoqctl", arguments) => cluster.revoqctl(arguments).await?,
        (program, arguments) => {
            let mut command = Command::new(program);
            run_with(command.args(arguments).current_dir(cluster.directory()).env("no_proxy", "127.0.0.1"))
                .await?
        }
    };
    Ok((code == 0, out + &err))
}

async fn succeed(cluster: &ClusterAccess, line: &str) -> Result<String> {
    let (is_ok, output) = run(cluster, line).await?;
    ensure!(is_ok, "{line}: {output}");
    Ok(output)
}

async fn fail(cluster: &ClusterAccess, line: &str, expected: &str) -> Result<()> {
    let (is_ok, output) = run(cluster, line).await?;
    ensure!(!is_ok && output.contains(expected), "{line} must fail with {expected:?}: {output}");
    Ok(())
}

/// Checks a device's certificate by CRL and OCSP at one replica. `reason` is `None` if it must be valid. The
/// authority `factory` must be in `factory.pem`, and its root in `root.pem`.
async fn expect_status(
    lab: &InProcessTestCluster,
    replica: usize,
    device: &str,
    reason: Option<&str>,
) -> Result<()> {
    let url = url(lab, replica)?;
    succeed(lab, &format!("curl -sSf -o list.crl {url}/crl/default/factory.crl")).await?;
    let verify = format!(
        "openssl verify -crl_check -CAfile root.pem -CRLfile list.crl -untrusted {device}/chain.pem {device}/cert.pem"
    );
    match reason {
        Some(_) => fail(lab, &verify, "certificate revoked").await?,
        None => _ = succeed(lab, &verify).await?,
    }
    let expected = reason.map_or("cert.pem: good".to_owned(), |reason| format!("Reason: {reason}"));
    // Responses without a nonce are cached.
    for options in ["-sha256", "-no_nonce"] {
        let query = format!("-issuer factory.pem -cert {device}/cert.pem -url {url}/ocsp/default/factory");
        let output = succeed(lab, &format!("openssl ocsp -CAfile root.pem {options} {query}")).await?;
        let is_valid = output.contains("Response verify OK") && !output.contains("WARNING");
        ensure!(is_valid && output.contains(&expected), "{device} must have {expected:?}: {output}");
    }
    Ok(())
}

async fn crl_number(cluster: &ClusterAccess, file: &str) -> Result<u64> {
    let output = succeed(cluster, &format!("openssl crl -in {file} -noout -crlnumber")).await?;
    Ok(u64::from_str_radix(output.trim().trim_start_matches("crlNumber=").trim_start_matches("0x"), 16)?)
}
