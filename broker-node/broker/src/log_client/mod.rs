//! A broker node's client for the replicated message log. The log stores sessions, queues, retained messages
//! and wills if the `sessions` setting selects it.
//!
//! ```text
//!  connections ── commands ──▶ LogClientState ── one stream ──▶ the leader
//!       ▲                                                            │
//!       ├── responses, cuts, wills ◀─────────────────────────────────┤
//!       └── interest table ◀── persistent subscriptions ◀────────────┘
//! ```
//!
//! - [`LogClient::command`] submits a command and returns its result. Commands are sent to the current leader
//!   in order, and resent until it responds. Those of connects and wills first wait for
//!   [credit](revoq_message_log::PacedCommands), and a tenant's commands wait while it has
//!   [much work](revoq_message_log::WorkLanes) in flight.
//! - [`publishing`] decides whether the log must store a message. While the node has no lease on the interest
//!   of persistent sessions, those sessions are assumed to want every message.
//! - [`SessionClaim`] is a local connection's claim on a client id in the log.
//! - [`QueueReader`] reads the messages of a locally connected session from the log.

mod batches;
mod bursts;
mod claims;
mod driver;
mod end_report;
mod memory_turn;
mod offline_groups;
mod outage;
mod pending_publish;
mod publishing;
mod queue_reader;
mod queues;
mod read_ahead;
mod reads;
mod session_commands;
mod shapes;
mod shares;
mod sparse;
mod state;
mod webhooks;
mod wills;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use revoq_credentials::{SessionStorageMode, View};
use revoq_lease::LeaseFreshness;
use revoq_message_log::{LogCommand, Outcome, Position};
use revoq_overload::Share;
use revoq_proto::client::ControlChannel;
use revoq_session::QueuedMemoryTracker;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::clock::ClusterEpoch;
use crate::gate::DisconnectCause;
use crate::mesh::Mesh;
use crate::metrics::Metrics;
use crate::overload::LoadShedder;
use crate::pool::TenantPool;
use crate::receive_progress::ReceiveProgress;
use crate::router::NodeMessageRouter;
use batches::BatchedReads;
use bursts::BurstBudget;
pub(crate) use claims::{ClaimError, ClaimRequest, ResumedSession, SessionClaim, WillReport};
pub(crate) use end_report::{EndDetail, LogClock};
pub(crate) use memory_turn::MemoryTurn;
use offline_groups::OfflineGroups;
use outage::LogOutage;

pub(crate) use pending_publish::{
    PendingAcknowledgement, PendingPublish, PublishAcknowledgement, PublishStage,
};
pub(crate) use queue_reader::QueueReader;
use queues::QueueReaderIndex;
use read_ahead::ReadAheadBudget;
pub(crate) use reads::RestoredSubscription;
use state::{CommandWaiter, EncodedCommand, LogClientState, LogGeneration, LogResponseAction};

/// The longest that a stopping node waits for the log to record its clients as offline. After that, the log
/// itself detects that the clients are offline.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of a broker node's concurrent reads of sessions, of retained messages, and of the
/// backlogs of sessions with many subscriptions. Further clients wait.
///
/// Waiting here takes none of the HTTP/2 streams that credential lookups need.
const READS_MAX: usize = 64; // limit: storage
/// The log has stalled if it responds to no command for this long while clients wait for room. Waiting
/// packets then move to a buffer of a quarter of `queued_bytes_max`.
const STALL_TIMEOUT: Duration = Duration::from_millis(500); // limit: waiting
/// During a stall, commands may take `queued_bytes_max` divided by this value. Replicated sessions have no other
/// use for that memory.
const STALL_BUDGET_DIVISOR: usize = 4;

/// The client for the message log.
pub(crate) struct LogClient {
    /// For reads, which any replica can serve.
    replicas: ControlChannel,
    /// The same replicas, preferring the presumed leader.
    leader: ControlChannel,
    /// The address of the replica that has announced itself as the leader of the latest term.
    announced_leader: watch::Sender<Option<String>>,
    /// Whether a stream is open to a leader that asks for tunnels. Each new stream counts as a change.
    pub(crate) wants_tunnels: watch::Sender<bool>,
    /// Lock order: `queues` before `state`.
    queues: Mutex<QueueReaderIndex>,
    state: Mutex<LogClientState>,
    /// Whether so many commands are outstanding that some clients may have to wait. Mirrors `state`, for
    /// lock-free reads.
    is_crowded: AtomicBool,
    /// Notified when the log is first needed.
    needed: Notify,
    batches: BatchedReads,
    /// Limits the concurrent reads that are not batched.
    reads: TenantPool,
    /// The number of pages of retained messages that have been read.
    retained_pages: AtomicU64,
    /// The arrival of the pages that are too large for a batch.
    retained_bytes: ReceiveProgress,
    /// See [`claims::PENDING_BYTES_MAX`].
    claim_bytes: TenantPool,
    bursts: BurstBudget,
    pub(crate) read_ahead: Arc<ReadAheadBudget>,
    last_sparse_message: sparse::LastMessage,
    webhooks: webhooks::WebhookFilters,
    shapes: RwLock<shapes::FilterShapes>,
    outage: Mutex<Option<LogOutage>>,
    offline_groups: Mutex<OfflineGroups>,
    /// Notified when `offline_groups` may have gained a group.
    groups_changed: Notify,
    /// Tasks that submit a command once earlier messages have reached the other nodes.
    pub(crate) deferred: TaskTracker,
    /// How long the interest table remains valid.
    freshness: LeaseFreshness,
    pub(crate) epoch: ClusterEpoch,
    /// This node's name, for presence events.
    name: String,
    pub(crate) mesh: Arc<Mesh>,
    router: Arc<NodeMessageRouter>,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
    shedder: Arc<LoadShedder>,
}

