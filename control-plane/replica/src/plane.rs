//! Starts and stops the parts of a replica.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Config, Dial, Group, Store};
use revoq_pki::Keyring;
use revoq_pki::signer::SealedKeySigner;
use revoq_proto::v1::SecretDigests;
use tokio::sync::SetOnce;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::warn;

use crate::archiver::{ArchiveSettings, Archiver};
use crate::brokers::BrokerNodes;
use crate::cluster::disk_reserve::VoterDisks;
use crate::cluster::upgrade::UpgradeGate;
use crate::cluster::{Cluster, keys, maintenance, membership, mesh, node_fencing, removal, stored_fences};
use crate::counts::ReplicaCounters;
use crate::crl_sources::{self, CrlLoader};
use crate::diagnostics::census;
use crate::error::{Error, STOPPED};
use crate::expiry::ExpiryMonitor;
use crate::fence::lease::run_leader_tasks;
use crate::fence::{Fencing, watch};
use crate::jwks::JwksFetcher;
use crate::kept_responses::KeptResponses;
use crate::locks::TenantLocks;
use crate::memory::MemoryBudget;
use crate::message_log::{self, MessageLogHost};
use crate::peers::{MutualTlsDialer, PeerClients};
use crate::signer::{AuthoritySigner, ExternalSigner};
use crate::state::CredentialState;
use crate::state::cluster_clock::{self, ClusterClock};
use crate::state::data::DataDirectory;
use crate::state::feed::EventFeed;
use crate::state::machine::{ChangeTracker, CredentialStateMachine};
use crate::tasks::Tasks;

/// The dependencies of a [`ControlPlane`].
pub struct ControlPlaneDependencies {
    /// The configuration of the credentials group.
    pub config: Config,
    /// The advertised address. The data directory records it only once a restore has completed.
    pub address: String,
    /// The store of the credentials group.
    pub store: Store,
    pub data: DataDirectory,
    pub dial: MutualTlsDialer,
    pub seal: Arc<Keyring>,
    pub secrets: SecretDigests,
    pub signer: Option<ExternalSigner>,
    pub clock: ClusterClock,
    pub counts: ReplicaCounters,
    pub feed: EventFeed,
    pub archive: Option<ArchiveSettings>,
    pub upgrade_hold: bool,
    pub memory: MemoryBudget,
}

/// The handles of one replica.
pub struct ControlPlane {
    pub state: Arc<CredentialState>,
    pub fencing: Arc<Fencing>,
    pub brokers: Arc<BrokerNodes>,
    pub cluster: Arc<Cluster>,
    pub archiver: Arc<Archiver>,
    pub crls: CrlLoader,
    pub jwks: JwksFetcher,
    pub responses: Arc<KeptResponses>,
    pub messages: Arc<MessageLogHost>,
    pub expiry: Arc<ExpiryMonitor>,
    pub tasks: Tasks,
    /// The shares of the memory limit.
    pub memory: MemoryBudget,
    /// Cancelled when the cluster has removed this replica.
    pub removed: CancellationToken,
    /// Cancelled when this replica must restart for a forced recovery.
    pub ended: CancellationToken,
    /// Why this replica must exit instead of migrating older data.
    pub migration_obstacle: SetOnce<String>,
}

impl ControlPlane {
    /// Starts the credentials group and everything that depends on it. A replica with an empty store waits
    /// until it bootstraps a cluster or is added to one.
    #[boxed]
    pub async fn start(dependencies: ControlPlaneDependencies) -> Result<Arc<ControlPlane>, Error> {
        let ControlPlaneDependencies {
            config, address, store, data, dial, seal, clock, counts, memory, ..
        } = dependencies;
        let feed = Arc::new(dependencies.feed);
        let to_messages = Arc::new(dial.to_host(message_log::HOST));
        let identity = dial.identity.clone();
        let dial: Arc<dyn Dial> = Arc::new(dial);
        let features = Arc::clone(&config.features);
        let machine = Arc::new(CredentialStateMachine::new(feed.clone(), seal.clone(), features.clone()));
        let marks = machine.marks();
        let group = Group::start(config.clone(), &store, Arc::clone(&machine), Arc::clone(&dial)).await?;
        let unknown = features.missing(features.known());
        if !unknown.is_empty() {
            group.shutdown().await;
            return Err(Error::Outdated { features: unknown.join(", ") });
        }
        let messages =
            Arc::new(MessageLogHost::new(config, address, data.clone(), memory, to_messages, group.clone()));
        let peers = Arc::new(PeerClients::new(dial));
        let tasks = Tasks::default();
        let state = Arc::new(CredentialState { group, clock, features, data, peers, counts });
        let fencing = Arc::new(Fencing::new(&state, machine, feed, tasks.clone()));
        let brokers = Arc::new(BrokerNodes::new(state.clone(), fencing.clone(), tasks.clone()));
        let cluster = Arc::new(Cluster {
            state: state.clone(),
            fencing: fencing.clone(),
            messages: messages.clone(),
            signer: Arc::new(AuthoritySigner::new(
                state.clone(),
                SealedKeySigner::new(seal.clone()),
                dependencies.signer,
                tasks.clone(),
            )),
            seal,
            secrets: dependencies.secrets,
            upgrade: UpgradeGate::new(dependencies.upgrade_hold),
            disks: VoterDisks::new(Arc::clone(&marks.growth)),
            linking: TenantLocks::default(),
            is_stopping: false.into(),
        });
        let plane = Arc::new(ControlPlane {
            archiver: Arc::new(Archiver::new(state.clone(), cluster.seal.clone(), dependencies.archive)),
            crls: CrlLoader::new(cluster.clone(), tasks.clone()),
            jwks: JwksFetcher::new(cluster.clone(), tasks.clone()),
            responses: Arc::default(),
            expiry: Arc::new(ExpiryMonitor::new(cluster.clone(), identity)),
            state,
            fencing,
            brokers,
            cluster,
            messages,
            tasks,
            memory,
            removed: CancellationToken::new(),
            ended: CancellationToken::new(),
            migration_obstacle: SetOnce::new(),
        });
        // Reads all stored changes now, so that no request has to wait for that.
        let keeper = Arc::clone(&plane.fencing.leases);
        let refreshed = spawn_blocking(move || keeper.refresh()).await;
        refreshed.map_err(|error| Error::Unavailable(error.to_string()))?;
        if let Some(warning) = plane.cluster.secrets_warning() {
            warn!("{warning}");
        }
        plane.spawn_drivers(marks);
        Ok(plane)
    }

