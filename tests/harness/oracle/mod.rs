//! Checks ordering, duplication and loss with randomized clients that disconnect in every way and resume
//! their sessions.
//!
//! If sessions are stored on nodes, each client stays on one node, and every node has publishers and
//! subscribers. If they are stored in the message log, clients connect to any node, and the cluster must
//! behave like a single node that never fails. [`FaultReporter`] records the faults injected during a run.
//!
//! `REVOQ_ORACLE_SEED` replays the plan of a seed. It reproduces each client's steps, but not thread or
//! socket timing.

mod checker;
mod client;
mod faults;
mod incoming;
mod ledger;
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
use revoq_credentials::SessionStorageMode;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::link::BrokerRoute;
use crate::{ClusterAccess, DeviceWithCertificate};
use checker::{find_violations, missing};
use client::OracleClient;
use faults::NodeHealth;
pub use faults::{FaultReporter, InjectedFault};
use ledger::{ClientHistory, DeliveryLedger};
use retained::BrokerEndpoint;

/// Time limit for a round, even under heavy load.
const ROUND_TIMEOUT: Duration = Duration::from_secs(240);
const CLIENTS: usize = 14;
/// Time limit for queued messages to make progress once all clients are reading.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// A round with too little activity is extended by this many steps per client, up to [`EXTENSIONS_MAX`] times.
const EXTENSION_STEPS: usize = 20;
const EXTENSIONS_MAX: usize = 10;
const VIOLATIONS_SHOWN: usize = 25;
/// The lowest Receive Maximum with replicated sessions. Each QoS 2 message waits for the log twice, which is
/// slow on a busy machine.
const RECEIVE_MAX_MIN: u16 = 7;

