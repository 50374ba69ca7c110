//! `quota_change_rate`.

use anyhow::{Context, Result, ensure};
use revoq_credentials::pem;
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use super::{OLGA, TIMEOUT, rest_client, start, usage_of, write};
use crate::first_use::trust;
use crate::revoqctl::{fails, json, run, succeed};

const REFUSAL: &str = "the limit quota_change_rate of 1 changes per minute is reached; try again in";

/// Starts a cluster in which `acme` has used its quota for the next half hour, with the devices `d0` to `d29`.
async fn start_exhausted() -> Result<InProcessTestCluster> {
    let lab = start(1, 1).await?;
    let factory = ExternalAuthority::root("Factory")?;
    trust(&lab, "factory", &factory, &["--tenant", "acme"]).await?;
    let mut bundle = String::new();
    for n in 0..30 {
        bundle += &pem::encode(pem::CERTIFICATE, &factory.leaf(&format!("d{n}"), n + 1)?.chain[0]);
    }
    write(&lab, "fleet.pem", bundle)?;
    succeed(&lab, "setting set quota_change_rate 1").await?;
    succeed(&lab, &format!("{OLGA} certificate import fleet.pem")).await?;
    ensure!(usage_of(&lab, "acme").await?["devices"] == 30, "a bulk request is admitted whole");
    Ok(lab)
}

async fn audit_entries(lab: &InProcessTestCluster) -> Result<usize> {
    Ok(json(lab, "audit list --all").await?["items"].as_array().context("a list")?.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exhausted_rate_stops_the_audit_log_but_no_denial() -> Result<()> {
    let lab = start_exhausted().await?;
    let rest = rest_client(&lab).await?;
    write(&lab, "stolen.csv", "device\nd3\nd4\n")?;
    let denials = [
        "device suspend d0 --wait",
        "device revoke d1 --yes --wait",
        "device delete d2 --yes",
        "certificate revoke --from stolen.csv --yes",
        "certificate revoke --serial 0x77 --issuer CN=Factory --yes",
    ];
    for line in denials {
        let before = audit_entries(&lab).await?;
        succeed(&lab, &format!("{OLGA} {line}")).await?;
        ensure!(audit_entries(&lab).await? > before, "{line} is audited");
    }
    ensure!(json(&lab, "device show d4 --tenant acme").await?["state"] == "revoked");

    fails(&lab, &format!("{OLGA} {}", denials[0]), "suspended").await?;
    let before = audit_entries(&lab).await?;
    for line in denials {
        let repeated = run(&lab, &format!("{OLGA} {line}")).await?;
        ensure!(!repeated.err.contains(REFUSAL), "{line}: {repeated:?}");
        ensure!(audit_entries(&lab).await? == before, "{line} is audited again");
    }
    for line in
        ["device create new", "device create d5", "device reactivate d0", "session disconnect --device d5"]
    {
        fails(&lab, &format!("{OLGA} {line}"), REFUSAL).await?;
    }
    fails(&lab, &format!("{OLGA} tenant create third"), "an administrator of the whole cluster").await?;
    let response = rest.send("POST", "/api/v1/devices", r#"{"name": "new"}"#).await?.to_string();
    ensure!(response.starts_with("HTTP/1.0 429") && response.contains(REFUSAL), "{response}");
    let seconds =
        response.lines().find_map(|line| line.strip_prefix("retry-after: ")).context("Retry-After")?;
    ensure!(seconds.parse::<u32>()? > 60, "{response}");

    succeed(&lab, "device create by-provider --tenant acme").await?;
    ensure!(audit_entries(&lab).await? == before + 1);
    succeed(&lab, "administrator issue otto --role operator --tenant default --out otto.toml").await?;
    succeed(&lab, "--context ./otto.toml device create by-neighbour").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_waits_for_the_rate_beyond_its_timeout() -> Result<()> {
    let lab = start_exhausted().await?;
    write(&lab, "secret", "correct horse")?;
    let login = |n| format!("[tenants.acme.logins.u{n}]\npassword = {{ file = \"secret\" }}\n");
    write(&lab, "revoq.toml", (0..3).map(login).collect::<String>())?;
    let mut command = lab.revoqctl_command(&["--context", "./olga.toml", "apply", "revoq.toml"])?;
    let mut apply = command.stderr(std::process::Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut notes = BufReader::new(apply.stderr.take().context("a pipe")?).lines();
    while !timeout(TIMEOUT, notes.next_line()).await??.context("a note on the quota")?.contains(REFUSAL) {}
    succeed(&lab, "setting set quota_change_rate 6000 --tenant acme").await?;
    ensure!(timeout(TIMEOUT, apply.wait()).await??.success());
    ensure!(usage_of(&lab, "acme").await?["devices"] == 33);
    lab.cluster.shutdown().await;
    Ok(())
}
