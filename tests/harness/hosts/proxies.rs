//! Hosts without namespaces: every listener is reached through a loopback relay, which injects the faults.
//!
//! A relay identifies the source host by the process that owns the peer socket, and emulates the effect of
//! packet loss on the stream. A blocked direction passes neither data nor end of stream until it is healed,
//! as TCP would retransmit the lost packets. Partial loss delays data by the retransmission timeout. Unlike
//! on a real network, a client's `connect` succeeds even if the direction is blocked.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rand::RngExt as _;
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::{LinkDirection, LinkSpeed, ListenerAddresses, PacketLossMap, TOTAL_LOSS, TestClusterHost};

/// The minimum TCP retransmission timeout.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
const CHUNK_BYTES: usize = 16 * 1024;
/// The chunks in transit in one direction of a connection.
const WINDOW_CHUNKS: usize = 64;

/// Below the usual ephemeral port range and the ports of in-process clusters.
const PORTS: std::ops::Range<u16> = 10_000..12_000;
const ATTEMPTS: usize = 100;
/// A read of `/proc/net/tcp` can skip rows while other processes close sockets.
const SOCKET_TABLE_READS: usize = 3;

/// Finds an unused port, and reserves it for as long as the returned socket is open.
///
/// A port is unbound until its process starts and during a restart, so probing alone could give two tests
/// the same port.
pub async fn reserve_port() -> Result<(SocketAddr, UnixDatagram)> {
    for _ in 0..ATTEMPTS {
        let port = rand::rng().random_range(PORTS);
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let name = UnixAddr::from_abstract_name(format!("revoq-tests-port-{port}"))?;
        if let Ok(reservation) = UnixDatagram::bind_addr(&name)
            && TcpListener::bind(address).await.is_ok()
        {
            return Ok((address, reservation));
        }
    }
    bail!("no free port in {PORTS:?} after {ATTEMPTS} attempts")
}

/// The relays of one test cluster, stopped on drop.
#[derive(Default)]
pub(super) struct LoopbackProxies {
    shared: Arc<ProxyState>,
    relays: std::sync::Mutex<Vec<AbortHandle>>,
}

#[derive(Default)]
struct ProxyState {
    faults: watch::Sender<PacketLossMap>,
    slow_links: std::sync::Mutex<BTreeMap<LinkDirection, SlowLink>>,
    /// The host of every process started so far.
    processes: std::sync::Mutex<Vec<(u32, TestClusterHost)>>,
    sockets: std::sync::Mutex<SocketTable>,
}

/// The addresses of a client's socket.
#[derive(Clone, Copy)]
struct SocketEnds {
    local: SocketAddr,
    remote: SocketAddr,
}

struct SlowLink {
    speed: LinkSpeed,
    /// When the bytes that were accepted so far have been transmitted.
    busy_until: Instant,
}

impl Drop for LoopbackProxies {
    fn drop(&mut self) {
        self.relays.lock().expect("not poisoned").iter().for_each(AbortHandle::abort);
    }
}

impl LoopbackProxies {
    /// Allocates a free port for a process on `host`, and starts a relay in front of it.
    pub(super) async fn listener(&self, host: TestClusterHost) -> Result<ListenerAddresses> {
        let (listen, reservation) = reserve_port().await?;
        let relay = TcpListener::bind("127.0.0.1:0").await?;
        let reached = relay.local_addr()?;
        let shared = Arc::clone(&self.shared);
        let serving = tokio::spawn(async move {
            let _reservation = reservation;
            let mut connections = JoinSet::new();
            while let Ok((client, address)) = relay.accept().await {
                let shared = Arc::clone(&shared);
                let ends = SocketEnds { local: address, remote: reached };
                connections.spawn(async move { shared.relay(client, ends, listen, host).await });
                // Reap finished connections.
                while connections.try_join_next().is_some() {}
            }
        });
        self.relays.lock().expect("not poisoned").push(serving.abort_handle());
        Ok(ListenerAddresses { listen, reached })
    }

    pub(super) fn started(&self, host: TestClusterHost, pid: u32) {
        self.shared.processes.lock().expect("not poisoned").push((pid, host));
    }

    pub(super) fn set_speed(&self, way: LinkDirection, speed: LinkSpeed) {
        let link = SlowLink { speed, busy_until: Instant::now() };
        self.shared.slow_links.lock().expect("not poisoned").insert(way, link);
    }

    pub(super) fn apply(&self, faults: &PacketLossMap) {
        self.shared.faults.send_replace(faults.clone());
    }
}

impl ProxyState {
    /// Relays one connection until it closes.
    async fn relay(
        self: Arc<Self>,
        client: TcpStream,
        ends: SocketEnds,
        server: SocketAddr,
        host: TestClusterHost,
    ) {
        // On this runtime, a burst of lookups would stall every other relay, and so partition the cluster.
        let state = Arc::clone(&self);
        let from =
            spawn_blocking(move || state.owner(ends)).await.ok().flatten().unwrap_or(TestClusterHost::Test);
        let [to_host, from_host] = LinkDirection::both(from, host);
        for way in [to_host, from_host] {
            self.open(way).await;
            wait_until(self.transmit(way, 0).await).await;
        }
        let Ok(server) = TcpStream::connect(server).await else {
            // Send a reset, as a closed port would.
            let _ = set_socket_linger(&client, Some(Duration::ZERO));
            return;
        };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::join!(
            self.pump(from_client, to_server, to_host),
            self.pump(from_server, to_client, from_host)
        );
    }

