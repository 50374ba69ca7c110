//! `revoq-bench mesh`: compares the cost of delivery on another broker node with delivery on the publisher's
//! node, and optionally with a node of another release.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::messaging::traffic::{MessageRoute, TrafficOptions, TrafficReport};
use crate::report::{Thresholds, print_json};
use crate::servers::{ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::machine::MachineInfo;

/// Options of `revoq-bench mesh`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct MeshArguments {
    /// Another `revoq-broker` binary, such as a released one, to measure for comparison. That
    /// release's `revoq-control` must be in the same directory.
    #[arg(long, value_name = "BINARY")]
    beside: Option<PathBuf>,
    /// Broker nodes of the `--beside` release. With 2, its node is linked to another one, like the node that it is
    /// compared with.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    beside_nodes: u8,
    #[command(flatten)]
    #[serde(flatten)]
    traffic: TrafficOptions,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// Where the subscribers are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum SubscriberLocation {
    /// On the publishers' node, which is linked to another node.
    Here,
    /// On the other node.
    There,
    /// On the `--beside` node, together with the publishers.
    Beside,
}

impl std::fmt::Display for SubscriberLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            SubscriberLocation::Here => "own node",
            SubscriberLocation::There => "other node",
            SubscriberLocation::Beside => "--beside",
        })
    }
}

/// Measures every traffic case at each subscriber location, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &MeshArguments) -> Result<()> {
    let traffic = &arguments.traffic;
    traffic.check()?;
    let machine = MachineInfo::read();
    println!("{machine}\n{traffic}");
    let fixture = Box::pin(MeshFixture::start(arguments)).await?;
    let places = fixture.locations();
    for (place, version) in &places {
        println!("{place:<10} {version}");
    }
    let mut runs = Vec::new();
    for round in 0..traffic.runs {
        for cell in traffic.cases() {
            for (place, _) in &places {
                runs.push(traffic.measure(cell, *place, fixture.route(*place, cell.transport), round).await?);
            }
        }
    }
    println!(
        "CPU per delivery, summed over all nodes; medians of the runs [lowest – highest]; × is the ratio \
         other node / own node, or own node / --beside"
    );
    let compare = |place| match place {
        SubscriberLocation::Here => None,
        SubscriberLocation::There => Some((SubscriberLocation::There, SubscriberLocation::Here)),
        SubscriberLocation::Beside => Some((SubscriberLocation::Here, SubscriberLocation::Beside)),
    };
    let rows: Vec<SubscriberLocation> = places.iter().map(|(place, _)| *place).collect();
    let report = TrafficReport { runs: &runs, servers: &rows, compare };
    report.print(traffic);
    print_json("mesh", &machine, arguments, &places, &runs)?;
    fixture.stop().await?;
    let limits = |case| report.limits(case, SubscriberLocation::Here, SubscriberLocation::Beside);
    arguments.thresholds.check(&traffic.cases().into_iter().flat_map(limits).collect::<Vec<_>>())
}

/// Two linked nodes, and optionally a cluster of another release.
struct MeshFixture {
    linked: ReleaseCluster,
    beside: Option<ReleaseCluster>,
}

impl MeshFixture {
    async fn start(arguments: &MeshArguments) -> Result<MeshFixture> {
        let threads = arguments.traffic.worker_threads;
        let size = |nodes: u8| ClusterSize { replicas: 1, nodes: nodes.into() };
        let linked = ReleaseCluster::start(&broker_binary(None)?, size(2), threads).await?;
        let beside = match &arguments.beside {
            Some(binary) => Some(ReleaseCluster::start(binary, size(arguments.beside_nodes), threads).await?),
            None => None,
        };
        Ok(MeshFixture { linked, beside })
    }

    /// Returns each subscriber location with the broker version that serves it.
    fn locations(&self) -> Vec<(SubscriberLocation, &str)> {
        let linked =
            [SubscriberLocation::Here, SubscriberLocation::There].map(|place| (place, self.linked.version()));
        linked
            .into_iter()
            .chain(self.beside.iter().map(|site| (SubscriberLocation::Beside, site.version())))
            .collect()
    }

    fn route(&self, place: SubscriberLocation, transport: Transport) -> MessageRoute {
        let beside = self.beside.as_ref().filter(|_| place == SubscriberLocation::Beside);
        let nodes = beside.map_or(&self.linked.nodes, |beside| &beside.nodes);
        let targets: Vec<_> = nodes.iter().map(|node| node.target(transport)).collect();
        let to = targets[usize::from(place == SubscriberLocation::There)].clone();
        let processes = targets.iter().map(|target| target.process).collect();
        MessageRoute { from: targets[0].clone(), to, processes }
    }

    async fn stop(self) -> Result<()> {
        if let Some(beside) = self.beside {
            beside.stop().await?;
        }
        self.linked.stop().await
    }
}
