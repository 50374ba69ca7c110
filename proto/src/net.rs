//! Name lookups and outbound TCP connections.
//!
//! - A lookup has its own time limit, and never counts against that of a connection. The system's resolver
//!   waits 5 s for each name server that is down.
//! - The addresses of a host are tried concurrently, each a little after the previous one (RFC 8305 section 5),
//!   so a silent address costs only that delay.
//! - The addresses of the cluster's own nodes are remembered, because a failover cannot wait for a slow lookup.
//!   An outdated address is harmless there, since nodes authenticate each other. Other hosts may not, so
//!   their lookups are always awaited.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The limit for looking up a host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node's lookup may take before its previous addresses are used.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a connection attempt may take before the host's next address is tried too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of remembered nodes. Broker nodes may get a new name at each start.
const NODE_NAMES_MAX: usize = 4096;

/// Keyed by `host:port`.
static NODE_NAMES: Mutex<BTreeMap<String, NodeName>> = Mutex::new(BTreeMap::new());

/// Receives the result of a lookup.
type PendingLookup = watch::Receiver<Option<Result<Vec<SocketAddr>, Arc<io::Error>>>>;

#[derive(Clone)]
struct NodeName {
    /// The result of the lookup before `latest`, if it succeeded.
    previous: Option<Vec<SocketAddr>>,
    latest: PendingLookup,
}

/// Looks up `host:port`.
///
/// # Errors
/// The resolver's error, or [`ErrorKind::TimedOut`].
pub async fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(timeout(LOOKUP_TIMEOUT, lookup_host(address)).await.map_err(|_| lookup_timed_out())??.collect())
}

/// Looks up the `host:port` of a replica or broker node. If that is slow, returns the previous result.
///
/// The lookup continues if the future is dropped, so a caller with a short timeout succeeds when it retries.
///
/// # Errors
/// As [`lookup`].
pub async fn lookup_node(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let NodeName { previous, mut latest } = refresh(address)?;
    let limit = if previous.is_some() { REFRESH_TIMEOUT } else { LOOKUP_TIMEOUT };
    let result = timeout(limit, async { latest.wait_for(Option::is_some).await.ok()?.clone() }).await;
    match result.ok().flatten() {
        Some(result) => result.map_err(|error| io::Error::new(error.kind(), error.to_string())),
        None => previous.ok_or_else(lookup_timed_out),
    }
}

/// Starts the lookup of a node that may be needed later.
pub fn prefetch_node(address: &str) {
    if address.parse::<SocketAddr>().is_err() {
        // `lookup_node` tries again, and reports the error.
        _ = refresh(address);
    }
}

/// Starts a lookup, unless one is in progress.
fn refresh(address: &str) -> io::Result<NodeName> {
    let mut names = node_names();
    let mut previous = None;
    if let Some(name) = names.get(address) {
        let Some(result) = name.latest.borrow().clone() else { return Ok(name.clone()) };
        previous = result.ok();
    } else if names.len() >= NODE_NAMES_MAX {
        names.retain(|_, name| name.latest.borrow().is_none());
    }
    let (sender, latest) = watch::channel(None);
    let target = address.to_owned();
    // A runtime that shuts down would wait for a blocking task, and several runtimes share the result.
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        sender.send_replace(Some(target.to_socket_addrs().map(Vec::from_iter).map_err(Arc::new)));
    })?;
    let name = NodeName { previous, latest };
    names.insert(address.to_owned(), name.clone());
    Ok(name)
}

fn node_names() -> MutexGuard<'static, BTreeMap<String, NodeName>> {
    NODE_NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn lookup_timed_out() -> io::Error {
    io::Error::new(
        ErrorKind::TimedOut,
        "the DNS lookup timed out; check the name servers in /etc/resolv.conf",
    )
}

/// Connects to the `host:port` of a replica or broker node. `limit` applies to each of its addresses.
///
/// # Errors
/// Those of [`lookup_node`] and [`connect`].
pub async fn connect_node(address: &str, limit: Duration) -> io::Result<TcpStream> {
    Ok(connect(lookup_node(address).await?, limit).await?.0)
}

/// Returns the first connection to any of the addresses, with `TCP_NODELAY`, and its address. `limit` applies to
/// each address.
///
/// # Errors
/// The error of the attempt that failed last.
pub async fn connect(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let mut untried = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(attempt(address, limit));
        }
        tokio::select! {
            ended = attempts.join_next() => match ended.transpose()? {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let socket = timeout(limit, TcpStream::connect(address)).await??;
    socket.set_nodelay(true)?;
    Ok((socket, address))
}
