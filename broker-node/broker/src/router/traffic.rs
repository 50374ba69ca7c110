//! The node's recent traffic, for the console's charts.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::limits::{TRAFFIC_INTERVAL_S, TRAFFIC_SAMPLES};
use revoq_proto::v1::TrafficSample;

use super::NodeMessageRouter;

/// The connected clients, and the messages received, sent and dropped since the node started.
type Counters = [u64; 4];

/// The latest samples of each tenant that has had a client, and of the whole node under `None`.
#[derive(Default)]
pub(crate) struct TrafficHistory(Mutex<HashMap<Option<String>, TrafficSeries>>);

#[derive(Default)]
struct TrafficSeries {
    previous: Counters,
    samples: VecDeque<TrafficSample>,
}

impl TrafficHistory {
    /// Returns the samples of a tenant, or of the whole node, newest first.
    pub(crate) fn samples(&self, tenant: Option<&str>) -> Vec<TrafficSample> {
        let all = self.0.lock();
        all.get(&tenant.map(str::to_owned)).map_or_default(|series| series.samples.clone().into())
    }

    fn record(&self, tenant: Option<String>, counters: Counters) {
        let mut all = self.0.lock();
        let TrafficSeries { previous, samples } = all.entry(tenant).or_default();
        let [received, sent, dropped] = [1, 2, 3].map(|n| counters[n].saturating_sub(previous[n]));
        samples.truncate(TRAFFIC_SAMPLES - 1);
        samples.push_front(TrafficSample { connections: counters[0], received, sent, dropped });
        *previous = counters;
    }
}

/// Samples the traffic until the node stops. Missed ticks are made up, so a sample's index gives its age.
pub(crate) async fn run(router: Arc<NodeMessageRouter>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(TRAFFIC_INTERVAL_S));
    loop {
        ticks.tick().await;
        let mut total = Counters::default();
        for tenant in router.tenants() {
            let stats = &router.for_tenant(&tenant).stats;
            let counters = [&stats.clients, &stats.received, &stats.sent, &stats.dropped];
            let counters = counters.map(|counter| counter.load(Ordering::Relaxed));
            total = std::array::from_fn(|n| total[n] + counters[n]);
            router.traffic.record(Some(tenant.to_string()), counters);
            tokio::task::coop::consume_budget().await;
        }
        router.traffic.record(None, total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_keeps_the_newest_differences_of_each_tenant() {
        let history = TrafficHistory::default();
        for n in 1..=1_000 {
            history.record(Some("acme".to_owned()), [n, 2 * n, 3 * n, 4 * n]);
        }
        let samples = history.samples(Some("acme"));
        assert_eq!(samples.len(), TRAFFIC_SAMPLES);
        assert_eq!(samples[0], TrafficSample { connections: 1_000, received: 2, sent: 3, dropped: 4 });
        assert_eq!(history.samples(Some("rival")), []);
    }
}
