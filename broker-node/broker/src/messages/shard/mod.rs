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
//!   in order, and resent until it responds.
//! - [`LogClient::is_wanted`] tells whether persistent sessions may want a message. While the node has no
//!   lease on their interest, they are assumed to want every message.
//! - [`SessionClaim`] is a local connection's claim on a client id in the log.
//! - [`QueueReader`] reads the messages of a locally connected session from the log.
//! - [`PublishQueue`] holds a client's published messages until they are routed.

mod claims;
mod driver;
mod follower;
mod outage;
mod outflow;
mod pages;
mod queues;
mod reading;
mod talk;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use revoq_credentials::{Keeping, View};
use revoq_lease::{Freshness, Permitted};
use revoq_message::Message;
use revoq_message_log::{Command, Outcome, Position};
use revoq_mqtt::QoS;
use revoq_proto::client::ControlChannel;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::Instant;

use super::mesh::Mesh;
use super::{ClusterEpoch, Router, Space};
use crate::access::Shut;
use crate::clock;
use crate::metrics::Metrics;
pub(crate) use claims::{Continued, Held, NotHeld, WillReport, Wish};
pub(crate) use follower::Follower;
use outage::Outage;
pub(crate) use outflow::{Acknowledgement, Outflow, Verdict};
use pages::Pages;
use queues::Queues;
pub(crate) use reading::{RetainedPage, Subscribed};
use talk::{Generation, Talk, Then, Waiter};

/// The longest that a stopping node waits for the log to record its clients as offline. After that, the log
/// detects it by itself.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of concurrent reads of sessions and retained messages. Further clients wait here, where
/// they take none of the HTTP/2 streams that credential lookups need.
const READS_MAX: usize = 64;

/// The client for the message log.
pub(crate) struct Shard {
    /// For reads, which any replica can serve.
    replicas: ControlChannel,
    /// The same replicas, preferring the presumed leader.
    leader: ControlChannel,
    /// Lock order: `queues` before `state`.
    queues: Mutex<Queues>,
    talk: Mutex<Talk>,
    /// Whether so many commands are outstanding that clients should wait. Mirrors `state`, for lock-free
    /// reads.
    is_full: AtomicBool,
    /// Notified when the log is first needed.
    needed: Notify,
    pages: Pages,
    /// Limits the concurrent reads other than those of `pages`.
    reads: Semaphore,
    outage: Mutex<Option<Outage>>,
    /// How long the interest table remains valid.
    freshness: Freshness,
    epoch: ClusterEpoch,
    mesh: Arc<Mesh>,
    router: Arc<Router>,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
}

/// The dependencies of a [`LogClient`].
pub(crate) struct Parts {
    pub(crate) channel: ControlChannel,
    /// This node's id.
    pub(crate) node: u64,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) router: Arc<Router>,
    pub(crate) view: Arc<ArcSwap<View>>,
    pub(crate) metrics: Arc<Metrics>,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Logged {
    /// The command's position in the log.
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
}

impl Logged {
    /// The result of a command that was meant for a log that has been replaced.
    const VOID: Logged = Logged { position: Position::START, outcome: Outcome::TakenOver };
}

impl Shard {
    pub(crate) fn new(parts: Parts) -> Shard {
        let Parts { channel, node, epoch, mesh, router, view, metrics } = parts;
        Shard {
            leader: channel.clone().in_order_of(node),
            replicas: channel,
            queues: Mutex::default(),
            talk: Mutex::default(),
            is_full: AtomicBool::new(false),
            needed: Notify::new(),
            pages: Pages::new(),
            reads: Semaphore::new(READS_MAX),
            outage: Mutex::default(),
            freshness: Freshness::default(),
            epoch,
            mesh,
            router,
            view,
            metrics,
        }
    }

    /// Whether the settings select the log for new sessions.
    pub(crate) fn is_used(&self) -> bool {
        self.view.load().settings().sessions == Keeping::Replicated
    }

    /// Starts connecting to the log, if that has not happened yet.
    pub(crate) fn begin_to_listen(&self) {
        // The permit is stored if the driver is not running yet. The driver waits for it only once.
        self.needed.notify_one();
    }

