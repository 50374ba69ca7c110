//! `revoq-bench issue`: the rate and latency of issuing, with a sealed key and with a key in a signer.

use std::num::NonZeroUsize;
use std::time::Instant;

use anyhow::Result;
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_proto::v1;
use serde::Serialize;
use tonic::transport::Channel;

use crate::report::statistics::LatencySummary;
use crate::report::{Figures, repeat};
use crate::servers::admin::{TENANT, create_authority, issue_certificate};
use crate::servers::{ClusterSize, ReleaseCluster, broker_binary};

/// The requests in flight while the rate is measured.
const IN_FLIGHT: usize = 32;

/// Options of `revoq-bench issue`.
#[derive(Args, Debug, Serialize)]
pub(crate) struct IssueArguments {
    /// Certificates to issue with each key for the rate. A tenth as many are issued one at a time, for the latency.
    #[arg(long, default_value_t = 2_000)]
    certificates: usize,
    /// Also measure this key of the signer that the `REVOQ_CONTROL_SIGNER_*` variables configure.
    #[arg(long, value_name = "NAME")]
    key: Option<String>,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
}

pub(crate) async fn run(arguments: &IssueArguments) -> Result<()> {
    repeat("issue", arguments, arguments.runs, async || measure(arguments).await).await?;
    Ok(())
}

async fn measure(arguments: &IssueArguments) -> Result<Figures> {
    let size = ClusterSize { replicas: arguments.replicas, nodes: 1 };
    let cluster = ReleaseCluster::start(&broker_binary(None)?, size, None).await?;
    let mut figures = Figures(Vec::new());
    create_authority(&cluster.channel, "sealed").await?;
    measure_authority(&cluster.channel, "sealed", arguments.certificates, &mut figures).await?;
    if let Some(key) = arguments.key.clone() {
        let request = v1::CreateAuthorityRequest {
            tenant: TENANT.into(),
            name: "external".into(),
            key: Some(key),
            ..Default::default()
        };
        v1::authorities_client::AuthoritiesClient::new(cluster.channel.clone()).create(request).await?;
        measure_authority(&cluster.channel, "external", arguments.certificates, &mut figures).await?;
    }
    cluster.stop().await?;
    Ok(figures)
}

async fn measure_authority(
    channel: &Channel,
    authority: &str,
    count: usize,
    figures: &mut Figures,
) -> Result<()> {
    let issue = async |number: usize| {
        let started = Instant::now();
        issue_certificate(channel.clone(), authority, format!("{authority}-{number}")).await?;
        anyhow::Ok(u64::try_from(started.elapsed().as_nanos())?)
    };
    let alone: Vec<u64> = stream::iter(0..count.div_ceil(10)).then(&issue).try_collect().await?;
    figures.add_latency(authority, LatencySummary::of(alone));
    let started = Instant::now();
    stream::iter(0..count).map(&issue).buffer_unordered(IN_FLIGHT).try_collect::<Vec<_>>().await?;
    figures.add(authority, "per_second", count as f64 / started.elapsed().as_secs_f64());
    Ok(())
}