/// Runs a round with the seed in `REVOQ_ORACLE_SEED`, or else a random one.
pub async fn seeded_round(round: impl AsyncFn(u64) -> Result<()>) -> Result<()> {
    let seed = seed()?;
    eprintln!("REVOQ_ORACLE_SEED={seed}");
    let context = || format!("to replay: REVOQ_ORACLE_SEED={seed}");
    timeout(ROUND_TIMEOUT, round(seed)).await.with_context(context)?.with_context(context)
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
pub enum RunLength {
    /// Each client takes this many steps.
    Steps(usize),
    /// Until the token is cancelled.
    Until(CancellationToken),
}

impl RunLength {
    fn should_continue(&self, taken: usize) -> bool {
        match self {
            RunLength::Steps(steps) => taken < *steps,
            RunLength::Until(end) => !end.is_cancelled(),
        }
    }
}

/// One round: its clients, and the ledger of what they did.
pub struct DeliveryOracle {
    clients: Vec<OracleClient>,
    ledger: Arc<Mutex<DeliveryLedger>>,
    /// The endpoints of all nodes if retained messages are replicated, and empty otherwise.
    endpoints: Vec<BrokerEndpoint>,
}

impl DeliveryOracle {
    /// Generates the clients from `seed` and connects them.
    ///
    /// Brokers must serve TCP as well as TLS, and accept clients without a certificate. `storage` is the
    /// value of the setting `sessions`.
    pub async fn begin(
        access: &ClusterAccess,
        device: &DeviceWithCertificate,
        storage: SessionStorageMode,
        seed: u64,
    ) -> Result<DeliveryOracle> {
        let is_replicated = storage == SessionStorageMode::Replicated;
        let mut parts = plan::generate_plans(seed, CLIENTS);
        if is_replicated {
            parts.iter_mut().for_each(|part| part.receive_max = part.receive_max.max(RECEIVE_MAX_MIN));
        }
        let nodes = if is_replicated { 1 } else { access.brokers() };
        let records = parts.iter().enumerate();
        let records = records.map(|(n, part)| ClientHistory {
            node: n % nodes,
            shares: part.shares,
            ..ClientHistory::default()
        });
        let ledger = DeliveryLedger {
            records: records.collect(),
            is_replicated,
            nodes: vec![NodeHealth::default(); nodes],
            ..DeliveryLedger::default()
        };
        let ledger = Arc::new(Mutex::new(ledger));
        let mut clients = Vec::new();
        for (number, part) in parts.into_iter().enumerate() {
            let reached =
                if is_replicated { 0..access.brokers() } else { number % nodes..number % nodes + 1 };
            let routes = routes(access, device, part.is_certified, reached)?;
            let mut client =
                OracleClient::new(number, part, Arc::clone(&ledger), routes, format!("oracle-{number}"));
            client.connect_with_retries().await?;
            clients.push(client);
        }
        let endpoints = if is_replicated { retained::endpoints(access, device)? } else { Vec::new() };
        Ok(DeliveryOracle { clients, ledger, endpoints })
    }

    /// Returns a handle for reporting injected faults.
    pub fn faults(&self) -> FaultReporter {
        FaultReporter(Arc::clone(&self.ledger))
    }

    /// Runs all clients.
    pub async fn run(&mut self, length: RunLength) -> Result<()> {
        self.each(move |client| {
            let length = length.clone();
            async move { client.run(|taken| length.should_continue(taken)).await }.boxed()
        })
        .await
    }

    /// Waits for queued messages, ends all sessions and returns a summary. Fails on any violation.
    pub async fn finish(mut self) -> Result<RoundSummary> {
        for _ in 0..EXTENSIONS_MAX {
            if summarize(&self.ledger.lock()).has_enough_activity() {
                break;
            }
            self.run(RunLength::Steps(EXTENSION_STEPS)).await?;
        }
        self.each(|client| client.finish().boxed()).await?;
        let mut least = usize::MAX;
        let mut since = Instant::now();
        while since.elapsed() < DELIVERY_TIMEOUT {
            let missing = missing(&self.ledger.lock());
            if missing == 0 {
                break;
            }
            if missing < least {
                least = missing;
                since = Instant::now();
            }
            self.each(|client| client.receive_for(Duration::from_millis(300)).boxed()).await?;
        }
        self.each(|client| client.finish().boxed()).await?;
        retained::collect_retained(&self.endpoints, &self.ledger).await?;
        for client in self.clients {
            client.end().await?;
        }
        verdict(&self.ledger.lock())
    }

    /// Runs `work` on all clients concurrently.
    async fn each<W>(&mut self, work: W) -> Result<()>
    where
        W: for<'a> Fn(&'a mut OracleClient) -> BoxFuture<'a, Result<()>> + Clone + Send + 'static,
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
fn routes(
    access: &ClusterAccess,
    device: &DeviceWithCertificate,
    is_certified: bool,
    nodes: Range<usize>,
) -> Result<Vec<BrokerRoute>> {
    let mut routes = Vec::new();
    for node in nodes {
        let leaf = is_certified.then_some(&device.leaf);
        routes.push(BrokerRoute::Tls(access.broker(node), access.tls(leaf)?));
        if !is_certified {
            routes.push(BrokerRoute::Tcp(access.broker_tcp(node)));
        }
    }
    Ok(routes)
}

/// Statistics for one round.
#[derive(Clone, Copy, Debug)]
pub struct RoundSummary {
    /// Messages that were published.
    pub sent: usize,
    /// How many of the published messages are wills of connections that ended without DISCONNECT.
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

impl RoundSummary {
    /// Below these thresholds the round tested too little. They are loose because subscriptions are random.
    fn has_enough_activity(&self) -> bool {
        self.came > self.sent / 2 && self.again > 0 && self.connections > CLIENTS * 4
    }
}

impl fmt::Display for RoundSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RoundSummary { sent, wills, retained, came, again, connections } = self;
        write!(
            f,
            "{sent} messages, including {wills} wills; {retained} retained at the end; {came} receipts, \
             including {again} retransmissions; {connections} connections"
        )
    }
}

fn summarize(ledger: &DeliveryLedger) -> RoundSummary {
    let receipts = || ledger.records.iter().flat_map(|record| &record.receipts);
    RoundSummary {
        sent: ledger.sent.len(),
        wills: ledger.sent.iter().filter(|sent| sent.is_will && sent.acknowledged.is_some()).count(),
        retained: ledger.retained.first().map_or(0, BTreeMap::len),
        came: receipts().count(),
        again: receipts().filter(|receipt| receipt.dup).count(),
        connections: ledger.records.iter().map(|record| record.connections.len()).sum(),
    }
}

fn verdict(ledger: &DeliveryLedger) -> Result<RoundSummary> {
    let summary = summarize(ledger);
    let wrong = find_violations(ledger);
    let shown = wrong.iter().take(VIOLATIONS_SHOWN).cloned().collect::<Vec<_>>().join("\n");
    ensure!(wrong.is_empty(), "{summary}; {} violations:\n{shown}", wrong.len());
    ensure!(summary.has_enough_activity(), "too little activity: {summary}");
    Ok(summary)
}
