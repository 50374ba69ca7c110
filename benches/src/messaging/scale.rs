//! `revoq-bench scale`: how the cost per delivery and per connect grows with the number of broker nodes.
//!
//! With `--cpu-quota`, the rates show how capacity grows. Without it, the total load is the same for every size.
//! Clients are spread evenly, so with `n` nodes, one message in
//! `n` stays on its publisher's node.

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::messaging::suite::{Placement, ServerPlan, Suite, SuiteOptions, Traffic, Workload, value_name};
use crate::servers::{ClusterSize, Transport, broker_binary};
use crate::system::machine::raise_file_limit;

/// Options of `revoq-bench scale`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct ScaleArguments {
    /// Numbers of broker nodes. The last is compared with each of the others.
    #[arg(long, value_delimiter = ',', default_values_t = [2, 4, 8, 16], value_parser = clap::value_parser!(u8).range(1..))]
    brokers: Vec<u8>,
    /// Workloads to measure, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = ScaleWorkload::value_variants().to_vec())]
    workloads: Vec<ScaleWorkload>,
    /// Publishers, each with its own subscriber. The square of the number of nodes uses every link of the
    /// mesh.
    #[arg(long, default_value_t = 256)]
    pairs: usize,
    /// Deliveries per second in the steady workloads.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
    /// Clients in the connect workloads.
    #[arg(long, default_value_t = 1_000)]
    connects: usize,
    /// The transport of the connect workloads. TLS clients share one certificate, and do full handshakes.
    #[arg(long, value_enum, default_value_t = Transport::Tls)]
    connect_transport: Transport,
    #[command(flatten)]
    #[serde(flatten)]
    options: SuiteOptions,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum ScaleWorkload {
    /// No clients.
    Idle,
    /// Messages to clean sessions at `--rate`.
    CleanSteady,
    /// Messages to clean sessions at saturation.
    Clean,
    /// Clients connect with a clean session.
    Connect,
    /// Clients connect with a persistent session, and subscribe.
    ConnectPersistent,
    /// Messages to persistent sessions at `--rate`.
    PersistentSteady,
    /// Messages to persistent sessions at saturation.
    Persistent,
}

/// Measures every workload on a cluster of each size, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &ScaleArguments) -> Result<()> {
    let ScaleArguments { brokers, pairs, rate, connects, options, .. } = arguments;
    ensure!(*pairs > 0 && *connects > 0, "--pairs and --connects must be at least 1");
    ensure!((1..=100_000_000).contains(rate), "--rate must be from 1 to 100000000");
    raise_file_limit(pairs.saturating_mul(2).max(*connects), "--pairs and --connects")?;
    let broker = broker_binary(options.binaries.as_deref())?;
    let name = |nodes: &u8| format!("{nodes} nodes");
    let servers = brokers.iter().map(|nodes| {
        let size = ClusterSize { replicas: options.replicas, nodes: usize::from(*nodes) };
        (name(nodes), ServerPlan::Revoq(broker.clone(), size))
    });
    let (last, others) = brokers.split_last().expect("the flag requires a value");
    let ratios = others.iter().map(|nodes| (name(last), name(nodes))).collect();
    let workloads =
        arguments.workloads.iter().map(|name| (value_name(name), name.define(arguments))).collect();
    Suite { options, servers: servers.collect(), workloads, ratios }.run("scale", arguments).await.map(drop)
}

impl ScaleWorkload {
    fn define(self, arguments: &ScaleArguments) -> Workload {
        let messages = |is_persistent, rate| {
            let clients = arguments.pairs;
            let window = arguments.options.window_or(32);
            let even = Traffic { placement: Placement::Even, ..Traffic::PAIRS };
            Workload::Messages(Traffic { clients, window, rate, is_persistent, ..even })
        };
        let count = arguments.connects;
        let transport = arguments.connect_transport;
        match self {
            ScaleWorkload::Idle => Workload::Idle,
            ScaleWorkload::CleanSteady => messages(false, Some(arguments.rate)),
            ScaleWorkload::Clean => messages(false, None),
            ScaleWorkload::Connect => Workload::Connects { count, transport, is_persistent: false },
            ScaleWorkload::ConnectPersistent => Workload::Connects { count, transport, is_persistent: true },
            ScaleWorkload::PersistentSteady => messages(true, Some(arguments.rate)),
            ScaleWorkload::Persistent => messages(true, None),
        }
    }
}
