//! Checks ordering, duplication and loss with randomized clients that disconnect in every way and resume
//! their sessions.
//!
//! If sessions are stored on nodes, each client stays on one node, and every node has publishers and
//! subscribers. If they are stored in the message log, clients connect to any node, and the cluster must
//! behave like a single node that never fails. [`FaultReporter`] records the faults injected during a run.
//!
//! `REVOQ_ORACLE_SEED` replays the plan of a seed. It reproduces each client's steps, but not thread or
//! socket timing.

mod book;
mod client;
mod faults;
mod incoming;
mod judge;
mod plan;
mod retained;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt as _;
use revoq_credentials::Keeping;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::link::Route;
use crate::{Access, Device};
use book::{Book, Record};
use client::Client;
use faults::Node;
pub use faults::{Fault, Faults};
use judge::{judge, missing};
use retained::Door;

const LONG: Duration = Duration::from_secs(600);
/// Time limit for a round, even under heavy load.
const ROUND: Duration = Duration::from_secs(150);
const CLIENTS: usize = 14;
/// Time limit for queued messages to make progress once all clients are reading.
const DELIVERED_WITHIN: Duration = Duration::from_secs(20);
const WRONG_SHOWN: usize = 25;
/// The lowest Receive Maximum with replicated sessions. Each QoS 2 message waits for the log twice, which is
/// slow on a busy machine.
const WINDOW_MIN: u16 = 7;

/// Runs one round or, if `REVOQ_LONG` is set, rounds with consecutive seeds for ten minutes.
pub async fn rounds(round: impl AsyncFn(u64) -> Result<()>) -> Result<()> {
    let end = Instant::now() + if std::env::var_os("REVOQ_LONG").is_some() { LONG } else { Duration::ZERO };
    for seed in seed()?.. {
        eprintln!("REVOQ_ORACLE_SEED={seed}");
        let context = || format!("to replay: REVOQ_ORACLE_SEED={seed}");
        timeout(ROUND, round(seed)).await.with_context(context)?.with_context(context)?;
        if Instant::now() >= end {
            break;
        }
    }
    Ok(())
}

fn seed() -> Result<u64> {
    match std::env::var("REVOQ_ORACLE_SEED") {
        Ok(text) => {
            text.parse().with_context(|| format!("REVOQ_ORACLE_SEED is {text:?}: expected a whole number"))
        }
        Err(_) => Ok(rand::rng().random_range(0..1_000_000)),
    }
}

/// How long the clients run.
#[derive(Clone)]
pub enum Length {
    /// Each client takes this many steps.
    Steps(usize),
    /// Until the token is cancelled.
    Until(CancellationToken),
}

impl Length {
    fn goes_on(&self, taken: usize) -> bool {
        match self {
            Length::Steps(steps) => taken < *steps,
            Length::Until(end) => !end.is_cancelled(),
        }
    }
}

/// One round: its clients, and the ledger of what they did.
pub struct Oracle {
    clients: Vec<Client>,
    book: Arc<Mutex<Book>>,
    /// The endpoints of all nodes if retained messages are replicated, and empty otherwise.
    doors: Vec<Door>,
}

impl Oracle {
    /// Generates the clients from `seed` and connects them.
    ///
    /// Brokers must serve TCP as well as TLS, and accept clients without a certificate. `storage` is the
    /// value of the setting `sessions`.
    pub async fn begin(access: &Access, device: &Device, keeping: Keeping, seed: u64) -> Result<Oracle> {
        let is_replicated = keeping == Keeping::Replicated;
        let mut parts = plan::draw(seed, CLIENTS);
        if is_replicated {
            parts.iter_mut().for_each(|part| part.receive_max = part.receive_max.max(WINDOW_MIN));
        }
        let nodes = if is_replicated { 1 } else { access.brokers() };
        let records = parts.iter().enumerate();
        let records =
            records.map(|(n, part)| Record { node: n % nodes, shares: part.shares, ..Record::default() });
        let book = Book {
            records: records.collect(),
            is_replicated,
            nodes: vec![Node::default(); nodes],
            ..Book::default()
        };
        let book = Arc::new(Mutex::new(book));
        let mut clients = Vec::new();
        for (number, part) in parts.into_iter().enumerate() {
            let reached =
                if is_replicated { 0..access.brokers() } else { number % nodes..number % nodes + 1 };
            let routes = routes(access, device, part.is_certified, reached)?;
            let mut client = Client::new(number, part, Arc::clone(&book), routes, format!("oracle-{number}"));
            client.arrive().await?;
            clients.push(client);
        }
        let doors = if is_replicated { retained::doors(access, device)? } else { Vec::new() };
        Ok(Oracle { clients, book, doors })
    }

