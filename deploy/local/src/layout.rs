//! The listen addresses of all nodes, stored in `local.toml`.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use revoq_proto::durable;
use serde::{Deserialize, Serialize};

/// How ports are chosen at the first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// The default ports, incremented for each node.
    ///
    /// Brokers start at 8883 (TLS), 1883 (plain TCP, if enabled) and 7480 (HTTP). Replicas start at 7400
    /// (gRPC), 7420 (console) and 7440 (HTTP).
    WellKnown,
    /// Free ports below the ephemeral range, so that an outgoing connection cannot take a port while its node
    /// restarts.
    Free,
}

/// Addresses of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaAddresses {
    /// gRPC: administrators, brokers, other replicas.
    pub grpc: SocketAddr,
    /// Health, metrics, root certificates.
    pub http: SocketAddr,
    /// The web console and the REST API. Absent in layouts written by release 0.1.0.
    pub console: Option<SocketAddr>,
}

/// Addresses of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerAddresses {
    /// MQTT over TLS.
    pub tls: SocketAddr,
    /// MQTT over TCP, if enabled.
    pub tcp: Option<SocketAddr>,
    /// Health and metrics.
    pub http: SocketAddr,
}

/// All addresses of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The replicas, in start order.
    pub replicas: Vec<ReplicaAddresses>,
    /// The brokers, in start order.
    pub brokers: Vec<BrokerAddresses>,
}

const FILE: &str = "local.toml";
/// The file in which a replica records its membership and its address.
pub(crate) const REPLICA_FILE: &str = "node.toml";

/// Returns the data directory of replica `n` (zero-based).
pub(crate) fn replica_directory(data: &Path, n: usize) -> PathBuf {
    data.join(format!("replica-{}", n + 1))
}

impl Layout {
    /// Loads the layout stored in `data`, or creates and stores a new one.
    ///
    /// The number of replicas must match a stored layout, because the replicas form a Raft group. The number
    /// of brokers may change. If the file is missing or empty, existing replicas keep their gRPC addresses,
    /// and all other ports are chosen again.
    pub fn load_or_draw(
        data: &Path,
        ports: Ports,
        replicas: usize,
        brokers: usize,
        tcp: bool,
    ) -> Result<Layout> {
        let file = data.join(FILE);
        let stored = Layout::read(&file)?;
        let mut layout = stored.clone().unwrap_or(Layout { replicas: Vec::new(), brokers: Vec::new() });
        let recovered = if stored.is_none() { recorded_addresses(data)? } else { Vec::new() };
        let kept = layout.replicas.len().max(recovered.len());
        // A first start that was interrupted may have left fewer replicas than it was asked for.
        ensure!(
            kept == replicas || (layout.replicas.is_empty() && kept < replicas),
            "{}: the existing cluster has {kept} replicas, not {replicas}: pass --replicas {}, or use another --data",
            file.display(),
            // The number of replicas is always odd.
            kept | 1,
        );
        // The reservation of a stored layout ended with the process that made it.
        let taken = layout.replicas.iter().map(|replica| &replica.grpc).chain(&recovered);
        for port in taken.map(SocketAddr::port) {
            if FREE_PORTS.contains(&port) {
                reserve((port - FREE_PORTS.start) / PORTS_PER_BLOCK);
            }
        }
        let mut allocator = PortAllocator::new(ports);
        while layout.replicas.len() < replicas {
            let n = layout.replicas.len();
            let grpc = allocator.address(7400, n)?;
            let http = allocator.address(7440, n)?;
            let grpc = recovered.get(n).copied().unwrap_or(grpc);
            layout.replicas.push(ReplicaAddresses { grpc, http, console: None });
        }
        for (n, replica) in layout.replicas.iter_mut().enumerate() {
            if replica.console.is_none() {
                replica.console = Some(allocator.address(7420, n)?);
            }
        }
        layout.brokers.truncate(brokers);
        while layout.brokers.len() < brokers {
            let n = layout.brokers.len();
            layout.brokers.push(BrokerAddresses {
                tls: allocator.address(8883, n)?,
                tcp: None,
                http: allocator.address(7480, n)?,
            });
        }
        for (n, broker) in layout.brokers.iter_mut().enumerate() {
            broker.tcp = match (tcp, broker.tcp) {
                (false, _) => None,
                (true, Some(kept)) => Some(kept),
                (true, None) => Some(allocator.address(1883, n)?),
            };
        }
        if stored.as_ref() != Some(&layout) {
            durable::create_directory(data, 0o777).with_context(|| format!("creating {}", data.display()))?;
            durable::write(&file, toml::to_string(&layout)?.as_bytes(), 0o666)
                .with_context(|| format!("writing {}", file.display()))?;
        }
        Ok(layout)
    }

