//! Archives a large fleet and later changes, deletes the only replica, and restores it.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_proto::client::{Identity, Options, Tls, endpoint};
use revoq_proto::v1;
use revoq_proto::v1::restores_client::RestoresClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::tenants_client::TenantsClient;
use tonic::transport::Channel;

use super::ArchiveArguments;
use super::fixture::{BenchArchive, POLL_INTERVAL, TIMEOUT, status, wait_until_archived};
use crate::credentials::start::{FleetSize, fingerprint, prepare};
use crate::report::Figures;
use crate::servers::admin::{AUTHORITY, issue_certificate, transition};
use crate::servers::{ClusterOptions, ReleaseCluster, broker_binary};
use crate::system::http::metric;
use crate::system::usage::peak_memory;

/// Replicas size their buffers as in a container with this limit.
pub(super) const MEMORY_MIB: f64 = 768.0;
const MIB: f64 = 1024.0 * 1024.0;
const CONCURRENT_CHANGES: usize = 64;

pub(super) async fn measure(arguments: &ArchiveArguments, archive: &BenchArchive) -> Result<Figures> {
    let certificates = arguments.certificates.get();
    let changes = arguments.changes;
    ensure!(changes <= certificates, "--changes must not exceed --certificates");
    let directory = tempfile::tempdir()?;
    let mut figures = Figures::default();
    Box::pin(prepare(directory.path(), FleetSize { certificates, denied: 0, revoke: false })).await?;
    let mut environment = archive.environment.clone();
    environment.push(("REVOQ_CONTROL_LIMITS_MEMORY", format!("{MEMORY_MIB}MiB")));
    let data = Some(directory.path());
    let replica_environment = environment.as_slice();
    let options = ClusterOptions { data, replica_environment, ..Default::default() };

    let started = Instant::now();
    let mut cluster = ReleaseCluster::start_replicas(&broker_binary(None)?, 1, options).await?;
    let channel = cluster.channel.clone();
    let http = cluster.replicas[0].http;
    wait_until_archived(&channel).await?;
    add_usage(&mut figures, "base", started, &cluster)?;
    let base_bytes = metric(http, "revoq_control_archive_bytes_total").await?;
    figures.add("base", "mib", base_bytes / MIB);

    let started = Instant::now();
    let base_time = status(&channel).await?.base_time_ms;
    let all = stream::iter(0..changes).map(|n| change(&channel, n, n * (certificates / changes)));
    all.buffer_unordered(CONCURRENT_CHANGES).try_collect::<()>().await?;
    let revision = wait_until_archived(&channel).await?;
    add_usage(&mut figures, "changes", started, &cluster)?;
    figures.add(
        "changes",
        "mib",
        (metric(http, "revoq_control_archive_bytes_total").await? - base_bytes) / MIB,
    );
    figures.add("changes", "segments", metric(http, "revoq_control_archive_segments_total").await?);
    ensure!(
        status(&channel).await?.base_time_ms == base_time,
        "the leader took another base backup, so the restore would not apply every change: use fewer --changes"
    );
    cluster.kill().await?;
    std::fs::remove_dir_all(cluster.replica_data(0))?;

    let started = Instant::now();
    let channel = restore(&mut cluster, &archive.location).await?;
    let opened = RestoresClient::new(channel)
        .open(v1::OpenClusterRequest { dry_run: false, ..Default::default() })
        .await?
        .into_inner();
    add_usage(&mut figures, "restore", started, &cluster)?;
    cluster.kill().await?;
    ensure!(opened.revision >= revision, "revision {revision} was archived, but the restore gave {opened:?}");
    Ok(figures)
}

/// Alternates between issuing a certificate and revoking one of the fleet.
async fn change(channel: &Channel, number: usize, certificate: usize) -> Result<()> {
    if number.is_multiple_of(2) {
        return issue_certificate(channel.clone(), AUTHORITY, format!("later-{number}")).await.map(drop);
    }
    let selector = Selector::Fingerprint(fingerprint(certificate).0.to_vec().into());
    transition(channel, v1::Transition::Revoke, selector).await.map(drop)
}

/// A closed cluster accepts changes only with a replica's own certificate.
fn replica_identity(data: &Path) -> Result<Tls> {
    ensure!(data.join("node.toml").exists(), "the restore has not finished");
    let read = |name| std::fs::read_to_string(data.join(name));
    let certificates_pem = read("certificate.pem")?;
    let key_pem = revoq_proto::key_file::decrypt(&read("key.pem")?, &[crate::servers::secret()])?;
    Ok(Tls::Mutual(Identity { certificates_pem, key_pem, authority_pem: read("authority.pem")? }))
}

/// Starts the only replica from the archive at `location`, and waits until it serves reads.
async fn restore(cluster: &mut ReleaseCluster, location: &str) -> Result<Channel> {
    cluster.replicas[0].command.args(["--restore", location]);
    cluster.spawn_replica(0)?;
    let address = &cluster.bundle.endpoints[0];
    let data = cluster.replica_data(0);
    let end = Instant::now() + TIMEOUT;
    let connect = async || {
        let options = Options { keep_alive_timeout: TIMEOUT, ..Options::default() };
        let channel = endpoint(address, &replica_identity(&data)?, options)?.connect().await?;
        TenantsClient::new(channel.clone()).list(v1::ListTenantsRequest::default()).await?;
        anyhow::Ok(channel)
    };
    loop {
        match (connect().await, cluster.replicas[0].process.try_wait()?) {
            (_, Some(status)) => bail!("the replica exited with {status}"),
            (Err(_), _) if Instant::now() < end => tokio::time::sleep(POLL_INTERVAL).await,
            (channel, _) => return channel.context("starting the replica"),
        }
    }
}

fn add_usage(figures: &mut Figures, phase: &str, started: Instant, cluster: &ReleaseCluster) -> Result<()> {
    figures.add(phase, "seconds", started.elapsed().as_secs_f64());
    figures.add(phase, "peak_mib", peak_memory(cluster.replica_processes()[0])? as f64 / MIB);
    Ok(())
}
