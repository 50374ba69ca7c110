//! `--check` of both servers, and server certificates of X.509 version 1.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_credentials::pem;
use revoq_credentials::x509;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::{OutputFollower, ProcessOutput, binary, run_with};
use revoq_tests::until;
use tempfile::TempDir;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);
const BROKER: &str = "revoq-broker --name broker --mesh-listen 127.0.0.1:0";
const SECRET: &str = "--join-secret a-secret-that-has-more-than-32-characters";

/// A directory with a CA, a server certificate for localhost, and an unrelated key.
struct Site(TempDir);

impl Site {
    /// Follows `man mosquitto-tls`.
    async fn new() -> Result<Site> {
        let site = Site(tempfile::tempdir()?);
        for line in [
            "req -new -x509 -days 2 -extensions v3_ca -keyout ca.key -out ca.crt -nodes -subj /CN=ca",
            "genrsa -out server.key 2048",
            "req -out server.csr -key server.key -new -subj /CN=localhost",
        ] {
            site.succeed(&format!("openssl {line}")).await?;
        }
        let sign = "openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out server.crt -days 2";
        site.succeed(sign).await?;
        if site.version()? != 1 {
            // OpenSSL 3.2 and later write version 1 only on request.
            let sign = "openssl req -in server.csr -CA ca.crt -CAkey ca.key -x509v1 -config /dev/null -out server.crt";
            site.succeed(sign).await?;
        }
        ensure!(site.version()? == 1, "this OpenSSL does not write version 1");
        Ok(site)
    }

    fn version(&self) -> Result<u8> {
        let text = std::fs::read_to_string(self.0.path().join("server.crt"))?;
        Ok(x509::parse(&pem::decode_all("server.crt", pem::CERTIFICATE, &text)?[0])?.version)
    }

    fn command(&self, line: &str) -> Result<Command> {
        let (program, arguments) = line.split_once(' ').context("a command with arguments")?;
        let program = if program.starts_with("revoq") { binary(program)? } else { program.into() };
        let mut command = Command::new(program);
        command.args(arguments.split_whitespace()).current_dir(self.0.path());
        command.envs([("REVOQ_CONTEXT", "data/administrator.toml"), ("REVOQ_CONFIG", "contexts.toml")]);
        command.env("REVOQ_CONTROL_SECRET", revoq_tests::fleet::SECRET);
        Ok(command)
    }

    async fn run(&self, line: &str) -> Result<ProcessOutput> {
        run_with(&mut self.command(line)?).await
    }

    async fn succeed(&self, line: &str) -> Result<String> {
        let done = self.run(line).await?;
        ensure!(done.code == 0, "{line}: {done:?}");
        Ok(done.out)
    }

    async fn eventually(&self, line: &str) -> Result<()> {
        let succeeds = || async { Ok((self.run(line).await?.code == 0).then_some(())) };
        match until(line, TIMEOUT, succeeds).await {
            Ok(()) => Ok(()),
            Err(_) => self.succeed(line).await.map(drop),
        }
    }

    async fn is_valid(&self, line: &str) -> Result<()> {
        let out = self.succeed(&format!("{line} --check")).await?;
        ensure!(out == "the configuration is valid\n", "{line}: {out}");
        Ok(())
    }

