//! `revoq-bench persistent`: the cost of QoS 1 messages to persistent sessions, compared with another
//! release, mosquitto, nats-server and `RabbitMQ` in one run.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::load::TrafficShape;
use crate::messaging::suite::{ServerPlan, Suite, SuiteOptions, Traffic, Workload, limits, value_name};
use crate::report::Thresholds;
use crate::servers::{ClusterSize, broker_binary};

/// Options of `revoq-bench persistent`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct PersistentArguments {
    /// Workloads to measure, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = PersistentWorkload::value_variants().to_vec())]
    workloads: Vec<PersistentWorkload>,
    /// Servers to measure, in this order. Those that are not installed are skipped.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = PersistentServer::value_variants().to_vec())]
    servers: Vec<PersistentServer>,
    /// The directory with `revoq-control` and `revoq-broker` of another release, which is measured first.
    #[arg(long, value_name = "DIR")]
    beside: Option<PathBuf>,
    /// Broker nodes. Publishers connect to one half of them, and subscribers to the other.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    brokers: u8,
    #[command(flatten)]
    #[serde(flatten)]
    options: SuiteOptions,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// From light to heavy, so that the background work after a heavy workload cannot dominate a light one.
#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum PersistentWorkload {
    /// No clients.
    Idle,
    /// One message at a time, compared with one commit plus one gRPC round trip.
    Single,
    /// 200 pairs, 200 messages per second in total.
    Slow,
    /// 200 pairs, 5,000 messages per second in total.
    Steady,
    /// 200 pairs at saturation.
    Saturated,
    /// 500 publishers and one subscriber, at saturation.
    Backend,
    /// 500 publishers and a shared subscription with 4 members, at saturation.
    Shared,
    /// 20 pairs with payloads of 16 KiB, at saturation.
    Large,
    /// 20 pairs with payloads of 256 KiB, at saturation.
    Huge,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum PersistentServer {
    /// The binaries of `--binaries`.
    Revoq,
    /// The system's mosquitto, without persistence.
    Mosquitto,
    /// Three nodes of the system's nats-server, with replicated file storage.
    Nats,
    /// Three nodes of version 4, with quorum queues, from target/rabbitmq/bin or the search path.
    Rabbitmq,
}

/// Measures every workload on each server in turn, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &PersistentArguments) -> Result<()> {
    revoq_resources::open_files::raise_limit();
    let options = &arguments.options;
    let size = ClusterSize { replicas: options.replicas, nodes: arguments.brokers.into() };
    let mut servers = Vec::new();
    if let Some(directory) = &arguments.beside {
        servers.push(("beside".to_owned(), ServerPlan::Revoq(broker_binary(Some(directory))?, size)));
    }
    for server in &arguments.servers {
        let plan = match server {
            PersistentServer::Revoq => ServerPlan::Revoq(broker_binary(options.binaries.as_deref())?, size),
            PersistentServer::Mosquitto => ServerPlan::Mosquitto,
            PersistentServer::Nats => ServerPlan::Nats,
            PersistentServer::Rabbitmq => ServerPlan::RabbitMq,
        };
        servers.push((value_name(server), plan));
    }
    let revoq = value_name(&PersistentServer::Revoq);
    let others = servers.iter().filter(|(name, _)| *name != revoq);
    let ratios = others.map(|(name, _)| (revoq.clone(), name.clone())).collect();
    let workloads = arguments.workloads.iter().map(|name| (value_name(name), name.define(options))).collect();
    let runs = Suite { options, servers, workloads, ratios }.run("persistent", arguments).await?;
    let limits =
        arguments.workloads.iter().flat_map(|one| limits(&runs, &value_name(one), [&revoq, "beside"]));
    arguments.thresholds.check(&limits.collect::<Vec<_>>())
}

impl PersistentWorkload {
    fn define(self, options: &SuiteOptions) -> Workload {
        let pairs = Traffic::PAIRS;
        let fan_in =
            Traffic { shape: TrafficShape::FanIn, clients: 500, window: options.window_or(8), ..pairs };
        Workload::Messages(match self {
            PersistentWorkload::Idle => return Workload::Idle,
            PersistentWorkload::Single => Traffic { clients: 1, window: 1, ..pairs },
            PersistentWorkload::Slow => Traffic { rate: Some(200), ..pairs },
            PersistentWorkload::Steady => Traffic { rate: Some(5_000), ..pairs },
            PersistentWorkload::Saturated => Traffic { window: options.window_or(pairs.window), ..pairs },
            PersistentWorkload::Backend => fan_in,
            PersistentWorkload::Shared => Traffic { shared: Some(4), ..fan_in },
            PersistentWorkload::Large => {
                Traffic { clients: 20, payload: 16 * 1024, window: options.window_or(16), ..pairs }
            }
            PersistentWorkload::Huge => {
                Traffic { clients: 20, payload: 256 * 1024, window: options.window_or(2), ..pairs }
            }
        })
    }
}
