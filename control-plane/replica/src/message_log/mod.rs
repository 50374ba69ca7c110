//! The message log: a second Raft group for persistent sessions, their queues, retained messages and wills.
//!
//! ```text
//!   FoundMessages in the credential log ─────▶ hosting::run ─┬─▶ own store, threads and connections
//!                                                            ├─▶ on one replica: bootstrap the group
//!                                                            └─▶ on its leader: add the other replicas
//! ```
//!
//! A cluster has this group once the `sessions` setting has required it. Its store is in `messages/`. The
//! message log never delays credential changes. However, a replica exits when a fault stops either group.

mod calls;
mod drop_history;
mod hosting;
mod leader;
mod leading;
mod machine;
mod pinned;
#[cfg(test)]
mod reconnect_test;
mod service;
mod snapshots;
mod tunnels;
mod workers;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Config, Dial, Error as Fault, Group, RaftService, Status, Store};
use revoq_credentials::NodeKind;
use revoq_message_log::{CommandBatch, LogCommand, MessageLogEntry, TenantLimits};
use revoq_proto::v1;
use revoq_proto::v1::raft_server::RaftServer;
use revoq_rows::Reader as _;
use revoq_state::query;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::cluster::HostedGroup;
use crate::cluster::survey::progress;
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::state::MESSAGES_GROUP;
use crate::state::data::DataDirectory;
pub use calls::{HOST, RaftRouter};
pub use hosting::run;
use leader::StreamAcceptor;
pub(crate) use leading::publish_term;
pub use machine::MessageLog;
pub use service::MessagesService;
use snapshots::RetainedSnapshots;
use tunnels::TunnelPool;
use workers::MessageLogRuntime;

/// How long shutdown waits for the last call to release the store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Only the leader acts on applied entries, so a follower need not learn of each entry and commit at once.
const REPLICATION_DELAY: Duration = Duration::from_millis(50);

/// The tenant limits in the entries of [`MessageLogHost::propose`]. They apply only until quotas are in force.
const NO_LIMITS: TenantLimits = TenantLimits {
    queue_messages: u64::MAX,
    queue_bytes: u64::MAX,
    retained_messages: u64::MAX,
    retained_bytes: u64::MAX,
    sessions: u64::MAX,
};

/// Encodes a log entry with one command.
fn separate_entry(time: u64, command: &LogCommand<'_>) -> Vec<u8> {
    let mut commands = Vec::new();
    command.encode(&mut commands);
    // The leader's own commands have higher numbers, so it cannot mistake this result for the result of
    // one of those commands.
    let batches = vec![CommandBatch { from: None, first: 0, commands: &commands }];
    MessageLogEntry { time, limits: NO_LIMITS, batches }.encode()
}

/// Hosts the message log's Raft group on this replica.
pub struct MessageLogHost {
    config: Config,
    address: String,
    data: DataDirectory,
    memory: MemoryBudget,
    dial: Arc<dyn Dial>,
    credentials: Group,
    tunnels: Arc<TunnelPool>,
    hosting: watch::Sender<MessageLogHostingState>,
    /// Sending a Raft term on this channel requests a forced recovery, which restarts the log in a later
    /// term. Also set at startup after `cluster force-recover`.
    recovery: watch::Sender<Option<u64>>,
    /// The term in which this replica leads the log, or 0.
    pub(crate) leading_term: watch::Sender<u64>,
}

#[derive(Clone)]
enum MessageLogHostingState {
    /// The cluster has no message log, this replica does not know of it yet, or it was shut down.
    Absent,
    Running(Arc<RunningMessageLog>),
    /// The group could not be started.
    Failed(Fault),
}

/// The running group.
struct RunningMessageLog {
    group: Group,
    machine: Arc<MessageLog>,
    service: RaftServer<RaftService>,
    acceptor: StreamAcceptor,
    snapshots: Arc<RetainedSnapshots>,
    store: Store,
    workers: MessageLogRuntime,
    /// Caches that the bootstrap is complete, which is permanent.
    is_bootstrapped: AtomicBool,
}

