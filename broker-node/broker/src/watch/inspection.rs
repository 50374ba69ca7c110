//! Collects the activity of the clients that are furthest behind.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_proto::v1::SessionActivity;
use tokio::time::timeout;

use crate::access::ConnectionEntry;

/// How long a connection's task may take to respond. The replica waits twice as long for the node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns up to `limit` connections, preferring large queues, then drops, then low client identifiers.
pub(super) async fn slowest(
    all: &[Arc<ConnectionEntry>],
    limit: usize,
) -> Vec<(&ConnectionEntry, Option<SessionActivity>)> {
    // The counters change concurrently, so they are read once.
    let rank = |(index, entry): (usize, &Arc<ConnectionEntry>)| {
        let backlog = (entry.queue_memory.load(Ordering::Relaxed), entry.dropped.load(Ordering::Relaxed));
        (Reverse(backlog), all[index].client_id.as_bytes(), index)
    };
    let mut ranked: Vec<_> = all.iter().enumerate().map(rank).collect();
    if ranked.len() > limit {
        ranked.select_nth_unstable(limit);
        ranked.truncate(limit);
    }
    let requests: Vec<_> = ranked.into_iter().map(|(_, _, index)| inspect(&all[index])).collect();
    join_all(requests).await
}

pub(super) async fn inspect(entry: &ConnectionEntry) -> (&ConnectionEntry, Option<SessionActivity>) {
    let response = entry.inspections.request();
    entry.gate.wake();
    (entry, timeout(RESPONSE_TIMEOUT, response).await.ok().and_then(Result::ok))
}
