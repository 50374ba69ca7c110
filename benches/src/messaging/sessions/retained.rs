//! Measures how long a new persistent QoS 1 subscriber takes to receive all retained messages.

use anyhow::{Result, ensure};
use serde::Serialize;
use tokio::task::block_in_place;

use super::SessionsArguments;
use super::routes::ComparedRoutes;
use crate::load::retained;
use crate::report::row;
use crate::system::machine::MachineInfo;

/// The result for one server in one round.
#[derive(Debug, Serialize)]
struct RetainedResult<'a> {
    server: &'a str,
    round: usize,
    /// From sending SUBSCRIBE until the last message has arrived.
    milliseconds: f64,
}

pub(super) async fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    let SessionsArguments { replicas, retained: count, payload, runs, .. } = *arguments;
    ensure!(count > 0, "--retained must be at least 1");
    println!(
        "{replicas} replicas with fsync, 2 broker nodes; clients over TCP, MQTT 3.1.1; {count} retained messages \
         of {payload} bytes; {runs} run(s)"
    );
    let servers = ComparedRoutes::start(arguments).await?;
    let (routes, mut all) = (servers.routes(), Vec::new());
    for (_, route) in &routes {
        block_in_place(|| retained::publish(&route.from, count, payload))?;
    }
    for round in 0..runs {
        for (server, route) in &routes {
            let time = block_in_place(|| retained::receive(&route.to, &format!("retained-{round}"), count))?;
            all.push(RetainedResult { server, round, milliseconds: time.as_secs_f64() * 1e3 });
        }
    }
    println!("from SUBSCRIBE to the last message, ms; medians of the runs [lowest – highest]");
    for (server, _) in &routes {
        row(server, all.iter().filter(|run| run.server == server), |run| run.milliseconds);
    }
    servers.finish(machine, arguments, &all).await
}