impl MessageLogHost {
    /// `config` is the configuration of the credentials group. Nothing is opened until the cluster uses the
    /// message log.
    pub fn new(
        config: Config,
        address: String,
        data: DataDirectory,
        memory: MemoryBudget,
        dial: Arc<dyn Dial>,
        credentials: Group,
    ) -> MessageLogHost {
        let config = Config {
            group: MESSAGES_GROUP,
            command_size_max: revoq_consensus::COMMAND_SIZE_MAX,
            replication_delay: REPLICATION_DELAY,
            ..config
        };
        let recovery =
            watch::channel((data.is_forced_recovery_pending() && Store::is_in(data.messages())).then_some(0))
                .0;
        MessageLogHost {
            config,
            address,
            data,
            memory,
            dial,
            tunnels: TunnelPool::new(credentials.clone()),
            credentials,
            recovery,
            leading_term: watch::Sender::new(0),
            hosting: watch::channel(MessageLogHostingState::Absent).0,
        }
    }

    fn hosted(&self) -> Option<Arc<RunningMessageLog>> {
        match &*self.hosting.borrow() {
            MessageLogHostingState::Running(hosted) => Some(Arc::clone(hosted)),
            MessageLogHostingState::Absent | MessageLogHostingState::Failed(_) => None,
        }
    }

    /// Returns the log's runtime if the log is open, and a future that completes when that answer changes.
    pub fn runtime(&self) -> (Option<Handle>, impl Future<Output = ()> + Send + use<>) {
        let mut hosting = self.hosting.subscribe();
        let runtime = self.hosted().map(|hosted| hosted.workers.handle().clone());
        (runtime, async move { hosting.changed().await.unwrap_or_default() })
    }

    /// The messages of one tenant or of all that quotas dropped in each recent traffic interval, newest first.
    pub fn recent_drops(&self, now_ms: u64, tenant: Option<&str>) -> Vec<u64> {
        self.hosted().map_or_default(|hosted| hosted.machine.drops.lock().samples(now_ms, tenant))
    }

    /// The group, whether or not it may serve.
    pub fn group(&self) -> Option<Group> {
        self.hosted().map(|hosted| hosted.group.clone())
    }

    /// Returns the handle that accepts the streams of broker nodes.
    fn acceptor(&self) -> Result<StreamAcceptor, Error> {
        Ok(self.hosted().ok_or_else(absent)?.acceptor.clone())
    }

    fn snapshots(&self) -> Result<Arc<RetainedSnapshots>, Error> {
        Ok(Arc::clone(&self.hosted().ok_or_else(absent)?.snapshots))
    }

    /// Returns this replica's status in the group.
    pub fn status(&self) -> Option<Status> {
        self.hosted().map(|hosted| hosted.group.status())
    }

    /// The group, if it may serve broker nodes. A follower stays current while it is being called.
    ///
    /// # Errors
    /// The cluster has no message log, or it is still being bootstrapped.
    pub fn serving(&self) -> Result<Group, Error> {
        let hosted = self.hosted().ok_or_else(absent)?;
        if !hosted.is_bootstrapped.load(Ordering::Relaxed) {
            if !is_bootstrapped(&hosted.group, &self.credentials)? {
                let why = "the message log is still being bootstrapped: too few replicas are voters";
                return Err(Error::Unavailable(why.to_owned()));
            }
            hosted.is_bootstrapped.store(true, Ordering::Relaxed);
        }
        hosted.group.keep_current();
        Ok(hosted.group.clone())
    }

    /// Proposes a command as a separate entry, from any replica. `time` is the cluster time in milliseconds.
    /// Returns once the leader has applied the entry.
    ///
    /// # Errors
    /// The log is not [serving](MessageLogHost::serving), or cannot commit the entry.
    pub async fn propose(&self, time: u64, command: &LogCommand<'_>) -> Result<(), Error> {
        self.serving()?.propose(separate_entry(time, command)).await?;
        Ok(())
    }