    async fn is_invalid(&self, line: &str, cause: &str) -> Result<()> {
        let done = self.run(&format!("{line} --check")).await?;
        ensure!(done.code == 2 || !line.starts_with("revoq-broker"), "{line}: {done:?}");
        ensure!(
            done.code != 0 && done.out.is_empty() && done.err.contains(cause),
            "{line}: {cause}: {done:?}"
        );
        Ok(())
    }
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths =
        std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_servers_present_a_version_1_certificate() -> Result<()> {
    let site = Site::new().await?;
    let ports = [reserve_port().await?, reserve_port().await?, reserve_port().await?];
    let [grpc, web, mqtt] = ports.each_ref().map(|(address, _)| *address);
    let control = format!(
        "revoq-control --name control --data data --listen {grpc} --web-listen {web} \
         --web-certificate server.crt --web-key server.key"
    );
    let _control = OutputFollower::start(&mut site.command(&control)?)?;
    site.eventually("revoqctl cluster status").await?;
    site.succeed("revoqctl certificate issue meter --out meter").await?;
    site.eventually(&format!("curl --noproxy * -sS --cacert ca.crt https://localhost:{}/", web.port()))
        .await?;

    let token = site.succeed("revoqctl cluster join --kind broker").await?;
    let token = token.split_whitespace().find(|word| word.starts_with("revoq1.")).context("a token")?;
    let broker = format!(
        "{BROKER} --control-plane {grpc} --join-token {token} --tls-listen {mqtt} --http-listen off \
         --tls-certificate server.crt --tls-key server.key"
    );
    site.is_valid(&broker).await?;
    let _broker = OutputFollower::start(&mut site.command(&broker)?)?;
    for version in ["tlsv1.2", "tlsv1.3"] {
        let client = "--cafile ca.crt --cert meter/chain.pem --key meter/key.pem -t x -m x -q 1";
        let port = mqtt.port();
        site.eventually(&format!("mosquitto_pub -h localhost -p {port} --tls-version {version} {client}"))
            .await?;
    }

    // A running replica's directory can be checked, and the check compares it with the configuration.
    site.is_valid(&control).await?;
    site.is_invalid(&control.replace("--name control", "--name other"), "knows this replica as control")
        .await?;
    site.is_invalid(&format!("{control} --advertise localhost:1"), "knows this replica as 127.0.0.1").await?;
    site.succeed("revoqctl cluster status").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_check_finds_errors_without_binding_writing_or_connecting() -> Result<()> {
    let site = Site::new().await?;
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?;
    let before = entries(site.0.path())?;
    let base = format!("{BROKER} --control-plane {address} --tls-listen {address}");
    let files = "--tls-certificate server.crt --tls-key server.key";
    site.is_valid(&format!("{base} {SECRET} {files} --runtime-directory run")).await?;
    let identity =
        "--identity-node 2 --identity-certificate ca.crt --identity-authority ca.crt --identity-key";
    site.is_valid(&format!("{base} {identity} ca.key")).await?;
    for (options, cause) in [
        (files.to_owned(), "join_token"),
        (format!("{SECRET} --tls-certificate server.crt --tls-key ca.key"), "does not match"),
        (format!("{SECRET} --tls-certificate ca.crt --tls-key server.key"), "does not match"),
        (format!("{SECRET} --tls-certificate absent.crt --tls-key server.key"), "absent.crt"),
        (format!("{SECRET} --tls-certificate server.crt"), "tls_key"),
        (format!("{SECRET} --runtime-directory ca.crt"), "ca.crt"),
        (format!("{SECRET} --http-listen {address}"), "also set for MQTT over TLS"),
        (format!("{SECRET} --ws-listen nowhere"), "ws_listen"),
        (format!("{identity} absent.key"), "absent.key"),
        (format!("{identity} server.key"), "KeyMismatch"),
    ] {
        site.is_invalid(&format!("{base} {options}"), cause).await?;
    }
    taken.set_nonblocking(true)?;
    ensure!(taken.accept().is_err(), "a check contacted the control plane");
    ensure!(entries(site.0.path())? == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_check_finds_errors_without_binding_writing_or_connecting() -> Result<()> {
    let site = Site::new().await?;
    let taken = TcpListener::bind("127.0.0.1:0")?;
    std::fs::create_dir_all(site.0.path().join("damaged/state"))?;
    std::fs::write(
        site.0.path().join("secret.toml"),
        format!("secret = \"{}\"", revoq_tests::fleet::SECRET),
    )?;
    let address = taken.local_addr()?;
    let before = entries(site.0.path())?;
    let base = format!("revoq-control --name control --listen {address}");
    let web = "--data data --web-listen 127.0.0.1:0 --web-certificate";
    site.is_valid(&format!("{base} {web} server.crt --web-key server.key")).await?;
    site.is_valid(&format!("{base} --data data --config secret.toml --archive archive")).await?;
    for (options, cause) in [
        (String::new(), "data"),
        (format!("{web} server.crt --web-key ca.key"), "does not match"),
        (format!("{web} ca.crt --web-key server.key"), "does not match"),
        (format!("{web} absent.crt --web-key server.key"), "absent.crt"),
        (format!("--data data --http-listen {address}"), "also set in listen"),
        (format!("--data data --join-endpoints {address}"), "join.token"),
        ("--data data --config secret.toml --restore absent.backup".to_owned(), "absent.backup"),
        ("--data ca.crt".to_owned(), "ca.crt"),
        ("--data damaged".to_owned(), "no node.toml"),
    ] {
        site.is_invalid(&format!("{base} {options}"), cause).await?;
    }
    taken.set_nonblocking(true)?;
    ensure!(taken.accept().is_err(), "a check contacted a replica");
    ensure!(entries(site.0.path())? == before);
    Ok(())
}