    /// Submits a command. The receiver resolves when the log has stored it, however long there is no leader.
    pub(crate) fn command(&self, command: &Command<'_>) -> oneshot::Receiver<Logged> {
        self.command_in(None, command)
    }

    /// Like [`LogClient::command`], for a command that is valid only in one generation.
    fn command_in(&self, generation: Option<Generation>, command: &Command<'_>) -> oneshot::Receiver<Logged> {
        let (tell, told) = oneshot::channel();
        self.submit(generation, command, Some(Waiter { tell, then: Then::Nothing }));
        told
    }

    /// Submits a command without waiting for the response.
    pub(crate) fn tell(&self, command: &Command<'_>) {
        self.submit(None, command, None);
    }

    /// Submits a command, unless its generation has ended. Returns the current generation.
    fn submit(
        &self,
        generation: Option<Generation>,
        command: &Command<'_>,
        waiter: Option<Waiter>,
    ) -> Generation {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let mut talk = self.talk.lock();
        let current = talk.generation();
        if generation.is_some_and(|generation| generation != current) {
            drop(talk);
            self.complete(waiter, Logged::VOID);
            return current;
        }
        talk.submit(bytes, waiter);
        self.is_full.store(!talk.has_room(), Ordering::Relaxed);
        talk.wake();
        current
    }

    /// Handles the log's response to a command.
    fn answer(&self, number: u64, logged: Logged) {
        let mut talk = self.talk.lock();
        let waiter = talk.answered(number, &logged);
        self.is_full.store(!talk.has_room(), Ordering::Relaxed);
        drop(talk);
        self.complete(waiter, logged);
    }

    /// Recovers from a log that has lost commands of this process, because it was restored from a backup or
    /// replaced. It may have lost any part of a session, so all clients must connect again.
    fn start_over(&self) {
        self.forget_seen();
        let mut talk = self.talk.lock();
        let (claimants, waiters) = talk.start_over();
        self.is_full.store(false, Ordering::Relaxed);
        drop(talk);
        let clients = claimants.iter().filter(|entry| entry.cut(Shut::LogReplaced)).count() as u64;
        self.metrics.cuts.of(Shut::LogReplaced).inc_by(clients);
        tracing::warn!(clients, "the message log was restored or replaced; clients must reconnect");
        for waiter in waiters {
            self.complete(Some(waiter), Logged::VOID);
        }
    }

    fn complete(&self, waiter: Option<Waiter>, logged: Logged) {
        let Some(Waiter { tell, then }) = waiter else { return };
        if let Then::Join(follower, filter) = then {
            let queue = match logged.outcome {
                Outcome::Subscribed { filter, since, .. } => (filter, since),
                _ => (None, logged.position),
            };
            self.join(&follower, &filter, queue);
        }
        // The caller may be gone.
        let _ = tell.send(logged);
    }

    /// A lower bound on the log's time after `wait`, in milliseconds. `None` until the leader has granted a
    /// lease.
    pub(crate) fn time_after(&self, wait: Duration) -> Option<u64> {
        self.talk.lock().time_after(wait)
    }

    /// Whether clients may continue to publish messages that the log must store.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        !self.is_full.load(Ordering::Relaxed)
    }

    /// Resolves when there may be room again.
    pub(crate) fn until_room(&self) -> oneshot::Receiver<()> {
        self.talk.lock().until_room()
    }

    /// Whether the interest table is valid and complete.
    #[cfg(test)]
    pub(crate) fn is_current(&self) -> bool {
        self.freshness.permitted(clock::now()) == Permitted::Fresh && self.mesh.is_kept_known()
    }

    /// Resolves when the log has responded to every command, or after `SHUTDOWN_TIMEOUT`. Used at shutdown.
    pub(crate) async fn until_answered(&self) {
        let end = Instant::now() + ANSWERED_WITHIN;
        while !self.talk.lock().is_quiet() && Instant::now() < end {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Whether persistent sessions may want a message. The table is read before the lease is checked: a
    /// subscription that is missing from the table waits until the lease expires.
    pub(crate) fn is_wanted(&self, space: &Space, message: &Message) -> bool {
        message.qos() > QoS::AtMostOnce
            && (space.is_kept(message) || self.freshness.permitted(clock::now()) != Permitted::Fresh)
    }
}
