//! One replica: the composition root of the process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_api::{Api, AuthenticatedCaller};
use revoq_consensus::{Features, Group, Status, Store};
use revoq_credentials::{NodeKind, Outcome, features};
use revoq_operations::{AccessControl, AdminOperations, NodeOperations};
use revoq_pki::{Keyring, SecretServerKey};
use revoq_proto::listen::again;
use revoq_proto::secret::Sharers;
use revoq_replica::Error;
use revoq_replica::clock::{Clock, millis};
use revoq_replica::cluster::backup::restore;
use revoq_replica::cluster::bootstrap::{InitialMajority, Roster};
use revoq_replica::cluster::join::JoiningReplica;
use revoq_replica::cluster::{bootstrap, join, recovery};
use revoq_replica::memory::MemoryBudget;
use revoq_replica::peers::{MutualTlsDialer, ReplicaIdentity};
use revoq_replica::plane::{ControlPlane, ControlPlaneDependencies};
use revoq_replica::state::GROUP;
use revoq_replica::state::cluster_clock::ClusterClock;
use revoq_replica::state::data::{DataDirectory, ReplicaMetadata};
use revoq_replica::state::feed::{EventFeed, RING_BYTES_MAX};
use revoq_state::{Operation, query};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::Config;
use crate::discovery::{DiscoveryOutcome, DiscoveryService, MembershipState, discover};
use crate::grpc::{self, GrpcAccess, GrpcServices};
use crate::health::ReplicaHealth;
use crate::http::{self, HttpState};
use crate::listener::TlsListener;
use crate::metrics::Metrics;
use crate::web::WebServer;
use crate::{check, revocation, tls};

/// How long startup waits for the state of a newly joined cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);
/// How long shutdown waits for the last call to release the store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running replica. Stop it with [`Replica::shutdown`].
pub struct Replica {
    address: SocketAddr,
    http_address: Option<SocketAddr>,
    web_address: Option<SocketAddr>,
    revocation_address: Option<SocketAddr>,
    data: DataDirectory,
    drain: Duration,
    operations: AdminOperations,
    plane: Arc<ControlPlane>,
    health: Arc<ReplicaHealth>,
    store: Store,
    shutdown: CancellationToken,
    /// Aborts the calls that are still running.
    cut: CancellationToken,
    servers: Vec<JoinHandle<()>>,
}

/// The result of the first steps of startup.
struct StartupState {
    member: ReplicaMetadata,
    /// The first command of a cluster that is being bootstrapped.
    initialize: Option<Operation>,
    /// The replica has just joined, and has no state yet.
    joined: bool,
    /// The cluster is being restored from a backup.
    is_restored: bool,
}

impl Replica {
    /// Starts a replica from its data directory.
    ///
    /// If the directory is empty, this bootstraps a cluster or joins the configured one before it returns. A
    /// replica of an existing cluster may find its leader later.
    #[boxed]
    pub async fn start(config: Config) -> Result<Replica, Error> {
        config.check()?;
        let open_files_max = revoq_resources::open_files::raise_limit();
        let data = DataDirectory::open(&config.data)?;
        if data.is_removed() {
            if !config.can_join() {
                return Err(Error::Removed);
            }
            data.clear()?;
        }
        data.set_secrets(config.secret.clone(), config.backup_secrets());
        let (listener, address) = bind(&config, &data).await?;
        let clock = Clock::system();
        let mut startup = begin(&config, &data, &listener, address, &clock).await?;
        let clock = ClusterClock::open(clock, &data);
        if startup.initialize.is_some() || startup.is_restored {
            // The cluster's first certificates were issued with this clock's time, so accept it as correct.
            clock.accept();
        }
        let is_forced_recovery = data.is_forced_recovery_pending();
        if is_forced_recovery {
            force_recovery(&config, &data, &startup.member, &clock).await?;
        }
        let replica = Replica::run(&config, data, startup.member.clone(), clock, listener, address).await?;
        if let Err(error) = replica.finish_startup(&config, &mut startup, is_forced_recovery).await {
            replica.shutdown().await;
            return Err(error);
        }
        if let Err(error) = crate::restore::check_drill(&config, &replica.plane.state) {
            replica.shutdown().await;
            return Err(error);
        }
        info!(
            node = startup.member.node,
            cluster = startup.member.cluster,
            %address,
            advertised = startup.member.address,
            version = env!("CARGO_PKG_VERSION"),
            open_files_max,
            "replica started"
        );
        Ok(replica)
    }

