//! Hosts for processes, and faults between them.
//!
//! With root, `ip` and `nft`, each host is a network namespace on a private switch, and faults drop packets.
//! Otherwise all processes share the loopback interface, each connection passes through a relay, and faults
//! act on the relayed streams: see [`proxies`]. [`TestHosts::start`] chooses the mode and prints it. Set
//! `REVOQ_TEST_NETWORK` to `namespaces` or `proxies` to force one.

mod disks;
mod namespaces;
pub mod proxies;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::process::Command;
use tokio::sync::Mutex;

pub use disks::SlowDisks;
use namespaces::NetworkNamespaces;
use proxies::LoopbackProxies;

/// One host of a test cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TestClusterHost {
    /// The host of the test itself, with its devices and administrators.
    Test,
    /// The host of replica `n`, from 0.
    Replica(usize),
    /// The host of broker `n`, from 0.
    Broker(usize),
}

impl fmt::Display for TestClusterHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TestClusterHost::Test => f.write_str("test"),
            TestClusterHost::Replica(n) => write!(f, "replica-{}", n + 1),
            TestClusterHost::Broker(n) => write!(f, "broker-{}", n + 1),
        }
    }
}

/// One direction of the link between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkDirection {
    from: TestClusterHost,
    to: TestClusterHost,
}

impl LinkDirection {
    /// Returns the direction from `a` to `b`, then the reverse.
    fn both(a: TestClusterHost, b: TestClusterHost) -> [LinkDirection; 2] {
        [LinkDirection { from: a, to: b }, LinkDirection { from: b, to: a }]
    }
}

/// The packet loss in each direction, in percent. At 100 the direction is blocked.
pub(crate) type PacketLossMap = BTreeMap<LinkDirection, u8>;

/// Total packet loss, in percent.
pub(crate) const TOTAL_LOSS: u8 = 100;

/// The speed of one direction between two hosts. The default is unrestricted.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkSpeed {
    /// The one-way latency.
    pub delay: Duration,
    /// The bandwidth that all connections share.
    pub bytes_per_second: Option<u32>,
}

/// A listener of a host.
#[derive(Clone, Copy, Debug)]
pub struct ListenerAddresses {
    /// The address that the process binds.
    pub listen: SocketAddr,
    /// The address that other hosts connect to.
    pub reached: SocketAddr,
}

enum NetworkBackend {
    Namespaces(NetworkNamespaces),
    Proxies(LoopbackProxies),
    /// Direct connections, and the reservations of their ports.
    Loopback(Mutex<Vec<UnixDatagram>>),
}

/// The hosts of one test cluster, removed on drop.
pub struct TestHosts {
    members: Vec<TestClusterHost>,
    network: NetworkBackend,
    faults: Mutex<PacketLossMap>,
}

impl TestHosts {
    /// Creates the given hosts. [`TestClusterHost::Test`] always exists.
    pub async fn start(members: &[TestClusterHost]) -> Result<TestHosts> {
        let wanted = std::env::var("REVOQ_TEST_NETWORK").ok();
        let network = match wanted.as_deref() {
            Some("namespaces") => NetworkBackend::Namespaces(NetworkNamespaces::start(members).await?),
            Some("proxies") => NetworkBackend::Proxies(LoopbackProxies::default()),
            Some(other) => bail!("REVOQ_TEST_NETWORK is {other:?}: expected namespaces or proxies"),
            None => match NetworkNamespaces::start(members).await {
                Ok(namespaces) => NetworkBackend::Namespaces(namespaces),
                Err(error) => {
                    eprintln!("network namespaces are unavailable: {error:#}");
                    NetworkBackend::Proxies(LoopbackProxies::default())
                }
            },
        };
        let hosts = TestHosts { members: members.to_owned(), network, faults: Mutex::default() };
        eprintln!("hosts: {}", hosts.kind());
        Ok(hosts)
    }

    /// Like [`TestHosts::start`], but never uses namespaces.
    pub fn with_relays(members: &[TestClusterHost]) -> TestHosts {
        let network = NetworkBackend::Proxies(LoopbackProxies::default());
        TestHosts { members: members.to_owned(), network, faults: Mutex::default() }
    }

    /// Creates hosts that connect directly over the loopback interface, and cannot have network faults.
    pub fn on_loopback(members: &[TestClusterHost]) -> TestHosts {
        let network = NetworkBackend::Loopback(Mutex::default());
        TestHosts { members: members.to_owned(), network, faults: Mutex::default() }
    }

    /// Sets the speed between the hosts in `one` and those in `other`, in both directions. Requires relays.
    pub fn set_speed(
        &self,
        one: &[TestClusterHost],
        other: &[TestClusterHost],
        speed: LinkSpeed,
    ) -> Result<()> {
        let NetworkBackend::Proxies(proxies) = &self.network else {
            bail!("only relays can slow a link down")
        };
        for (a, b) in one.iter().flat_map(|a| other.iter().map(|b| (*a, *b))).filter(|(a, b)| a != b) {
            proxies.set_speed(LinkDirection { from: a, to: b }, speed);
            proxies.set_speed(LinkDirection { from: b, to: a }, speed);
        }
        Ok(())
    }

