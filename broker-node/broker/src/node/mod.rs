//! Assembles the components of a broker node. The submodules are its background tasks.

pub(crate) mod drain;
pub(crate) mod expiry;
pub(crate) mod http;
pub(crate) mod sys_stats;
pub(crate) mod tunnels;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use revoq_credentials::NodeId;
use revoq_proto::client::ControlChannel;
use revoq_routing::SharedSubscriptionStrategy;
use tokio_util::task::TaskTracker;

use crate::access::{AccessControl, CredentialUsageTracker, DRAINED};
use crate::clock::{self, ClusterEpoch, duration_millis};
use crate::config::{Config, Limits, connection_weight_max};
use crate::connection::{ClientMemory, ConnectionShares, MqttServer, RenewalClient};
use crate::history::ClientHistory;
use crate::listeners::{ListenerStarter, quic};
use crate::log_client::{self, LogClient};
use crate::lookup::CredentialLookupClient;
use crate::mesh::{Mesh, OutboxLimit};
use crate::metrics::Metrics;
use crate::overload::LoadShedder;
use crate::passwords::PasswordVerifier;
use crate::pool::Tenancy;
use crate::registry::ConnectionRegistry;
use crate::router::NodeMessageRouter;
use crate::scheduler::Scheduler;
use crate::sessions::{self, SessionManager};
use crate::transport::tls::RecordOptions;
use crate::transport::tls::{
    ClientCertificateVerifier, ClientTrustStore, ServerCertificate, SessionIdCache, SessionTicketKeys,
    TlsSetup, provider,
};
use crate::transport::{ClientHandshakeContext, ConnectionLimiter};

/// The components of a broker node. All their state is in memory, and may be lost.
pub(crate) struct NodeComponents {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) router: Arc<NodeMessageRouter>,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) sessions: Arc<SessionManager>,
    pub(crate) log_client: Arc<LogClient>,
    pub(crate) server: Arc<MqttServer>,
    pub(crate) trust: Arc<ClientTrustStore>,
    pub(crate) tickets: Arc<SessionTicketKeys>,
    session_ids: Arc<SessionIdCache>,
    /// `None` if no listener needs a server certificate.
    pub(crate) certificate: Option<Arc<ServerCertificate>>,
    /// The number of listeners that do not accept clients yet.
    pub(crate) unopened: Arc<AtomicUsize>,
    pub(crate) metrics: Arc<Metrics>,
}

/// The parameters for creating a node.
pub(crate) struct NodeDependencies {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) limits: Limits,
    /// The bytes that the process may use.
    pub(crate) memory: usize,
    pub(crate) shared_strategy: SharedSubscriptionStrategy,
    /// The channel for lookups and the message log.
    pub(crate) channel: ControlChannel,
    pub(crate) certificate: Option<Arc<ServerCertificate>>,
}

impl NodeComponents {
    pub(crate) fn new(dependencies: NodeDependencies) -> NodeComponents {
        let NodeDependencies { id, name, limits, memory, shared_strategy, channel, certificate } =
            dependencies;
        let metrics = Arc::new(Metrics::new());
        let session_config = Arc::new(session_config(&limits));
        let scheduler = Scheduler::new();
        let shedder = LoadShedder::new(scheduler.clone(), limits.lookups_max, metrics.shed.counters.clone());
        let access = Arc::new(access_control(&limits, &channel, &scheduler, &shedder, &metrics));
        let epoch = ClusterEpoch::default();
        let outboxes =
            OutboxLimit { bytes_max: limits.mesh_queue_bytes_max, tenancy: access.tenancy.clone() };
        let mesh = Arc::new(Mesh::new(id, shared_strategy, outboxes, epoch.clone(), metrics.clone()));
        let router = router(&limits, &session_config, shared_strategy, &access, &mesh, &scheduler, &metrics);
        let log_client = Arc::new(LogClient::new(log_client::LogClientDependencies {
            channel: channel.clone(),
            node: id.0,
            name: name.clone(),
            epoch: epoch.clone(),
            mesh: mesh.clone(),
            router: router.clone(),
            view: access.view.clone(),
            metrics: metrics.clone(),
            shedder: shedder.clone(),
            outbound: session_config.backlog.clone(),
        }));
        mesh.set_group_store(Arc::<LogClient>::downgrade(&log_client));
        let offline = sessions::MemorySessionStore::new(limits.sessions_away_max, access.tenancy.clone());
        let sessions =
            SessionManager::new(offline, router.clone(), access.clone(), metrics.clone(), log_client.clone());
        let sessions = Arc::new(sessions);
        let trust = trust_store(&limits);
        let weight_max = connection_weight_max(&limits, memory);
        let refusals = access.refusals.clone();
        let server = MqttServer {
            limiter: ConnectionLimiter::new(&limits, weight_max, shedder, refusals, metrics.clone()),
            shares: ConnectionShares::new(limits.connections_max, weight_max, &access.tenancy),
            handshaker: handshaker(&limits, &trust, &access, &metrics),
            renewals: RenewalClient::new(channel, metrics.limits.renewals.clone()),
            access: access.clone(),
            sessions: sessions.clone(),
            session_config,
            metrics: metrics.clone(),
            epoch: epoch.clone(),
            shed_at: AtomicU64::new(0),
            pending_bytes: AtomicU64::new(0),
            client_memory: ClientMemory::new(memory, limits.packet_size_max),
            scheduler,
            tasks: TaskTracker::new(),
        };
        let tickets = Arc::default();
        NodeComponents {
            id,
            name,
            access,
            router,
            epoch,
            mesh,
            sessions,
            log_client,
            server: Arc::new(server),
            trust,
            session_ids: Arc::new(SessionIdCache::new(limits.identities_cached_max, Arc::clone(&tickets))),
            tickets,
            certificate,
            unopened: Arc::default(),
            metrics,
        }
    }