    /// Checks a configuration, the files that it names and its data directory, which a running replica may be using.
    /// It binds, writes and contacts nothing.
    pub fn check(config: &Config) -> Result<(), Error> {
        check::all(config)
    }

    async fn run(
        config: &Config,
        data: DataDirectory,
        member: ReplicaMetadata,
        clock: ClusterClock,
        listener: TcpListener,
        address: SocketAddr,
    ) -> Result<Replica, Error> {
        let identity = ReplicaIdentity::new(data.identity()?);
        let key = Arc::new(data.keyring()?);
        let metrics = Arc::new(Metrics::new());
        let tls = acceptor(config, &identity, &clock)?;
        let (plane, store) =
            start_plane(config, &data, &member, identity, key.clone(), clock, &metrics).await?;
        let needed = config.replicas.as_ref().map_or(1, Roster::majority);
        let majority = Arc::new(InitialMajority::new(data.clone(), needed));
        let access = Arc::new(AccessControl::new(&plane, metrics.operations.clone(), key.clone()));
        let secret = config.secret.clone();
        let console = Arc::<OnceLock<String>>::default();
        let operations = AdminOperations::new(&plane, access.clone(), key, secret, console.clone());
        let health = ReplicaHealth::new(plane.clone(), majority.clone());
        let shutdown = CancellationToken::new();
        let cut = CancellationToken::new();
        let limited = |tcp, tls| TlsListener::new(config, tcp, tls, cut.clone(), metrics.clone());
        let api: Api = Arc::new(operations.clone());
        let nodes = NodeOperations::new(operations.clone());
        let web = WebServer::new(config, &plane, &api, console, metrics.clone(), shutdown.clone());
        let state = plane.state.clone();
        let secret = config.secrets(Sharers::Replicas);
        let access = GrpcAccess { state, majority, access, metrics: metrics.operations.clone(), secret };
        let services = GrpcServices {
            discovery: discovery_service(config, &api, &nodes, &data),
            api,
            nodes,
            secret: config.secrets(Sharers::Replicas),
            broker_secret: config.secrets(Sharers::Brokers),
            plane: plane.clone(),
            access: Arc::new(access),
            health: health.clone(),
        };
        let mut servers = vec![grpc::serve(services, limited(listener, tls), shutdown.clone())?];
        let pages = HttpState { plane: plane.clone(), health: health.clone(), metrics: metrics.clone() };
        let mut http_address = None;
        if let Some(listen) = config.http_listen {
            let (server, bound) = http::serve(pages, listen, shutdown.clone()).await?;
            servers.push(server);
            http_address = Some(bound);
        }
        let mut web_address = None;
        if let Some(listen) = config.web_listen {
            let files = config.web_files.clone();
            let (server, bound) = web.serve(listen, files, limited, shutdown.clone()).await?;
            servers.push(server);
            web_address = Some(bound);
        }
        let drain = config.timings.drain;
        Ok(Replica {
            address,
            http_address,
            web_address,
            revocation_address: revocation::serve(config, &plane, operations.publisher(), &metrics).await?,
            data,
            drain,
            operations,
            plane,
            health,
            store,
            shutdown,
            cut,
            servers,
        })
    }

    async fn finish_startup(
        &self,
        config: &Config,
        startup: &mut StartupState,
        is_forced_recovery: bool,
    ) -> Result<(), Error> {
        self.data.resume_encryption(config.secret_source.as_ref())?;
        if let Some(initialize) = startup.initialize.take() {
            return self.bootstrap_cluster(&startup.member, initialize, config).await;
        }
        if is_forced_recovery || startup.is_restored {
            self.await_leadership().await?;
            self.plane.cluster.migrate().await?;
            return match is_forced_recovery {
                true => self.remove_lost_replicas().await,
                false => self.data.complete(&startup.member),
            };
        }
        self.plane.spawn_migration();
        if startup.joined {
            self.catch_up().await;
        }
        Ok(())
    }

