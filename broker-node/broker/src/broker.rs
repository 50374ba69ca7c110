//! The composition root, which starts a node from its configuration and shuts it down gracefully.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls};
use revoq_proto::listen::again;
use revoq_proto::v1;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::config::{Config, Drain, ListenerKind};
use crate::error::Error;
use crate::identity::{self, ClusterMembership, IdentityRenewal};
use crate::listeners::{ListenerSockets, quic};
use crate::mesh::{self, MeshGateway};
use crate::node::{NodeComponents, NodeDependencies, drain, http, sys_stats, tunnels};
use crate::transport::EstOptions;
use crate::transport::directory::ListenerDirectory;
use crate::transport::tls::RecordOptions;
use crate::transport::tls::{ServerCertificateSource, provider};
use crate::watch::{Sweep, WatchContext, WatchDriver};

/// How long shutdown waits for connections to close, in addition to `cut_deadline`.
const DRAIN_MARGIN: Duration = Duration::from_secs(3);
/// How long the request to leave the cluster is retried. The replicas may be restarting at the same time.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of each attempt to leave.
const LEAVE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of sweeps by which a receiver may lag before it misses some.
const SWEEP_CHANNEL_CAPACITY: usize = 64;
const READY_INTERVAL: Duration = Duration::from_millis(10);

/// A running broker node. Dropping it stops it abruptly: sessions are cut, and the lease is left to expire.
pub struct Broker {
    node: Arc<NodeComponents>,
    drain: Drain,
    addresses: Vec<(ListenerKind, SocketAddr)>,
    http_address: Option<SocketAddr>,
    est_address: Option<SocketAddr>,
    stop: CancellationToken,
    farewell: CancellationToken,
    removed: CancellationToken,
    sweeps: broadcast::Sender<Sweep>,
    watch: Option<JoinHandle<()>>,
    /// Set if the node joined with a token, in which case it leaves the cluster on shutdown.
    leaving: Option<ControlChannel>,
}

/// The node did not become ready within the timeout.
#[derive(Debug, thiserror::Error)]
#[error("broker node {name} is not ready after {after:?}: {why}")]
pub struct NotReady {
    name: String,
    after: Duration,
    why: &'static str,
}

impl Broker {
    /// Binds the listeners, reads the server certificates, joins the cluster and starts the watch stream.
    /// Returns once the node is a member. Clients can connect when it is ready; see [`Broker::wait_ready`].
    /// Must be called within a multi-threaded tokio runtime.
    ///
    /// # Errors
    /// See [`Error`]. An unreachable control plane is not an error: the node waits for it.
    #[boxed]
    pub async fn start(config: Config) -> Result<Broker, Error> {
        config.check()?;
        let open_files_max = revoq_resources::open_files::raise_limit();
        let mut sockets = ListenerSockets::bind(&config)?;
        // Read the files before joining, so that a single-use token is not wasted if they are unusable.
        let source = certificate_source(&config)?;
        let mut member = join(&config, sockets.http.as_ref()).await?;
        let tls = Tls::from(member.identity.clone().trusting_issuer());
        let channel = ControlChannel::new(&config.control_plane, &tls, Options::default())?;
        let channel = channel.in_order_of(member.node.0);
        let node = Arc::new(NodeComponents::new(NodeDependencies {
            id: member.node,
            name: member.name.clone(),
            limits: config.limits.clone(),
            memory: revoq_resources::memory::available().unwrap_or(usize::MAX),
            shared_strategy: config.shared_strategy,
            channel: channel.clone(),
            certificate: source.as_ref().map(ServerCertificateSource::certificate),
        }));
        let mut broker = Broker {
            addresses: sockets.addresses(),
            est_address: sockets.est.as_ref().and_then(|socket| socket.local_addr().ok()?.as_socket()),
            http_address: sockets.http.as_ref().and_then(|socket| socket.local_addr().ok()),
            node,
            drain: config.drain,
            stop: CancellationToken::new(),
            farewell: CancellationToken::new(),
            removed: CancellationToken::new(),
            sweeps: broadcast::Sender::new(SWEEP_CHANNEL_CAPACITY),
            watch: None,
            leaving: member.joined.then(|| channel.clone()),
        };
        if let Some(directory) = member.runtime_directory.take() {
            let reports = identity::report_exits(directory, channel.clone());
            broker.spawn(reports);
        }
        let secret = quic::StatelessResetSecret::new(&config.name, &stable_secret(&config, &member));
        let gateway = sockets.mesh.take().map(|socket| broker.open_mesh(&config, socket, &member.identity));
        let gateway = gateway.transpose()?.map(Arc::new);
        broker.start_upkeep(&channel, member, source);
        let listeners = ListenerDirectory::new(&config, sockets.bound(), broker.node.certificate.clone());
        broker.serve(&config, sockets, secret)?;
        let driver = WatchDriver {
            context: Arc::new(broker.watch_context(gateway, listeners)),
            addresses: config.control_plane,
            channel,
            incarnation: rand::random(),
            workers: Handle::current(),
            farewell: broker.farewell.clone(),
            kill: broker.stop.clone(),
            removed: broker.removed.clone(),
        };
        broker.watch = Some(driver.spawn()?);
        tracing::info!(
            node = broker.node.id.0,
            name = broker.node.name,
            version = env!("CARGO_PKG_VERSION"),
            open_files_max,
            "broker node started"
        );
        Ok(broker)
    }

