//! Generates events and measures how long they take to reach every broker.

use std::time::Duration;

use anyhow::{Context, Result};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::fixture::WatchFixture;
use super::pool::WatcherPool;
use crate::report::statistics::LatencySummary;
use crate::servers::admin;

/// An event that has not reached a broker within this time counts as missed.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of calls in flight during a burst.
const BURST_IN_FLIGHT: usize = 64;

/// Delivery statistics for the events of one phase.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct EventDeliveryStats {
    /// From the leader's commit until the last broker sent its ack.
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
    pub(crate) revisions: Vec<u64>,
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
    let channel = fixture.cluster.leader_channel().await?;
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    let mut calls = JoinSet::new();
    for _ in 0..events {
        ticks.tick().await;
        calls.spawn(call(channel.clone(), fixture.next_change(), fences));
    }
    gather(calls).await
}

/// Suspends and reactivates certificates as fast as possible.
pub(crate) async fn burst(fixture: &mut WatchFixture, events: usize) -> Result<TransitionResults> {
    let channel = fixture.cluster.leader_channel().await?;
    let mut calls = JoinSet::new();
    let mut done = TransitionResults::default();
    for _ in 0..events {
        if calls.len() >= BURST_IN_FLIGHT
            && let Some(ended) = calls.join_next().await
        {
            done.take(ended?);
        }
        calls.spawn(call(channel.clone(), fixture.next_change(), false));
    }
    while let Some(ended) = calls.join_next().await {
        done.take(ended?);
    }
    Ok(done)
}

/// Makes one transition. Returns its revision and, with `fence`, the nanoseconds until the last ack.
async fn call(
    channel: Channel,
    (transition, selector): (v1::Transition, Selector),
    fence: bool,
) -> Result<(u64, Option<u64>)> {
    let revision = admin::transition(&channel, transition, selector).await?.revision;
    if !fence {
        return Ok((revision, None));
    }
    let last = admin::fence(&channel, revision).await?.nodes.iter().map(|node| node.confirmed_micros).max();
    Ok((revision, last.map(|micros| micros * 1_000)))
}

async fn gather(mut calls: JoinSet<Result<(u64, Option<u64>)>>) -> Result<TransitionResults> {
    let mut done = TransitionResults::default();
    while let Some(ended) = calls.join_next().await {
        done.take(ended?);
    }
    Ok(done)
}

impl TransitionResults {
    fn take(&mut self, ended: Result<(u64, Option<u64>)>) {
        match ended {
            // Revision 0 means that nothing changed, so there is no event.
            Ok((0, _)) => self.failed += 1,
            Ok((revision, fence)) => {
                self.revisions.push(revision);
                self.fences.extend(fence);
            }
            Err(error) => {
                tracing::warn!("a call failed: {error:#}");
                self.failed += 1;
            }
        }
    }
}

/// Waits until the brokers that are not slow have acknowledged the events, and returns the statistics.
pub(crate) async fn measure_delivery(
    fixture: &mut WatchFixture,
    pool: &mut WatcherPool,
    results: TransitionResults,
) -> Result<EventDeliveryStats> {
    let brokers = pool.quick_brokers() as u64;
    let mut counters = pool.take_quick_counters().await?;
    let last = results.revisions.iter().copied().max().context("no event was committed")?;
    let end = tokio::time::Instant::now() + DELIVERY_TIMEOUT;
    while counters.acknowledged.get(&last).is_none_or(|acknowledged| acknowledged.brokers < brokers)
        && tokio::time::Instant::now() < end
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        counters.add(pool.take_quick_counters().await?);
    }
    let committed = fixture.cluster.leader_process().await?.applied_at(results.revisions.clone()).await?;
    let (mut times, mut missed) = (Vec::new(), 0);
    for (revision, committed) in results.revisions.iter().zip(committed) {
        let committed = committed.context("the leader has no apply time for a revision")?;
        let acknowledged = counters.acknowledged.get(revision).copied().unwrap_or_default();
        missed += brokers - acknowledged.brokers.min(brokers);
        times.push(acknowledged.last_ns.saturating_sub(committed));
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
