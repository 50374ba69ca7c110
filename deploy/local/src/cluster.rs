//! Starts the replicas, then the brokers, which join with tokens from the first replica.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use async_recursion::async_recursion as boxed;
use revoq_broker::{Broker, Listener};
use revoq_control::{Config, NodeKind, Replica, Verification};
use revoq_proto::context::Bundle;
use revoq_proto::durable;
use revoq_proto::key_file::SecretSource;
use revoq_proto::secret::Secret;

use crate::config::ConfigFiles;
use crate::layout::{Layout, Ports, REPLICA_FILE, replica_directory};
use crate::secret;

/// How long a broker may take to join and get its server certificate, snapshot and first lease. Generous even
/// on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the replicas may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const BUNDLE: &str = "administrator.toml";
/// The EST port of the first broker.
const EST_PORT: usize = 8443;
const TOKEN_TTL: Duration = Duration::from_secs(600);

/// The configuration of a local cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The data directory, created if missing. A later start resumes the cluster stored in it.
    pub data: PathBuf,
    /// The number of replicas: 1, 3 or 5.
    pub replicas: usize,
    /// The number of broker nodes, which may be 0.
    pub brokers: usize,
    /// How ports are chosen at the first start.
    pub ports: Ports,
    /// Whether brokers also listen for MQTT over plain TCP.
    pub tcp: bool,
    /// Additional listeners for each broker.
    ///
    /// Port 0 selects an ephemeral port at each start, which [`Broker::addresses`] reports.
    pub listeners: Vec<Listener>,
    /// Configuration files for the nodes.
    pub config_files: ConfigFiles,
}

impl Options {
    /// Restores a backup or archive into a temporary directory, with this cluster's secrets, and checks its
    /// digests. The cluster may be running.
    #[boxed]
    pub async fn verify_archive(&self, location: &Path) -> Result<Verification> {
        let mut config = Config::new("", "");
        if let Some(file) = &self.config_files.control {
            config.read(file)?;
        }
        if config.secret.is_none() {
            config.secret = Some(secret::load(&self.data, true)?);
        }
        Ok(revoq_control::verify_archive(location, &config).await?)
    }
}

/// The options of a restore.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// With --restore: make the cluster a drill, which never writes an archive or uses a bridge or webhook.
    #[arg(long)]
    pub drill: bool,
    /// With --restore to a revision or time: list the later suspensions, revocations and deletions, and drop them.
    #[arg(long)]
    pub drop_later_denials: bool,
}

/// A running cluster: stop it with [`Cluster::shutdown`].
pub struct Cluster {
    options: Options,
    layout: Layout,
    secret: Secret,
    /// The backup or archive from which the first replica bootstraps the cluster.
    backup: Option<PathBuf>,
    archive: Option<String>,
    restore: RestoreOptions,
    serves_est: bool,
    replicas: Vec<Option<Replica>>,
    brokers: Vec<Option<Broker>>,
}

impl Cluster {
    /// Starts all replicas and brokers; returns when each broker is ready.
    #[boxed]
    pub async fn start(options: Options) -> Result<Cluster> {
        let mut cluster =
            Cluster::start_control_plane(options, None, None, RestoreOptions::default()).await?;
        cluster.start_brokers().await?;
        Ok(cluster)
    }

    /// Starts only the replicas; call [`Cluster::start_brokers`] next. With `backup`, restores the cluster
    /// from that file or archive. The data directory must then hold the old secret, but no cluster. `archive` is a
    /// directory or `s3://BUCKET/PREFIX`, and takes precedence over that key of the replicas' configuration file.
    #[boxed]
    pub async fn start_control_plane(
        options: Options,
        backup: Option<PathBuf>,
        archive: Option<String>,
        restore: RestoreOptions,
    ) -> Result<Cluster> {
        ensure!([1, 3, 5].contains(&options.replicas), "replicas: {} is not 1, 3 or 5", options.replicas);
        let layout = Layout::load_or_draw(
            &options.data,
            options.ports,
            options.replicas,
            options.brokers,
            options.tcp,
        )?;
        options.config_files.check(&layout)?;
        let configured = options.config_files.replica(0, layout.replicas[0])?;
        let secret = match configured.secret {
            Some(secret) => secret,
            None => secret::load(&options.data, backup.is_some() || configured.restore.is_some())?,
        };
        let mut cluster = Cluster {
            replicas: (0..options.replicas).map(|_| None).collect(),
            brokers: (0..options.brokers).map(|_| None).collect(),
            options,
            layout,
            secret,
            backup,
            archive,
            restore,
            serves_est: false,
        };
        ensure!(
            cluster.backup.is_none() || !cluster.is_member(0),
            "{} already holds a cluster: start without --restore, or restore into another --data",
            cluster.options.data.display()
        );
        cluster.start_replicas().await?;
        cluster.write_bundle()?;
        Ok(cluster)
    }

