//! Load clients for any MQTT 3.1.1 server, in a separate process.
//!
//! They share the CPUs with the server under test, so they are as cheap as possible: one thread, one epoll
//! instance, no async runtime, and batched reads and writes.

mod clients;
mod counts;
mod drive;
mod handshakes;
mod idle;
mod link;
mod order;
mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::fleet::Leaf;
use crate::process::{Orders, Process, answer};
use crate::statistics::Spread;

pub(crate) use counts::Counts;
pub(crate) use link::tls;

/// A server's address and the parameters for connecting to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    /// `None` for plain TCP.
    pub(crate) tls: Option<Credentials>,
    /// Username and password of every client.
    pub(crate) login: Option<Box<(String, String)>>,
    /// Whether clients request persistent sessions.
    pub(crate) is_kept: bool,
    /// The server's process ID, for reading its CPU time.
    pub(crate) process: u32,
}

/// A client's certificate and trust anchor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Credentials {
    /// The trusted root certificate, in DER.
    pub(crate) root: Vec<u8>,
    pub(crate) leaf: Leaf,
}

/// The arrangement of publishers and subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Shape {
    /// One publisher, many subscribers to its topic.
    FanOut,
    /// Many publishers, each with its own topic, and one wildcard subscriber.
    FanIn,
    /// As many publishers as subscribers, with one topic per pair.
    Pairs,
}

/// A job that sends messages through one server, or from one server to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Messages {
    /// The server that publishers connect to.
    pub(crate) from: Target,
    /// The server that subscribers connect to.
    pub(crate) to: Target,
    /// The IDs of the server processes whose CPU time is measured.
    pub(crate) processes: Vec<u32>,
    /// The prefix of client identifiers and topics.
    pub(crate) name: String,
    pub(crate) shape: Shape,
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
}

/// The results of a [`MessagesJob`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Delivered {
    /// Deliveries during the measured interval.
    pub(crate) deliveries: u64,
    pub(crate) seconds: f64,
    /// Server CPU time during the measured interval, in microseconds.
    pub(crate) server_cpu_us: f64,
    /// CPU time of the load clients during the measured interval, in microseconds.
    pub(crate) clients_cpu_us: f64,
    /// Time from just before the write to just after the read.
    pub(crate) latency: Spread,
    /// Counters for the whole job, including warm-up and drain.
    pub(crate) counts: Counts,
}

/// A job that opens connections, sequentially on each of several threads, and then closes them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Handshakes {
    pub(crate) target: Target,
    pub(crate) name: String,
    pub(crate) resume: bool,
    pub(crate) count: usize,
    pub(crate) threads: usize,
}

/// The results of a [`HandshakesJob`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Shaken {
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
pub(crate) struct Idle {
    pub(crate) target: Target,
    pub(crate) name: String,
    pub(crate) count: usize,
    pub(crate) threads: usize,
}

#[derive(Debug, Serialize, Deserialize)]
enum Job {
    Messages(Messages),
    Handshakes(Handshakes),
    Idle(Idle),
}

#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    Delivered(Box<Delivered>),
    Shaken(Shaken),
    Open,
    Failed(String),
}

/// A process of load clients, killed on drop.
pub(crate) struct Load(Process);

impl Load {
    /// Sends messages and counts them.
    pub(crate) async fn messages(job: Messages) -> Result<Delivered> {
        match Load::ask(Job::Messages(job)).await?.1 {
            Answer::Delivered(delivered) => Ok(*delivered),
            Answer::Failed(why) => bail!(why),
            other => bail!("unexpected response from the load process: {other:?}"),
        }
    }

    /// Opens connections and measures their handshakes.
    pub(crate) async fn handshakes(job: Handshakes) -> Result<Shaken> {
        match Load::ask(Job::Handshakes(job)).await?.1 {
            Answer::Shaken(shaken) => Ok(shaken),
            Answer::Failed(why) => bail!(why),
            other => bail!("unexpected response from the load process: {other:?}"),
        }
    }

    /// Opens connections that stay open until the returned value is dropped.
    pub(crate) async fn idle(job: Idle) -> Result<Load> {
        match Load::ask(Job::Idle(job)).await? {
            (load, Answer::Open) => Ok(load),
            (_, Answer::Failed(why)) => bail!(why),
            (_, other) => bail!("unexpected response from the load process: {other:?}"),
        }
    }

    async fn ask(job: Job) -> Result<(Load, Answer)> {
        let mut process = Process::start("load")?;
        let answer = process.ask(&job).await?;
        Ok((Load(process), answer))
    }

    /// Kills the process and waits until its connections are closed.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.0.kill().await
    }
}

/// Runs one job, then exits the process when standard input closes.
pub(crate) async fn worker() -> Result<()> {
    let mut orders = Orders::new();
    let job: Job = orders.next().await?.context("no job on standard input")?;
    // The connections stay open until the process exits.
    let (done, _open) = match tokio::task::spawn_blocking(move || carry_out(job)).await? {
        Ok((done, open)) => (done, open),
        Err(error) => (Answer::Failed(format!("{error:#}")), Vec::new()),
    };
    answer(&done).await?;
    while orders.next::<()>().await?.is_some() {}
    std::process::exit(0)
}

fn carry_out(job: Job) -> Result<(Answer, Vec<link::Link>)> {
    Ok(match job {
        Job::Messages(job) => (Answer::Delivered(Box::new(drive::run(&job)?)), Vec::new()),
        Job::Handshakes(job) => (Answer::Shaken(handshakes::run(&job)?), Vec::new()),
        Job::Idle(job) => (Answer::Open, idle::run(&job)?),
    })
}
