//! Collects what only the tasks of connections know, such as the activity of those that are furthest behind.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::v1::SessionActivity;
use tokio::time::timeout;

use crate::history::ClientHistory;
use crate::registry::{ConnectionEntry, Inspection};

/// How long a connection's task may take to respond. The replica waits twice as long for the node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The connections that are asked at once about their filters, so that the others keep running.
const REQUESTS_MAX: usize = 256;

/// Returns up to `limit` connections, preferring large queues, then drops, then low client identifiers.
pub(super) async fn slowest<'a>(
    history: &ClientHistory,
    all: &'a [Arc<ConnectionEntry>],
    limit: usize,
) -> Vec<(&'a ConnectionEntry, Option<SessionActivity>)> {
    // The counters change concurrently, so they are read once.
    let rank = |(index, entry): (usize, &Arc<ConnectionEntry>)| {
        let backlog = (entry.queue_memory.load(Ordering::Relaxed), entry.dropped.load(Ordering::Relaxed));
        (Reverse(backlog), all[index].shown_id().as_bytes(), index)
    };
    let mut ranked: Vec<_> = all.iter().enumerate().map(rank).collect();
    if ranked.len() > limit {
        ranked.select_nth_unstable(limit);
        ranked.truncate(limit);
    }
    let requests: Vec<_> =
        ranked.into_iter().map(|(_, _, index)| inspect(history, &all[index], None)).collect();
    join_all(requests).await
}

/// Returns the connections that subscribe below these topic levels, or that do not respond in time.
pub(super) async fn subscribed_below(
    all: Vec<Arc<ConnectionEntry>>,
    levels: &str,
) -> Vec<Arc<ConnectionEntry>> {
    let levels: Arc<str> = levels.into();
    let ask = |entry: Arc<ConnectionEntry>| {
        let response = entry.inspections.request(Some(levels.clone()));
        entry.gate.wake();
        timeout(RESPONSE_TIMEOUT, response).map(|response| {
            let is_unaffected = matches!(response, Ok(Ok(inspection)) if !inspection.has_filter_below);
            (!is_unaffected).then_some(entry)
        })
    };
    stream::iter(all).map(ask).buffer_unordered(REQUESTS_MAX).filter_map(std::future::ready).collect().await
}

/// Like [`request`], but returns only the activity.
pub(super) async fn inspect<'a>(
    history: &ClientHistory,
    entry: &'a ConnectionEntry,
    topic: Option<&Topic>,
) -> (&'a ConnectionEntry, Option<SessionActivity>) {
    (entry, request(history, entry, topic).await.map(|inspection| inspection.activity))
}

/// Inspects a connection, and masks its tokens. With a `topic`, only the subscriptions that match it are listed.
/// Returns `None` if the connection does not respond in time.
pub(super) async fn request(
    history: &ClientHistory,
    entry: &ConnectionEntry,
    topic: Option<&Topic>,
) -> Option<Inspection> {
    let response = entry.inspections.request(None);
    entry.gate.wake();
    let mut inspection = timeout(RESPONSE_TIMEOUT, response).await.ok()?.ok()?;
    let subscriptions = &mut inspection.activity.subscriptions;
    if let Some(topic) = topic {
        let is_match = |filter: TopicFilter| revoq_mqtt::matches(&filter.inner().unwrap_or(filter), topic);
        subscriptions.retain(|subscription| subscription.filter.parse().is_ok_and(is_match));
    }
    for subscription in subscriptions {
        subscription.filter = history.hide_tokens(&subscription.filter);
    }
    Some(inspection)
}
