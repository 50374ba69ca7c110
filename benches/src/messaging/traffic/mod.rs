//! Measures the cost per delivered message by sending the same traffic through each server in turn.

mod case;
mod report;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::load::{DeliveryResults, LoadProcess, MessagesJob, ServerTarget, TrafficShape};
use crate::servers::Transport;
pub(crate) use case::{LoadMode, TrafficCase};
pub(crate) use report::TrafficReport;

/// The maximum number of messages in flight to one subscriber. By default, servers queue no more than this
/// number of messages per client.
const IN_FLIGHT_PER_SUBSCRIBER_MAX: usize = 1_000;

/// Traffic options.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct TrafficOptions {
    /// Worker threads per broker node; by default one per CPU. mosquitto has one.
    #[arg(long)]
    pub(crate) worker_threads: Option<usize>,
    /// Traffic shapes: one to many, many to one, or pairs.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [TrafficShape::FanOut, TrafficShape::FanIn, TrafficShape::Pairs])]
    shapes: Vec<TrafficShape>,
    /// QoS levels: 0, 1 or 2.
    #[arg(long, value_delimiter = ',', default_values_t = [0, 1])]
    qos: Vec<u8>,
    /// TCP, mutual TLS 1.3, or QUIC.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Transport::Tcp, Transport::Tls])]
    transports: Vec<Transport>,
    /// Send as fast as the window allows, or at a fixed rate.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [LoadMode::Saturation, LoadMode::Rate])]
    pressures: Vec<LoadMode>,
    /// Number of subscribers (fan-out), publishers (fan-in) or pairs.
    #[arg(long, default_value_t = 50)]
    clients: usize,
    /// Payload size in bytes, at least 20.
    #[arg(long, default_value_t = 100)]
    payload: usize,
    /// Maximum number of messages in flight per publisher; reduced to keep at most 1000 in flight per
    /// subscriber.
    #[arg(long, default_value_t = 200)]
    window: usize,
    /// Deliveries per second at the fixed rate.
    #[arg(long, default_value_t = 5_000)]
    rate: u32,
    /// Warm-up time before each measurement, in milliseconds.
    #[arg(long, default_value_t = 500)]
    warm_ms: u64,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Rounds. Each measures every combination of shape, QoS, transport and pressure on every server.
    #[arg(long, default_value_t = 3)]
    pub(crate) runs: usize,
}

/// The path that messages take.
pub(crate) struct MessageRoute {
    /// The server that publishers connect to.
    pub(crate) from: ServerTarget,
    /// The server that subscribers connect to.
    pub(crate) to: ServerTarget,
    /// The IDs of all server processes on the path, whose CPU time is measured.
    pub(crate) processes: Vec<u32>,
}

/// The results for one traffic case on one server in one round. `S` identifies the server.
#[derive(Debug, Serialize)]
pub(crate) struct TrafficRun<S> {
    cell: TrafficCase,
    server: S,
    round: usize,
    /// Server CPU time per delivery, in microseconds.
    cpu_us: f64,
    /// Client CPU time per delivery, in microseconds.
    clients_cpu_us: f64,
    deliveries_per_s: f64,
    delivered: DeliveryResults,
}

impl TrafficOptions {
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(self.runs > 0, "--runs must be at least 1");
        ensure!(
            self.clients > 0 && self.clients <= IN_FLIGHT_PER_SUBSCRIBER_MAX,
            "--clients must be from 1 to {IN_FLIGHT_PER_SUBSCRIBER_MAX}"
        );
        ensure!(self.window > 0 && self.window < 60_000, "--window must be from 1 to 59999");
        ensure!(self.qos.iter().all(|qos| *qos <= 2), "--qos must be 0, 1 or 2");
        Ok(())
    }

    pub(crate) async fn measure<S>(
        &self,
        cell: TrafficCase,
        server: S,
        route: MessageRoute,
        round: usize,
    ) -> Result<TrafficRun<S>> {
        let publishers = if cell.shape == TrafficShape::FanIn { self.clients } else { 1 };
        let job = MessagesJob {
            from: vec![route.from],
            to: vec![route.to],
            processes: route.processes,
            name: format!("bench-{round}-{}", cell.name()),
            shape: cell.shape,
            shared: None,
            qos: cell.qos,
            clients: self.clients,
            payload: self.payload,
            window: self.window.min(IN_FLIGHT_PER_SUBSCRIBER_MAX / publishers),
            rate: (cell.pressure == LoadMode::Rate).then_some(self.rate),
            warm: Duration::from_millis(self.warm_ms),
            measured: Duration::from_secs_f64(self.seconds),
            is_drained: false,
        };
        let delivered = LoadProcess::messages(job).await?;
        let deliveries = delivered.deliveries.max(1) as f64;
        Ok(TrafficRun {
            cell,
            server,
            round,
            cpu_us: delivered.server_cpu_us / deliveries,
            clients_cpu_us: delivered.clients_cpu_us / deliveries,
            deliveries_per_s: deliveries / delivered.seconds,
            delivered,
        })
    }
}

impl std::fmt::Display for TrafficOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "MQTT 3.1.1, {} bytes, {} publishers, subscribers or pairs; \
             window {}, rate {}/s; {} s, {} run(s)",
            self.payload, self.clients, self.window, self.rate, self.seconds, self.runs
        )
    }
}
