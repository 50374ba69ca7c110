//! The binaries as an operator runs them: a replica, a broker node with a server certificate from files, and
//! `revoqctl`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::fleet::SECRET;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::{OutputFollower, ProcessOutput, binary, run, run_with};
use revoq_tests::until;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn revoqctl(directory: &Path, arguments: &[&str]) -> Result<ProcessOutput> {
    let mut command = Command::new(binary("revoqctl")?);
    command
        .args(arguments)
        .current_dir(directory)
        .env("REVOQ_CONTEXT", directory.join("data/administrator.toml"))
        .env("REVOQ_CONTROL_SECRET", SECRET);
    run_with(command.env("REVOQ_CONFIG", directory.join("contexts.toml"))).await
}

/// Writes a self-signed server certificate for localhost to `server.pem` and `server.key`.
async fn make_server_certificate(directory: &Path) -> Result<()> {
    let mut command = Command::new("openssl");
    command.args([
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "2",
    ]);
    command.args(["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]);
    command.args(["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", "new.key", "-out", "new.pem"]);
    let done = run_with(command.current_dir(directory)).await?;
    ensure!(done.code == 0, "{done:?}");
    std::fs::rename(directory.join("new.key"), directory.join("server.key"))?;
    std::fs::rename(directory.join("new.pem"), directory.join("server.pem"))?;
    Ok(())
}

async fn mosquitto_publish(directory: &Path, port: u16) -> Result<ProcessOutput> {
    let mut command = Command::new("mosquitto_pub");
    command.args(["-h", "localhost", "-p", &port.to_string(), "--cafile", "server.pem", "-V", "5"]);
    command.args(["--cert", "meter/chain.pem", "--key", "meter/key.pem", "-t", "x", "-m", "x", "-q", "1"]);
    run_with(command.current_dir(directory)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_certificate_from_files_is_reloaded_without_a_restart() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let (grpc, _grpc_reservation) = reserve_port().await?;
    let (tls, _tls_reservation) = reserve_port().await?;
    let grpc = grpc.to_string();
    let tls = tls.port();
    let mut control = Command::new(binary("revoq-control")?);
    control.args(["--name", "control-1", "--data", "data", "--listen", &grpc]).current_dir(directory);
    control.env("REVOQ_CONTROL_SECRET", SECRET);
    let _control = OutputFollower::start(&mut control)?;
    until("the replica responds", TIMEOUT, || async {
        Ok((revoqctl(directory, &["cluster", "status"]).await?.code == 0).then_some(()))
    })
    .await?;
    for arguments in
        [&["authority", "create", "factory"][..], &["certificate", "issue", "meter", "--out", "meter"]]
    {
        let done = revoqctl(directory, arguments).await?;
        ensure!(done.code == 0, "{done:?}");
    }
    let token = revoqctl(directory, &["cluster", "join", "--kind", "broker"]).await?;
    let token =
        token.out.split_whitespace().find(|word| word.starts_with("revoq1.")).context("no token")?.to_owned();

    make_server_certificate(directory).await?;
    let mut broker = Command::new(binary("revoq-broker")?);
    broker.args([
        "--name",
        "broker-1",
        "--control-plane",
        &grpc,
        "--tls-listen",
        &format!("127.0.0.1:{tls}"),
    ]);
    broker.args(["--http-listen", "off", "--tls-certificate", "server.pem", "--tls-key", "server.key"]);
    let _broker = OutputFollower::start(broker.env("REVOQ_BROKER_JOIN_TOKEN", token).current_dir(directory))?;
    until("a device publishes", TIMEOUT, || async {
        Ok((mosquitto_publish(directory, tls).await?.code == 0).then_some(()))
    })
    .await?;

    make_server_certificate(directory).await?;
    let refused = mosquitto_publish(directory, tls).await?;
    until("the new certificate is served", TIMEOUT, || async {
        Ok((mosquitto_publish(directory, tls).await?.code == 0).then_some(()))
    })
    .await
    .with_context(|| format!("before: {refused:?}"))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configuration_errors_name_the_file_and_key() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("broken.toml");
    std::fs::write(&file, "tls_listen = \"nowhere\"\n")?;
    for (binary_name, key) in [("revoq-broker", "tls_listen"), ("revoq-control", "tls_listen")] {
        let done = run(binary(binary_name)?, ["--config", &file.display().to_string()]).await?;
        ensure!(done.code == 2, "{binary_name}: {done:?}");
        ensure!(done.err.contains("broken.toml") && done.err.contains(key), "{binary_name}: {done:?}");
    }
    let data = directory.path().join("data").display().to_string();
    let arguments =
        ["--name", "x", "--data", &data, "--listen", "127.0.0.1:0", "--join-endpoints", "127.0.0.1:1"];
    let done =
        run_with(Command::new(binary("revoq-control")?).args(arguments).env("REVOQ_CONTROL_SECRET", SECRET))
            .await?;
    ensure!(done.code == 2 && done.err.contains("join.token"), "{done:?}");
    Ok(())
}