    /// Checks a configuration and the files that it names. It binds, writes and contacts nothing, so it finds
    /// neither a port that another process uses nor a token that the cluster refuses.
    ///
    /// # Errors
    /// The error that [`Broker::start`] would return.
    pub fn check(config: &Config) -> Result<(), Error> {
        config.check()?;
        ListenerSockets::check(config)?;
        certificate_source(config)?;
        identity::check(config)
    }

    /// Starts the tasks that report to the control plane and renew the certificates.
    fn start_upkeep(
        &self,
        channel: &ControlChannel,
        member: ClusterMembership,
        source: Option<ServerCertificateSource>,
    ) {
        let renewal = IdentityRenewal {
            channel: channel.clone(),
            identity: watch::Sender::new(member.identity),
            issuers: watch::Sender::new(None),
            may_renew: member.joined,
        };
        let load = crate::overload::report(channel.clone(), self.node.server.limiter.shedder.clone());
        self.spawn(load);
        let identity = renewal.identity.subscribe();
        let server = self.node.certificate.clone();
        let reports = crate::node::expiry::report(channel.clone(), identity, server);
        self.spawn(reports);
        if let Some(source) = source {
            let renewing = source.keep_current(channel.clone(), renewal.issuers.subscribe());
            self.spawn(renewing);
        }
        self.spawn(renewal.run());
    }

