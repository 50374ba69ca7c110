//! Issuing a tenant's first certificates, and how `revoqctl` reports them.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::run_with;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_certificate_creates_the_authority() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    for tenant in ["acme", "race"] {
        lab.revoqctl_ok(&["tenant", "create", tenant]).await?;
    }
    let first = lab.revoqctl(&["certificate", "issue", "pump", "--tenant", "acme", "--ttl", "7300d"]).await?;
    ensure!(first.code == 0 && first.err.contains("had no authority, so devices was created"), "{first:?}");
    ensure!(!first.err.contains("cannot outlive its authority"), "{first:?}");
    let second = lab.revoqctl(&["certificate", "issue", "valve", "--tenant", "acme"]).await?;
    ensure!(second.code == 0 && !second.err.contains("devices was created"), "{second:?}");

    let issue = async |device| lab.revoqctl(&["certificate", "issue", device, "--tenant", "race"]).await;
    let (a, b, c, d) = tokio::join!(issue("a"), issue("b"), issue("c"), issue("d"));
    for issued in [a?, b?, c?, d?] {
        ensure!(issued.code == 0, "{issued:?}");
    }
    let authorities = lab.revoqctl_json(&["authority", "list", "--tenant", "race"]).await?;
    ensure!(authorities["items"].as_array().map(Vec::len) == Some(1), "{authorities:#}");

    // A suspended authority is not replaced by a new one.
    lab.revoqctl_ok(&["authority", "suspend", "devices", "--tenant", "race"]).await?;
    let refused = lab.revoqctl(&["certificate", "issue", "e", "--tenant", "race", "--out", "e"]).await?;
    ensure!(refused.code == 4 && !lab.directory().join("e").exists(), "{refused:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_does_not_outlive_its_authority() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    lab.revoqctl_ok(&["authority", "create", "short", "--ttl", "30d"]).await?;
    let issue = ["certificate", "issue", "pump", "--authority", "short", "--ttl"];
    let issued = lab.revoqctl(&[&issue[..], &["30d"]].concat()).await?;
    ensure!(issued.code == 0 && issued.err.contains("cannot outlive its authority"), "{issued:?}");
    let refused = lab.revoqctl(&[&issue[..], &["60d"]].concat()).await?;
    ensure!(refused.code == 2 && refused.err.contains("--ttl `60d` is not valid"), "{refused:?}");
    ensure!(refused.err.contains("use at most 29d"), "{refused:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_show_the_effective_state() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    lab.revoqctl_ok(&["certificate", "issue", "pump", "--out", "pump"]).await?;
    std::fs::write(lab.directory().join("password"), "pencil")?;
    lab.revoqctl_ok(&["password", "set", "pump", "--device", "pump", "--password-file", "password"]).await?;
    let output = lab.revoqctl_ok(&["password", "suspend", "pump"]).await?;
    ensure!(output.contains("1 password;"), "{output}");
    lab.revoqctl_ok(&["password", "reactivate", "pump"]).await?;
    let output = lab.revoqctl_ok(&["device", "suspend", "pump"]).await?;
    ensure!(output.contains("2 credentials;"), "{output}");
    for kind in ["certificate", "password"] {
        let listed = lab.revoqctl_ok(&[kind, "list"]).await?;
        ensure!(listed.contains("suspended") && listed.contains("device default/pump"), "{listed}");
        let item = lab.revoqctl_json(&[kind, "list"]).await?["items"][0].clone();
        // For compatibility with scripts, `state` remains the credential's own state.
        ensure!(item["state"] == "inactive" && item["effective_state"] == "suspended", "{item:#}");
    }
    let shown = lab.revoqctl_ok(&["certificate", "show", "pump/cert.pem"]).await?;
    ensure!(shown.contains("own state") && shown.contains("inactive"), "{shown}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// A CSR as Windows creates it. Names that the administrator overrides need not be parseable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overridden_names_in_a_csr_are_ignored() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let principal = "subjectAltName=otherName:1.3.6.1.4.1.311.20.2.3;UTF8:pump@example.com";
    let config = "[req]\ndistinguished_name=name\nstring_mask=nombstr\nprompt=no\n[name]\nCN=Pump & Co\n";
    std::fs::write(lab.directory().join("req.cnf"), config)?;
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-new", "-nodes", "-config", "req.cnf", "-addext", principal]);
    openssl.args([
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-keyout",
        "x.key",
        "-out",
        "x.csr",
    ]);
    let made = run_with(openssl.current_dir(lab.directory())).await?;
    ensure!(made.code == 0, "{made:?}");
    let sign = ["certificate", "sign", "pump", "--csr", "x.csr"];
    let refused = lab.revoqctl(&sign).await?;
    ensure!(refused.code == 2 && refused.err.contains("--san"), "{refused:?}");
    lab.revoqctl_ok(&[&sign[..], &["--san", "DNS:pump.example", "--out", "one"]].concat()).await?;
    let subject = lab.revoqctl_json(&["certificate", "show", "one/cert.pem"]).await?["subject"].clone();
    ensure!(subject == "CN=Pump & Co", "{subject}");
    let both = ["--san", "DNS:pump.example", "--common-name", "pump", "--out", "two"];
    lab.revoqctl_ok(&[&sign[..], &both].concat()).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
