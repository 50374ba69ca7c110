//! Driver: polls all broker nodes for the events of a trace.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_proto::v1::inquiry::{Query, Trace};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use crate::brokers::BrokerNodes;
use crate::error::{Error, STOPPED};
use crate::slots::{SharedSlots, Slot};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const EVENTS_PER_UPDATE_MAX: usize = 256;
/// The updates that wait for a slow reader. The events of further ones are skipped.
const UPDATES_MAX: usize = 4;
/// The maximum number of traces per replica. Further ones are rejected.
const TRACES_MAX: usize = 32; // limit: diagnostics

/// The running traces of this replica.
pub struct TraceSlots(SharedSlots);

impl Default for TraceSlots {
    fn default() -> TraceSlots {
        TraceSlots(SharedSlots::beside_cluster(TRACES_MAX))
    }
}

impl TraceSlots {
    pub fn acquire(&self, holder: Option<&TenantName>) -> Result<Slot, Error> {
        self.0.try_acquire(holder.cloned(), 1).ok_or(Error::Limit {
            name: "the number of traces",
            limit: TRACES_MAX as u64,
            remedy: "a tenant gets only its share, so stop another trace first",
        })
    }
}

/// Returns whether the caller may see payloads, and fails if it has lost its access.
pub type AccessCheck = Box<dyn Fn() -> Result<bool, Error> + Send + Sync>;

/// Runs a trace for `duration`, or until the stream is dropped.
pub fn start(
    brokers: &Arc<BrokerNodes>,
    trace: Trace,
    slot: Slot,
    duration: Duration,
    check: AccessCheck,
) -> impl Stream<Item = Result<v1::TraceUpdate, Error>> + use<> {
    let (updates, received) = mpsc::channel(UPDATES_MAX);
    let (end, ended) = oneshot::channel();
    let own = brokers.clone();
    brokers.tasks.spawn(async move {
        _ = end.send(run(&own, Trace { id: rand::random(), ..trace }, duration, &check, updates).await);
        drop(slot);
    });
    let error = stream::once(ended).filter_map(|ended| {
        std::future::ready(ended.unwrap_or_else(|_| Err(Error::Unavailable(STOPPED.to_owned()))).err())
    });
    ReceiverStream::new(received).map(Ok).chain(error.map(Err))
}

async fn run(
    brokers: &BrokerNodes,
    mut trace: Trace,
    duration: Duration,
    check: &AccessCheck,
    updates: mpsc::Sender<v1::TraceUpdate>,
) -> Result<(), Error> {
    let end = Instant::now() + duration;
    let ends_ms = brokers.state.clock.now().0 + duration.as_secs() * 1_000;
    let mut counts = HashMap::new();
    let mut reported = None;
    let mut unreported = 0;
    while !updates.is_closed() {
        let is_last = Instant::now() >= end;
        trace.with_payloads = check()?;
        let replies = brokers.inquire(Query::Trace(trace.clone())).await;
        let has_payloads = check()?;
        let mut events = Vec::new();
        for reply in replies.items {
            // The count starts again if the node has closed the trace meanwhile.
            let before = counts.insert(reply.node, reply.events_count).unwrap_or(0);
            unreported += reply.events_count.saturating_sub(before).max(reply.events.len() as u64);
            events.extend(
                reply
                    .events
                    .into_iter()
                    .map(|event| v1::TraceEvent { node_name: reply.node_name.clone(), ..event }),
            );
        }
        events.sort_by_key(|event| event.time_ms);
        events.truncate(EVENTS_PER_UPDATE_MAX);
        events.iter_mut().filter(|_| !has_payloads).for_each(|event| event.payload.clear());
        let status = Some((replies.missing.clone(), has_payloads));
        let left_out = unreported - events.len() as u64;
        let update = v1::TraceUpdate { events, left_out, missing: replies.missing, has_payloads, ends_ms };
        // The last update has a place reserved, so that skipped events are always reported.
        let has_room = is_last || updates.capacity() > 1;
        if (unreported > 0 || status != reported) && has_room && updates.try_send(update).is_ok() {
            reported = status;
            unreported = 0;
        }
        if is_last {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
