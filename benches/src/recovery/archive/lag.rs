//! Changes on a fixed schedule. Each is timed from when it was due until the leader reports it as archived.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::ArchiveArguments;
use super::fixture::{BenchArchive, POLL_INTERVAL, TIMEOUT, status};
use crate::report::Figures;
use crate::report::statistics::LatencySummary;
use crate::servers::ClusterSize;
use crate::servers::admin::{AUTHORITY, TENANT};
use crate::system::clock::within;

pub(super) async fn measure(arguments: &ArchiveArguments, archive: &BenchArchive) -> Result<Figures> {
    let cluster = archive.start_cluster(ClusterSize { replicas: arguments.replicas, nodes: 1 }).await?;
    let archived = watch::Sender::new(0);
    let started = Instant::now();
    let rate = arguments.rate.get();
    let change = async |number: u32| {
        let due = started + Duration::from_secs(number.into()) / rate;
        sleep_until(due).await;
        let tenant = TENANT.into();
        let authority = AUTHORITY.into();
        let device = format!("meter-{number}");
        let request = v1::IssueCertificateRequest { tenant, authority, device, ..Default::default() };
        let revision =
            CertificatesClient::new(cluster.channel.clone()).issue(request).await?.get_ref().revision;
        within(TIMEOUT, "waiting for the archive", async {
            archived.subscribe().wait_for(|archived| *archived >= revision).await?;
            Ok(u64::try_from(due.elapsed().as_nanos())?)
        })
        .await
    };
    let mut changes = Box::pin(try_join_all((0..rate * arguments.seconds.get()).map(&change)));
    let samples = loop {
        let poll = async {
            sleep(POLL_INTERVAL).await;
            status(&cluster.channel).await
        };
        tokio::select! {
            samples = &mut changes => break samples?,
            status = poll => archived.send_replace(status?.revision),
        };
    };
    drop(changes);
    cluster.stop().await?;
    let mut figures = Figures::default();
    figures.add_latency("lag", LatencySummary::of(samples));
    Ok(figures)
}