    /// Makes the brokers that start from now on serve EST. With [`Ports::Free`], the ports are ephemeral.
    pub fn enable_est(&mut self) {
        self.serves_est = true;
    }

    /// Starts all brokers, and waits until they are ready.
    ///
    /// Brokers cannot become ready while [`Cluster::awaits_replay`] is true.
    #[boxed]
    pub async fn start_brokers(&mut self) -> Result<()> {
        for n in 0..self.options.brokers {
            self.start_broker(n).await?;
        }
        self.wait_ready().await
    }

    /// Whether the cluster was restored, and has yet to be opened, so that devices are still rejected.
    #[must_use]
    pub fn awaits_replay(&self) -> bool {
        self.replicas.iter().flatten().any(Replica::awaits_replay)
    }

    /// Writes the first administrator's bundle, with all replicas as endpoints.
    fn write_bundle(&self) -> Result<()> {
        let path = self.options.data.join(BUNDLE);
        // A backup contains no administrator key, so a restored cluster has a bundle only if the operator
        // kept a bundle of the original cluster.
        let sources = [self.replica_folder(0).join(BUNDLE), path.clone()];
        let Some(first) = sources.iter().find(|source| source.exists()) else { return Ok(()) };
        let text = std::fs::read_to_string(first).with_context(|| format!("reading {}", first.display()))?;
        let mut bundle = Bundle::open(&text, std::slice::from_ref(&self.secret))
            .with_context(|| format!("reading {}", first.display()))?;
        let endpoints = (0..self.options.replicas).map(|n| {
            let advertised = self.replica_config(n)?.advertise;
            Ok(advertised.unwrap_or_else(|| self.layout.replicas[n].grpc.to_string()))
        });
        bundle.endpoints = endpoints.collect::<Result<_>>()?;
        // The bundle contains a private key.
        durable::write(&path, bundle.to_toml().as_bytes(), 0o600)
            .with_context(|| format!("writing {}", path.display()))
    }

    /// Starts existing replicas concurrently, because they need each other to elect a leader. New replicas
    /// then join one at a time.
    async fn start_replicas(&mut self) -> Result<()> {
        let (known, new): (Vec<usize>, Vec<usize>) =
            (0..self.options.replicas).partition(|n| self.is_member(*n));
        let mut starting = tokio::task::JoinSet::new();
        for n in known {
            let config = self.replica_config(n)?;
            starting.spawn(async move { (n, Replica::start(config).await) });
        }
        while let Some(started) = starting.join_next().await {
            let (n, replica) = started.context("starting a replica")?;
            self.register_replica(n, replica.with_context(|| format!("starting replica {}", n + 1))?);
        }
        for n in new {
            self.start_replica(n).await?;
        }
        Ok(())
    }

    /// Starts the stopped replica `n` (zero-based) from its data directory, or joins it to the cluster.
    #[boxed]
    pub async fn start_replica(&mut self, n: usize) -> Result<()> {
        ensure!(self.replicas[n].is_none(), "replica {} is running", n + 1);
        let mut config = self.replica_config(n)?;
        if n > 0 && !self.is_member(n) {
            let endpoints = vec![self.any_replica()?.address().to_string()];
            config.join =
                Some(revoq_control::Join { token: self.token(NodeKind::Replica).await?, endpoints });
        }
        let replica =
            Box::pin(Replica::start(config)).await.with_context(|| format!("starting replica {}", n + 1))?;
        self.register_replica(n, replica);
        Ok(())
    }

    /// Whether replica `n` has bootstrapped or joined the cluster. A crash can leave a directory without either.
    fn is_member(&self, n: usize) -> bool {
        self.replica_folder(n).join(REPLICA_FILE).exists()
    }

    fn register_replica(&mut self, n: usize, replica: Replica) {
        self.layout.replicas[n].grpc = connect_address(replica.address());
        self.replicas[n] = Some(replica);
    }

    /// Starts the stopped broker `n` (zero-based), which joins the cluster again.
    ///
    /// Wait for it with [`Cluster::wait_ready`].
    #[boxed]
    pub async fn start_broker(&mut self, n: usize) -> Result<()> {
        ensure!(self.brokers[n].is_none(), "broker {} is running", n + 1);
        let mut config = self.options.config_files.broker(self.layout.brokers[n])?;
        config.name = format!("broker-{}", n + 1);
        config.control_plane = self.layout.replicas.iter().map(|replica| replica.grpc.to_string()).collect();
        config.join_token = Some(self.token(NodeKind::Broker).await?);
        config.runtime_directory.get_or_insert_with(|| self.options.data.join("runtime"));
        config.listeners.extend(self.options.listeners.iter().cloned());
        if self.serves_est {
            let port = if self.options.ports == Ports::Free { 0 } else { u16::try_from(EST_PORT + n)? };
            config.est_listen.get_or_insert((Ipv4Addr::LOCALHOST, port).into());
        }
        let broker = Broker::start(config).await.with_context(|| format!("starting broker {}", n + 1))?;
        self.brokers[n] = Some(broker);
        Ok(())
    }

