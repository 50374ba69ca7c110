//! A cluster of a test's own within the test's process, in its own folder, on free ports.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;

use anyhow::{Context, Result};
use revoq_broker::{Listener, ListenerKind};
use revoq_local::{Cluster, ConfigFiles, Options, Ports};
use tempfile::TempDir;

use crate::access::{AUTHORITY, Access, BrokerAddresses};

/// What brokers serve beside MQTT over TLS.
const LISTENERS: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];

/// Of one more listener: where topics hold the tokens of clients that show nothing.
const TOPIC_TOKEN: &str = "kp1/+/+/{token}/#";

/// A cluster with one authority, `factory`, in the tenant `default`. It is used as its [`Access`].
pub struct Lab {
    /// The replicas and brokers.
    pub cluster: Cluster,
    access: Access,
    folder: TempDir,
}

impl Deref for Lab {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl Lab {
    /// Starts it, ready.
    pub async fn start(replicas: usize, brokers: usize) -> Result<Lab> {
        let folder = TempDir::new()?;
        let lab = Lab::open(folder, replicas, brokers).await?;
        lab.create_authority(AUTHORITY).await?;
        lab.set_sessions().await?;
        Ok(lab)
    }

    /// Starts what is in the folder `data` of that folder, or a new cluster.
    pub async fn open(folder: TempDir, replicas: usize, brokers: usize) -> Result<Lab> {
        let data = folder.path().join("data");
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut listeners: Vec<_> = LISTENERS.map(|kind| Listener::new(kind, free)).into();
        let topic_token = Some(TOPIC_TOKEN.parse().map_err(anyhow::Error::msg)?);
        let optional = Listener { topic_token, ..Listener::new(ListenerKind::Tls, free) };
        listeners.extend([Listener { topic_token_required: true, ..optional.clone() }, optional]);
        let control = folder.path().join("control.toml");
        std::fs::write(&control, "web_listen = '127.0.0.1:0'")?;
        let config_files = ConfigFiles { control: Some(control), ..ConfigFiles::default() };
        let options =
            Options { data, replicas, brokers, ports: Ports::Free, tcp: false, listeners, config_files };
        let cluster = Box::pin(Cluster::start(options)).await?;
        let layout = cluster.layout();
        let replicas = layout.replicas.iter().map(|replica| replica.grpc).collect();
        let brokers = layout.brokers.iter();
        let brokers = brokers
            .map(|broker| BrokerAddresses { tls: broker.tls, also: Vec::new(), http: broker.http })
            .collect();
        let access = Access::new(cluster.bundle_path()?, replicas, brokers, folder.path())?;
        Ok(Lab { cluster, access, folder })
    }

    /// Where broker `n` serves that kind; each but MQTT over TLS at another port after a restart.
    pub fn address(&self, n: usize, kind: ListenerKind) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().find(|(served, _)| *served == kind);
        found.map(|(_, address)| *address).with_context(|| format!("broker {n} does not serve {kind:?}"))
    }

    /// Where replica `n` serves REST.
    pub fn rest(&self, n: usize) -> Result<SocketAddr> {
        self.cluster.replica(n)?.web_address().context("every replica of a lab serves REST")
    }

    /// Where clients of broker `n` may have their tokens in topics, [`TOPIC_TOKEN`], over TLS.
    pub fn topic_token_address(&self, n: usize) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().rfind(|(served, _)| *served == ListenerKind::Tls);
        found.map(|(_, address)| *address).context("there is a last one")
    }

    /// Like [`Lab::topic_token_address`], with `topic_token_required`.
    pub fn required_topic_token_address(&self, n: usize) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().rev().filter(|(served, _)| *served == ListenerKind::Tls).nth(1);
        found.map(|(_, address)| *address).context("a lab has that listener")
    }

    /// Stops every process part and starts all of them from their folders.
    pub async fn restart(self) -> Result<Lab> {
        let (replicas, brokers) = (self.cluster.layout().replicas.len(), self.cluster.layout().brokers.len());
        self.cluster.shutdown().await;
        Lab::open(self.folder, replicas, brokers).await
    }
}