/// The dependencies of a [`LogClient`].
pub(crate) struct LogClientDependencies {
    pub(crate) channel: ControlChannel,
    /// This node's id.
    pub(crate) node: u64,
    pub(crate) name: String,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) router: Arc<NodeMessageRouter>,
    pub(crate) view: Arc<ArcSwap<View>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) shedder: Arc<LoadShedder>,
    pub(crate) outbound: QueuedMemoryTracker,
}

/// Resolves to `true` once storage has recorded a change, or to `false` if another connection has the session.
pub(crate) type StorageResponse = BoxFuture<'static, bool>;

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogCommandResult {
    /// The command's position in the log.
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
}

impl LogCommandResult {
    /// The result of a command that was meant for a log that has been replaced.
    pub(crate) const LOG_REPLACED: LogCommandResult =
        LogCommandResult { position: Position::START, outcome: Outcome::TakenOver };
}

impl LogClient {
    pub(crate) fn new(parts: LogClientDependencies) -> LogClient {
        let LogClientDependencies {
            channel,
            node,
            name,
            epoch,
            mesh,
            router,
            view,
            metrics,
            shedder,
            outbound,
        } = parts;
        LogClient {
            leader: channel.for_message_log().in_order_of(node),
            announced_leader: watch::Sender::new(None),
            batches: BatchedReads::new(&channel, shedder.clone()),
            shedder,
            replicas: channel,
            wants_tunnels: watch::Sender::new(false),
            queues: Mutex::default(),
            state: Mutex::new(LogClientState::new(mesh.tenancy().clone())),
            is_crowded: AtomicBool::new(false),
            needed: Notify::new(),
            reads: TenantPool::new(READS_MAX, mesh.tenancy().clone()),
            retained_pages: AtomicU64::new(0),
            retained_bytes: ReceiveProgress::default(),
            bursts: BurstBudget::new(metrics.limits.queue_buffer.clone()),
            read_ahead: Arc::new(ReadAheadBudget::new(outbound, mesh.tenancy().clone())),
            claim_bytes: TenantPool::new(claims::PENDING_BYTES_MAX, mesh.tenancy().clone()),
            last_sparse_message: sparse::LastMessage::default(),
            outage: Mutex::default(),
            webhooks: webhooks::WebhookFilters::default(),
            shapes: RwLock::default(),
            offline_groups: Mutex::default(),
            groups_changed: Notify::new(),
            deferred: TaskTracker::new(),
            freshness: LeaseFreshness::default(),
            epoch,
            name,
            mesh,
            router,
            view,
            metrics,
        }
    }

    /// Whether the settings select the log for new sessions.
    pub(crate) fn is_enabled(&self) -> bool {
        self.view.load().settings().sessions == SessionStorageMode::Replicated
    }

    /// Starts connecting to the log, if that has not happened yet.
    pub(crate) fn ensure_started(&self) {
        // The permit is stored if the driver is not running yet. The driver waits for it only once.
        self.needed.notify_one();
    }

    /// Submits a command. The receiver resolves when the log has stored it, however long there is no leader.
    pub(crate) fn command(&self, command: &LogCommand<'_>) -> oneshot::Receiver<LogCommandResult> {
        self.command_in_generation(None, EncodedCommand::new(command))
    }

    /// Like [`LogClient::command`], for a command that is valid only in one generation.
    fn command_in_generation(
        &self,
        generation: Option<LogGeneration>,
        command: EncodedCommand,
    ) -> oneshot::Receiver<LogCommandResult> {
        let (sender, receiver) = oneshot::channel();
        self.submit(generation, command, Some(CommandWaiter { sender, action: LogResponseAction::Nothing }));
        receiver
    }

    /// Submits a command without waiting for the response.
    pub(crate) fn submit_no_wait(&self, command: &LogCommand<'_>) {
        self.submit(None, EncodedCommand::new(command), None);
    }

    /// Encodes a command that a connect waits for. On a busy node, it waits for others.
    fn gathered(&self, command: &LogCommand<'_>) -> EncodedCommand {
        let mut encoded = EncodedCommand::new(command);
        encoded.is_deferrable |= self.shedder.is_gathering();
        encoded
    }