    /// Spawns a task that is cancelled when the broker stops.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(futures_util::FutureExt::boxed(work)));
    }

    /// Starts the tasks of the listeners.
    fn serve(
        &self,
        config: &Config,
        sockets: ListenerSockets,
        secret: quic::StatelessResetSecret,
    ) -> Result<(), Error> {
        for pattern in sockets.bound().filter_map(|(listener, _)| listener.topic_token.as_ref()) {
            self.node.access.history.add_token_pattern(pattern);
        }
        let sessions = self.node.sessions.clone();
        self.spawn(async move { sessions.run().await });
        let access = self.node.access.clone();
        self.spawn(async move { drain::run_commands(&access).await });
        let log_client = self.node.log_client.clone();
        self.spawn(async move { log_client.run().await });
        let offers = tunnels::run(self.node.server.clone(), self.node.log_client.clone());
        self.spawn(offers);
        let sampler = crate::router::traffic::run(self.node.router.clone());
        self.spawn(sampler);
        self.spawn(crate::router::quota::run(self.node.router.clone(), self.node.mesh.clone()));
        self.spawn(crate::router::retained::run_sweeps(self.node.router.clone()));
        if let Some(interval) = config.sys_interval {
            self.spawn(sys_stats::run(self.node.router.clone(), self.node.log_client.clone(), interval));
        }
        if let Some(socket) = sockets.http {
            let node = self.node.clone();
            let stop = self.stop.clone();
            tokio::spawn(http::serve(socket, node, stop));
        }
        let listeners = self.node.listeners(config, secret);
        if let Some(socket) = sockets.est {
            listeners.serve_est(socket, EstOptions { wraps_lines: config.est_wrap_lines })?;
        }
        for (listener, socket) in sockets.mqtt {
            let size_max = config.record_size_max(&listener);
            listeners.serve(
                &listener,
                RecordOptions { size_max, is_per_packet: listener.tls_record_per_packet },
                socket,
            )?;
        }
        Ok(())
    }

    /// Opens the mesh. Other broker nodes connect to `socket`.
    fn open_mesh(
        &self,
        config: &Config,
        socket: TcpListener,
        identity: &Identity,
    ) -> Result<MeshGateway, Error> {
        MeshGateway::open(
            mesh::MeshGatewayDependencies {
                mesh: self.node.mesh.clone(),
                inbound: self.node.router.clone(),
                scheduler: self.node.server.scheduler.clone(),
                node: self.node.id,
                credentials: mesh::MeshCredentials::new(identity, provider())?,
                view: self.node.access.view.clone(),
                advertise: config.advertise.clone(),
                stop: self.stop.clone(),
            },
            socket,
        )
    }

    /// Collects the state that the watch driver needs.
    fn watch_context(&self, gateway: Option<Arc<MeshGateway>>, listeners: ListenerDirectory) -> WatchContext {
        let node = &self.node;
        WatchContext {
            node: node.id,
            name: node.name.clone(),
            access: node.access.clone(),
            sessions: node.sessions.clone(),
            router: node.router.clone(),
            log_client: node.log_client.clone(),
            epoch: node.epoch.clone(),
            trust: node.trust.clone(),
            tickets: node.tickets.clone(),
            gateway,
            listeners,
            sweeps: self.sweeps.clone(),
            metrics: node.metrics.clone(),
        }
    }

    /// Returns the MQTT listener addresses in configuration order, with the ephemeral port in place of port
    /// 0.
    #[must_use]
    pub fn addresses(&self) -> &[(ListenerKind, SocketAddr)] {
        &self.addresses
    }

    /// Returns the address that serves health checks and metrics.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Returns the address that serves EST.
    #[must_use]
    pub fn est_address(&self) -> Option<SocketAddr> {
        self.est_address
    }

    /// Returns the id that the cluster assigned to this node.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.node.id.0
    }

    /// Returns the node's name in the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.node.name
    }

    /// Subscribes to future sweeps, which report when gates were shut.
    #[must_use]
    pub fn sweeps(&self) -> broadcast::Receiver<Sweep> {
        self.sweeps.subscribe()
    }

    /// Waits until the node has a fresh view, open listeners and, if needed, a server certificate. This also
    /// succeeds for a drained node, although `/readyz` reports it as not ready.
    ///
    /// # Errors
    /// [`NotReady`] after `timeout`, with the reason that `/readyz` gives.
    #[boxed]
    pub async fn wait_ready(&self, timeout: Duration) -> Result<(), NotReady> {
        let ready = async {
            while self.node.unavailable_reason().is_some() {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        };
        match (tokio::time::timeout(timeout, ready).await, self.node.unavailable_reason()) {
            (Err(_), Some(why)) => Err(NotReady { name: self.node.name.clone(), after: timeout, why }),
            _ => Ok(()),
        }
    }

    /// Waits until the cluster has removed this node. It then serves no clients, and should be shut down.
    pub async fn removed(&self) {
        self.removed.cancelled().await;
    }

    /// Disconnects clients gradually, as [`Config::drain`] specifies. Call [`Broker::shutdown`] afterwards.
    /// The future may be dropped to end the drain early.
    #[boxed]
    pub async fn leave(&self) {
        self.drain.run(&self.node.access).await;
    }

    /// Shuts down gracefully: stops accepting clients, disconnects the connected ones, and
    /// tells the control plane that every gate is shut, so that no fence waits for this node.
    #[boxed]
    pub async fn shutdown(mut self) {
        let sessions = self.node.access.drain();
        tracing::info!(sessions, "draining");
        let tasks = &self.node.server.tasks;
        tasks.close();
        let deadline = self.node.access.view.load().settings().cut_deadline + DRAIN_MARGIN;
        if tokio::time::timeout(deadline, tasks.wait()).await.is_err() {
            tracing::warn!(tasks = tasks.len(), "some connections did not close in time");
        }
        // A client may have been accepted concurrently with the first drain.
        self.node.access.drain();
        // Flush first: once the control plane knows that this node is leaving, the other nodes close their
        // links.
        self.node.mesh.until_all_acked().await;
        self.node.mesh.settle_offers().await;
        self.node.log_client.until_idle().await;
        self.farewell.cancel();
        if let Some(watch) = self.watch.take() {
            let ended = tokio::task::spawn_blocking(move || watch.join()).await;
            if !matches!(ended, Ok(Ok(()))) {
                tracing::error!("the watch thread panicked");
            }
        }
        if let Some(channel) = self.leaving.take().filter(|_| !self.removed.is_cancelled()) {
            leave(&channel).await;
        }
        self.stop.cancel();
    }
}

