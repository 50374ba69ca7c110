//! Links between replicas that can go silent without closing their connections.
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::Result;
use revoq_consensus::{Budget, Config, Dial, Error};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

use super::{SimulatedProcess, TestReplica, lock};

/// The two node ids at the ends of a link.
type Link = BTreeSet<u64>;

/// The links of one group. They send no HTTP/2 pings, so silence never closes a connection.
#[derive(Clone, Default)]
pub(crate) struct Links {
    nodes: Arc<Mutex<HashMap<String, u64>>>,
    frozen: watch::Sender<BTreeSet<Link>>,
}

impl Links {
    /// Starts a group of `size` replicas in subdirectories of `root`.
    pub(crate) async fn cluster(
        &self,
        root: &Path,
        size: u64,
        config: impl Fn(u64) -> Config,
    ) -> Result<Vec<TestReplica>> {
        let mut replicas = Vec::new();
        for node in 1..=size {
            let process = SimulatedProcess::start(2)?;
            let dir = root.join(node.to_string());
            let dial = Arc::new(LinkDialer { links: self.clone(), node });
            let replica =
                TestReplica::start_in(process, config(node), &dir, None, Budget::default(), dial).await?;
            lock(&self.nodes).insert(replica.address.clone(), node);
            replica.join(&replicas).await?;
            replicas.push(replica);
        }
        Ok(replicas)
    }

    /// Holds back all bytes between `node` and each of `others`.
    pub(crate) fn freeze_between(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        let links = others.into_iter().map(|other| Link::from([node, other]));
        self.frozen.send_modify(|frozen| frozen.extend(links));
    }

    /// Makes `node` look like a stopped process to the other replicas.
    pub(crate) fn freeze(&self, node: u64) {
        let all: Vec<u64> = lock(&self.nodes).values().copied().collect();
        self.freeze_between(node, all);
    }

    pub(crate) fn thaw(&self) {
        self.frozen.send_modify(BTreeSet::clear);
    }

    /// Returns the address of a new relay to `address`.
    fn listen(&self, address: &str, link: Link) -> io::Result<String> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let local = listener.local_addr()?.to_string();
        tokio::spawn(self.clone().relay(TcpListener::from_std(listener)?, address.to_owned(), link));
        Ok(local)
    }

    async fn relay(self, listener: TcpListener, address: String, link: Link) -> io::Result<()> {
        loop {
            let client = listener.accept().await?.0;
            let Ok(server) = TcpStream::connect(&address).await else { continue };
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(self.clone().copy(from_client, to_server, link.clone()));
            tokio::spawn(self.clone().copy(from_server, to_client, link.clone()));
        }
    }

    async fn copy(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Link) -> Result<()> {
        let mut frozen = self.frozen.subscribe();
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let read = from.read(&mut buffer).await;
            frozen.wait_for(|frozen| !frozen.contains(&link)).await?;
            match read? {
                0 => return Ok(()),
                count => to.write_all(&buffer[..count]).await?,
            }
        }
    }
}

struct LinkDialer {
    links: Links,
    node: u64,
}

impl Dial for LinkDialer {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let link = Link::from([self.node, lock(&self.links.nodes)[address]]);
        let relay = self.links.listen(address, link)?;
        let endpoint = Endpoint::from_shared(format!("http://{relay}")).expect("the address is valid");
        Ok(endpoint.tcp_nodelay(true).connect_lazy())
    }
}
