//! An in-process cluster for one test, with its own directory and free ports.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;

use anyhow::{Context, Result};
use async_recursion::async_recursion as boxed;
use revoq_broker::{Listener, ListenerKind};
use revoq_local::{Cluster, ConfigFiles, Options, Ports};
use tempfile::TempDir;

use crate::access::{AUTHORITY, BrokerAddresses, ClusterAccess};

/// Broker listeners in addition to MQTT over TLS.
const LISTENERS: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];

/// The topic pattern that carries the token of a client without other credentials, on the extra listeners.
const TOPIC_TOKEN: &str = "kp1/+/+/{token}/#";

/// The heartbeat interval is also its timeout. With the default, a leader on an overloaded machine cannot
/// confirm its quorum, and rejects reads.
const CONTROL_CONFIG: &str = "
web_listen = '127.0.0.1:0'
timings = { heartbeat = '500ms', election_min = '1s', election_max = '2s' }
";

/// The reason code shows a test why a client was turned away.
const BROKER_CONFIG: &str = "transient_reason_codes = true";

/// A cluster with one authority, `factory`, in the open tenant `default`. Dereferences to [`ClusterAccess`].
pub struct InProcessTestCluster {
    /// The replicas and brokers.
    pub cluster: Cluster,
    access: ClusterAccess,
    directory: TempDir,
}

impl Deref for InProcessTestCluster {
    type Target = ClusterAccess;

    fn deref(&self) -> &ClusterAccess {
        &self.access
    }
}

impl InProcessTestCluster {
    /// Starts a new cluster and waits until it is ready.
    #[boxed]
    pub async fn start(replicas: usize, brokers: usize) -> Result<InProcessTestCluster> {
        let directory = TempDir::new()?;
        let lab = InProcessTestCluster::open(directory, replicas, brokers).await?;
        lab.create_authority(AUTHORITY).await?;
        lab.set_sessions().await?;
        lab.wait_for_voters(replicas).await?;
        Ok(lab)
    }

    /// Starts one replica and one broker with the product's policies and settings, and without an authority.
    #[boxed]
    pub async fn start_unchanged() -> Result<InProcessTestCluster> {
        InProcessTestCluster::open_unchanged(TempDir::new()?, 1, 1, "", Vec::new()).await
    }