    /// Returns the fault that stopped the group or prevented its start.
    pub fn fault(&self) -> Option<Fault> {
        match &*self.hosting.borrow() {
            MessageLogHostingState::Running(hosted) => hosted.group.fault(),
            MessageLogHostingState::Failed(fault) => Some(fault.clone()),
            MessageLogHostingState::Absent => None,
        }
    }

    /// Waits until the group has stopped, or could not be started, and returns why. A stop for a recovery
    /// does not count.
    pub async fn stopped(&self) -> Fault {
        let mut hosting = self.hosting.subscribe();
        loop {
            let begun = hosting
                .wait_for(|now| !matches!(now, MessageLogHostingState::Absent))
                .await
                .map(|now| now.clone());
            let group = match begun {
                Ok(MessageLogHostingState::Running(hosted)) => hosted.group.clone(),
                Ok(MessageLogHostingState::Failed(fault)) => return fault,
                Ok(MessageLogHostingState::Absent) | Err(_) => return pending().await,
            };
            let fault = group.stopped().await;
            if !hosting.has_changed().unwrap_or_default() {
                return fault;
            }
        }
    }

    /// The time after which a log without a leader is not merely holding an election.
    pub fn election_grace(&self) -> Duration {
        10 * self.config.election_max
    }

    /// Restarts the log with this replica as its only member, in a term after `term`. The caller must have
    /// established that the log has no quorum and that no replica has a more complete copy.
    #[boxed]
    pub async fn recover(&self, term: u64) -> Result<(), Error> {
        let mut hosting = self.hosting.subscribe();
        let before = Arc::downgrade(&self.hosted().ok_or_else(absent)?);
        self.recovery.send_replace(Some(term));
        let is_over = |now: &MessageLogHostingState| match now {
            MessageLogHostingState::Running(hosted) => !std::ptr::eq(Arc::as_ptr(hosted), before.as_ptr()),
            MessageLogHostingState::Failed(_) => true,
            MessageLogHostingState::Absent => false,
        };
        hosting.wait_for(is_over).await.map(drop).map_err(|_| absent())?;
        Ok(self.fault().map_or(Ok(()), Err)?)
    }

    /// Stops the group; if this replica leads it, another takes over first.
    #[boxed]
    pub async fn shutdown(&self) {
        if let Some(group) = self.group() {
            group.shutdown().await;
        }
    }

    /// Closes the store, once [`run`] no longer uses it. That task may have started the group after
    /// [`MessageLogHost::shutdown`].
    #[boxed]
    pub async fn release(&self) {
        let MessageLogHostingState::Running(hosted) =
            self.hosting.send_replace(MessageLogHostingState::Absent)
        else {
            return;
        };
        hosted.group.shutdown().await;
        // This also cancels the calls in flight.
        hosted.workers.shutdown();
        let store = hosted.store.clone();
        drop(hosted);
        if timeout(RELEASE_TIMEOUT, store.close()).await.is_err() {
            warn!("timed out closing the message log: unfinished calls still hold its files");
        }
    }
}

#[tonic::async_trait]
impl HostedGroup for MessageLogHost {
    fn status(&self) -> Option<Status> {
        MessageLogHost::status(self)
    }

    async fn progress(&self, index: u64) -> Option<v1::GroupProgress> {
        Some(progress(&self.group()?, index).await)
    }
}

/// Returns whether the bootstrap is complete: a majority of the replicas with rows are voters. With fewer
/// voters, one disk failure could lose acknowledged data. A log that holds data has already served, and
/// keeps serving while new replicas join.
fn is_bootstrapped(group: &Group, credentials: &Group) -> Result<bool, Error> {
    if !group.reader()?.scan(&[], &[u8::MAX], 1)?.is_empty() {
        return Ok(true);
    }
    let mut replicas = query::nodes(&credentials.reader()?)?;
    replicas.retain(|node| node.kind == NodeKind::Replica);
    let members = group.status().members;
    let votes = |node: u64| members.iter().any(|member| member.node == node && member.voter);
    Ok(2 * replicas.iter().filter(|replica| votes(replica.id.0)).count() > replicas.len())
}

fn absent() -> Error {
    Error::Unavailable("this replica has not opened the message log".to_owned())
}