    /// Bootstraps the cluster.
    async fn bootstrap_cluster(
        &self,
        member: &ReplicaMetadata,
        initialize: Operation,
        config: &Config,
    ) -> Result<(), Error> {
        self.plane.state.group.bootstrap(&member.address).await?;
        self.await_leadership().await?;
        let local = AuthenticatedCaller::Local.to_string();
        // A new cluster has no release to roll back to.
        self.plane.cluster.upgrade.lift_hold();
        self.plane.cluster.propose(&local, initialize).await??;
        self.plane.cluster.migrate().await?;
        self.plane.cluster.finalize_upgrade().await?;
        self.plane.cluster.index_expiry().await?;
        let settings = config.settings.iter().cloned();
        let settings = settings.map(|(key, value)| Operation::set_setting(key, Some(value), None));
        let replicas = config.replicas.iter().map(|roster| Operation::Resize { replicas: roster.seats() });
        for operation in settings.chain(replicas) {
            self.plane.cluster.propose(&local, operation).await??;
        }
        self.data.complete(member)?;
        info!(
            cluster = member.cluster,
            administrator = %self.data.administrator().display(),
            root_key = %self.data.root_key().display(),
            "cluster bootstrapped: keep a copy of the administrator's bundle and of the root key"
        );
        Ok(())
    }