    /// Returns the setup that all TLS listeners share, or `None` if there are none.
    pub(crate) fn tls(&self, record_size_max: Option<usize>) -> Option<TlsSetup> {
        let certificate = self.certificate.clone()?;
        let algorithms = provider().signature_verification_algorithms;
        let verifier =
            ClientCertificateVerifier::new(self.access.view.clone(), self.trust.clone(), algorithms);
        let tickets = self.tickets.clone();
        let session_ids = self.session_ids.clone();
        let records = RecordOptions { size_max: record_size_max, is_per_packet: false };
        Some(TlsSetup { verifier, tickets, session_ids, certificate, records })
    }

    /// Creates the listeners, which then serve the bound sockets.
    pub(crate) fn listeners(
        &self,
        config: &Config,
        quic_secret: quic::StatelessResetSecret,
    ) -> ListenerStarter {
        let tls = self.tls(config.tls_record_size_max);
        ListenerStarter::new(config, self.server.clone(), tls, self.unopened.clone(), quic_secret)
    }

    /// Returns the reason that `/readyz` reports, or `None` if the node is ready.
    pub(crate) fn not_ready_reason(&self) -> Option<&'static str> {
        self.unavailable_reason().or_else(|| self.access.commands.is_drained().then_some(DRAINED))
    }

    /// Returns why the node is not ready, ignoring whether it is drained.
    pub(crate) fn unavailable_reason(&self) -> Option<&'static str> {
        if let Some(why) = self.access.not_ready_reason() {
            return Some(why);
        }
        if self.certificate.as_ref().is_some_and(|certificate| !certificate.is_set()) {
            return Some("no server certificate yet");
        }
        (self.unopened.load(Ordering::SeqCst) > 0).then_some("a listener is not open yet")
    }

    /// Updates the gauges.
    pub(crate) fn update_gauges(&self) {
        let access = &self.access;
        let metrics = &self.metrics;
        let view = access.view.load();
        metrics.sessions.set(access.registry.len() as u64);
        metrics.view_revision.set(view.revision().0);
        metrics.denied.set(view.denied_len() as u64);
        let (held, offline) = self.sessions.len();
        metrics.client_ids.set(held as u64);
        metrics.sessions_away.set(offline as u64);
        metrics.queued_bytes.set(self.router.queued() as u64);
        metrics.outbound_bytes.set(self.server.session_config.backlog.bytes() as u64);
        metrics.client_memory_bytes.set(self.server.client_memory.bytes() as u64);
        metrics.tasks_waiting.set(self.server.scheduler.waiting() as u64);
        metrics.history_bytes.set(access.history.bytes() as u64);
        metrics.publish_budgets.set(access.budgets.len() as u64);
        metrics.followers.set(self.router.taps().len() as u64);
        metrics.connect_rate_addresses.set(self.server.limiter.tracked_addresses() as u64);
        metrics
            .shed
            .waiting
            .set((self.server.limiter.shedder.waiting() + self.access.passwords.waiting()) as u64);
        metrics.lookups_cached.set(access.lookups.cached() as u64);
        metrics.identities_cached.set(self.trust.cached() as u64);
        metrics.tls_sessions_cached.set(self.session_ids.cached() as u64);
        self.mesh.update_metrics();
        let (messages, bytes) = self.router.retained();
        metrics.retained_messages.set(messages as u64);
        metrics.retained_bytes.set(bytes as u64);
        metrics.lease_left_ms.set(access.freshness.remaining_ms(clock::now()));
        metrics.clock_skew.set(self.epoch.skew_ms(clock::now()) / 1_000);
        metrics.log.available.set(u64::from(self.log_client.outage().is_none()));
        metrics.log.buffer_bytes.set(self.log_client.buffered_bytes() as u64);
        metrics.log.pending_bytes.set(self.server.pending_bytes.load(Ordering::Relaxed));
        metrics.ready.set(u64::from(self.not_ready_reason().is_none()));
    }
}

