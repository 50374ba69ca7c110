//! The control plane's inner side: the replicated group, the watch, the leases.
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::Stream;
use revoq_consensus::{Config, Dial, Features, Group, StateReader, Store};
use revoq_credentials::{
    Command, Event, Millis, Node, NodeId, NodeKind, NodeName, Once, Operation, Outcome, Refusal, Revision,
    query,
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
use crate::counts::Counts;
use crate::data::DataFolder;
use crate::dial::MutualTls;
use crate::error::Error;
use crate::fences::{self, FenceUpdate};
use crate::kept_fences;
use crate::lease::{Due, LeaseKeeper, duties};
use crate::machine::{Credentials, Marks, decode_response};
use crate::membership;
use crate::memory::MemoryBudget;
use crate::mesh;
use crate::messages::{self, Messages};
use crate::peer::{Liaison, Peers};
use crate::removal;
use crate::seal::Seal;
use crate::status::STOPPED;
use crate::stored::GroupState;
use crate::tickets::fresh_ticket_keys;
use crate::topics::Taps;
use crate::watch::{self, Feed, Links, Usage, Watchers};

/// The version of the commands that this program writes.
const COMMAND_VERSION: u16 = 1;

/// In the name of whom the control plane itself acts.
pub(crate) const ACTOR: &str = "control-plane";

/// Reports of use become one command in this time.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);

/// How long the leader may take to tell about the brokers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two looks at whether an election has been heard of.
const ELECTION_PAUSE: Duration = Duration::from_millis(5);

/// What a plane stands on.
pub(crate) struct Basis {
    /// Of the group "credentials".
    pub(crate) config: Config,
    /// Of the same.
    pub(crate) store: Store,
    pub(crate) data: DataFolder,
    pub(crate) dial: MutualTls,
    pub(crate) seal: Arc<dyn Seal>,
    pub(crate) clock: ClusterClock,
    pub(crate) counts: Counts,
    pub(crate) feed: Feed,
    pub(crate) memory: MemoryBudget,
}

/// The replicated groups of a replica, its watch streams and its part in the leases.
pub(crate) struct Plane {
    /// The group "credentials".
    pub(crate) group: Group<Credentials>,
    /// The group "messages", where the cluster has it.
    pub(crate) messages: Arc<Messages>,
    /// The shares of the memory limit.
    pub(crate) memory: MemoryBudget,
    /// Recent events.
    pub(crate) feed: Arc<Feed>,
    /// The other replicas.
    pub(crate) peers: Arc<Peers>,
    /// The leases, while this replica leads.
    pub(crate) leases: Arc<LeaseKeeper>,
    /// The brokers that this replica serves.
    pub(crate) watchers: Arc<Watchers>,
    /// Opens and seals secrets.
    pub(crate) seal: Arc<dyn Seal>,
    /// Cluster time.
    pub(crate) clock: ClusterClock,
    /// What this program knows, and what the state needs.
    pub(crate) features: Arc<Features>,
    pub(crate) data: DataFolder,
    /// The cluster has removed this replica.
    pub(crate) removed: CancellationToken,
    /// It is to start again.
    pub(crate) ended: CancellationToken,
    links: Arc<Links>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Plane {
    /// Starts the group and everything that stands on it. A replica with an empty store waits until it is made
    /// the first of a cluster or added to one.
    pub(crate) async fn start(basis: Basis) -> Result<Arc<Plane>, Error> {
        let Basis { config, store, data, dial, seal, clock, counts, feed, memory } = basis;
        let feed = Arc::new(feed);
        let to_messages = Arc::new(dial.to_host(messages::HOST));
        let dial: Arc<dyn Dial> = Arc::new(dial);
        let features = Arc::clone(&config.features);
        let machine = Arc::new(Credentials::new(Arc::clone(&feed), Arc::clone(&seal), Arc::clone(&features)));
        let marks = machine.marks();
        let group = Group::start(config.clone(), &store, Arc::clone(&machine), Arc::clone(&dial)).await?;
        let unknown = features.missing(features.known());
        if !unknown.is_empty() {
            group.shutdown().await;
            return Err(Error::Outdated { features: unknown.join(", ") });
        }
        let messages = Arc::new(Messages::new(config, data.clone(), to_messages, group.clone()));
        let leases = Arc::new(LeaseKeeper::new(
            Arc::new(group.clone()),
            Arc::clone(&feed),
            Arc::clone(&marks),
            clock.clone(),
            counts.clone(),
        ));
        let watchers = Arc::new(Watchers::new(counts.clone()));
        let liaison = Arc::new(Liaison::new(Arc::clone(&leases), Arc::clone(&watchers), counts.clone()));
        let links = Links {
            feed: Arc::clone(&feed),
            stored: Arc::new(GroupState { group: group.clone(), machine }),
            watchers: Arc::clone(&watchers),
            liaison: Arc::clone(&liaison),
            usage: Arc::default(),
            taps: Arc::default(),
            clock: clock.clone(),
            snapshots: Links::snapshots(),
            counts,
            features: Arc::clone(&features),
        };
        let plane = Arc::new(Plane {
            group,
            messages,
            memory,
            feed,
            peers: Arc::new(Peers::new(dial)),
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
        // Reads every stored change once, before anybody waits for it.
        let keeper = Arc::clone(&plane.leases);
        spawn_blocking(move || keeper.refresh())
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        plane.spawn_drivers(liaison, marks);
        Ok(plane)
    }

    fn spawn_drivers(self: &Arc<Self>, liaison: Arc<Liaison>, marks: Arc<Marks>) {
        let keeper = Arc::clone(&self.leases);
        self.tasks.spawn(Arc::clone(&keeper).run(self.stop.clone()));
        self.tasks.spawn(liaison.run(self.group.leadership(), Arc::clone(&self.peers), self.stop.clone()));
        self.tasks.spawn(watch::patience(Arc::clone(&self.links), self.stop.clone()));
        self.tasks.spawn(cluster_clock::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(Arc::clone(self).send_away());
        let group = self.group.clone();
        self.tasks.spawn(membership::keep(Arc::clone(self), group, marks.watch_nodes(), self.stop.clone()));
        self.tasks.spawn(messages::keep(Arc::clone(self), marks.watch_nodes(), self.stop.clone()));
        self.tasks.spawn(crate::upkeep::run(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(mesh::keep(Arc::clone(self), self.stop.clone()));
        self.tasks.spawn(kept_fences::keep(Arc::clone(self), self.stop.clone()));
        let (plane, nodes) = (Arc::clone(self), marks.watch_nodes());
        self.tasks.spawn(async move {
            tokio::select! {
                () = removal::notice(&plane, nodes) => plane.removed.cancel(),
                () = plane.stop.cancelled() => {}
            }
        });
        let plane = Arc::clone(self);
        self.tasks.spawn(duties(keeper, marks, self.stop.clone(), move |due| Arc::clone(&plane).act(due)));
        self.tasks.spawn(Arc::clone(self).record_usage());
    }

    /// Why a group has stopped by itself, and with it this replica.
    pub(crate) fn fault(&self) -> Option<revoq_consensus::Error> {
        self.group.fault().or_else(|| self.messages.fault())
    }

    /// Returns whether a replica is known to be a member of no group. Only the message log's leader can know that, because
    /// any other replica may be far behind in that log.
    pub(crate) fn has_left_every_group(&self, node: u64) -> bool {
        let has_left =
            |status: revoq_consensus::Status| status.members.iter().all(|member| member.node != node);
        let has_left_messages = match self.messages.status() {
            Some(status) => status.leader == Some(status.node) && has_left(status),
            None => {
                self.stale_read().is_ok_and(|reader| matches!(query::messages_founder(&reader), Ok(None)))
            }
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

    /// This replica is not to belong to the cluster any more: broker nodes go elsewhere while it can still tell them.
    pub(crate) fn leave(&self) {
        self.watchers.close(&Status::unavailable("this replica leaves the cluster; another one serves"));
    }

    /// Ends the watch streams when a group has stopped by itself, so that the brokers go elsewhere at once.
    async fn send_away(self: Arc<Self>) {
        tokio::select! {
            _ = self.stopped() => self.watchers.close(&Status::unavailable(STOPPED)),
            () = self.stop.cancelled() => {}
        }
    }

    /// Ends the watch streams, the drivers and the groups; where this replica leads, another takes over first.
    pub(crate) async fn shutdown(&self) {
        self.watchers.close(&Status::unavailable("this replica is shutting down; another one serves"));
        tokio::join!(self.group.shutdown(), self.messages.shutdown());
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.messages.release().await;
    }

    /// Proposes a command. The inner result is the state machine's.
    pub(crate) async fn propose(
        &self,
        actor: &str,
        operation: Operation,
    ) -> Result<Result<Outcome, Refusal>, Error> {
        self.propose_once(actor, operation, None).await.map(|(_, done)| done)
    }

    /// Proposes the command of a request that may come again, and answers at which revision it was applied. That of the outcome
    /// is another one where the request was carried out before.
    pub(crate) async fn propose_once(
        &self,
        actor: &str,
        operation: Operation,
        once: Option<Once>,
    ) -> Result<(Revision, Result<Outcome, Refusal>), Error> {
        self.verify_time().await;
        let time = self.clock.stamp();
        let command = Command { version: COMMAND_VERSION, actor: actor.to_owned(), time, operation, once };
        for feature in command.features() {
            self.expect_known(feature).await?;
        }
        let proposed = self.group.propose(command.encode()).await?;
        Ok((Revision(proposed.index), decode_response(&proposed.response)?))
    }

    /// The state, at least as new as everything that was answered before this call.
    pub(crate) async fn read(&self) -> Result<StateReader, Error> {
        self.group.read_barrier().await?;
        // Callers compare the state with the time.
        self.verify_time().await;
        self.stale_read()
    }

    /// The state as this replica has it. One that has stopped by itself gives none: it may be wrong.
    pub(crate) fn stale_read(&self) -> Result<StateReader, Error> {
        self.group.fault().map_or(Ok(()), Err)?;
        Ok(self.group.reader()?)
    }

    /// The watch stream of a broker node.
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

    /// The fence of a committed revision. It goes on at the next leader when the leadership moves.
    pub(crate) async fn fence(
        self: &Arc<Self>,
        revision: Revision,
    ) -> Result<impl Stream<Item = Result<FenceUpdate, Status>> + use<>, Status> {
        fences::fence(Arc::clone(self), revision).await
    }

    /// The events after a revision, for ever. Ends with `OUT_OF_RANGE` where they are compacted.
    pub(crate) fn events(&self, after: u64) -> impl Stream<Item = Result<Arc<Event>, Status>> + use<> {
        watch::events(Arc::clone(&self.feed), Arc::clone(&self.links.stored), after)
    }

    /// What the watch and the limits count.
    pub(crate) fn counts(&self) -> &Counts {
        &self.links.counts
    }

    /// Reports of use that the brokers sent.
    pub(crate) fn usage(&self) -> &Usage {
        &self.links.usage
    }

    /// Taps that this replica has ordered.
    pub(crate) fn taps(&self) -> &Arc<Taps> {
        &self.links.taps
    }

    /// Does this beside the rest, until this replica ends.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move { _ = stop.run_until_cancelled(work).await });
    }

    /// Every broker node: its row, and what the leader makes of its lease where it can be asked.
    pub(crate) async fn broker_status(&self) -> Vec<NodeStatus> {
        let leases = self.broker_leases().await.unwrap_or_else(|status| {
            debug!(reason = status.message(), "the leader does not tell about the brokers");
            Vec::new()
        });
        let rows =
            self.stale_read().and_then(|reader| Ok((query::nodes(&reader)?, query::drained(&reader)?)));
        let (nodes, drained) = rows.unwrap_or_else(|error| {
            warn!(%error, "the nodes cannot be read");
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
            // Whoever keeps the leases hears of an election a moment later.
            let told = async {
                while self.leases.status().is_err() && self.group.leadership().borrow().is_leader {
                    sleep(ELECTION_PAUSE).await;
                }
            };
            let _ = timeout(STATUS_TIMEOUT, told).await;
            return self.leases.status();
        }
        let address = leadership.leader_address.ok_or_else(|| Status::unavailable("nobody leads"))?;
        let mut client = self.peers.client(&address)?;
        let reply = timeout(STATUS_TIMEOUT, client.brokers(v1::PeerBrokersRequest {})).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("the leader does not answer"))??.into_inner().brokers)
    }

    /// Carries out what is due at the leader.
    async fn act(self: Arc<Self>, due: Due) {
        if due.ticket_keys
            && let Err(error) = self.rotate_ticket_keys().await
        {
            warn!(%error, "ticket keys are not replaced; tried again");
        }
        for operation in due.forget {
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => info!("a broker node that was long gone is forgotten"),
                Ok(Err(refusal)) => debug!(%refusal, "a node is gone already"),
                Err(error) => debug!(%error, "a node is not forgotten yet"),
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
            // What is lost comes again with the next use.
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => warn!(%refusal, "a report of use is refused"),
                Err(error) => debug!(%error, "a report of use is lost"),
            }
        }
    }
}

/// How a node stands.
pub(crate) struct NodeStatus {
    /// What is stored of it.
    pub(crate) row: Node,
    /// Replicas: leader, follower, learner, unreachable. Broker nodes: fresh, stale, fenced, gone, and unknown where the leader
    /// does not tell.
    pub(crate) status: String,
    pub(crate) revision: Revision,
    pub(crate) sessions: u64,
    /// Until when the leader counts the lease of a broker node.
    pub(crate) lease_until: Option<Millis>,
    /// Features that the answering replica knows and the node does not.
    pub(crate) lacks: Vec<String>,
    /// Other broker nodes that a broker node has no link to.
    pub(crate) no_link_to: Vec<NodeId>,
    /// Since when a broker node is drained.
    pub(crate) drained: Option<Millis>,
}

impl NodeStatus {
    /// With nothing but this.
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