    /// Waits until this replica, the only member, is elected.
    async fn await_leadership(&self) -> Result<(), Error> {
        let mut leadership = self.plane.state.group.leadership();
        let elected = leadership.wait_for(|now| now.is_leader);
        match timeout(CATCH_UP_TIMEOUT, elected).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::Unavailable("the cluster's only replica did not become leader".to_owned())),
        }
    }

    /// Removes the lost replicas. A lost replica that returns is rejected and must rejoin.
    async fn remove_lost_replicas(&self) -> Result<(), Error> {
        let own = self.plane.state.group.status().node;
        let mut others = query::nodes(&self.plane.state.stale_read()?)?;
        others.retain(|node| node.kind == NodeKind::Replica && node.id.0 != own);
        for other in others {
            self.plane
                .cluster
                .propose(&AuthenticatedCaller::Local.to_string(), Operation::RemoveNode { node: other.id })
                .await??;
        }
        self.data.end_forced_recovery()?;
        warn!("forced recovery finished: changes that neither this replica nor an archive had are lost");
        Ok(())
    }

    /// Waits for the other replicas to send the state. After a timeout, it arrives in the background.
    async fn catch_up(&self) {
        let arrived = async {
            loop {
                let is_bootstrapped = self
                    .plane
                    .state
                    .stale_read()
                    .is_ok_and(|state| matches!(query::cluster(&state), Ok(Some(_))));
                if is_bootstrapped && self.health.unready().is_none() {
                    return;
                }
                sleep(CATCH_UP_PAUSE).await;
            }
        };
        tokio::select! {
            () = arrived => {}
            // The caller of `stopped` reports the cause.
            _ = self.stopped() => {}
            () = sleep(CATCH_UP_TIMEOUT) => warn!(
                "joined, but the cluster has not sent its state yet: check that the other replicas can reach this \
                 one. A single replica that grows to three or more waits until two have joined"
            ),
        }
    }

    /// Returns the address of the gRPC listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the HTTP listener.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Returns the address of the REST API.
    pub fn web_address(&self) -> Option<SocketAddr> {
        self.web_address
    }

    /// Returns the address of the listener for CRLs and OCSP.
    pub fn revocation_address(&self) -> Option<SocketAddr> {
        self.revocation_address
    }

    /// Returns the local clocks.
    pub fn clock(&self) -> &Clock {
        self.plane.state.clock.local()
    }

    /// Returns the path of the first administrator's bundle, which exists only on the replica that
    /// bootstrapped the cluster.
    pub fn administrator_bundle_path(&self) -> PathBuf {
        self.data.administrator()
    }

    /// Returns whether the replica is serving: it has the cluster's state, and a leader is known.
    pub fn is_ready(&self) -> bool {
        self.health.unready().is_none()
    }

    /// Whether the cluster was restored from a backup, and accepts no device until `revoqctl cluster open` or
    /// `revoqctl audit replay --finish`.
    pub fn awaits_replay(&self) -> bool {
        self.plane.state.stale_read().is_ok_and(|state| matches!(query::restored(&state), Ok(Some(_))))
    }

    /// Returns whether the replica believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.plane.state.group.leadership().borrow().is_leader
    }

    /// Returns when this replica began to apply a recent revision that is sent to brokers, as a
    /// `CLOCK_BOOTTIME` reading.
    pub fn applied_at(&self, revision: u64) -> Option<Duration> {
        self.plane.fencing.feed.applied_at(revision)
    }

    /// Waits until the replica stops on its own, and returns why: for example, its disk is full or failing,
    /// its state has diverged, or the cluster has removed it.
    ///
    /// The replica is then unusable. Call [`Replica::shutdown`], and exit with [`Error::exit_code`].
    pub async fn stopped(&self) -> Error {
        tokio::select! {
            reason = self.plane.stopped() => Error::Consensus(reason),
            () = self.plane.removed.cancelled() => Error::Removed,
            () = self.plane.ended.cancelled() => Error::Survivor,
            problem = self.plane.migration_obstacle.wait() => {
                Error::ConfigFile { path: self.data.state(), problem: problem.clone() }
            }
        }
    }

    /// Returns the replica's status in the credentials group.
    pub fn status(&self) -> Status {
        self.plane.state.group.status()
    }

    /// Returns the message log, if the cluster uses it. Drop the handle before [`Replica::shutdown`].
    pub fn messages(&self) -> Option<Group> {
        self.plane.messages.group()
    }

    /// Returns whether the message log may serve broker nodes: a majority of the replicas have become its
    /// voters.
    pub fn serves_messages(&self) -> bool {
        self.plane.messages.serving().is_ok()
    }

    /// Commits a no-op command and waits for it. This is the minimum cost of any change.
    #[boxed]
    pub async fn commit_empty(&self) -> Result<(), Error> {
        let operation = Operation::RecordUsage { used: Vec::new(), time: self.plane.state.clock.now() };
        self.commit(operation).await.map(drop)
    }

    /// Commits a command as the replica itself, without authorization, as bootstrapping does. This is for
    /// programs that embed a replica, for example to populate its state.
    ///
    /// # Errors
    /// The state machine rejected the command, or it is not known to be committed.
    #[boxed]
    pub async fn commit(&self, operation: Operation) -> Result<Outcome, Error> {
        Ok(self.plane.cluster.propose(&AuthenticatedCaller::Local.to_string(), operation).await??)
    }

    /// Creates a join token. If `uses` is `None`, the token has unlimited uses (brokers only).
    #[boxed]
    pub async fn create_join_token(
        &self,
        kind: NodeKind,
        uses: Option<u32>,
        ttl: Duration,
    ) -> Result<String, Error> {
        Ok(self
            .operations
            .acting_for(&AuthenticatedCaller::Local)
            .new_join_token(kind, uses, millis(ttl))
            .await?
            .0)
    }

    /// Keeps serving until the broker nodes that are shutting down have left the cluster, for at most `limit`.
    #[boxed]
    pub async fn wait_for_leaving_brokers(&self, limit: Duration) {
        revoq_replica::fence::leaving_brokers::wait(&self.plane.fencing, limit).await;
    }

    /// Keeps serving as [`Replica::wait_for_leaving_brokers`] does, and then while a quorum depends on this replica.
    /// Each step needs a limit, and is skipped otherwise. Call [`Replica::shutdown`] afterwards.
    #[boxed]
    pub async fn wait_until_spare(&self, broker_wait: Option<Duration>, quorum_wait: Option<Duration>) {
        self.plane.cluster.announce_shutdown();
        if let Some(limit) = broker_wait {
            self.wait_for_leaving_brokers(limit).await;
        }
        if let Some(limit) = quorum_wait {
            self.plane.cluster.wait_until_spare(limit).await;
        }
    }

    /// Shuts the replica down: marks it unready, transfers its leadership, and stops accepting connections.
    /// Its files are released when this returns.
    #[boxed]
    pub async fn shutdown(self) {
        let Replica { health, shutdown, cut, plane, servers, operations, store, drain, .. } = self;
        health.drain();
        operations.flush_audit().await;
        // The next leader must reach this replica to take over, so the listener stays open until then.
        plane.shutdown().await;
        shutdown.cancel();
        let mut servers = JoinSet::from_iter(servers.into_iter().map(|server| async {
            // A server logs its own errors.
            let _ = server.await;
        }));
        if timeout(drain, async { while servers.join_next().await.is_some() {} }).await.is_err() {
            cut.cancel();
        }
        drop((operations, health, plane));
        let released = async {
            while servers.join_next().await.is_some() {}
            store.close().await;
        };
        if timeout(RELEASE_TIMEOUT, released).await.is_err() {
            warn!("timed out waiting for open calls to release the replica's files");
        }
        info!("replica stopped");
    }
}

