//! `$SYS` statistics for clients, published under the topics that mosquitto uses.
//!
//! A tenant sees statistics only for its own clients on this node, and for its own data in the message log.
//! Tenants share nodes, so a total would reveal the activity of the others. Node-wide statistics are
//! available to the operator in `/metrics`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use revoq_mqtt::{Publish, PublishProperties, QoS, Topic};
use revoq_proto::v1::statistics_reply::Counts;
use revoq_session::Message;
use tokio::time::{Instant, MissedTickBehavior};

use crate::clock;
use crate::log_client::LogClient;
use crate::router::{NodeMessageRouter, TenantRouter};

/// The maximum number of tenants per request to the message log.
const TENANTS_PER_REQUEST_MAX: usize = 1000;

/// Publishes statistics every `interval`, for each tenant that has had a client on this node, and at once for a
/// tenant's first client.
pub(crate) async fn run(router: Arc<NodeMessageRouter>, log_client: Arc<LogClient>, interval: Duration) {
    let start = Instant::now();
    let mut new_tenants = router.watch_new_tenants();
    let first = async {
        while let Some(tenant) = new_tenants.recv().await {
            publish_stats(&router.for_tenant(&tenant), start.elapsed(), None);
        }
    };
    tokio::join!(first, publish_periodically(&router, &log_client, start, interval));
}

async fn publish_periodically(
    router: &NodeMessageRouter,
    log_client: &LogClient,
    start: Instant,
    interval: Duration,
) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The last counts remain while the message log is unavailable.
    let mut stored = HashMap::new();
    loop {
        ticks.tick().await;
        for tenants in router.tenants().chunks(TENANTS_PER_REQUEST_MAX) {
            if log_client.is_enabled() {
                stored.extend(tenants.iter().cloned().zip(log_client.statistics(tenants).await));
            } else {
                stored.clear();
            }
            for tenant in tenants {
                publish_stats(&router.for_tenant(tenant), start.elapsed(), stored.get(tenant));
                // There may be many tenants.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Publishes each statistic as a retained message, so a new subscriber gets the latest value immediately.
fn publish_stats(tenant_router: &TenantRouter, uptime: Duration, stored: Option<&Counts>) {
    let stats = &tenant_router.stats;
    let log = stored.copied().unwrap_or_default();
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed).to_string();
    let retained = tenant_router.retained.len().0 as u64 + log.retained_messages;
    let always = [
        ("version", format!("revoq version {}", env!("CARGO_PKG_VERSION"))),
        ("uptime", format!("{} seconds", uptime.as_secs())),
        ("clients/connected", count(&stats.clients)),
        (
            "clients/total",
            (stats.clients.load(Ordering::Relaxed) + log.offline_sessions + tenant_router.offline_sessions())
                .to_string(),
        ),
        ("messages/received", stats.traffic_received.packets().to_string()),
        ("messages/sent", stats.traffic_sent.packets().to_string()),
        ("bytes/received", stats.traffic_received.bytes().to_string()),
        ("bytes/sent", stats.traffic_sent.bytes().to_string()),
        ("publish/messages/received", count(&stats.received)),
        ("publish/messages/sent", count(&stats.sent)),
        ("publish/messages/dropped", count(&stats.dropped)),
        (
            "subscriptions/count",
            (tenant_router.subscriptions() as u64 + log.offline_subscriptions).to_string(),
        ),
        ("retained messages/count", retained.to_string()),
    ];
    let log_stats = stored.into_iter().flat_map(|log| {
        [
            ("clients/disconnected", log.offline_sessions.to_string()),
            ("store/messages/count", (log.queued_messages + log.retained_messages).to_string()),
            ("store/messages/bytes", log.bytes.to_string()),
        ]
    });
    for (name, value) in always.into_iter().chain(log_stats) {
        let topic: Topic = format!("$SYS/broker/{name}").parse().expect("the names are valid topics");
        tenant_router.publish_local(&Arc::new(message(topic, value)));
    }
}

fn message(topic: Topic, value: String) -> Message {
    let publish = Publish {
        dup: false,
        qos: QoS::AtMostOnce,
        retain: true,
        topic,
        packet_id: None,
        properties: PublishProperties::default(),
        payload: Bytes::from(value),
    };
    Message::new(publish, clock::tick(clock::now()))
}