fn trust_store(limits: &Limits) -> Arc<ClientTrustStore> {
    Arc::new(ClientTrustStore::new(
        provider().signature_verification_algorithms,
        limits.identities_cached_max,
    ))
}

fn router(
    limits: &Limits,
    session_config: &Arc<revoq_session::Config>,
    strategy: SharedSubscriptionStrategy,
    access: &AccessControl,
    mesh: &Arc<Mesh>,
    scheduler: &Arc<Scheduler>,
    metrics: &Arc<Metrics>,
) -> Arc<NodeMessageRouter> {
    Arc::new(NodeMessageRouter::new(
        limits,
        session_config.clone(),
        strategy,
        access.view.clone(),
        mesh.clone(),
        scheduler.clone(),
        metrics.clone(),
    ))
}

fn handshaker(
    limits: &Limits,
    trust: &Arc<ClientTrustStore>,
    access: &AccessControl,
    metrics: &Arc<Metrics>,
) -> ClientHandshakeContext {
    ClientHandshakeContext {
        timeout: limits.handshake_timeout,
        packet_size_max: limits.packet_size_max,
        trust: trust.clone(),
        view: access.view.clone(),
        refusals: access.refusals.clone(),
        metrics: metrics.clone(),
    }
}

fn access_control(
    limits: &Limits,
    channel: &ControlChannel,
    scheduler: &Arc<Scheduler>,
    shedder: &Arc<LoadShedder>,
    metrics: &Metrics,
) -> AccessControl {
    let tenancy = Tenancy::default();
    let refused = metrics.limits.lookups.clone();
    let lookups = CredentialLookupClient::new(channel.clone(), limits, shedder, tenancy.clone(), refused);
    let usage = CredentialUsageTracker::new(tenancy.clone(), metrics.limits.usage.clone());
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let passwords =
        PasswordVerifier::new(limits.lookups_cached_max, cpus, limits.hashing_bytes_max, shedder.clone());
    let history = Arc::new(ClientHistory::new(limits.connections_max, metrics.limits.history.clone()));
    let registry = ConnectionRegistry::new(scheduler.clone());
    AccessControl::new(registry, lookups, usage, passwords, history, tenancy, metrics.cuts.clone())
}

/// Builds the session configuration, filling in the limits that are set for the whole node.
fn session_config(limits: &Limits) -> revoq_session::Config {
    revoq_session::Config {
        packet_size_max: limits.packet_size_max,
        connect_timeout_ms: duration_millis(limits.connect_timeout),
        backlog: revoq_session::QueuedMemoryTracker::new(limits.outbound_bytes_max),
        ..limits.session.clone()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::LazyLock;

    use revoq_proto::client::{Options, Tls};
    use socket2::{Domain, Socket, Type};

    use super::*;
    use crate::transport::tls::tests::certificates::self_signed_ca;

    /// A socket that is bound but not listening, so that connections to it are refused.
    static CONTROL_PLANE: LazyLock<Socket> = LazyLock::new(|| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a free port");
        socket
    });

    /// Creates a node without a view, whose lookups fail.
    pub(crate) fn isolated_node(
        limits: Limits,
        shared_strategy: SharedSubscriptionStrategy,
        certificate: Arc<ServerCertificate>,
    ) -> Arc<NodeComponents> {
        let address = CONTROL_PLANE.local_addr().ok().and_then(|address| address.as_socket());
        let address = address.expect("a bound socket").to_string();
        let channel =
            ControlChannel::new(&[address], &Tls::anonymous(&self_signed_ca().der), Options::default());
        served_by(channel.expect("an address"), limits, shared_strategy, certificate)
    }

    /// Creates an isolated node that knows of two tenants.
    pub(crate) fn shared_node() -> Arc<NodeComponents> {
        let node = isolated_node(Limits::default(), SharedSubscriptionStrategy::default(), Arc::default());
        node.access.tenancy.set_tenants(2);
        node
    }

    /// Creates a node without a view that uses `channel` as its control plane.
    pub(crate) fn served_by(
        channel: ControlChannel,
        limits: Limits,
        shared_strategy: SharedSubscriptionStrategy,
        certificate: Arc<ServerCertificate>,
    ) -> Arc<NodeComponents> {
        Arc::new(NodeComponents::new(NodeDependencies {
            id: NodeId(7),
            name: "node".to_owned(),
            limits,
            memory: 0,
            shared_strategy,
            channel,
            certificate: Some(certificate),
        }))
    }
}
