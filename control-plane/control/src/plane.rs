//! The core of a replica: the Raft groups, the watch streams and the leases.
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::Stream;
use revoq_consensus::{Config, Dial, Features, Group, StateReader, Store};
use revoq_credentials::{
    Command, Event, IdempotentRequest, Millis, Node, NodeId, NodeKind, NodeName, Operation, Outcome, Refusal,
    Revision, query,
};
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Status, Streaming};
use tracing::{debug, info, warn};

use crate::cluster_clock::{self, ClusterClock};
use crate::counts::ReplicaCounters;
use crate::data::DataDirectory;
use crate::dial::MutualTlsDialer;
use crate::error::Error;
use crate::fences::{self, FenceUpdate};
use crate::lease::{DueLeaderTasks, LeaseKeeper, run_leader_tasks};
use crate::machine::{ChangeTracker, CredentialStateMachine, decode_response};
use crate::membership;
use crate::memory::MemoryBudget;
use crate::mesh;
use crate::messages::{self, MessageLogHost};
use crate::peer::{LeaderRelay, PeerClients};
use crate::removal;
use crate::seal::Seal;
use crate::status::STOPPED;
use crate::stored::AppliedCredentialState;
use crate::stored_fences;
use crate::tickets::fresh_ticket_keys;
use crate::topics::MessageTaps;
use crate::watch::{self, EventFeed, UsageReportBatcher, WatchContext, WatcherRegistry};

/// The version of the commands that this binary writes.
const COMMAND_VERSION: u16 = 1;

/// The actor of commands that the control plane issues itself.
pub(crate) const ACTOR: &str = "control-plane";

/// Usage reports within this interval are batched into one command.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);

/// How long the leader may take to report the status of the brokers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether the lease keeper has noticed an election.
const ELECTION_PAUSE: Duration = Duration::from_millis(5);

/// The dependencies of a [`ControlPlane`].
pub(crate) struct ControlPlaneDependencies {
    /// The configuration of the credentials group.
    pub(crate) config: Config,
    /// The store of the credentials group.
    pub(crate) store: Store,
    pub(crate) data: DataDirectory,
    pub(crate) dial: MutualTlsDialer,
    pub(crate) seal: Arc<dyn Seal>,
    pub(crate) clock: ClusterClock,
    pub(crate) counts: ReplicaCounters,
    pub(crate) feed: EventFeed,
    pub(crate) memory: MemoryBudget,
}

