//! Generates events and measures how long they take to reach every broker.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::fixture::{CertificateChange, WatchFixture};
use super::pool::WatcherPool;
use crate::report::statistics::LatencySummary;
use crate::servers::admin;
use crate::system::clock::now_ns;

/// An event that has not reached a broker within this time counts as missed.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of calls in flight during a burst.
const BURST_IN_FLIGHT: usize = 64;

/// Delivery statistics for the events of one phase.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct EventDeliveryStats {
    /// From the request until the last broker sent its ack, so it includes the commit.
    pub(crate) commit_to_last_ack: LatencySummary,
    /// From the leader's commit until it received the last ack, as reported by the fence. Empty without
    /// fences.
    pub(crate) commit_to_fence: LatencySummary,
    /// Events that a broker received twice or out of order.
    pub(crate) repeated: u64,
    /// Events that a broker did not receive individually.
    pub(crate) missed: u64,
    /// Leases that expired.
    pub(crate) lapsed: u64,
    /// Snapshots that were sent.
    pub(crate) snapshots: u64,
    /// Calls that were rejected or failed.
    pub(crate) failed: u64,
}

/// The results of the calls in one phase.
#[derive(Default)]
pub(crate) struct TransitionResults {
    /// When each revision was requested, by [`now_ns`].
    pub(crate) revisions: BTreeMap<u64, u64>,
    /// Nanoseconds from commit to the last ack, for calls that waited for the fence.
    fences: Vec<u64>,
    failed: u64,
}

/// Suspends and reactivates certificates at `rate` per second. With `fences`, each call waits for its fence.
pub(crate) async fn steady(
    fixture: &mut WatchFixture,
    events: usize,
    rate: u32,
    fences: bool,
) -> Result<TransitionResults> {
    let channel = fixture.leader_channel().await?;
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    let mut calls = JoinSet::new();
    for _ in 0..events {
        ticks.tick().await;
        calls.spawn(call(channel.clone(), fixture.next_change(), fences));
    }
    Ok(gather(calls.join_all().await))
}

/// Suspends and reactivates certificates as fast as possible.
pub(crate) async fn burst(fixture: &mut WatchFixture, events: usize) -> Result<TransitionResults> {
    let channel = fixture.leader_channel().await?;
    let calls = (0..events).map(|_| call(channel.clone(), fixture.next_change(), false));
    Ok(gather(stream::iter(calls).buffer_unordered(BURST_IN_FLIGHT).collect().await))
}

struct Call {
    requested_ns: u64,
    revision: u64,
    /// From the commit to the last ack.
    fence_ns: Option<u64>,
}

/// Makes one transition and, with `fence`, waits for its fence.
async fn call(channel: Channel, change: CertificateChange, fence: bool) -> Result<Call> {
    let requested_ns = now_ns();
    let revision = admin::transition(&channel, change.transition, change.selector).await?.revision;
    ensure!(revision > 0, "nothing changed, so there is no event");
    let nodes = if fence { admin::fence(&channel, revision).await?.nodes } else { Vec::new() };
    let fence_ns = nodes.iter().map(|node| node.confirmed_micros * 1_000).max();
    Ok(Call { requested_ns, revision, fence_ns })
}

fn gather(calls: Vec<Result<Call>>) -> TransitionResults {
    let mut results = TransitionResults::default();
    for call in calls {
        match call {
            Ok(call) => {
                results.revisions.insert(call.revision, call.requested_ns);
                results.fences.extend(call.fence_ns);
            }
            Err(error) => {
                tracing::warn!("a call failed: {error:#}");
                results.failed += 1;
            }
        }
    }
    results
}

/// Waits until the brokers that are not slow have acknowledged the events, and returns the statistics.
pub(crate) async fn measure_delivery(
    pool: &mut WatcherPool,
    results: TransitionResults,
) -> Result<EventDeliveryStats> {
    let brokers = pool.quick_brokers as u64;
    let mut counters = pool.take_quick_counters().await?;
    let last = results.revisions.keys().copied().max().context("no event was committed")?;
    let end = tokio::time::Instant::now() + DELIVERY_TIMEOUT;
    while counters.acknowledged.get(&last).is_none_or(|acknowledged| acknowledged.brokers < brokers)
        && tokio::time::Instant::now() < end
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        counters.add(pool.take_quick_counters().await?);
    }
    let mut times = Vec::new();
    let mut missed = 0;
    for (revision, requested_ns) in &results.revisions {
        let acknowledged = counters.acknowledged.get(revision).copied().unwrap_or_default();
        missed += brokers - acknowledged.brokers.min(brokers);
        times.push(acknowledged.last_ns.saturating_sub(*requested_ns));
    }
    Ok(EventDeliveryStats {
        commit_to_last_ack: LatencySummary::of(times),
        commit_to_fence: LatencySummary::of(results.fences),
        repeated: counters.repeated,
        missed,
        lapsed: counters.lapsed,
        snapshots: counters.snapshots,
        failed: results.failed,
    })
}
