//! MQTT conformance tests, by statement number.
//!
//! `statements.txt` lists each normative statement of MQTT 3.1.1 and 5.0, with the case that tests it or the
//! reason why there is none. `tests/tidy` enforces this.
//!
//! A case exchanges raw bytes with a broker process. Each test below starts a replica and one or more
//! brokers, and runs its cases concurrently against them. `REVOQ_CASES=text` runs only the cases whose names
//! contain the text.

mod acknowledge;
mod authenticate;
mod connack;
mod connect;
mod context;
mod deliver;
mod disconnect;
mod durable;
mod flow;
mod malformed;
mod malformed_v5;
mod properties;
mod retain;
mod shared;
mod subscribe;
mod timers;
mod topics;
mod unsubscribe;
mod will;
mod wire;

use std::convert::identity;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use context::{ConformanceCluster, TestCaseContext, label};
use revoq_broker::ListenerKind;

/// The number of concurrent cases. Most cases spend their time waiting.
const CONCURRENT_CASES: usize = 12;
/// A case that takes longer is considered hung.
const CASE_TIMEOUT: Duration = Duration::from_secs(120);

type CaseFuture = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// A test of one required broker behaviour, which can run over any transport.
#[derive(Clone, Copy)]
pub(crate) struct ConformanceCase {
    name: &'static str,
    run: fn(TestCaseContext) -> CaseFuture,
}

/// Lists a module's cases, each an `async fn(Site) -> Result<()>`. `statements.txt` refers to each as
/// `module::function`.
macro_rules! cases {
    ($($case:ident),+ $(,)?) => {
        pub(crate) const CASES: &[$crate::ConformanceCase] = &[$($crate::ConformanceCase {
            name: concat!(module_path!(), "::", stringify!($case)),
            run: |site| Box::pin($case(site)),
        }),+];
    };
}
pub(crate) use cases;

/// Cases that need no persistent session.
const CLEAN_SESSION_CASES: &[&[ConformanceCase]] = &[
    acknowledge::CASES,
    authenticate::CASES,
    connack::CASES,
    connect::CASES,
    deliver::CASES,
    disconnect::CASES,
    flow::CASES,
    malformed::CASES,
    malformed_v5::CASES,
    properties::CASES,
    retain::CASES,
    shared::CASES,
    subscribe::CASES,
    topics::CASES,
    unsubscribe::CASES,
    will::CASES,
];

const PERSISTENT_SESSION_CASES: &[&[ConformanceCase]] =
    &[durable::messages::CASES, durable::sessions::CASES, durable::wills::CASES];

/// Cases that could depend on the transport: long and short packets, several packets at once, both
/// directions, and closing the connection.
const TRANSPORT_CASES: &[&[ConformanceCase]] = &[
    acknowledge::CASES,
    deliver::CASES,
    disconnect::CASES,
    flow::CASES,
    malformed::CASES,
    retain::CASES,
    will::CASES,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp() -> Result<()> {
    run(ListenerKind::Tcp, CLEAN_SESSION_CASES).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tls() -> Result<()> {
    run(ListenerKind::Tls, CLEAN_SESSION_CASES).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_websocket() -> Result<()> {
    run(ListenerKind::WebSocket, TRANSPORT_CASES).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_secure_websocket() -> Result<()> {
    run(ListenerKind::SecureWebSocket, TRANSPORT_CASES).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_quic() -> Result<()> {
    run(ListenerKind::Quic, TRANSPORT_CASES).await
}

/// Publishers and subscribers connect to different nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn across_three_nodes() -> Result<()> {
    let cluster = ConformanceCluster::start(3, &[]).await?;
    run_on(cluster, ListenerKind::Tcp, &[CLEAN_SESSION_CASES, PERSISTENT_SESSION_CASES].concat(), identity)
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_node_sessions() -> Result<()> {
    let cluster = ConformanceCluster::start(1, &[("sessions", "node")]).await?;
    run_on(cluster, ListenerKind::Tcp, &[CLEAN_SESSION_CASES, PERSISTENT_SESSION_CASES].concat(), identity)
        .await
}

/// Tests sessions, retained messages and wills with every connection, including reconnects, on the next node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_connection_on_the_next_node() -> Result<()> {
    let cases = [PERSISTENT_SESSION_CASES, &[retain::CASES, will::CASES]].concat();
    let cluster = ConformanceCluster::start(3, &[]).await?;
    run_on(cluster, ListenerKind::Tcp, &cases, TestCaseContext::with_round_robin).await
}

/// Tests persistent sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_sessions() -> Result<()> {
    run(ListenerKind::Tcp, PERSISTENT_SESSION_CASES).await
}

/// The result of a case.
struct CaseResult {
    name: &'static str,
    took: Duration,
    result: Result<()>,
}

async fn run(transport: ListenerKind, modules: &[&[ConformanceCase]]) -> Result<()> {
    run_on(ConformanceCluster::start(1, &[]).await?, transport, modules, identity).await
}

async fn run_on(
    cluster: Arc<ConformanceCluster>,
    transport: ListenerKind,
    modules: &[&[ConformanceCase]],
    configure: fn(TestCaseContext) -> TestCaseContext,
) -> Result<()> {
    let wanted = std::env::var("REVOQ_CASES").unwrap_or_default();

    let permits = Arc::new(Semaphore::new(CONCURRENT_CASES));
    let mut running = JoinSet::new();
    for case in modules.iter().copied().flatten().copied() {
        let name = case.name.split_once("::").map_or(case.name, |(_, name)| name);
        if !name.contains(&wanted) {
            continue;
        }
        let permits = permits.clone();
        let context = configure(TestCaseContext::new(cluster.clone(), transport, name));
        running.spawn(async move {
            let _permit = permits.acquire_owned().await;
            let start = Instant::now();
            let result = tokio::spawn(tokio::time::timeout(CASE_TIMEOUT, (case.run)(context))).await;
            let result = match result {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => Err(anyhow::anyhow!("timed out after {CASE_TIMEOUT:?}")),
                Err(panic) => Err(panic.into()),
            };
            CaseResult { name, took: start.elapsed(), result }
        });
    }
    report(transport, running.join_all().await)
}

fn report(transport: ListenerKind, mut ran: Vec<CaseResult>) -> Result<()> {
    ran.sort_by_key(|ran| ran.name);
    if ran.is_empty() {
        bail!("no case matches REVOQ_CASES");
    }
    for ran in &ran {
        let word = if ran.result.is_ok() { "ok" } else { "FAILED" };
        println!("{word:<7} {:>6} ms  {}", ran.took.as_millis(), ran.name);
    }
    let failed: Vec<String> = ran
        .iter()
        .filter_map(|ran| ran.result.as_ref().err().map(|error| format!("{}: {error:#}", ran.name)))
        .collect();
    let transport = label(transport);
    println!("{} of {} cases failed over {transport}", failed.len(), ran.len());
    if failed.is_empty() { Ok(()) } else { bail!("over {transport}:\n\n{}", failed.join("\n\n")) }
}
