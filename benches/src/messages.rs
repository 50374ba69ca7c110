//! `revoq-bench messages`: the cost per delivered message of a broker node and other servers, in one run.

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::machine::Machine;
use crate::servers::{Kind, Server, Servers, Transport};
use crate::traffic::{Report, Route, Traffic};

/// Options of `revoq-bench messages`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Arguments {
    /// Servers to measure, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Kind::Revoq, Kind::Mosquitto, Kind::Rumqttd])]
    servers: Vec<Kind>,
    #[command(flatten)]
    #[serde(flatten)]
    traffic: Traffic,
}

/// Measures every traffic case on each server in turn, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &Arguments) -> Result<()> {
    let traffic = &arguments.traffic;
    traffic.check()?;
    let machine = Machine::read();
    println!("{machine}\n{traffic}");
    let servers = Box::pin(Servers::start(&arguments.servers, traffic.worker_threads)).await?;
    servers.print();
    let mut runs = Vec::new();
    for round in 0..traffic.runs {
        for cell in traffic.cells() {
            for server in &servers.running {
                match traffic.measure(cell, server.kind, route(server, cell.transport), round).await {
                    Ok(measured) => runs.push(measured),
                    // Another server's failure is a result too, so continue with the rest.
                    Err(error) if server.kind != Kind::Revoq => {
                        println!("{cell}: {}: {error:#}", server.kind);
                    }
                    Err(error) => return Err(error.context(format!("{cell}"))),
                }
            }
        }
    }
    println!("medians of the runs [lowest – highest]; × is Revoq's CPU per delivery / this server's");
    let kinds: Vec<Kind> = servers.running.iter().map(|server| server.kind).collect();
    let compare = |kind: Kind| (kind != Kind::Revoq).then_some((Kind::Revoq, kind));
    Report { runs: &runs, servers: &kinds, compare }.print(traffic);
    servers.print_line("messages", &machine, arguments, &runs)?;
    servers.stop().await
}

fn route(server: &Server, transport: Transport) -> Route {
    let target = server.target(transport);
    Route { processes: vec![target.process], from: target.clone(), to: target }
}