    /// Waits until each running broker has a fresh view.
    #[boxed]
    pub async fn wait_ready(&self) -> Result<()> {
        for broker in self.brokers.iter().flatten() {
            broker.wait_ready(READY_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Stops replica `n` gracefully, transferring leadership first.
    #[boxed]
    pub async fn stop_replica(&mut self, n: usize) {
        if let Some(replica) = self.replicas[n].take() {
            replica.shutdown().await;
        }
    }

    /// Stops broker `n` gracefully, notifying its clients.
    #[boxed]
    pub async fn stop_broker(&mut self, n: usize) {
        if let Some(broker) = self.brokers[n].take() {
            broker.shutdown().await;
        }
    }

    /// Waits until a replica fails, and returns its index and error.
    ///
    /// Call [`Cluster::stop_replica`] afterwards to release its files.
    pub async fn failed(&self) -> (usize, revoq_control::Error) {
        let running =
            self.replicas.iter().enumerate().filter_map(|(n, replica)| Some((n, replica.as_ref()?)));
        let mut waiting: Vec<_> = running.map(|(n, replica)| (n, Box::pin(replica.stopped()))).collect();
        std::future::poll_fn(|context| {
            let ready = waiting.iter_mut().find_map(|(n, stopped)| match stopped.as_mut().poll(context) {
                Poll::Ready(fault) => Some((*n, fault)),
                Poll::Pending => None,
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Whether any replica is running.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        self.replicas.iter().any(Option::is_some)
    }

    /// Stops everything, brokers first.
    #[boxed]
    pub async fn shutdown(mut self) {
        for n in 0..self.brokers.len() {
            self.stop_broker(n).await;
        }
        for n in 0..self.replicas.len() {
            self.stop_replica(n).await;
        }
    }

    /// The addresses of all nodes, running or not.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns replica `n` (zero-based), which must be running.
    pub fn replica(&self, n: usize) -> Result<&Replica> {
        self.replicas[n].as_ref().with_context(|| format!("replica {} is not running", n + 1))
    }

    /// Returns broker `n` (zero-based), which must be running.
    pub fn broker(&self, n: usize) -> Result<&Broker> {
        self.brokers[n].as_ref().with_context(|| format!("broker {} is not running", n + 1))
    }

    /// All running brokers.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.iter().flatten()
    }

    /// The path of the first administrator's bundle, which lists all replicas.
    pub fn bundle_path(&self) -> Result<PathBuf> {
        let path = self.options.data.join(BUNDLE);
        ensure!(path.is_file(), "{} does not exist: it is created at the first start", path.display());
        Ok(path)
    }

    /// Creates a single-use join token, retrying while newly started replicas elect a leader.
    async fn token(&self, kind: NodeKind) -> Result<String> {
        let replica = self.any_replica()?;
        let started = Instant::now();
        loop {
            match replica.create_join_token(kind, Some(1), TOKEN_TTL).await {
                Ok(token) => return Ok(token),
                Err(error) if started.elapsed() > ELECTION_TIMEOUT => {
                    return Err(error).context("creating a join token");
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn any_replica(&self) -> Result<&Replica> {
        match self.replicas.iter().flatten().next() {
            Some(replica) => Ok(replica),
            None => bail!("no replica is running"),
        }
    }

    /// The data directory of replica `n` (zero-based). `revoqctl` accepts it as a context.
    #[must_use]
    pub fn replica_folder(&self, n: usize) -> PathBuf {
        replica_directory(&self.options.data, n)
    }

    fn replica_config(&self, n: usize) -> Result<Config> {
        let mut config = self.options.config_files.replica(n, self.layout.replicas[n])?;
        config.name = format!("replica-{}", n + 1);
        config.data = self.replica_folder(n);
        if config.secret.is_none() {
            config.secret = Some(self.secret.clone());
            config.secret_source =
                Some(SecretSource::File(std::path::absolute(self.options.data.join(secret::FILE))?));
        }
        config.restore = self.backup.clone().or(config.restore.take()).filter(|_| n == 0);
        config.drill = n == 0 && (config.drill || self.restore.drill);
        config.drop_later_denials = n == 0 && (config.drop_later_denials || self.restore.drop_later_denials);
        config.archive = self.archive.clone().or(config.archive);
        Ok(config)
    }
}

/// Returns the address at which to connect to a listener, replacing a wildcard with loopback.
fn connect_address(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(address) if address.ip().is_unspecified() => {
            (Ipv4Addr::LOCALHOST, address.port()).into()
        }
        SocketAddr::V6(address) if address.ip().is_unspecified() => {
            (Ipv6Addr::LOCALHOST, address.port()).into()
        }
        address => address,
    }
}