/// Opens the credential store, and starts the Raft groups.
async fn start_plane(
    config: &Config,
    data: &DataDirectory,
    member: &ReplicaMetadata,
    identity: ReplicaIdentity,
    key: Arc<Keyring>,
    clock: ClusterClock,
    metrics: &Metrics,
) -> Result<(Arc<ControlPlane>, Store), Error> {
    let memory = MemoryBudget::of(config.limits.memory);
    let store = Store::open_with(data.state(), memory.credential_store())?;
    data.mark_state_created()?;
    let dependencies = ControlPlaneDependencies {
        config: group(config, member),
        address: member.address.clone(),
        store: store.clone(),
        data: data.clone(),
        dial: MutualTlsDialer::new(identity),
        seal: key,
        archive: config.archive_settings()?,
        secrets: config.secret_digests(),
        signer: config.signer.open()?,
        upgrade_hold: crate::config::upgrade_hold(|name| std::env::var_os(name))?,
        clock,
        counts: metrics.counts.clone(),
        feed: EventFeed::new(config.limits.changes_in_memory, RING_BYTES_MAX.min(memory.changes())),
        memory,
    };
    Ok((ControlPlane::start(dependencies).await?, store))
}

/// Binds the gRPC listener. An ephemeral port is reused after a restart, because the other replicas store it.
async fn bind(config: &Config, data: &DataDirectory) -> Result<(TcpListener, SocketAddr), Error> {
    let mut listen = config.listen;
    if let Some(member) = data.member()?
        && listen.port() == 0
    {
        listen.set_port(member.listen.port());
    }
    let failed = |cause| Error::Listen { address: listen.to_string(), cause };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

/// Loads the membership from the data directory, or else bootstraps or joins a cluster.
async fn begin(
    config: &Config,
    data: &DataDirectory,
    listener: &TcpListener,
    listen: SocketAddr,
    clock: &Clock,
) -> Result<StartupState, Error> {
    let address = config.advertised().map_or_else(|| listen.to_string(), str::to_owned);
    if let Some(member) = data.member()? {
        check::member(config, &member, &address)?;
        if let Some(backup) = crate::restore::source(config).filter(|_| !data.is_forced_recovery_pending()) {
            info!(%backup, "`restore` is ignored, because the data directory already belongs to a cluster");
        }
        return Ok(StartupState { member, initialize: None, joined: false, is_restored: false });
    }
    let name = config.name.clone();
    let advertised = address.clone();
    let member = |node, cluster| ReplicaMetadata { cluster, node, name, listen, address: advertised };
    check::join_token(config, data)?;
    config.check_new_cluster()?;
    match &config.join {
        Some(join) => {
            let member = join::join(join, data, JoiningReplica::new(&config.name, &address)?, member).await?;
            Ok(StartupState { member, initialize: None, joined: true, is_restored: false })
        }
        None if let (Some(replicas), Some(secret)) =
            (&config.replicas, &config.secrets(Sharers::Replicas)) =>
        {
            let applicant = JoiningReplica::new(&config.name, &address)?;
            let listener =
                again(listener).map_err(|cause| Error::Listen { address: listen.to_string(), cause })?;
            let outcome = discover(config, replicas, secret, listener, &applicant).await?;
            data.begin_awaiting_majority()?;
            match outcome {
                DiscoveryOutcome::Bootstrap => bootstrap_cluster(config, data, member, clock).await,
                DiscoveryOutcome::Joined(response) => {
                    data.begin_joining()?;
                    let member = applicant.store_response(data, *response, member)?;
                    Ok(StartupState { member, initialize: None, joined: true, is_restored: false })
                }
            }
        }
        None => bootstrap_cluster(config, data, member, clock).await,
    }
}

async fn bootstrap_cluster(
    config: &Config,
    data: &DataDirectory,
    member: impl FnOnce(u64, String) -> ReplicaMetadata,
    clock: &Clock,
) -> Result<StartupState, Error> {
    if let Some(source) = crate::restore::source(config) {
        let member = member(0, String::new());
        let restoring = Box::pin(restore(
            config.replicas.as_ref(),
            MemoryBudget::of(config.limits.memory),
            &source,
            data,
            member,
            clock.now(),
        ));
        let member = with_health_page(config, format!("restoring {source}"), restoring).await?;
        return Ok(StartupState { member, initialize: None, joined: false, is_restored: true });
    }
    let new_cluster = bootstrap::create_cluster(
        config.cluster.as_deref(),
        config.replicas.as_ref(),
        data,
        member,
        clock.now(),
    )?;
    let member = new_cluster.member;
    let initialize = Some(new_cluster.initialize);
    Ok(StartupState { member, initialize, joined: false, is_restored: false })
}

async fn force_recovery(
    config: &Config,
    data: &DataDirectory,
    member: &ReplicaMetadata,
    clock: &ClusterClock,
) -> Result<(), Error> {
    let group = group(config, member);
    let archives = crate::restore::recovery_archives(config);
    let memory = MemoryBudget::of(config.limits.memory);
    let recovering = Box::pin(recovery::force(data, &group, &member.address, clock.now(), &archives, memory));
    with_health_page(config, "recovering from the loss of a majority".to_owned(), recovering).await
}

/// Runs `work` while `/healthz` responds, so that a liveness probe does not kill a replica that takes
/// minutes to start.
async fn with_health_page<T>(
    config: &Config,
    activity: String,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(listen) = config.http_listen else { return work.await };
    let stop = CancellationToken::new();
    let running = stop.clone().drop_guard();
    let waiting = http::Waiting { reason: activity, lets_rollout_pass: false };
    let page = http::serve_waiting(listen, tokio::sync::watch::channel(waiting).1, stop).await?;
    let result = work.await;
    drop(running);
    // The replica needs the port next. The server logs its own errors.
    let _ = page.await;
    result
}

/// Builds the TLS acceptor of the gRPC listener, which validates certificates against cluster time.
fn acceptor(config: &Config, identity: &ReplicaIdentity, clock: &ClusterClock) -> Result<TlsAcceptor, Error> {
    let mut tls = tls::server(identity, shared_keys(config)?)?;
    tls.time_provider = Arc::new(tls::ClusterTimeProvider(clock.clone()));
    Ok(TlsAcceptor::from(Arc::new(tls)))
}

/// Derives the server keys for peers that share a secret with this replica.
fn shared_keys(config: &Config) -> Result<Vec<(Sharers, SecretServerKey)>, Error> {
    let known = [Sharers::Replicas, Sharers::Brokers]
        .into_iter()
        .filter_map(|sharers| Some((sharers, config.secrets(sharers)?)));
    known.map(|(sharers, secret)| Ok((sharers, secret.server_key(sharers)?))).collect()
}

/// Creates the service for replicas that are discovering their cluster, if a replica list is configured.
fn discovery_service(
    config: &Config,
    api: &Api,
    nodes: &NodeOperations,
    data: &DataDirectory,
) -> Option<DiscoveryService> {
    let roster = config.replicas.clone()?;
    let secret = config.secrets(Sharers::Replicas)?;
    let membership =
        MembershipState::Member { api: api.clone(), nodes: Box::new(nodes.clone()), data: data.clone() };
    Some(DiscoveryService { name: config.name.clone(), roster, secret, membership })
}

fn group(config: &Config, member: &ReplicaMetadata) -> revoq_consensus::Config {
    revoq_consensus::Config {
        heartbeat: config.timings.heartbeat,
        election_min: config.timings.election_min,
        election_max: config.timings.election_max,
        compare: config.timings.compare,
        snapshot_logs: config.limits.snapshot_logs,
        log_bytes_max: config.limits.log_bytes,
        journal_bytes_max: config.limits.journal_bytes,
        changes_kept: config.limits.changes_kept,
        features: Arc::new(Features::new(features::known())),
        ..revoq_consensus::Config::new(member.node, GROUP)
    }
}