    fn spawn_drivers(self: &Arc<Self>, marks: Arc<ChangeTracker>) {
        let ControlPlane { state, fencing, cluster, messages, .. } = &**self;
        let tasks = &self.tasks;
        let stop = || self.tasks.stop.clone();
        tasks.spawn_graceful(fencing.leases.clone().run(stop()));
        tasks.spawn_graceful(fencing.links.liaison.clone().run(
            state.group.leadership(),
            state.peers.clone(),
            stop(),
        ));
        tasks.spawn_graceful(watch::enforce_timeouts(fencing.links.clone(), stop()));
        tasks.spawn_graceful(cluster_clock::run(state.clone(), stop()));
        tasks.spawn_graceful(membership::run(
            cluster.clone(),
            state.group.clone(),
            marks.watch_nodes(),
            stop(),
        ));
        tasks.spawn_graceful(message_log::run(
            cluster.clone(),
            messages.clone(),
            marks.watch_nodes(),
            stop(),
        ));
        tasks.spawn_graceful(maintenance::run(cluster.clone(), stop()));
        tasks.spawn_graceful(cluster.clone().maintain_crls(stop()));
        tasks.spawn_graceful(keys::run(cluster.clone(), stop()));
        tasks.spawn_graceful(node_fencing::run(cluster.clone(), stop()));
        tasks.spawn_graceful(mesh::run(cluster.clone(), stop()));
        self.expiry.spawn_drivers(&self.tasks);
        tasks.spawn_graceful(stored_fences::run(cluster.clone(), stop()));
        tasks.spawn_graceful(cluster.clone().record_usage(stop()));
        tasks.spawn(crate::fence::notices::run(fencing.clone()));
        tasks.spawn(message_log::publish_term(messages.clone()));
        tasks.spawn(self.archiver.clone().run());
        tasks.spawn(census::run(self.brokers.clone(), cluster.clone(), messages.clone()));
        tasks.spawn(cluster.clone().measure_disks());
        tasks.spawn(cluster.signer.clone().run());
        tasks.spawn(self.jwks.clone().run());
        tasks.spawn(crl_sources::poller::run(self.crls.clone()));
        tasks.spawn(crl_sources::discovery::run(cluster.clone()));
        let plane = Arc::clone(self);
        tasks.spawn(async move {
            // The broker nodes then fail over immediately.
            plane.stopped().await;
            plane.fencing.watchers.close(&Status::unavailable(STOPPED));
        });
        let watched = fencing.clone();
        let nodes = marks.watch_nodes();
        let removed = self.removed.clone();
        tasks.spawn(async move {
            removal::detect(&watched, nodes).await;
            removed.cancel();
        });
        let cluster = cluster.clone();
        let run_due = move |due| cluster.clone().run_due_tasks(due);
        tasks.spawn_graceful(run_leader_tasks(fencing.leases.clone(), marks, stop(), run_due));
    }

    /// Migrates older data once the other replicas are reachable.
    pub fn spawn_migration(self: &Arc<Self>) {
        let plane = Arc::clone(self);
        self.tasks.spawn(async move {
            if let Err(Error::ConfigFile { problem, .. }) = plane.cluster.migrate().await {
                _ = plane.migration_obstacle.set(problem);
            }
        });
    }

    /// Stops the watch streams, the drivers and the groups. A leader transfers its leadership first.
    #[boxed]
    pub async fn shutdown(&self) {
        self.fencing
            .watchers
            .close(&Status::unavailable("this replica is shutting down; try another replica"));
        tokio::join!(self.state.group.shutdown(), self.messages.shutdown());
        self.tasks.shutdown().await;
        self.messages.release().await;
    }

    /// Returns the fault that stopped a group, and with it this replica.
    pub fn fault(&self) -> Option<revoq_consensus::Error> {
        self.state.group.fault().or_else(|| self.messages.fault())
    }

    /// Waits until a group has stopped, and returns why.
    pub async fn stopped(&self) -> revoq_consensus::Error {
        tokio::select! {
            reason = self.state.group.stopped() => reason,
            reason = self.messages.stopped() => reason,
        }
    }
}