    /// Returns the network mode: `network namespaces`, `proxies` or `loopback`.
    pub fn kind(&self) -> &'static str {
        match &self.network {
            NetworkBackend::Namespaces(_) => "network namespaces",
            NetworkBackend::Proxies(_) => "proxies",
            NetworkBackend::Loopback(_) => "loopback",
        }
    }

    /// Fails unless the hosts are network namespaces. The name of the calling test must end in
    /// `_with_namespaces`.
    pub fn require_namespaces(&self) -> Result<()> {
        match &self.network {
            NetworkBackend::Namespaces(_) => Ok(()),
            NetworkBackend::Proxies(_) | NetworkBackend::Loopback(_) => {
                bail!("this test needs network namespaces: run it as root, with ip and nft")
            }
        }
    }

    /// Builds a command that runs `program` on `host`.
    pub fn command(&self, host: TestClusterHost, program: impl AsRef<OsStr>) -> Command {
        match &self.network {
            NetworkBackend::Namespaces(namespaces) => namespaces.command(host, program.as_ref()),
            NetworkBackend::Proxies(_) | NetworkBackend::Loopback(_) => Command::new(program),
        }
    }

    /// Allocates a listener on `host`. `port` is used only if the host has its own address.
    pub async fn listener(&self, host: TestClusterHost, port: u16) -> Result<ListenerAddresses> {
        match &self.network {
            NetworkBackend::Namespaces(namespaces) => {
                let address = SocketAddr::new(namespaces.address(host).into(), port);
                Ok(ListenerAddresses { listen: address, reached: address })
            }
            NetworkBackend::Proxies(proxies) => proxies.listener(host).await,
            NetworkBackend::Loopback(reservations) => {
                let (address, reservation) = proxies::reserve_port().await?;
                reservations.lock().await.push(reservation);
                Ok(ListenerAddresses { listen: address, reached: address })
            }
        }
    }

    /// Records that process `pid` runs on `host`. Call this before the process opens any connection.
    pub(crate) fn started(&self, host: TestClusterHost, pid: u32) {
        if let NetworkBackend::Proxies(proxies) = &self.network {
            proxies.started(host, pid);
        }
    }

    /// Drops all packets between two hosts, in both directions.
    pub async fn cut(&self, a: TestClusterHost, b: TestClusterHost) -> Result<()> {
        self.change(|faults| faults.extend(LinkDirection::both(a, b).map(|way| (way, TOTAL_LOSS)))).await
    }

    /// Drops all packets from `from` to `to`. The reverse direction is unaffected.
    pub async fn cut_oneway(&self, from: TestClusterHost, to: TestClusterHost) -> Result<()> {
        self.set_loss(from, to, TOTAL_LOSS).await
    }

    /// Drops all packets from the first host of each pair to the second.
    pub async fn cut_directions(&self, ways: &[(TestClusterHost, TestClusterHost)]) -> Result<()> {
        self.change(|faults| {
            faults.extend(ways.iter().map(|&(from, to)| (LinkDirection { from, to }, TOTAL_LOSS)));
        })
        .await
    }

    /// Drops `percent` percent of the packets from `from` to `to`. 0 clears the fault.
    pub async fn set_loss(&self, from: TestClusterHost, to: TestClusterHost, percent: u8) -> Result<()> {
        self.change(|faults| set(faults, LinkDirection { from, to }, percent)).await
    }

    /// Drops `percent` percent of the packets between `host` and the other cluster hosts, in both directions.
    pub async fn set_host_loss(&self, host: TestClusterHost, percent: u8) -> Result<()> {
        self.change(|faults| {
            for other in self.others(host) {
                set(faults, LinkDirection { from: host, to: other }, percent);
                set(faults, LinkDirection { from: other, to: host }, percent);
            }
        })
        .await
    }

    /// Isolates `host` from the other cluster hosts. The test can still reach it.
    pub async fn isolate(&self, host: TestClusterHost) -> Result<()> {
        self.set_host_loss(host, TOTAL_LOSS).await
    }

    /// Partitions the hosts in `one` from those in `other`.
    pub async fn partition(&self, one: &[TestClusterHost], other: &[TestClusterHost]) -> Result<()> {
        self.change(|faults| {
            for (a, b) in one.iter().flat_map(|a| other.iter().map(|b| (*a, *b))) {
                faults.extend(LinkDirection::both(a, b).map(|way| (way, TOTAL_LOSS)));
            }
        })
        .await
    }

    /// Ends all packet loss.
    pub async fn heal(&self) -> Result<()> {
        self.change(PacketLossMap::clear).await
    }

    fn others(&self, host: TestClusterHost) -> impl Iterator<Item = TestClusterHost> + '_ {
        self.members.iter().copied().filter(move |other| *other != host)
    }

    async fn change(&self, change: impl FnOnce(&mut PacketLossMap)) -> Result<()> {
        let mut faults = self.faults.lock().await;
        change(&mut faults);
        match &self.network {
            NetworkBackend::Namespaces(namespaces) => {
                namespaces.apply(&faults).await.context("applying network faults")
            }
            NetworkBackend::Proxies(proxies) => {
                proxies.apply(&faults);
                Ok(())
            }
            NetworkBackend::Loopback(_) => bail!("network faults need namespaces or relays"),
        }
    }
}

fn set(faults: &mut PacketLossMap, way: LinkDirection, percent: u8) {
    if percent == 0 {
        faults.remove(&way);
    } else {
        faults.insert(way, percent.min(TOTAL_LOSS));
    }
}