/// Joins the cluster, and serves health checks for as long as that takes.
async fn join(config: &Config, http: Option<&TcpListener>) -> Result<ClusterMembership, Error> {
    let stop = CancellationToken::new();
    let listen = http.and_then(|socket| socket.local_addr().ok());
    let _stopped = stop.clone().drop_guard();
    if let (Some(socket), Some(address)) = (http, listen) {
        let failed = |source| Error::Listen { what: "health and metrics", address, source };
        tokio::spawn(http::serve_joining(again(socket).map_err(failed)?, stop));
    }
    identity::obtain(config).await
}

/// Returns a secret that is unchanged after a crash. The key of a node that joined with a token is not
/// suitable, because that key is generated at each start.
fn stable_secret(config: &Config, member: &ClusterMembership) -> Vec<u8> {
    match (&config.join_token, &config.join_secret) {
        (Some(token), _) => token.clone().into_bytes(),
        (None, Some(secret)) => secret.proof(),
        (None, None) => member.identity.key_pem.clone().into_bytes(),
    }
}

/// Removes this node from the cluster. If that fails, the leader removes it after a timeout.
async fn leave(channel: &ControlChannel) {
    // The request is idempotent: a node that has already left is unknown, so a repeat changes nothing.
    let persistence =
        Persistence { repeatable: true, patience: LEAVE_TIMEOUT, answer_timeout: LEAVE_ATTEMPT_TIMEOUT };
    let left = channel.call(persistence, |channel| async move {
        v1::node_client::NodeClient::new(channel).leave(v1::LeaveRequest {}).await
    });
    let left = tokio::time::timeout(LEAVE_TIMEOUT, left).await;
    if let Err(error) = left.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("no replica responded")))
        && error.code() != Code::Unauthenticated
    {
        tracing::warn!(%error, "cannot tell the control plane that this node is leaving");
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop.cancel();
        self.node.access.drain();
    }
}

/// Opens the server certificates, if a listener needs them.
fn certificate_source(config: &Config) -> Result<Option<ServerCertificateSource>, Error> {
    let has_tls = config.all_listeners().iter().any(|listener| listener.kind.is_secure());
    (has_tls || config.est_listen.is_some()).then(|| ServerCertificateSource::open(config)).transpose()
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::PathBuf;

    use revoq_proto::token::JoinToken;

    use super::*;
    use crate::transport::tls::tests::certificates::self_signed_ca;

    /// Returns the configuration of a node that uses `certificate` and joins through `replica`.
    fn config(replica: &std::net::TcpListener, certificate: PathBuf) -> Config {
        let token = JoinToken { authority_der: self_signed_ca().der, secret: [7; 32] };
        let any_port = || SocketAddr::from(([127, 0, 0, 1], 0));
        Config {
            name: "node".to_owned(),
            control_plane: vec![replica.local_addr().expect("a bound socket").to_string()],
            join_token: Some(token.to_string()),
            tls_listen: vec![any_port()],
            http_listen: None,
            mesh_listen: Some(any_port()),
            tls_certificate: vec![certificate],
            ..Config::default()
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn unusable_certificate_files_do_not_consume_the_join_token() {
        let replica = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        replica.set_nonblocking(true).expect("a non-blocking socket");
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("server.pem");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("a certificate").pem();
        let broken = config(&replica, file.clone());
        let unnamed = Config {
            tls_certificate: Vec::new(),
            tls_names: vec!["ger\u{e4}t".to_owned()],
            ..broken.clone()
        };
        for (config, content, expected) in [
            (&broken, certificate.clone(), "tls_key"),
            (&broken, certificate.replace("END", "FIN"), "is truncated"),
            (
                &broken,
                format!(
                    "{certificate}{}",
                    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                        .expect("a key")
                        .serialize_pem()
                ),
                "server.pem",
            ),
            (&unnamed, String::new(), "tls_names"),
        ] {
            std::fs::write(&file, content).expect("the write succeeds");
            let error = Broker::start(config.clone()).await.err().expect(expected).to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(replica.accept().expect_err("no attempt").kind(), ErrorKind::WouldBlock, "{error}");
        }
        std::fs::write(&file, certificate + &key.serialize_pem()).expect("the write succeeds");
        let joining = tokio::spawn(Broker::start(broken));
        let connected = async {
            while replica.accept().is_err() {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), connected).await.expect("the node tries to join");
        joining.abort();
    }
}
