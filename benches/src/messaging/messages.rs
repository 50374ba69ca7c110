//! `revoq-bench messages`: the cost per delivered message of a broker node and other servers, in one run.

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::messaging::traffic::{MessageRoute, TrafficOptions, TrafficReport};
use crate::servers::{ComparedServers, ServerKind, ServerProcess, Transport};
use crate::system::machine::MachineInfo;

/// Options of `revoq-bench messages`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct MessagesArguments {
    /// Servers to measure, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [ServerKind::Revoq, ServerKind::Mosquitto, ServerKind::Rumqttd])]
    servers: Vec<ServerKind>,
    #[command(flatten)]
    #[serde(flatten)]
    traffic: TrafficOptions,
}

/// Measures every traffic case on each server in turn, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &MessagesArguments) -> Result<()> {
    let traffic = &arguments.traffic;
    traffic.check()?;
    let machine = MachineInfo::read();
    println!("{machine}\n{traffic}");
    let servers = Box::pin(ComparedServers::start(&arguments.servers, traffic.worker_threads)).await?;
    servers.print();
    let mut runs = Vec::new();
    for round in 0..traffic.runs {
        for cell in traffic.cases() {
            for server in servers.running.iter().filter(|server| server.kind.supports(cell.transport)) {
                match traffic.measure(cell, server.kind, route(server, cell.transport), round).await {
                    Ok(measured) => runs.push(measured),
                    // Another server's failure is a result too, so continue with the rest.
                    Err(error) if server.kind != ServerKind::Revoq => {
                        println!("{cell}: {}: {error:#}", server.kind);
                    }
                    Err(error) => return Err(error.context(format!("{cell}"))),
                }
            }
        }
    }
    println!("medians of the runs [lowest – highest]; × is Revoq's CPU per delivery / this server's");
    let kinds: Vec<ServerKind> = servers.running.iter().map(|server| server.kind).collect();
    let compare = |kind: ServerKind| (kind != ServerKind::Revoq).then_some((ServerKind::Revoq, kind));
    TrafficReport { runs: &runs, servers: &kinds, compare }.print(traffic);
    servers.print_json("messages", &machine, arguments, &runs)?;
    servers.stop().await
}

fn route(server: &ServerProcess, transport: Transport) -> MessageRoute {
    let target = server.target(transport);
    MessageRoute { processes: vec![target.process], from: target.clone(), to: target }
}
