//! Load clients for any MQTT 3.1.1 server, in a separate process.
//!
//! They share the CPUs with the server under test, so they are as cheap as possible: one thread, one epoll
//! instance, no async runtime, and batched reads and writes.

mod clients;
mod connection;
mod connects;
mod counts;
mod event_loop;
mod handshakes;
mod idle;
mod order;
pub(crate) mod retained;
mod wire;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result};
use clap::ValueEnum;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::client::MqttClient;
use crate::client::tls::ClientTlsCredentials;
use crate::report::statistics::LatencySummary;
use crate::system::process::{ParentRequestReader, WorkerProcess, respond};
use crate::system::usage::IntervalUsage;

pub(crate) use connection::CONNECTS_IN_FLIGHT;
pub(crate) use counts::DeliveryCounts;
pub(crate) use event_loop::messages_during;

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// A server's address and the parameters for connecting to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ServerTarget {
    pub(crate) address: SocketAddr,
    /// `None` for plain TCP.
    pub(crate) tls: Option<ClientTlsCredentials>,
    /// Whether `address` is that of a QUIC listener, which needs `tls`.
    pub(crate) is_quic: bool,
    /// Username and password of every client.
    pub(crate) login: Option<Box<(String, String)>>,
    /// Whether clients request persistent sessions.
    pub(crate) is_kept: bool,
    /// Whether clients use MQTT 5.0. Only the subscribers of a [`MessagesJob`] can.
    pub(crate) is_v5: bool,
    /// The server's process ID, for reading its CPU time.
    pub(crate) process: u32,
}

/// The arrangement of publishers and subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TrafficShape {
    /// One publisher, many subscribers to its topic.
    FanOut,
    /// Many publishers, each with its own topic, and one wildcard subscriber.
    FanIn,
    /// As many publishers as subscribers, with one topic per pair.
    Pairs,
}

impl TrafficShape {
    pub(crate) fn publishers_and_subscribers(self, clients: usize) -> (usize, usize) {
        match self {
            TrafficShape::FanOut => (1, clients),
            TrafficShape::FanIn => (clients, 1),
            TrafficShape::Pairs => (clients, clients),
        }
    }
}

/// A job that sends messages from publishers to subscribers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MessagesJob {
    /// The servers that publishers connect to, in turn.
    pub(crate) from: Vec<ServerTarget>,
    /// The servers that subscribers connect to, in turn.
    pub(crate) to: Vec<ServerTarget>,
    /// The IDs of the server processes whose CPU time is measured.
    pub(crate) processes: Vec<u32>,
    /// The prefix of client identifiers and topics.
    pub(crate) name: String,
    pub(crate) shape: TrafficShape,
    /// For fan-in: replaces the subscriber by a shared subscription with this many members.
    pub(crate) shared: Option<usize>,
    pub(crate) qos: u8,
    /// The number of subscribers (fan-out), publishers (fan-in) or pairs.
    pub(crate) clients: usize,
    /// The payload size in bytes.
    pub(crate) payload: usize,
    /// The maximum number of messages in flight per publisher.
    pub(crate) window: usize,
    /// Deliveries per second, or `None` for as many as the window allows.
    pub(crate) rate: Option<u32>,
    pub(crate) warm: Duration,
    pub(crate) measured: Duration,
    /// Whether the measured interval starts and ends with no message in flight. It then holds the work for
    /// exactly the counted deliveries, even if it is not much longer than their latency.
    pub(crate) is_drained: bool,
}

/// The results of a [`MessagesJob`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeliveryResults {
    /// Deliveries during the measured interval.
    pub(crate) deliveries: u64,
    pub(crate) seconds: f64,
    /// Server CPU time during the measured interval, in microseconds.
    pub(crate) server_cpu_us: f64,
    /// CPU time of the load clients during the measured interval, in microseconds.
    pub(crate) clients_cpu_us: f64,
    /// Time from just before the write to just after the read.
    pub(crate) latency: LatencySummary,
    /// Counters for the whole job, including warm-up and drain.
    pub(crate) counts: DeliveryCounts,
    /// The usage of each server process during the measured interval.
    pub(crate) usage: IntervalUsage,
}

impl DeliveryResults {
    pub(crate) fn per_s(&self) -> f64 {
        self.deliveries as f64 / self.seconds
    }

    /// Returns a [`MessagesJob::rate`] that is half of the measured one.
    #[expect(clippy::cast_possible_truncation, reason = "a rate is far below 2^32")]
    pub(crate) fn half_rate(&self) -> u32 {
        (self.per_s() / 2.0).max(1.0) as u32
    }
}

