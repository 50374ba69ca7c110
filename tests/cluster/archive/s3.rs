//! An archive in S3-compatible storage.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_tests::access::TENANT;
use revoq_tests::s3::{S3Server, SECRET_KEY};
use revoq_tests::{FleetConfig, ProcessFleet, until};

use super::{TIMEOUT, archiving, expect_valid, restore_and_open, verify, wait_archived};
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, resume};
use crate::revoqctl::{json, stdout, succeed};

const LOCATION: &str = "s3://revoq/plant/a";

/// Starts one replica that archives to [`LOCATION`], and waits for its first base backup.
async fn start(environment: &[(&'static str, &'static str)], brokers: usize) -> Result<ProcessFleet> {
    let mut config = FleetConfig { has_relays: true, ..archiving(LOCATION, 1, brokers) };
    config.replica_environment.extend(environment);
    let fleet = ProcessFleet::start(config).await?;
    wait_archived(&fleet).await?;
    Ok(fleet)
}

async fn restart_with(fleet: &ProcessFleet, variables: &[(&str, &str)]) -> Result<()> {
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.start_replica_with(0, variables).await?;
    fleet.wait_ready().await
}

async fn base_backups(server: &S3Server) -> Result<Vec<String>> {
    Ok(server.keys().await?.into_iter().filter(|key| key.ends_with(".backup")).collect())
}

async fn expect_invalid(location: &str, environment: &[(&str, &str)], cause: &str) -> Result<()> {
    let verified = verify(location, environment).await?;
    ensure!(verified.code > 0 && verified.err.contains(cause), "expected {cause:?}: {verified:?}");
    Ok(())
}

/// Waits until `cluster status` shows an error of the archive that names `cause`, and returns it.
async fn archive_error(fleet: &ProcessFleet, cause: &str) -> Result<String> {
    until(&format!("the status shows {cause:?}"), TIMEOUT, || async {
        let status = json(fleet, "cluster status").await?;
        Ok(status["archive"]["error"].as_str().filter(|error| error.contains(cause)).map(str::to_owned))
    })
    .await
}