    /// Returns `None` if the file is missing or empty.
    fn read(file: &Path) -> Result<Option<Layout>> {
        let content = match std::fs::read(file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            content => content.with_context(|| format!("reading {}", file.display()))?,
        };
        // A power cut leaves an unsynced file empty or filled with zeros.
        if content.iter().all(|byte| *byte == 0) {
            tracing::warn!(file = %file.display(), "the file is empty, so the ports are chosen again; no data is lost");
            return Ok(None);
        }
        toml::from_slice(&content).map(Some).with_context(|| {
            format!(
                "{} is invalid: correct it, or delete only this file to have the ports chosen again; the \
                 cluster keeps its data",
                file.display()
            )
        })
    }
}

/// Returns the gRPC addresses that the replicas in `data` have recorded, at which they expect each other.
fn recorded_addresses(data: &Path) -> Result<Vec<SocketAddr>> {
    #[derive(Deserialize)]
    struct Recorded {
        listen: SocketAddr,
    }
    let read = |file: &Path| -> Result<_> { Ok(toml::from_slice::<Recorded>(&std::fs::read(file)?)?.listen) };
    let files = (0..).map(|n| replica_directory(data, n).join(REPLICA_FILE)).take_while(|file| file.exists());
    files.map(|file| read(&file).with_context(|| format!("reading {}", file.display()))).collect()
}

/// The range of free ports to choose from, below Linux's default ephemeral range.
const FREE_PORTS: std::ops::Range<u16> = 12_000..32_000;
/// The number of consecutive ports per layout.
const PORTS_PER_BLOCK: u16 = 40;

/// Returns a loopback address for a server that starts later. As with [`Ports::Free`], the port is reserved
/// until this process exits.
///
/// # Errors
///
/// Fails if no port is free.
pub fn reserve_address() -> Result<SocketAddr> {
    static UNUSED: Mutex<std::ops::Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    for _ in FREE_PORTS.step_by(PORTS_PER_BLOCK.into()) {
        if let Some(port) = unused.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()) {
            return Ok((Ipv4Addr::LOCALHOST, port).into());
        }
        let first = PortAllocator::new(Ports::Free).next;
        *unused = first..first + PORTS_PER_BLOCK;
    }
    bail!("no loopback port in {FREE_PORTS:?} is free")
}

/// Allocates addresses.
struct PortAllocator {
    ports: Ports,
    next: u16,
}

impl PortAllocator {
    fn new(ports: Ports) -> PortAllocator {
        let random = RandomState::new().hash_one(std::process::id());
        let blocks = (FREE_PORTS.end - FREE_PORTS.start) / PORTS_PER_BLOCK;
        let first = u16::try_from(random % u64::from(blocks)).expect("there are fewer blocks than ports");
        let mut candidates = (first..blocks).chain(0..first).filter(|_| ports == Ports::Free);
        let block = candidates.find(|block| reserve(*block)).unwrap_or(first);
        PortAllocator { ports, next: FREE_PORTS.start + block * PORTS_PER_BLOCK }
    }

    fn address(&mut self, base: u16, n: usize) -> Result<SocketAddr> {
        match self.ports {
            Ports::WellKnown => Ok((Ipv4Addr::LOCALHOST, base + u16::try_from(n)?).into()),
            Ports::Free => self.free(),
        }
    }