    /// Relays one direction of a connection until end of stream.
    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, way: LinkDirection) {
        let (sent, mut in_transit) = mpsc::channel(WINDOW_CHUNKS);
        let send = async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                let count = from.read(&mut chunk).await.unwrap_or(0);
                self.pass(way).await;
                let arrival = self.transmit(way, count).await;
                if count == 0 || sent.send((arrival, chunk[..count].to_vec())).await.is_err() {
                    return;
                }
            }
        };
        let deliver = async move {
            while let Some((arrival, chunk)) = in_transit.recv().await {
                wait_until(arrival).await;
                // Writes to a closed peer fail. The opposite direction relays its end of stream.
                if to.write_all(&chunk).await.is_err() {
                    break;
                }
            }
            let _ = to.shutdown().await;
        };
        let mut deliver = std::pin::pin!(deliver);
        tokio::select! {
            () = send => deliver.await,
            () = &mut deliver => {}
        }
    }

    /// Waits for the bandwidth to send `bytes`, and returns when they will arrive.
    async fn transmit(&self, way: LinkDirection, bytes: usize) -> Instant {
        let (transmitted, delay) = {
            let mut links = self.slow_links.lock().expect("not poisoned");
            let now = Instant::now();
            let Some(link) = links.get_mut(&way) else { return now };
            let duration = link.speed.bytes_per_second.map(|rate| Duration::from_secs(bytes as u64) / rate);
            link.busy_until = link.busy_until.max(now) + duration.unwrap_or_default();
            (link.busy_until, link.speed.delay)
        };
        wait_until(transmitted).await;
        transmitted + delay
    }

    /// Waits until the direction is unblocked, plus any delay due to packet loss.
    async fn pass(&self, way: LinkDirection) {
        self.open(way).await;
        while rand::rng().random_range(0..TOTAL_LOSS) < self.lost(way) {
            sleep(RETRANSMISSION_TIMEOUT).await;
            self.open(way).await;
        }
    }

    fn lost(&self, way: LinkDirection) -> u8 {
        self.faults.borrow().get(&way).copied().unwrap_or(0)
    }

    async fn open(&self, way: LinkDirection) {
        let mut faults = self.faults.subscribe();
        let open = faults.wait_for(|faults| faults.get(&way).is_none_or(|percent| *percent < TOTAL_LOSS));
        // This cannot fail, because `self` owns the sender.
        let _ = open.await;
    }

    /// Finds the host whose process owns the socket. Returns `None` for the test's own sockets.
    fn owner(&self, ends: SocketEnds) -> Option<TestClusterHost> {
        let inode = (0..SOCKET_TABLE_READS).find_map(|_| {
            let since = Instant::now();
            self.sockets.lock().expect("not poisoned").inode(ends, since)
        })?;
        let link = format!("socket:[{inode}]");
        let processes = self.processes.lock().expect("not poisoned").clone();
        processes.into_iter().find(|(pid, _)| owns_socket(*pid, &link)).map(|(_, host)| host)
    }
}

/// Unlike a timer, this does not round a time that has passed up to the next millisecond.
async fn wait_until(time: Instant) {
    if let Some(remaining) = time.checked_duration_since(Instant::now()) {
        sleep(remaining).await;
    }
}

/// A copy of `/proc/net/tcp`. Reading it is slow, so connections that arrive together share one copy.
#[derive(Default)]
struct SocketTable {
    read_at: Option<Instant>,
    text: String,
}

impl SocketTable {
    /// The inode of the socket connected from `local` to `remote`, in a copy read after `since`. Several
    /// sockets may share `local`.
    fn inode(&mut self, ends: SocketEnds, since: Instant) -> Option<String> {
        let SocketEnds { local, remote } = ends;
        if self.read_at < Some(since) {
            let read_at = Some(Instant::now());
            *self = SocketTable { read_at, text: std::fs::read_to_string("/proc/net/tcp").ok()? };
        }
        let local_port = format!(":{:04X}", local.port());
        let remote_port = format!(":{:04X}", remote.port());
        let rows = self.text.lines().filter(|row| row.contains(&local_port));
        // Columns: number, local address, remote address, ..., inode (0 if no process owns the socket).
        let is_it = |row: &Vec<&str>| {
            row.len() > 9 && row[1].ends_with(&local_port) && row[2].ends_with(&remote_port) && row[9] != "0"
        };
        Some(rows.map(|row| row.split_whitespace().collect::<Vec<_>>()).find(is_it)?[9].to_owned())
    }
}

fn owns_socket(pid: u32, link: &str) -> bool {
    let Ok(descriptors) = std::fs::read_dir(Path::new("/proc").join(pid.to_string()).join("fd")) else {
        return false;
    };
    descriptors
        .flatten()
        .any(|descriptor| std::fs::read_link(descriptor.path()).is_ok_and(|target| target == Path::new(link)))
}