    /// Submits a command, unless its generation has ended. Returns the current generation.
    fn submit(
        &self,
        generation: Option<LogGeneration>,
        command: EncodedCommand,
        waiter: Option<CommandWaiter>,
    ) -> LogGeneration {
        let mut state = self.state.lock();
        let current = state.generation();
        if generation.is_some_and(|generation| generation != current) {
            drop(state);
            self.complete(waiter, LogCommandResult::LOG_REPLACED);
            return current;
        }
        let tenant = command.tenant;
        state.submit(command, waiter);
        if tenant.is_some_and(|tenant| state.is_waiting(tenant)) {
            self.metrics.limits.log_work.inc();
        }
        self.is_crowded.store(state.is_crowded(), Ordering::Relaxed);
        current
    }

    /// Handles the log's response to a command.
    fn handle_response(&self, number: u64, result: LogCommandResult) {
        let mut state = self.state.lock();
        let waiter = state.handle_response(number, &result);
        self.is_crowded.store(state.is_crowded(), Ordering::Relaxed);
        drop(state);
        self.complete(waiter, result);
    }

    /// Sets this node's share of the leader's budget.
    fn set_share(&self, share: usize) {
        self.state.lock().set_share(share);
        self.shedder.set_log_share(share);
    }

    /// Recovers from a log that has lost commands of this process, because it was restored from a backup or
    /// replaced. It may have lost any part of a session, so all clients must connect again.
    fn reset(&self) {
        self.reset_last_seen();
        let mut state = self.state.lock();
        let (claimants, waiters) = state.reset();
        self.is_crowded.store(false, Ordering::Relaxed);
        drop(state);
        let clients = claimants.iter().filter(|entry| entry.cut(DisconnectCause::LogReplaced)).count() as u64;
        self.metrics.cuts.of(DisconnectCause::LogReplaced).inc_by(clients);
        tracing::warn!(clients, "the message log was restored or replaced; clients must reconnect");
        for waiter in waiters {
            self.complete(Some(waiter), LogCommandResult::LOG_REPLACED);
        }
    }

    fn complete(&self, waiter: Option<CommandWaiter>, result: LogCommandResult) {
        let Some(CommandWaiter { sender: tell, action: then }) = waiter else { return };
        if let LogResponseAction::AddQueueReader(reader, filter) = then {
            let (queue, since) = match result.outcome {
                Outcome::Subscribed { filter, since, .. } => (filter, since),
                _ => (None, result.position),
            };
            self.complete_subscribe(&reader, &filter, queue, since);
        }
        // The caller may be gone.
        let _ = tell.send(result);
    }

    /// This node's estimate of the log's time.
    pub(crate) fn clock(&self) -> LogClock {
        self.state.lock().clock
    }

    /// The highest position that this node knows to be committed.
    pub(crate) fn committed(&self) -> Position {
        self.state.lock().committed
    }

    /// Whether a tenant's clients may continue to publish messages that the log must store.
    #[inline]
    pub(crate) fn has_room(&self, tenant: &str) -> bool {
        !self.is_crowded.load(Ordering::Relaxed)
            || (self.mesh.tenancy().is_shared() && self.state.lock().has_room(Share::of(tenant)))
    }

    /// The memory of the commands that wait behind those in flight, in bytes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.state.lock().overflow_bytes()
    }

    /// Resolves when there may be room for a tenant again.
    pub(crate) fn until_room(self: &Arc<LogClient>, tenant: &str) -> oneshot::Receiver<()> {
        let share = Share::of(tenant);
        let mut state = self.state.lock();
        if let Some(acknowledged) = state.begin_stall_check(share) {
            tokio::spawn(self.clone().check_stall(acknowledged));
        }
        state.until_room(share)
    }

    /// Buffers more commands if the log has stalled, so that the packets behind them take effect in order.
    async fn check_stall(self: Arc<LogClient>, acknowledged: u64) {
        tokio::time::sleep(STALL_TIMEOUT).await;
        let mut state = self.state.lock();
        state.finish_stall_check(acknowledged, self.router.limits.queued_bytes_max / STALL_BUDGET_DIVISOR);
        self.is_crowded.store(state.is_crowded(), Ordering::Relaxed);
    }

    /// Whether the interest table is valid and complete.
    #[cfg(test)]
    pub(crate) fn is_current(&self) -> bool {
        self.has_lease() && self.mesh.is_log_interest_complete()
    }

    /// Resolves when the log has responded to every command, or after `SHUTDOWN_TIMEOUT`. Used at shutdown.
    pub(crate) async fn until_idle(&self) {
        let end = Instant::now() + SHUTDOWN_TIMEOUT;
        self.state.lock().send_paced();
        while !(self.deferred.is_empty() && self.state.lock().is_idle()) && Instant::now() < end {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::node::tests::shared_node;
    use crate::pool::tests::assert_shared;

    #[tokio::test]
    async fn the_claims_and_reads_of_a_tenant_leave_room_for_another() {
        let node = shared_node();
        assert_shared(&node.log_client.claim_bytes, 128 * 1024);
        assert_shared(&node.log_client.reads, 1);
    }
}