/// A job that measures connecting clients to a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConnectsJob {
    /// The servers that clients connect to, in turn.
    pub(crate) targets: Vec<ServerTarget>,
    /// The IDs of the server processes whose usage is measured.
    pub(crate) processes: Vec<u32>,
    pub(crate) name: String,
    pub(crate) count: usize,
    pub(crate) in_flight: usize,
    /// Whether each client also subscribes to a topic of its own.
    pub(crate) subscribes: bool,
}

/// A job that opens connections, sequentially on each of several threads, and then closes them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HandshakesJob {
    pub(crate) target: ServerTarget,
    pub(crate) name: String,
    pub(crate) resume: bool,
    pub(crate) count: usize,
    pub(crate) threads: usize,
}

/// The results of a [`HandshakesJob`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HandshakeResults {
    pub(crate) count: usize,
    /// The number of resumed handshakes.
    pub(crate) resumed: usize,
    pub(crate) seconds: f64,
    /// Total server CPU time from TCP connect to CONNACK.
    pub(crate) server_cpu_us: f64,
    /// Total server CPU time from DISCONNECT onward.
    pub(crate) ends_cpu_us: f64,
}

/// A job that opens connections and leaves them idle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IdleConnectionsJob {
    pub(crate) target: ServerTarget,
    pub(crate) name: String,
    pub(crate) count: usize,
    pub(crate) threads: usize,
}

#[derive(Debug, Serialize, Deserialize)]
enum LoadJob {
    Messages(MessagesJob),
    Connects(ConnectsJob),
    Handshakes(HandshakesJob),
    Idle(IdleConnectionsJob),
}

/// A process of load clients, killed on drop.
pub(crate) struct LoadProcess(WorkerProcess);

impl LoadProcess {
    /// Sends messages and counts them.
    pub(crate) async fn messages(job: MessagesJob) -> Result<DeliveryResults> {
        Ok(LoadProcess::submit(LoadJob::Messages(job)).await?.1)
    }

    /// Opens connections and returns the servers' usage meanwhile.
    pub(crate) async fn connects(job: ConnectsJob) -> Result<IntervalUsage> {
        Ok(LoadProcess::submit(LoadJob::Connects(job)).await?.1)
    }

    /// Waits until a server accepts a client. Fails with the last rejection after `timeout`.
    pub(crate) async fn until_accepted(target: &ServerTarget, timeout: Duration) -> Result<()> {
        let end = Instant::now() + timeout;
        loop {
            let name = format!("probe-{}", target.address.port());
            let probe = IdleConnectionsJob { target: target.clone(), name, count: 1, threads: 1 };
            match LoadProcess::idle(probe).await {
                Ok(load) => return load.stop().await,
                Err(error) if Instant::now() > end => return Err(error).context("no client was accepted"),
                Err(_) => tokio::time::sleep(PROBE_INTERVAL).await,
            }
        }
    }

    /// Opens connections and measures their handshakes.
    pub(crate) async fn handshakes(job: HandshakesJob) -> Result<HandshakeResults> {
        Ok(LoadProcess::submit(LoadJob::Handshakes(job)).await?.1)
    }

    /// Opens connections that stay open until the returned value is dropped.
    pub(crate) async fn idle(job: IdleConnectionsJob) -> Result<LoadProcess> {
        Ok(LoadProcess::submit::<()>(LoadJob::Idle(job)).await?.0)
    }

    async fn submit<T: DeserializeOwned>(job: LoadJob) -> Result<(LoadProcess, T)> {
        let mut process = WorkerProcess::start("load")?;
        let results = process.request::<Result<T, String>>(&job).await?.map_err(Error::msg)?;
        Ok((LoadProcess(process), results))
    }

    /// Kills the process and waits until its connections are closed.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.0.kill().await
    }
}

/// Runs one job, then exits the process when standard input closes.
pub(crate) async fn worker() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: LoadJob = requests.next().await?.context("no job on standard input")?;
    // The connections stay open until the process exits.
    let done = tokio::task::spawn_blocking(move || execute(job)).await?;
    respond(&done.as_ref().map(|(results, _open)| results).map_err(|error| format!("{error:#}"))).await?;
    while requests.next::<()>().await?.is_some() {}
    std::process::exit(0)
}

fn execute(job: LoadJob) -> Result<(Value, Vec<MqttClient>)> {
    Ok(match job {
        LoadJob::Messages(job) => (to_value(event_loop::run(&job)?)?, Vec::new()),
        LoadJob::Connects(job) => (to_value(connects::run(&job)?)?, Vec::new()),
        LoadJob::Handshakes(job) => (to_value(handshakes::run(&job)?)?, Vec::new()),
        LoadJob::Idle(job) => (Value::Null, idle::run(&job)?),
    })
}
