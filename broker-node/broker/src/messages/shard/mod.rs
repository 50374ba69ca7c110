//! The replicated log of messages, as one broker node uses it: the home of sessions, queues, retained messages and wills where the
//! setting `sessions` says so.
//!
//! ```text
//!  connections ── commands ──▶ Talk ── one stream ──▶ the replica that leads
//!       ▲                                                  │
//!       ├── answers, who is cut, wills ◀───────────────────┤
//!       └── what kept sessions want ◀── table of interest ◀┘
//! ```
//!
//! - [`Shard::command`] hands the log a command, and says what came of it. Commands are sent until they are answered, in order, to
//!   whoever leads.
//! - [`Shard::is_wanted`] says whether kept sessions may want a message. While the node has no lease for that, they may want all.
//! - [`Held`] is a client id that a connection of this node has in the log.
//! - [`Follower`] is a session that is connected here, and whose messages come from the log.
//! - [`Outflow`] has what a client publishes until it has gone out.

mod claims;
mod driver;
mod follower;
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
use revoq_credentials::View;
use revoq_lease::{Freshness, Permitted};
use revoq_message::Message;
use revoq_mqtt::QoS;
use revoq_proto::client::ControlChannel;
use revoq_shard::{Command, Outcome, Position};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::mesh::Mesh;
use super::{ClusterEpoch, Router, Space};
use crate::clock;
use crate::metrics::Metrics;
pub(crate) use claims::{Continued, Held, NotHeld, WillReport, Wish};
pub(crate) use follower::Follower;
pub(crate) use outflow::{Outflow, Verdict};
use pages::Pages;
use queues::Queues;
pub(crate) use reading::{RetainedPage, Subscribed};
use talk::{Talk, Then, Waiter};

/// A node that stops waits no longer until its clients are away in the log too: it finds that out by itself.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// See the module.
pub(crate) struct Shard {
    /// Drawn at the start of the process.
    incarnation: [u8; 16],
    /// For reads, which any replica answers.
    replicas: ControlChannel,
    /// The same replicas; the preferred one leads, as far as is known.
    leader: ControlChannel,
    /// Locked before `talk`, where both are.
    queues: Mutex<Queues>,
    talk: Mutex<Talk>,
    /// So much is unanswered that clients had better wait. The same as in `talk`, for those who only look.
    is_full: AtomicBool,
    /// Notified when the log is first needed.
    needed: Notify,
    pages: Pages,
    /// For how long the table of interest holds.
    freshness: Freshness,
    epoch: ClusterEpoch,
    mesh: Arc<Mesh>,
    router: Arc<Router>,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
}

/// What it is made of.
pub(crate) struct Parts {
    pub(crate) channel: ControlChannel,
    /// The number of this node.
    pub(crate) node: u64,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) router: Arc<Router>,
    pub(crate) view: Arc<ArcSwap<View>>,
    pub(crate) metrics: Arc<Metrics>,
}

/// What came of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Logged {
    /// Where it stands in the log.
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
}

impl Shard {
    pub(crate) fn new(parts: Parts) -> Shard {
        let Parts { channel, node, epoch, mesh, router, view, metrics } = parts;
        Shard {
            incarnation: rand::random(),
            leader: channel.clone().in_order_of(node),
            replicas: channel,
            queues: Mutex::default(),
            talk: Mutex::default(),
            is_full: AtomicBool::new(false),
            needed: Notify::new(),
            pages: Pages::new(),
            freshness: Freshness::default(),
            epoch,
            mesh,
            router,
            view,
            metrics,
        }
    }

    /// The log is needed from now on.
    pub(crate) fn begin_to_listen(&self) {
        // Kept for the driver, if that does not run yet. It waits for it once.
        self.needed.notify_one();
    }

    /// Hands a command to the log. What comes out resolves when the log has it, however long there is no leader.
    pub(crate) fn command(&self, command: &Command<'_>) -> oneshot::Receiver<Logged> {
        let (tell, told) = oneshot::channel();
        self.submit(command, Some(Waiter { tell, then: Then::Nothing }));
        told
    }

    /// The same where nobody waits for the answer.
    pub(crate) fn tell(&self, command: &Command<'_>) {
        self.submit(command, None);
    }

    fn submit(&self, command: &Command<'_>, waiter: Option<Waiter>) {
        let mut talk = self.talk.lock();
        talk.submit(command, waiter);
        self.is_full.store(!talk.has_room(), Ordering::Relaxed);
        talk.wake();
    }

    /// The log has answered a command.
    fn answer(&self, number: u64, logged: Logged) {
        let mut talk = self.talk.lock();
        let waiter = talk.answered(number, &logged);
        self.is_full.store(!talk.has_room(), Ordering::Relaxed);
        drop(talk);
        let Some(Waiter { tell, then }) = waiter else { return };
        if let Then::Join(follower, filter) = then {
            let queue = match logged.outcome {
                Outcome::Subscribed { filter, since, .. } => (filter, since),
                _ => (None, logged.position),
            };
            self.join(&follower, &filter, queue);
        }
        // Whoever asked may be gone.
        let _ = tell.send(logged);
    }

    /// The log's time after `wait`, in ms, or somewhat earlier. `None` until the leader has granted a lease.
    pub(crate) fn time_after(&self, wait: Duration) -> Option<u64> {
        self.talk.lock().time_after(wait)
    }

    /// Whether clients may go on to publish what the log is to have.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        !self.is_full.load(Ordering::Relaxed)
    }

    /// Resolves when there is room, or may be.
    pub(crate) fn until_room(&self) -> oneshot::Receiver<()> {
        self.talk.lock().until_room()
    }

    /// Whether the table of interest holds and says everything.
    #[cfg(test)]
    pub(crate) fn is_current(&self) -> bool {
        self.freshness.permitted(clock::now()) == Permitted::Fresh && self.mesh.is_kept_known()
    }

    /// Resolves when the log has answered everything; a node that stops waits no longer than this for it.
    pub(crate) async fn until_answered(&self) {
        let end = Instant::now() + ANSWERED_WITHIN;
        while !self.talk.lock().is_quiet() && Instant::now() < end {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Whether kept sessions may want a message. The table is read first: who subscribed since waits until the lease is over.
    pub(crate) fn is_wanted(&self, space: &Space, message: &Message) -> bool {
        message.qos() > QoS::AtMostOnce
            && (space.is_kept(message) || self.freshness.permitted(clock::now()) != Permitted::Fresh)
    }
}
