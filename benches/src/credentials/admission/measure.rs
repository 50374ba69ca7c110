//! One measurement in one cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;

use super::AdmissionArguments;
use super::fixture::{AdmissionCluster, BenchDevice, MEASURED_NODE, REPLICAS, concurrently, reconnect};
use crate::report::statistics::MedianAndRange;
use crate::servers::WorkCounts;
use crate::servers::admin::{self, AUTHORITY, TENANT};
use crate::system::clock::within;
use crate::system::usage::UsageMeter;

const CACHED_PASSES: usize = 3;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Figure {
    pub(super) name: String,
    pub(super) us: f64,
    /// Per handshake, or per session that is cut. `None` for a figure of the broker nodes.
    pub(super) work: Option<WorkCounts>,
}

#[derive(Clone, Copy)]
pub(super) enum Scenario {
    IssuedHandshakes,
    RenewedHandshakes,
    Fences,
}

impl Scenario {
    /// Suspensions come last, because they invalidate caches.
    pub(super) const ALL: [Scenario; 3] =
        [Scenario::IssuedHandshakes, Scenario::RenewedHandshakes, Scenario::Fences];

    /// Each run has its own devices, and returns the same figures in the same order.
    pub(super) async fn measure(
        self,
        cluster: &AdmissionCluster,
        arguments: &AdmissionArguments,
        run: usize,
    ) -> Result<Vec<Figure>> {
        let own = run * arguments.certificates.get()..(run + 1) * arguments.certificates.get();
        match self {
            Scenario::IssuedHandshakes => handshakes(cluster, "issued", &cluster.issued[own]).await,
            Scenario::RenewedHandshakes => handshakes(cluster, "renewed", &cluster.renewed[own]).await,
            Scenario::Fences => fences(cluster, &cluster.renewed[own], arguments.suspensions.get()).await,
        }
    }
}

async fn handshakes(cluster: &AdmissionCluster, kind: &str, devices: &[BenchDevice]) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (cache, passes) in [("uncached", 1), ("cached", CACHED_PASSES)] {
        let before = WorkCounts::read(&cluster.cluster).await?;
        let meter = UsageMeter::start(&cluster.cluster.processes())?;
        for _ in 0..passes {
            reconnect(MEASURED_NODE, devices).await?;
        }
        let usage = meter.read()?;
        let work = before.per((passes * devices.len()) as u64, &cluster.cluster).await?;
        let replicas: f64 = usage.processes[..REPLICAS].iter().map(|process| process.cpu_us).sum();
        for (part, us, work) in
            [("broker nodes", usage.cpu_us() - replicas, None), ("replicas", replicas, Some(work))]
        {
            let name = format!("handshake CPU, {kind}, {cache}: {part}");
            figures.push(Figure { name, us: us / (passes * devices.len()) as f64, work });
        }
    }
    Ok(figures)
}

async fn fences(cluster: &AdmissionCluster, devices: &[BenchDevice], count: usize) -> Result<Vec<Figure>> {
    let certificate = Selector::Fingerprint(devices[0].fingerprint.0.to_vec().into());
    let name = format!("renewed-{}", devices[0].number);
    let device = Selector::Device(v1::DeviceName { tenant: TENANT.into(), name });
    let authority = Selector::Authority(v1::AuthorityName { tenant: TENANT.into(), name: AUTHORITY.into() });
    let connect = async |devices: &[BenchDevice]| {
        concurrently(devices.iter().map(|device| device.connector.open_clean(MEASURED_NODE))).await
    };
    let mut figures = Vec::new();
    for (name, selector, affected, count) in [
        ("a certificate", certificate, 1, count),
        ("a device", device, 1, count),
        ("an authority", authority, devices.len(), count.div_ceil(10)),
    ] {
        let change = |to| admin::fenced(&cluster.cluster.channel, to, selector.clone());
        let _bystanders = connect(&devices[affected..]).await?;
        let mut samples = Vec::new();
        let before = WorkCounts::read(&cluster.cluster).await?;
        for _ in 0..count {
            let sessions = connect(&devices[..affected]).await?;
            let called = Instant::now();
            change(v1::Transition::Suspend).await?;
            samples.push(called.elapsed().as_secs_f64() * 1e6);
            let cuts = sessions.into_iter().map(async |session| Ok(session.wait_for_disconnect().await));
            within(CLOSE_TIMEOUT, "waiting for the cut", concurrently(cuts)).await?;
            change(v1::Transition::Reactivate).await?;
        }
        let work = Some(before.per((count * affected) as u64, &cluster.cluster).await?);
        let us = MedianAndRange::of(samples).median;
        figures.push(Figure { name: format!("fence, suspending {name}"), us, work });
    }
    Ok(figures)
}
