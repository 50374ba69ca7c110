//! A replica's data directory reveals no key without `secret`.

use std::path::Path;

use anyhow::{Result, ensure};
use revoq_tests::fleet::SECRET;
use revoq_tests::process::{ProcessOutput, binary, run_with};
use revoq_tests::{FleetConfig, ProcessFleet};
use tokio::process::Command;

use super::TIMEOUT;

const OTHER: &str = "another secret, of at least 32 characters";

/// Whether every file with a key is encrypted.
pub(crate) fn is_encrypted(data: &Path) -> Result<bool> {
    for name in ["key.pem", "key-encryption-key", "cluster-root-key.pem", "administrator.toml"] {
        let text = String::from_utf8_lossy(&std::fs::read(data.join(name))?).into_owned();
        if !text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("BEGIN PRIVATE KEY") {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn run(program: &Path, line: &str, data: &Path, secrets: &[(&str, &str)]) -> Result<ProcessOutput> {
    let variables = secrets.iter().map(|(key, value)| (format!("REVOQ_CONTROL_{key}"), value));
    run_with(Command::new(program).args(line.split(' ')).current_dir(data).envs(variables)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_open_only_with_the_secret_and_follow_its_rotation() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, ..FleetConfig::sized(1, 0) }).await?;
    let data = fleet.data(0);
    ensure!(is_encrypted(data)?);
    let revoqctl = binary("revoqctl")?;
    for context in ["./", "administrator.toml"] {
        let line = format!("--context {context} --endpoint {} tenant list", fleet.replica(0));
        let refused = run(&revoqctl, &line, data, &[("SECRET", OTHER)]).await?;
        ensure!(refused.code != 0 && refused.err.contains("REVOQ_CONTROL_SECRET"), "{refused:?}");
        ensure!(run(&revoqctl, &line, data, &[("SECRET", SECRET)]).await?.code == 0);
    }
    let opens_root_key = async |secret| {
        let line = "pkey -in cluster-root-key.pem -noout -passin env:REVOQ_CONTROL_SECRET";
        anyhow::Ok(run(Path::new("openssl"), line, data, &[("SECRET", secret)]).await?.code == 0)
    };
    ensure!(opens_root_key(SECRET).await? && !opens_root_key(OTHER).await?);

    fleet.replica_process(0).terminate(TIMEOUT).await?;
    for secrets in [&[][..], &[("SECRET", OTHER)]] {
        let line = format!("--name replica-1 --data . --listen 127.0.0.1:0 --advertise {}", fleet.replica(0));
        let refused = run(&binary("revoq-control")?, &line, data, secrets).await?;
        ensure!(
            refused.code != 0 && refused.err.contains("encrypted with the replicas' `secret`"),
            "{refused:?}"
        );
    }
    let rotating = [("REVOQ_CONTROL_SECRET", OTHER), ("REVOQ_CONTROL_PREVIOUS_SECRET", SECRET)];
    for variables in [&rotating[..], &rotating[..1]] {
        fleet.start_replica_with(0, variables).await?;
        fleet.wait_ready().await?;
        fleet.issue(&format!("device-{}", variables.len())).await?;
        fleet.replica_process(0).terminate(TIMEOUT).await?;
    }
    ensure!(is_encrypted(data)? && opens_root_key(OTHER).await? && !opens_root_key(SECRET).await?);
    Ok(())
}

#[tokio::test]
async fn a_new_cluster_needs_a_secret_that_broker_nodes_do_not_have() -> Result<()> {
    let data = tempfile::tempdir()?;
    for line in ["--name a --data . --listen 127.0.0.1:0", "--name a --data . --listen 127.0.0.1:0 --check"] {
        let refused = run(&binary("revoq-control")?, line, data.path(), &[]).await?;
        ensure!(refused.code != 0 && refused.err.contains("it encrypts the replica's keys"), "{refused:?}");
        let refused = run(
            &binary("revoq-control")?,
            line,
            data.path(),
            &[("SECRET", SECRET), ("BROKER_SECRET", SECRET)],
        )
        .await?;
        ensure!(refused.code != 0 && refused.err.contains("must differ from `secret`"), "{refused:?}");
        ensure!(!refused.err.contains(SECRET) && !data.path().join("node.toml").exists());
    }
    Ok(())
}
