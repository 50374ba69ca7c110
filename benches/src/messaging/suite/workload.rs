//! The workloads of a suite, and how each is measured.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::SuiteOptions;
use super::report::{CostUnit, WorkloadCost};
use super::server::RunningServer;
use crate::load::{CONNECTS_IN_FLIGHT, ConnectsJob, LoadProcess, MessagesJob, TrafficShape};
use crate::servers::{NatsCluster, Transport, WorkCounts};
use crate::system::usage::UsageMeter;

/// The load on a server during one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Workload {
    /// No client is connected.
    Idle,
    Messages(Traffic),
    /// Clients connect to all nodes in turn. A persistent client also subscribes.
    Connects {
        count: usize,
        transport: Transport,
        is_persistent: bool,
    },
}

/// QoS 1 messages from publishers with clean sessions. See [`MessagesJob`] for the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic {
    pub(crate) shape: TrafficShape,
    pub(crate) shared: Option<usize>,
    pub(crate) clients: usize,
    pub(crate) payload: usize,
    pub(crate) window: usize,
    pub(crate) rate: Option<u32>,
    /// Whether subscribers have persistent sessions.
    pub(crate) is_persistent: bool,
    pub(crate) placement: Placement,
}

/// How clients are assigned to nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Placement {
    /// Publishers on one half of the nodes, and subscribers on the other.
    Apart,
    /// Every combination of a publisher's and a subscriber's node equally often, as behind a load balancer.
    Even,
}

impl Workload {
    /// Applies the load and returns its cost. `name` is the prefix of client identifiers and topics.
    pub(super) async fn measure(
        self,
        name: &str,
        server: &RunningServer,
        options: &SuiteOptions,
    ) -> Result<WorkloadCost> {
        let roles = server.roles().await?;
        let processes = server.processes()?;
        let before = match server {
            RunningServer::Revoq(cluster) => Some((WorkCounts::read(cluster).await?, cluster)),
            _ => None,
        };
        let mut cost = match self {
            Workload::Idle => {
                sleep(options.warm()).await;
                let meter = UsageMeter::start(&processes)?;
                sleep(options.measured()).await;
                let usage = meter.read()?;
                WorkloadCost::new(CostUnit::Second, usage.seconds, &usage, roles)
            }
            Workload::Messages(mut traffic) => {
                if let (RunningServer::Nats(_), None) = (server, options.window) {
                    traffic.window = (NatsCluster::IN_FLIGHT_MAX / traffic.clients).clamp(1, traffic.window);
                }
                let job = traffic.job(name, server, options.warm(), options.measured())?;
                let delivered = LoadProcess::messages(job).await?;
                ensure!(delivered.deliveries > 0, "no message was delivered: {:?}", delivered.counts);
                WorkloadCost::of_deliveries(delivered, roles)
            }
            Workload::Connects { count, transport, is_persistent } => {
                // The server may still be closing the connections of the previous workload.
                sleep(options.warm()).await;
                let targets = server.targets(transport, is_persistent)?;
                let name = name.to_owned();
                let scale = options.cpu_quota.map_or(1, |_| targets.len());
                let count = scale * count;
                let in_flight = scale * CONNECTS_IN_FLIGHT;
                let job =
                    ConnectsJob { targets, processes, name, count, in_flight, subscribes: is_persistent };
                WorkloadCost::new(CostUnit::Connect, count as f64, &LoadProcess::connects(job).await?, roles)
            }
        };
        cost.leader_changed = server.roles().await? != roles;
        if let (Workload::Messages(traffic), Some((before, cluster)), Some(delivered)) =
            (self, before, &cost.delivered)
        {
            let (from, to) = traffic.shape.publishers_and_subscribers(traffic.clients);
            let operations = delivered.counts.expected + 2 * (from + to) as u64;
            cost.work = Some(before.per(operations, cluster).await?);
            if traffic.clients == 1 && traffic.window == 1 {
                cost.baseline = cluster.commit_latency().await?;
            }
        }
        Ok(cost)
    }
}

impl Traffic {
    /// Saturated pairs with persistent subscribers.
    pub(crate) const PAIRS: Traffic = Traffic {
        shape: TrafficShape::Pairs,
        shared: None,
        clients: 200,
        payload: 100,
        window: 40,
        rate: None,
        is_persistent: true,
        placement: Placement::Apart,
    };

    pub(crate) fn job(
        self,
        name: &str,
        server: &RunningServer,
        warm: Duration,
        measured: Duration,
    ) -> Result<MessagesJob> {
        let publishers = server.targets(Transport::Tcp, false)?;
        let subscribers = server.targets(Transport::Tcp, self.is_persistent)?;
        let (from, to) = self.placement.nodes(publishers.len());
        Ok(MessagesJob {
            from: from.into_iter().map(|node| publishers[node].clone()).collect(),
            to: to.into_iter().map(|node| subscribers[node].clone()).collect(),
            processes: server.processes()?,
            name: name.to_owned(),
            shape: self.shape,
            shared: self.shared,
            qos: 1,
            clients: self.clients,
            payload: self.payload,
            window: self.window,
            rate: self.rate,
            warm,
            measured,
            is_drained: true,
        })
    }
}

impl Placement {
    /// Returns the nodes that publishers use in turn, and those that subscribers use.
    fn nodes(self, count: usize) -> (Vec<usize>, Vec<usize>) {
        match self {
            Placement::Apart => ((0..(count / 2).max(1)).collect(), (count / 2..count).collect()),
            Placement::Even => (0..count * count).map(|n| (n % count, (n + n / count + 1) % count)).unzip(),
        }
    }
}

impl std::fmt::Display for Workload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Workload::Idle => f.write_str("no clients"),
            Workload::Connects { count, transport, is_persistent } => {
                let sessions =
                    if is_persistent { "persistent sessions that subscribe" } else { "clean sessions" };
                write!(f, "{count} {sessions}, over {transport}, {CONNECTS_IN_FLIGHT} at a time")
            }
            Workload::Messages(Traffic {
                shape,
                shared,
                clients,
                payload,
                window,
                rate,
                is_persistent,
                ..
            }) => {
                let kind = if is_persistent { "persistent" } else { "clean" };
                let (from, to) = shape.publishers_and_subscribers(clients);
                write!(f, "{from} publisher(s) to {} {kind} subscriber(s)", shared.unwrap_or(to))?;
                write!(f, ", {payload} bytes, window {window}")?;
                rate.map_or(Ok(()), |rate| write!(f, ", {rate}/s"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn even_placement_uses_every_combination_of_nodes_once() {
        for count in [1, 2, 3, 16] {
            let (from, to) = Placement::Even.nodes(count);
            let combinations: BTreeSet<_> = from.iter().zip(&to).collect();
            assert_eq!((from.len(), combinations.len()), (count * count, count * count));
        }
    }

    #[test]
    fn clients_are_apart_unless_there_is_one_node() {
        assert_eq!(Placement::Apart.nodes(1), (vec![0], vec![0]));
        assert_eq!(Placement::Apart.nodes(2), (vec![0], vec![1]));
        assert_eq!(Placement::Apart.nodes(3), (vec![0], vec![1, 2]));
    }
}
