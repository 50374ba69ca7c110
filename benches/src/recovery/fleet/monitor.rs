//! Observes the processes of a run: CPU time, leases and shed connections.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;

use super::REPLICAS;
use super::results::EventResults;
use crate::devices::Causes;
use crate::servers::{ReleaseCluster, count_lapsed_leases};
use crate::system::clock::within;
use crate::system::http::get;
use crate::system::usage::{ProcessUsage, UsageMeter};

const SCRAPE_INTERVAL: Duration = Duration::from_secs(1);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
const LEASE_METRIC: &str = "revoq_broker_lease_left_milliseconds ";
const SHED_METRIC: &str = "revoq_broker_connections_shed_total{reason=\"";

/// Measures the CPU time of the clients and, in a local cluster, of the servers.
pub(super) struct CpuMeter {
    meter: UsageMeter,
    clients: usize,
}

impl CpuMeter {
    pub(super) fn start(clients: &[u32], cluster: Option<&ReleaseCluster>) -> Result<CpuMeter> {
        let servers = cluster.map_or_default(ReleaseCluster::processes);
        Ok(CpuMeter { meter: UsageMeter::start(&[clients, &servers].concat())?, clients: clients.len() })
    }

    /// Returns the seconds since the start, and the CPU seconds of each role. Fails if a process has exited.
    pub(super) fn read(&self) -> Result<(f64, Vec<(&'static str, f64)>)> {
        let usage = self.meter.read()?;
        let sum = |processes: &[ProcessUsage]| processes.iter().map(|one| one.cpu_us / 1e6).sum::<f64>();
        let (clients, servers) = usage.processes.split_at(self.clients);
        let mut roles = vec![("clients", sum(clients))];
        if let Some((replicas, brokers)) = servers.split_at_checked(REPLICAS) {
            roles.extend([("brokers", sum(brokers)), ("replicas", sum(replicas)), ("servers", sum(servers))]);
        }
        Ok((usage.seconds, roles))
    }
}

/// Follows the broker nodes of a local cluster. For an existing cluster, it does nothing.
pub(super) struct BrokerMonitor {
    nodes: Vec<NodeMetrics>,
    logs: Vec<PathBuf>,
    recorded_warnings: usize,
}

struct NodeMetrics {
    http: SocketAddr,
    has_lease: bool,
    expiries: usize,
    /// The counters at the latest scrape.
    shed_total: Causes,
    /// Their increase during this event.
    shed: Causes,
}

impl BrokerMonitor {
    /// Call this when the nodes have just started.
    pub(super) fn new(cluster: Option<&ReleaseCluster>) -> Result<BrokerMonitor> {
        let nodes =
            cluster.into_iter().flat_map(ReleaseCluster::node_metrics).map(NodeMetrics::new).collect();
        let logs = cluster.map_or_default(ReleaseCluster::node_logs);
        Ok(BrokerMonitor { nodes, recorded_warnings: count_lapsed_leases(&logs)?, logs })
    }

    pub(super) async fn run(&mut self) -> ! {
        loop {
            join_all(self.nodes.iter_mut().map(NodeMetrics::scrape)).await;
            tokio::time::sleep(SCRAPE_INTERVAL).await;
        }
    }

    /// Records the expired leases and the shed connections since the previous call.
    pub(super) async fn record(&mut self, results: &mut EventResults) -> Result<()> {
        if self.nodes.is_empty() {
            return Ok(());
        }
        join_all(self.nodes.iter_mut().map(NodeMetrics::scrape)).await;
        let mut scraped = 0;
        let warnings = count_lapsed_leases(&self.logs)?;
        for node in &mut self.nodes {
            scraped += std::mem::take(&mut node.expiries);
            results.shed.merge(std::mem::take(&mut node.shed));
        }
        results.require_none("expired_leases", warnings.saturating_sub(self.recorded_warnings).max(scraped));
        self.recorded_warnings = warnings;
        Ok(())
    }
}

impl NodeMetrics {
    fn new(http: SocketAddr) -> NodeMetrics {
        NodeMetrics {
            http,
            has_lease: false,
            expiries: 0,
            shed_total: Causes::default(),
            shed: Causes::default(),
        }
    }

    async fn scrape(&mut self) {
        // A node that is starting or overloaded may not respond.
        if let Ok(text) = within(SCRAPE_TIMEOUT, "scraping", get(self.http, "/metrics")).await {
            text.lines().for_each(|line| self.handle_line(line));
        }
    }

    fn handle_line(&mut self, line: &str) {
        if let Some(left) = line.strip_prefix(LEASE_METRIC) {
            self.expiries += usize::from(self.has_lease && left == "0");
            self.has_lease = left != "0";
        } else if let Some((reason, total)) =
            line.strip_prefix(SHED_METRIC).and_then(|rest| rest.split_once("\"} "))
            && let Ok(total) = total.parse::<usize>()
        {
            let before = self.shed_total.0.insert(reason.to_owned(), total).unwrap_or(0);
            self.shed.add(reason.to_owned(), total.saturating_sub(before));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lease_that_was_held_can_expire() {
        let mut node = NodeMetrics::new(([127, 0, 0, 1], 0).into());
        for (shed, left) in [0, 4_000, 0, 0, 4_000].into_iter().enumerate() {
            node.handle_line(&format!("{LEASE_METRIC}{left}"));
            node.handle_line(&format!("{SHED_METRIC}busy\"}} {shed}"));
        }
        assert_eq!((node.expiries, node.shed.0["busy"]), (1, 4));
    }
}
