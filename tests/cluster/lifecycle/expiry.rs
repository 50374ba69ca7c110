//! Every kind of certificate is reported before it expires, and the cluster's own can be replaced.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use rcgen::{Certificate, CertificateParams, KeyPair};
use revoq_tests::faketime::FakeClock;
use revoq_tests::process::run_with;
use revoq_tests::{FleetConfig, ProcessFleet, until};

use crate::revoqctl::{json, run, succeed};

const TIMEOUT: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_secs(86_400);
const YEAR_S: i64 = 365 * 86_400;

/// A self-signed certificate that is a year old.
fn expiring_in(days: u32) -> Result<(Certificate, KeyPair)> {
    let mut parameters = CertificateParams::new(["localhost".to_owned()])?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    parameters.not_before = (SystemTime::now() - DAY * 365).into();
    parameters.not_after = (SystemTime::now() + DAY * days).into();
    Ok((parameters.self_signed(&key)?, key))
}

async fn wait_for_expiring(fleet: &ProcessFleet, expected: &[(&str, u64)]) -> Result<()> {
    for n in 0..fleet.replicas() {
        for (kind, count) in expected {
            let line = format!("revoq_control_certificates_expiring{{kind=\"{kind}\"}} {count}\n");
            until(&line, TIMEOUT, || async {
                Ok(fleet.replica_metrics(n).await?.contains(&line).then_some(()))
            })
            .await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiring_certificates_are_reported_until_they_are_replaced() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path: &str = directory.path().join("server.pem").display().to_string().leak();
    let write_server_certificate = |days| {
        let (certificate, key) = expiring_in(days)?;
        anyhow::Ok(std::fs::write(path, certificate.pem() + &key.serialize_pem())?)
    };
    write_server_certificate(5)?;
    let broker_environment = vec![("REVOQ_BROKER_TLS_CERTIFICATE", path)];
    let config = FleetConfig { broker_environment, ..FleetConfig::sized(3, 1) };
    let fleet = ProcessFleet::start(config).await?;
    for (device, days) in [("later", 40), ("soon", 10), ("superseded", 3)] {
        fleet.register(device, expiring_in(days)?.0.der()).await?;
    }
    succeed(&fleet, "certificate revoke --device superseded --reason superseded --yes").await?;
    succeed(&fleet, "authority create brief --ttl 1s").await?;
    succeed(&fleet, "administrator issue olga --role operator --ttl 9d --out old.toml").await?;
    for (option, expected) in [
        ("--expires-within 1d", &[][..]),
        ("--expires-within 60d", &["superseded", "soon", "later"]),
        ("--expires-within 60d --device later", &["later"]),
        ("--needs-renewal", &["soon"]),
    ] {
        let list = json(&fleet, &format!("certificate list {option}")).await?;
        let devices = list["items"].as_array().context("a list")?.iter().map(|item| &item["device"]);
        ensure!(devices.eq(expected), "{option}: {list}");
    }
    wait_for_expiring(&fleet, &[("device", 1), ("server", 1), ("node", 0), ("administrator", 1)]).await?;
    let status = succeed(&fleet, "cluster status").await?.out;
    for warning in [
        "device certificate of default/",
        "authority certificate of default/brief",
        "server certificate of broker ",
        "administrator certificate of olga",
    ] {
        ensure!(status.contains(warning), "{warning}: {status}");
    }

    ensure!(run(&fleet, "--context old.toml administrator reissue olga").await?.code == 5);
    ensure!(run(&fleet, "administrator reissue olga --out missing/new.toml").await?.code != 0);
    succeed(&fleet, "--context old.toml device list").await?;
    succeed(&fleet, "administrator reissue olga --out new.toml").await?;
    succeed(&fleet, "device suspend soon").await?;
    write_server_certificate(200)?;
    wait_for_expiring(&fleet, &[("device", 0), ("server", 0), ("administrator", 0)]).await?;
    ensure!(run(&fleet, "--context old.toml device list").await?.code == 5);
    succeed(&fleet, "--context new.toml device create pump").await?;
    ensure!(run(&fleet, "--context new.toml tenant create more").await?.code == 5, "the role is unchanged");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_outlive_their_first_certificates_without_a_restart() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(3, 0)).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    for n in 0..3 {
        clock.restart(&fleet, n).await?;
    }
    let certificate = |n| std::fs::read_to_string(fleet.data(n).join("certificate.pem"));
    let first = [certificate(0)?, certificate(1)?, certificate(2)?];
    let wait_for = async |replicas: &[usize], is_renewed: bool| {
        for &n in replicas {
            let what = format!("replica {n} has a new certificate: {is_renewed}");
            until(&what, TIMEOUT, || async {
                Ok(((certificate(n)? != first[n]) == is_renewed).then_some(()))
            })
            .await?;
        }
        anyhow::Ok(())
    };
    clock.set(7 * YEAR_S)?;
    wait_for(&[0, 1, 2], true).await?;
    // The clocks were wrong, so the new certificates are not valid yet.
    clock.set(0)?;
    wait_for(&[0, 1, 2], false).await?;
    commit_through_each_replica(&fleet, &clock).await?;

    // A replica that missed the renewals must accept the new certificates to learn of them.
    fleet.replica_process(2).kill().await?;
    clock.set(8 * YEAR_S)?;
    wait_for(&[0, 1], true).await?;
    clock.start(&fleet, 2).await?;
    wait_for(&[2], true).await?;

    clock.set(11 * YEAR_S)?;
    for n in 0..3 {
        // The device authority has then expired, and the first certificates with it.
        until("the replica has noticed the jump", TIMEOUT, || async {
            let status = as_replica(&fleet, &clock, n, "cluster status").await?;
            Ok(status.filter(|status| !status.contains("default/factory")))
        })
        .await?;
    }
    commit_through_each_replica(&fleet, &clock).await
}

async fn commit_through_each_replica(fleet: &ProcessFleet, clock: &FakeClock) -> Result<()> {
    for n in 0..fleet.replicas() {
        until("a command commits", TIMEOUT, || as_replica(fleet, clock, n, "cluster join --kind broker"))
            .await?;
    }
    Ok(())
}

/// Runs `revoqctl` with the certificate of replica `n`, and returns its output if it succeeds.
async fn as_replica(fleet: &ProcessFleet, clock: &FakeClock, n: usize, line: &str) -> Result<Option<String>> {
    let mut command = fleet.revoqctl_command(&["--endpoint", &fleet.replica(n).to_string()])?;
    command.env("REVOQ_CONTROL_SECRET", revoq_tests::fleet::SECRET);
    command.args(line.split(' ')).env("REVOQ_CONTEXT", fleet.data(n)).envs(clock.environment()?);
    let done = run_with(&mut command).await?;
    Ok((done.code == 0).then_some(done.out))
}