/// Revokes a connected device while the storage is unavailable.
async fn revoke_unarchived(fleet: &ProcessFleet, name: &str) -> Result<()> {
    let device = fleet.issue(name).await?;
    let session = resume(fleet, &device).await?;
    let before = fleet.status(0).await?.revision;
    succeed(fleet, &format!("device revoke {name} --yes --wait")).await?;
    session.ended().await?;
    until("the status shows the lag", TIMEOUT, || async {
        let archive = json(fleet, "cluster status").await?["archive"].take();
        ensure!(archive["revision"].as_u64().unwrap_or(0) <= before, "falsely archived: {archive}");
        Ok(archive["lag_ms"].as_u64().filter(|lag| *lag > 1_000).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_cluster_is_restored_over_https_with_s3() -> Result<()> {
    let server = S3Server::start().await?;
    let mut environment = server.tls_environment();
    environment.push(("SSL_CERT_FILE", &*server.authority_file().display().to_string().leak()));
    let fleet = start(&environment, 1).await?;
    let honest = fleet.issue("honest").await?;
    let stolen = fleet.issue("stolen").await?;
    // A running broker node would report the revocation to the restored cluster.
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    succeed(&fleet, "device revoke stolen --yes --wait --archived").await?;
    destroy_all_replicas(&fleet).await?;
    expect_valid(LOCATION, &environment).await?;
    let lost_epoch = server.keys().await?;

    restore_and_open(&fleet, LOCATION).await?;
    fleet.start_broker(0).await?;
    expect_invalid(LOCATION, &server.tls_environment(), "certificate").await?;
    resume(&fleet, &honest).await?;
    ensure!(fleet.try_connect(0, &stolen, "stolen").await?.is_err(), "the revoked device is accepted");

    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    wait_archived(&fleet).await?;
    let keys = server.keys().await?;
    ensure!(lost_epoch.iter().all(|key| keys.contains(key)), "{keys:?} lacks some of {lost_epoch:?}");
    ensure!(keys.iter().all(|key| key.starts_with("plant/a/")), "{keys:?}");
    expect_valid(LOCATION, &environment).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_or_stopped_server_delays_no_revocation_with_s3() -> Result<()> {
    let mut server = S3Server::start().await?;
    let fleet = start(&server.environment(), 1).await?;
    server.pause()?;
    revoke_unarchived(&fleet, "frozen").await?;
    server.resume()?;
    wait_archived(&fleet).await?;

    server.stop();
    revoke_unarchived(&fleet, "stopped").await?;
    let error = archive_error(&fleet, "refused").await?;
    ensure!(error.contains(LOCATION), "{error}");
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    // The replica starts without the storage, and still has the changes that it must archive.
    restart_with(&fleet, &[]).await?;
    server.restart().await?;
    wait_archived(&fleet).await?;

    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, LOCATION).await?;
    for name in ["frozen", "stopped"] {
        let device = json(&fleet, &format!("device show {name}")).await?;
        ensure!(device["state"] == "revoked", "{device}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_key_or_a_missing_bucket_is_reported_with_s3() -> Result<()> {
    let server = S3Server::start().await?;
    let fleet = start(&server.environment(), 0).await?;
    let wrong_key = format!("{SECRET_KEY}-with-a-typo");
    for (location, key, cause) in [
        (LOCATION, wrong_key.as_str(), "SignatureDoesNotMatch"),
        ("s3://missing/a", SECRET_KEY, "NoSuchBucket"),
    ] {
        let mut variables: Vec<(&str, &str)> = server.environment();
        variables.push(("AWS_SECRET_ACCESS_KEY", key));
        expect_invalid(location, &variables, cause).await?;
        variables.push(("REVOQ_CONTROL_ARCHIVE", location));
        restart_with(&fleet, &variables).await?;
        succeed(&fleet, &format!("device create {cause}")).await?;
        let error = archive_error(&fleet, cause).await?;
        ensure!(error.contains(location), "{error}");
        ensure!(!(error + &fleet.replica_process(0).log()).contains(SECRET_KEY), "the key is revealed");
    }
    // The parent of a prefix is another archive, which is empty.
    expect_invalid("s3://revoq/plant", &server.environment(), "s3://revoq/plant").await?;
    restart_with(&fleet, &[]).await?;
    wait_archived(&fleet).await?;
    expect_valid(LOCATION, &server.environment()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_multipart_base_replaces_an_older_one_and_is_restored_with_s3() -> Result<()> {
    let server = S3Server::start().await?;
    let mut environment = server.environment();
    environment.push(("REVOQ_CONTROL_ARCHIVE_KEEP", "1"));
    let fleet = start(&environment, 0).await?;
    let first = base_backups(&server).await?;
    // 9 MB of changes overflow this journal, so that a new base backup must follow. A part has 8 MiB.
    restart_with(&fleet, &[("REVOQ_CONTROL_ARCHIVE", ""), ("REVOQ_CONTROL_LIMITS_JOURNAL_BYTES", "1MiB")])
        .await?;
    // The last statement enables the feature without which each change reads all of the tenant's policies.
    let text = format!("allow publish {}\n", "x".repeat(1_000)).repeat(99) + "allow filtered-subscriptions";
    let mut policies = v1::policies_client::PoliciesClient::new(fleet.channel(0)?);
    for n in 0..90 {
        let policy = v1::Policy { tenant: TENANT.into(), name: format!("large-{n}"), text: text.clone() };
        policies
            .apply(v1::ApplyPolicyRequest {
                policy: Some(policy),
                clients: None,
                beside: None,
                ..Default::default()
            })
            .await?;
    }
    drop(policies);
    let last = stdout(&fleet, "policy show large-89").await?;
    restart_with(&fleet, &[]).await?;
    wait_archived(&fleet).await?;
    let bases = until("the older base backup is deleted", TIMEOUT, || async {
        let bases = base_backups(&server).await?;
        Ok(bases.iter().all(|base| !first.contains(base)).then_some(bases))
    })
    .await?;
    ensure!(server.is_multipart(bases.last().context("no base backup is left")?).await?, "{bases:?}");

    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, LOCATION).await?;
    ensure!(stdout(&fleet, "policy show large-89").await? == last, "the policy differs");
    Ok(())
}
