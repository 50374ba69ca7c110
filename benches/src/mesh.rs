//! `revoq-bench mesh`: compares the cost of delivery on another broker node with delivery on the publisher's
//! node, and optionally with a standalone node of another version.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::machine::Machine;
use crate::servers::{ControlPlane, Site, Size, Transport, print_line};
use crate::traffic::{Report, Route, Traffic};

/// Options of `revoq-bench mesh`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Arguments {
    /// Another `revoq-broker` binary, such as a released one, to measure as a single node for comparison.
    #[arg(long, value_name = "BINARY")]
    beside: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    traffic: Traffic,
}

/// Where the subscribers are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Place {
    /// On the publishers' node, which is linked to another node.
    Here,
    /// On the other node.
    There,
    /// On the `--beside` node, together with the publishers.
    Beside,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Place::Here => "own node",
            Place::There => "other node",
            Place::Beside => "--beside",
        })
    }
}

/// Measures every traffic case at each subscriber location, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &Arguments) -> Result<()> {
    let traffic = &arguments.traffic;
    traffic.check()?;
    let machine = Machine::read();
    println!("{machine}\n{traffic}");
    let scene = Box::pin(Scene::start(arguments)).await?;
    let places = scene.places();
    for (place, version) in &places {
        println!("{place:<10} {version}");
    }
    let mut runs = Vec::new();
    for round in 0..traffic.runs {
        for cell in traffic.cells() {
            for (place, _) in &places {
                runs.push(traffic.measure(cell, *place, scene.route(*place, cell.transport), round).await?);
            }
        }
    }
    println!(
        "CPU per delivery, summed over all nodes; medians of the runs [lowest – highest]; × is the ratio \
         other node / own node, or own node / --beside"
    );
    let compare = |place| match place {
        Place::Here => None,
        Place::There => Some((Place::There, Place::Here)),
        Place::Beside => Some((Place::Here, Place::Beside)),
    };
    let rows: Vec<Place> = places.iter().map(|(place, _)| *place).collect();
    Report { runs: &runs, servers: &rows, compare }.print(traffic);
    print_line("mesh", &machine, arguments, &places, &runs)?;
    scene.stop().await
}

/// Two linked nodes, and optionally a standalone node.
struct Scene {
    linked: Site,
    beside: Option<Site>,
}

impl Scene {
    async fn start(arguments: &Arguments) -> Result<Scene> {
        let threads = arguments.traffic.worker_threads;
        let linked = Site::start(&ControlPlane::program()?, Size { replicas: 1, nodes: 2 }, threads).await?;
        let beside = match &arguments.beside {
            Some(program) => Some(Site::start(program, Size { replicas: 1, nodes: 1 }, threads).await?),
            None => None,
        };
        Ok(Scene { linked, beside })
    }

    /// Returns each subscriber location with the broker version that serves it.
    fn places(&self) -> Vec<(Place, &str)> {
        let linked = [Place::Here, Place::There].map(|place| (place, self.linked.version()));
        linked.into_iter().chain(self.beside.iter().map(|site| (Place::Beside, site.version()))).collect()
    }

    fn route(&self, place: Place, transport: Transport) -> Route {
        let site = self.beside.as_ref().filter(|_| place == Place::Beside).unwrap_or(&self.linked);
        let targets: Vec<_> = site.nodes.iter().map(|node| node.target(transport)).collect();
        let to = targets[usize::from(place == Place::There)].clone();
        let processes = targets.iter().map(|target| target.process).collect();
        Route { from: targets[0].clone(), to, processes }
    }

    async fn stop(self) -> Result<()> {
        if let Some(beside) = self.beside {
            beside.stop().await?;
        }
        self.linked.stop().await
    }
}