/// One replica's part of the control plane: its Raft groups, watch streams and lease tracking.
pub(crate) struct ControlPlane {
    /// The credentials group.
    pub(crate) group: Group<CredentialStateMachine>,
    /// The message log, if the cluster uses it.
    pub(crate) messages: Arc<MessageLogHost>,
    /// The shares of the memory limit.
    pub(crate) memory: MemoryBudget,
    /// Recent events.
    pub(crate) feed: Arc<EventFeed>,
    /// The other replicas.
    pub(crate) peers: Arc<PeerClients>,
    /// The leases, while this replica leads.
    pub(crate) leases: Arc<LeaseKeeper>,
    /// The brokers that this replica serves.
    pub(crate) watchers: Arc<WatcherRegistry>,
    /// Opens and seals secrets.
    pub(crate) seal: Arc<dyn Seal>,
    /// Cluster time.
    pub(crate) clock: ClusterClock,
    /// The features that this binary supports, and those that the state requires.
    pub(crate) features: Arc<Features>,
    pub(crate) data: DataDirectory,
    /// Cancelled when the cluster has removed this replica.
    pub(crate) removed: CancellationToken,
    /// Cancelled when this replica must restart for a forced recovery.
    pub(crate) ended: CancellationToken,
    links: Arc<WatchContext>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl ControlPlane {
    /// Starts the credentials group and everything that depends on it. A replica with an empty store waits
    /// until it bootstraps a cluster or is added to one.
    pub(crate) async fn start(dependencies: ControlPlaneDependencies) -> Result<Arc<ControlPlane>, Error> {
        let ControlPlaneDependencies { config, store, data, dial, seal, clock, counts, feed, memory } =
            dependencies;
        let feed = Arc::new(feed);
        let to_messages = Arc::new(dial.to_host(messages::HOST));
        let dial: Arc<dyn Dial> = Arc::new(dial);
        let features = Arc::clone(&config.features);
        let machine = Arc::new(CredentialStateMachine::new(
            Arc::clone(&feed),
            Arc::clone(&seal),
            Arc::clone(&features),
        ));
        let marks = machine.marks();
        let group = Group::start(config.clone(), &store, Arc::clone(&machine), Arc::clone(&dial)).await?;
        let unknown = features.missing(features.known());
        if !unknown.is_empty() {
            group.shutdown().await;
            return Err(Error::Outdated { features: unknown.join(", ") });
        }
        let messages = Arc::new(MessageLogHost::new(config, data.clone(), to_messages, group.clone()));
        let leases = Arc::new(LeaseKeeper::new(
            Arc::new(group.clone()),
            Arc::clone(&feed),
            Arc::clone(&marks),
            clock.clone(),
            counts.clone(),
        ));
        let watchers = Arc::new(WatcherRegistry::new(counts.clone()));
        let relay = Arc::new(LeaderRelay::new(Arc::clone(&leases), Arc::clone(&watchers), counts.clone()));
        let links = WatchContext {
            feed: Arc::clone(&feed),
            stored: Arc::new(AppliedCredentialState { group: group.clone(), machine }),
            watchers: Arc::clone(&watchers),
            liaison: Arc::clone(&relay),
            usage: Arc::default(),
            taps: Arc::default(),
            clock: clock.clone(),
            snapshots: WatchContext::snapshots(),
            counts,
            features: Arc::clone(&features),
        };
        let plane = Arc::new(ControlPlane {
            group,
            messages,
            memory,
            feed,
            peers: Arc::new(PeerClients::new(dial)),
            leases,
            watchers,
            seal,
            clock,
            features,
            data,
            removed: CancellationToken::new(),
            ended: CancellationToken::new(),
            links: Arc::new(links),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        // Reads all stored changes now, so that no request has to wait for that.
        let keeper = Arc::clone(&plane.leases);
        spawn_blocking(move || keeper.refresh())
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        plane.spawn_drivers(relay, marks);
        Ok(plane)
    }

    fn spawn_drivers(self: &Arc<Self>, relay: Arc<LeaderRelay>, marks: Arc<ChangeTracker>) {
        let keeper = Arc::clone(&self.leases);
        self.tasks.spawn(Arc::clone(&keeper).run(self.stop.clone()));
        self.tasks.spawn(relay.run(self.group.leadership(), Arc::clone(&self.peers), self.stop.clone()));
        self.tasks.spawn(watch::enforce_timeouts(Arc::clone(&self.links), self.stop.clone()));
        self.tasks.spawn(cluster_clock::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(Arc::clone(self).close_watches_on_fault());
        let group = self.group.clone();
        self.tasks.spawn(membership::run(Arc::clone(self), group, marks.watch_nodes(), self.stop.clone()));
        self.tasks.spawn(messages::run(Arc::clone(self), marks.watch_nodes(), self.stop.clone()));
        self.tasks.spawn(crate::maintenance::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(crate::node_fencing::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(mesh::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(stored_fences::run(Arc::clone(self), self.stop.clone()));
        let (plane, nodes) = (Arc::clone(self), marks.watch_nodes());
        self.tasks.spawn(async move {
            tokio::select! {
                () = removal::detect(&plane, nodes) => plane.removed.cancel(),
                () = plane.stop.cancelled() => {}
            }
        });
        let plane = Arc::clone(self);
        self.tasks.spawn(run_leader_tasks(keeper, marks, self.stop.clone(), move |due| {
            Arc::clone(&plane).run_due_tasks(due)
        }));
        self.tasks.spawn(Arc::clone(self).record_usage());
    }

    /// Returns the fault that stopped a group, and with it this replica.
    pub(crate) fn fault(&self) -> Option<revoq_consensus::Error> {
        self.group.fault().or_else(|| self.messages.fault())
    }

    /// Returns whether a replica is known to be a member of no group. Only the message log's leader can know
    /// that, because any other replica may be far behind in that log.
    pub(crate) fn has_left_every_group(&self, node: u64) -> bool {
        let has_left =
            |status: revoq_consensus::Status| status.members.iter().all(|member| member.node != node);
        let has_left_messages = match self.messages.status() {
            Some(status) => status.leader == Some(status.node) && has_left(status),
            None => self
                .stale_read()
                .is_ok_and(|reader| matches!(query::message_log_bootstrap_replica(&reader), Ok(None))),
        };
        has_left_messages && has_left(self.group.status())
    }

    /// Waits until a group has stopped, and returns why.
    pub(crate) async fn stopped(&self) -> revoq_consensus::Error {
        tokio::select! {
            reason = self.group.stopped() => reason,
            reason = self.messages.stopped() => reason,
        }
    }

    /// Redirects the broker nodes of a replica that is leaving the cluster, while it can still reach them.
    pub(crate) fn leave(&self) {
        self.watchers.close(&Status::unavailable("this replica is leaving the cluster; try another replica"));
    }

    /// Closes the watch streams when a group fails, so that the brokers fail over immediately.
    async fn close_watches_on_fault(self: Arc<Self>) {
        tokio::select! {
            _ = self.stopped() => self.watchers.close(&Status::unavailable(STOPPED)),
            () = self.stop.cancelled() => {}
        }
    }

    /// Stops the watch streams, the drivers and the groups. A leader transfers its leadership first.
    pub(crate) async fn shutdown(&self) {
        self.watchers.close(&Status::unavailable("this replica is shutting down; try another replica"));
        tokio::join!(self.group.shutdown(), self.messages.shutdown());
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.messages.release().await;
    }

    /// Proposes a command. The inner result is the state machine's response.
    pub(crate) async fn propose(
        &self,
        actor: &str,
        operation: Operation,
    ) -> Result<Result<Outcome, Refusal>, Error> {
        self.propose_once(actor, operation, None).await.map(|(_, done)| done)
    }

    /// Proposes the command of a request that may be retried, and returns the revision at which it was
    /// applied. The outcome has a different revision if the request was already executed.
    pub(crate) async fn propose_once(
        &self,
        actor: &str,
        operation: Operation,
        once: Option<IdempotentRequest>,
    ) -> Result<(Revision, Result<Outcome, Refusal>), Error> {
        self.verify_time().await;
        let time = self.clock.stamp();
        let command =
            Command { version: COMMAND_VERSION, actor: actor.to_owned(), time, operation, idempotency: once };
        for feature in command.features() {
            self.require_feature(feature).await?;
        }
        let proposed = self.group.propose(command.encode()).await?;
        Ok((Revision(proposed.index), decode_response(&proposed.response)?))
    }

    /// Returns a linearizable view of the state, which includes every change acknowledged before this call.
    pub(crate) async fn read(&self) -> Result<StateReader, Error> {
        self.group.read_barrier().await?;
        // Callers compare the state with the time.
        self.verify_time().await;
        self.stale_read()
    }

    /// Returns this replica's local state. Fails after a fault, because the state may be wrong.
    pub(crate) fn stale_read(&self) -> Result<StateReader, Error> {
        self.group.fault().map_or(Ok(()), Err)?;
        Ok(self.group.reader()?)
    }

    /// Serves the watch stream of a broker node.
    pub(crate) fn watch(
        self: Arc<Self>,
        node: NodeId,
        inbound: Streaming<v1::BrokerMessage>,
    ) -> impl Stream<Item = Result<v1::ControlMessage, Status>> + use<> {
        let (opened, opening) = oneshot::channel();
        let gone = CancellationToken::new();
        let links = Arc::clone(&self.links);
        self.tasks.spawn(watch::inbound(Arc::clone(&links), node, inbound, opened, gone.clone()));
        watch::outbound(links, opening, gone.drop_guard())
    }

    /// Streams the fence of a committed revision, across leader changes.
    pub(crate) async fn fence(
        self: &Arc<Self>,
        revision: Revision,
    ) -> Result<impl Stream<Item = Result<FenceUpdate, Status>> + use<>, Status> {
        fences::fence(Arc::clone(self), revision).await
    }

    /// Streams the events after a revision indefinitely. Ends with `OUT_OF_RANGE` if they are compacted.
    pub(crate) fn events(&self, after: u64) -> impl Stream<Item = Result<Arc<Event>, Status>> + use<> {
        watch::events(Arc::clone(&self.feed), Arc::clone(&self.links.stored), after)
    }

    /// Returns the counters for the watch streams and the limits.
    pub(crate) fn counts(&self) -> &ReplicaCounters {
        &self.links.counts
    }

    /// Returns the usage reports from brokers.
    pub(crate) fn usage(&self) -> &UsageReportBatcher {
        &self.links.usage
    }

    /// Returns the taps that this replica has opened.
    pub(crate) fn taps(&self) -> &Arc<MessageTaps> {
        &self.links.taps
    }

    /// Spawns a background task that is cancelled when this replica stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move { _ = stop.run_until_cancelled(work).await });
    }

    /// Returns the row of every broker node, with its lease status if the leader is reachable.
    pub(crate) async fn broker_status(&self) -> Vec<NodeStatus> {
        let leases = self.broker_leases().await.unwrap_or_else(|status| {
            debug!(reason = status.message(), "cannot get the broker status from the leader");
            Vec::new()
        });
        let rows =
            self.stale_read().and_then(|reader| Ok((query::nodes(&reader)?, query::drained(&reader)?)));
        let (nodes, drained) = rows.unwrap_or_else(|error| {
            warn!(%error, "cannot read the node rows");
            Default::default()
        });
        let brokers = nodes.iter().filter(|node| node.kind == NodeKind::Broker);
        let is_there = |id: &u64| nodes.binary_search_by_key(id, |node| node.id.0).is_ok();
        let line = |node: &Node| {
            let Some(lease) = leases.iter().find(|lease| lease.node == node.id.0) else {
                return NodeStatus::new(node, "unknown");
            };
            NodeStatus {
                revision: Revision(lease.revision),
                sessions: lease.sessions,
                lease_until: optional_time(lease.lease_until_ms),
                no_link_to: lease.no_link_to.iter().copied().filter(is_there).map(NodeId).collect(),
                ..NodeStatus::new(node, &lease.status)
            }
        };
        let drained = |name: &NodeName| drained.iter().find(|of| of.name == *name).map(|of| of.since);
        brokers.map(|node| NodeStatus { drained: drained(&node.name), ..line(node) }).collect()
    }

    pub(crate) async fn broker_leases(&self) -> Result<Vec<v1::BrokerLease>, Status> {
        let leadership = self.group.leadership().borrow().clone();
        if leadership.is_leader {
            // The lease keeper learns of an election slightly later.
            let elected = async {
                while self.leases.status().is_err() && self.group.leadership().borrow().is_leader {
                    sleep(ELECTION_PAUSE).await;
                }
            };
            let _ = timeout(STATUS_TIMEOUT, elected).await;
            return self.leases.status();
        }
        let address = leadership.leader_address.ok_or_else(|| Status::unavailable("no leader is known"))?;
        let mut client = self.peers.client(&address)?;
        let reply = timeout(STATUS_TIMEOUT, client.brokers(v1::PeerBrokersRequest {})).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("the leader did not respond"))??.into_inner().brokers)
    }

    /// Performs the leader's periodic tasks that are due.
    async fn run_due_tasks(self: Arc<Self>, due: DueLeaderTasks) {
        if due.ticket_keys
            && let Err(error) = self.rotate_ticket_keys().await
        {
            warn!(%error, "cannot rotate the ticket keys; retrying");
        }
        for operation in due.removals {
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => info!("removed a broker node after a long absence"),
                Ok(Err(refusal)) => debug!(%refusal, "the node was already removed"),
                Err(error) => debug!(%error, "cannot remove an absent node; retrying"),
            }
        }
    }

    async fn rotate_ticket_keys(&self) -> Result<(), Error> {
        let Some(old) = query::ticket_keys(&self.stale_read()?)? else { return Ok(()) };
        let keys = fresh_ticket_keys(self.seal.as_ref(), Some(&old))?;
        self.propose(ACTOR, Operation::RotateTicketKeys { keys }).await??;
        Ok(())
    }

    async fn record_usage(self: Arc<Self>) {
        loop {
            let due = async {
                self.usage().reported().await;
                sleep(USAGE_INTERVAL).await;
            };
            tokio::select! {
                () = due => {}
                () = self.stop.cancelled() => return,
            }
            let Some(operation) = self.usage().command() else { continue };
            // A lost report is repeated at the next use.
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => warn!(%refusal, "a usage report was rejected"),
                Err(error) => debug!(%error, "a usage report was lost"),
            }
        }
    }
}

/// The status of a node.
pub(crate) struct NodeStatus {
    /// The stored row.
    pub(crate) row: Node,
    /// For replicas: leader, follower, learner or unreachable. For broker nodes: fresh, stale, fenced or
    /// gone, or unknown if the leader does not report it.
    pub(crate) status: String,
    pub(crate) revision: Revision,
    pub(crate) sessions: u64,
    /// When the lease of a broker node expires, according to the leader.
    pub(crate) lease_until: Option<Millis>,
    /// Features that the responding replica supports and the node does not.
    pub(crate) lacks: Vec<String>,
    /// Other broker nodes that a broker node has no link to.
    pub(crate) no_link_to: Vec<NodeId>,
    /// When a broker node was drained.
    pub(crate) drained: Option<Millis>,
}

impl NodeStatus {
    /// Creates a status with all other fields empty.
    pub(crate) fn new(row: &Node, status: &str) -> NodeStatus {
        NodeStatus {
            row: row.clone(),
            status: status.to_owned(),
            revision: Revision(0),
            sessions: 0,
            lease_until: None,
            lacks: Vec::new(),
            no_link_to: Vec::new(),
            drained: None,
        }
    }
}
