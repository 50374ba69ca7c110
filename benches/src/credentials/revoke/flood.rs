//! A flood of messages to persistent sessions, stored by the replicas that also commit the suspensions.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use super::fixture::RevokeFixture;
use crate::client::tls::ClientTlsCredentials;
use crate::load::{self, DeliveryCounts, MessagesJob, ServerTarget, TrafficShape};

#[derive(Serialize)]
pub(super) struct FloodResults {
    pub(super) saturated_per_s: f64,
    /// The deliveries per second during the suspensions.
    pub(super) per_s: f64,
    pub(super) counts: DeliveryCounts,
}

/// Measures the saturation rate, and then offers half of it until `work` completes.
pub(super) async fn during<T>(
    fixture: &RevokeFixture,
    saturation_ms: u64,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, FloodResults)> {
    let leaf = fixture.issue("flood", 1).await?.remove(0).leaf;
    let tls = Some(ClientTlsCredentials { root: fixture.root.clone(), leaf });
    let process = std::process::id();
    let target = |address| ServerTarget {
        address,
        tls: tls.clone(),
        is_quic: false,
        login: None,
        is_v5: false,
        is_kept: true,
        process,
    };
    let job = |name: &str, rate| MessagesJob {
        from: fixture.brokers().into_iter().map(target).collect(),
        to: fixture.brokers().into_iter().rev().map(target).collect(),
        processes: Vec::new(),
        name: name.to_owned(),
        shape: TrafficShape::Pairs,
        shared: None,
        qos: 1,
        clients: 4,
        payload: 100,
        window: 32,
        rate,
        warm: Duration::from_millis(200),
        measured: Duration::from_millis(saturation_ms),
        is_drained: true,
    };
    let saturated = load::LoadProcess::messages(job("saturated", None)).await?;
    let (outcome, flood) = load::messages_during(job("flood", Some(saturated.half_rate())), work).await?;
    Ok((
        outcome?,
        FloodResults { saturated_per_s: saturated.per_s(), per_s: flood.per_s(), counts: flood.counts },
    ))
}