    /// Waits until every replica votes in the message log, so that a test can stop any one of them.
    async fn wait_for_voters(&self, replicas: usize) -> Result<()> {
        let may_be_absent = std::env::var("REVOQ_SESSIONS").is_ok_and(|sessions| sessions == "node");
        for n in (0..replicas).filter(|_| replicas > 1) {
            crate::until(
                "every replica votes in the message log",
                std::time::Duration::from_secs(60),
                || async {
                    let log = self.cluster.replica(n)?.messages();
                    let voters =
                        log.map(|log| log.status().members.iter().filter(|member| member.voter).count());
                    Ok(voters.map_or(may_be_absent, |voters| voters == replicas).then_some(()))
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Starts the cluster stored in the subdirectory `data` of `directory`, or a new one.
    #[boxed]
    pub async fn open(directory: TempDir, replicas: usize, brokers: usize) -> Result<InProcessTestCluster> {
        InProcessTestCluster::open_with_control(directory, replicas, brokers, "").await
    }

    /// Like [`Self::open`], with additional lines for the replicas' configuration file.
    #[boxed]
    pub async fn open_with_control(
        directory: TempDir,
        replicas: usize,
        brokers: usize,
        lines: &str,
    ) -> Result<InProcessTestCluster> {
        InProcessTestCluster::open_with_listeners(directory, replicas, brokers, lines, Vec::new()).await
    }

    /// Like [`Self::open_with_control`], with additional listeners after the usual ones.
    #[boxed]
    pub async fn open_with_listeners(
        directory: TempDir,
        replicas: usize,
        brokers: usize,
        lines: &str,
        additional: Vec<Listener>,
    ) -> Result<InProcessTestCluster> {
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut listeners: Vec<_> = LISTENERS.map(|kind| Listener::new(kind, free)).into();
        let topic_token = Some(TOPIC_TOKEN.parse().map_err(anyhow::Error::msg)?);
        let optional = Listener { topic_token, ..Listener::new(ListenerKind::Tls, free) };
        listeners.extend([Listener { topic_token_required: true, ..optional.clone() }, optional]);
        listeners.extend(additional);
        InProcessTestCluster::open_with_only(directory, replicas, brokers, lines, listeners).await
    }

    /// Like [`Self::open_with_control`], but the brokers have only MQTT over TLS and `listeners`.
    #[boxed]
    pub async fn open_with_only(
        directory: TempDir,
        replicas: usize,
        brokers: usize,
        lines: &str,
        listeners: Vec<Listener>,
    ) -> Result<InProcessTestCluster> {
        let is_new = !directory.path().join("data").exists();
        let lab =
            InProcessTestCluster::open_unchanged(directory, replicas, brokers, lines, listeners).await?;
        if is_new && !lab.cluster.awaits_replay() {
            lab.relax_defaults().await?;
        }
        Ok(lab)
    }

    /// Like [`Self::open_with_only`], but a new cluster keeps the product's policies and settings.
    #[boxed]
    pub async fn open_unchanged(
        directory: TempDir,
        replicas: usize,
        brokers: usize,
        lines: &str,
        listeners: Vec<Listener>,
    ) -> Result<InProcessTestCluster> {
        let data = directory.path().join("data");
        let control = directory.path().join("control.toml");
        std::fs::write(&control, [CONTROL_CONFIG, lines].concat())?;
        let broker = directory.path().join("every-broker.toml");
        std::fs::write(&broker, BROKER_CONFIG)?;
        let config_files = ConfigFiles { broker: Some(broker), control: Some(control) };
        let options =
            Options { data, replicas, brokers, ports: Ports::Free, tcp: false, listeners, config_files };
        let cluster = Cluster::start(options).await?;
        let layout = cluster.layout();
        let replicas = layout.replicas.iter().map(|replica| replica.grpc).collect();
        let brokers = layout.brokers.iter();
        let brokers = brokers
            .map(|broker| BrokerAddresses { tls: broker.tls, other_listeners: Vec::new(), http: broker.http })
            .collect();
        let access = ClusterAccess::new(cluster.bundle_path()?, replicas, brokers, directory.path())?;
        Ok(InProcessTestCluster { cluster, access, directory })
    }

    /// The address of broker `n`'s listener of `kind`. A restart changes the port, except for MQTT over TLS.
    pub fn address(&self, n: usize, kind: ListenerKind) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().find(|(served, _)| *served == kind);
        found.map(|(_, address)| *address).with_context(|| format!("broker {n} does not serve {kind:?}"))
    }

    /// The REST address of replica `n`.
    pub fn rest(&self, n: usize) -> Result<SocketAddr> {
        self.cluster.replica(n)?.web_address().context("the replica does not serve REST")
    }

    /// The address of broker `n`'s TLS listener that accepts tokens in topics matching `TOPIC_TOKEN`.
    pub fn topic_token_address(&self, n: usize) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().rfind(|(served, _)| *served == ListenerKind::Tls);
        found.map(|(_, address)| *address).context("the broker has no TLS listener")
    }

    /// Like [`Self::topic_token_address`], for the listener with `topic_token_required`.
    pub fn required_topic_token_address(&self, n: usize) -> Result<SocketAddr> {
        let addresses = self.cluster.broker(n)?.addresses();
        let found = addresses.iter().rev().filter(|(served, _)| *served == ListenerKind::Tls).nth(1);
        found.map(|(_, address)| *address).context("the broker has no listener that requires a token")
    }

    /// Stops all replicas and brokers, and returns their directory.
    #[boxed]
    pub async fn stop(self) -> TempDir {
        self.cluster.shutdown().await;
        self.directory
    }

    /// Stops all replicas and brokers, and restarts them from their directories.
    #[boxed]
    pub async fn restart(self) -> Result<InProcessTestCluster> {
        let replicas = self.cluster.layout().replicas.len();
        let brokers = self.cluster.layout().brokers.len();
        InProcessTestCluster::open(self.stop().await, replicas, brokers).await
    }
}