    /// Returns the next port that can be bound.
    fn free(&mut self) -> Result<SocketAddr> {
        for _ in FREE_PORTS {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.next));
            self.next = if self.next + 1 == FREE_PORTS.end { FREE_PORTS.start } else { self.next + 1 };
            if TcpListener::bind(address).is_ok() {
                return Ok(address);
            }
        }
        bail!("no loopback port in {}..{} is free", FREE_PORTS.start, FREE_PORTS.end)
    }
}

/// Reserves a block of ports until this process exits. Returns `false` if another layout has reserved the
/// block.
///
/// Ports are bound some time after they are chosen, and are free while their node restarts, so probing alone
/// could give two clusters the same port.
fn reserve(block: u16) -> bool {
    let name = UnixAddr::from_abstract_name(format!("revoq-local-ports-{block}"));
    name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_never_share_a_block() {
        let blocks: std::collections::BTreeSet<_> =
            (0..100).map(|_| PortAllocator::new(Ports::Free).next).collect();
        assert_eq!(blocks.len(), 100);
    }

    #[test]
    fn reserved_ports_differ_and_belong_to_no_other_layout() -> Result<()> {
        let mut ports = std::collections::BTreeSet::new();
        for _ in 0..3 * PORTS_PER_BLOCK {
            let port = reserve_address()?.port();
            ensure!(FREE_PORTS.contains(&port) && ports.insert(port), "{port}");
            ensure!(!reserve((port - FREE_PORTS.start) / PORTS_PER_BLOCK), "{port} is not reserved");
        }
        Ok(())
    }

    #[test]
    fn a_stored_layout_is_reused_and_only_brokers_can_be_added() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let first = Layout::load_or_draw(directory.path(), Ports::Free, 3, 2, false)?;
        let again = Layout::load_or_draw(directory.path(), Ports::Free, 3, 2, false)?;
        assert_eq!(first, again);
        let grown = Layout::load_or_draw(directory.path(), Ports::Free, 3, 3, true)?;
        assert_eq!(grown.replicas, first.replicas);
        assert_eq!(grown.brokers[0].tls, first.brokers[0].tls);
        assert!(grown.brokers.iter().all(|broker| broker.tcp.is_some()));
        let refused = Layout::load_or_draw(directory.path(), Ports::Free, 5, 2, false);
        let message = refused.expect_err("a different number of replicas").to_string();
        assert!(message.contains("--replicas 3"), "{message}");
        Ok(())
    }

    #[test]
    fn a_lost_layout_is_recovered_from_the_replicas() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let data = directory.path();
        let file = directory.path().join(FILE);
        let load = |replicas| Layout::load_or_draw(data, Ports::Free, replicas, 1, false);
        let grpc = |layout: &Layout| layout.replicas.iter().map(|replica| replica.grpc).collect::<Vec<_>>();
        let first = grpc(&load(3)?);
        for (n, address) in first.iter().enumerate() {
            std::fs::create_dir(replica_directory(data, n))?;
            std::fs::write(replica_directory(data, n).join(REPLICA_FILE), format!("listen = '{address}'"))?;
        }
        for damaged in [&b"[[replicas]]\ngrpc = '127."[..], b"\xff"] {
            std::fs::write(&file, damaged)?;
            let message = load(3).expect_err("a damaged file").to_string();
            assert!(message.contains("delete only this file"), "{message}");
        }
        std::fs::remove_file(&file)?;
        let message = load(1).expect_err("a different number of replicas").to_string();
        assert!(message.contains("--replicas 3"), "{message}");
        assert_eq!(grpc(&load(3)?), first);
        for empty in [&b""[..], &[0; 100]] {
            std::fs::write(&file, empty)?;
            assert_eq!(grpc(&load(3)?), first);
        }
        Ok(())
    }

    #[test]
    fn allocated_addresses_are_distinct() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let layout = Layout::load_or_draw(directory.path(), Ports::Free, 3, 3, true)?;
        let mut all: Vec<SocketAddr> =
            layout.replicas.iter().flat_map(|r| [Some(r.grpc), Some(r.http), r.console]).flatten().collect();
        all.extend(layout.brokers.iter().flat_map(|b| [Some(b.tls), b.tcp, Some(b.http)]).flatten());
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count);
        Ok(())
    }
}