    /// Returns a handle for reporting injected faults.
    pub fn faults(&self) -> Faults {
        Faults(Arc::clone(&self.book))
    }

    /// Runs all clients.
    pub async fn play(&mut self, length: Length) -> Result<()> {
        self.each(move |client| {
            let length = length.clone();
            async move { client.play(|taken| length.goes_on(taken)).await }.boxed()
        })
        .await
    }

    /// Waits for queued messages, ends all sessions and returns a summary. Fails on any violation.
    pub async fn finish(mut self) -> Result<Summary> {
        self.each(|client| client.finish().boxed()).await?;
        let (mut least, mut since) = (usize::MAX, Instant::now());
        while since.elapsed() < DELIVERED_WITHIN {
            let missing = missing(&self.book.lock());
            if missing == 0 {
                break;
            }
            if missing < least {
                (least, since) = (missing, Instant::now());
            }
            self.each(|client| client.attend(Duration::from_millis(300)).boxed()).await?;
        }
        self.each(|client| client.finish().boxed()).await?;
        retained::look(&self.doors, &self.book).await?;
        for client in self.clients {
            client.end().await?;
        }
        verdict(&self.book.lock())
    }

    /// Runs `work` on all clients concurrently.
    async fn each<W>(&mut self, work: W) -> Result<()>
    where
        W: for<'a> Fn(&'a mut Client) -> BoxFuture<'a, Result<()>> + Clone + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        for mut client in self.clients.drain(..) {
            let work = work.clone();
            tasks.spawn(async move { work(&mut client).await.map(|()| client) });
        }
        self.clients = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
        Ok(())
    }
}

/// Returns a client's routes to `nodes`.
fn routes(access: &Access, device: &Device, is_certified: bool, nodes: Range<usize>) -> Result<Vec<Route>> {
    let mut routes = Vec::new();
    for node in nodes {
        let leaf = is_certified.then_some(&device.leaf);
        routes.push(Route::Tls(access.broker(node), access.tls(leaf)?));
        if !is_certified {
            routes.push(Route::Tcp(access.broker_tcp(node)));
        }
    }
    Ok(routes)
}

/// Statistics for one round.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// Messages that were published.
    pub sent: usize,
    /// How many of those are wills of connections that ended without DISCONNECT.
    pub wills: usize,
    /// Topics with a retained message.
    pub retained: usize,
    /// Messages that were received.
    pub came: usize,
    /// How many of those were retransmissions.
    pub again: usize,
    /// Connections of all clients.
    pub connections: usize,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { sent, wills, retained, came, again, connections } = self;
        write!(
            f,
            "{sent} messages, including {wills} wills; {retained} retained at the end; {came} receipts, \
             including {again} retransmissions; {connections} connections"
        )
    }
}

fn verdict(book: &Book) -> Result<Summary> {
    let receipts = || book.records.iter().flat_map(|record| &record.receipts);
    let summary = Summary {
        sent: book.sent.len(),
        wills: book.sent.iter().filter(|sent| sent.is_will && sent.acknowledged.is_some()).count(),
        retained: book.retained.first().map_or(0, BTreeMap::len),
        came: receipts().count(),
        again: receipts().filter(|receipt| receipt.dup).count(),
        connections: book.records.iter().map(|record| record.connections.len()).sum(),
    };
    let wrong = judge(book);
    let shown = wrong.iter().take(WRONG_SHOWN).cloned().collect::<Vec<_>>().join("\n");
    ensure!(wrong.is_empty(), "{summary}; {} violations:\n{shown}", wrong.len());
    // Below these thresholds the round tested too little. They are loose because subscriptions are random.
    let Summary { sent, came, again, connections, .. } = summary;
    ensure!(came > sent / 2 && again > 0 && connections > CLIENTS * 4, "too little activity: {summary}");
    Ok(summary)
}
