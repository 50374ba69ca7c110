//! Relays between this replica's brokers and the leader.
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::unfold;
use parking_lot::{Mutex, RwLock};
use revoq_consensus::Leadership;
use revoq_limits::Backoff;
use revoq_proto::v1::peer_message::Message;
use revoq_proto::v1::{LeaderMessage, PeerMessage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, info};

use super::outbox::LeaderOutbox;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::fence::lease::{LeaseGrantSink, LeaseKeeper};
use crate::fence::watch::WatcherRegistry;
use crate::peers::PeerClients;

/// The delay between attempts to reach the leader doubles from the minimum to the maximum.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// How long the leader may take to accept the stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// See [`LeaderRelay::is_leader_new`].
const NEW_LEADER_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum RelayMode {
    /// This replica leads: messages go straight to its keeper.
    Local,
    /// Messages are queued for the stream to the leader. Each stream has its own queue, so that a failing
    /// stream cannot consume the messages of its successor.
    Remote(Arc<LeaderOutbox>),
}

/// Forwards the messages of brokers to the current leader, and the leader's grants to the brokers.
pub(crate) struct LeaderRelay {
    keeper: Arc<LeaseKeeper>,
    watchers: Arc<WatcherRegistry>,
    outlet: Arc<dyn LeaseGrantSink>,
    counts: ReplicaCounters,
    mode: RwLock<RelayMode>,
    /// When this replica last learned of a new leader.
    elected: Mutex<Option<Instant>>,
}

impl LeaderRelay {
    pub(crate) fn new(
        keeper: Arc<LeaseKeeper>,
        watchers: Arc<WatcherRegistry>,
        counts: ReplicaCounters,
    ) -> LeaderRelay {
        let outlet: Arc<dyn LeaseGrantSink> = Arc::<WatcherRegistry>::clone(&watchers);
        let mode = RwLock::new(RelayMode::Remote(Arc::default()));
        LeaderRelay { keeper, watchers, outlet, counts, mode, elected: Mutex::default() }
    }

    /// Whether the leader was elected only recently. Its fences wait until each broker has acknowledged a revision of
    /// its term, even one without an event.
    pub(crate) fn is_leader_new(&self) -> bool {
        self.elected.lock().is_some_and(|elected| elected.elapsed() < NEW_LEADER_PERIOD)
    }

    /// The length of a lease.
    pub(crate) fn lease(&self) -> Duration {
        self.keeper.lease()
    }

    /// Forwards a message to the leader without blocking.
    pub(crate) fn send(&self, message: PeerMessage) {
        match &*self.mode.read() {
            RelayMode::Local => self.send_to_keeper([message]),
            RelayMode::Remote(outbox) => {
                if !outbox.push(message) {
                    self.counts.limit(LimitKind::Outbox, 1);
                }
            }
        }
    }

    fn send_to_keeper(&self, messages: impl IntoIterator<Item = PeerMessage>) {
        if let Err(status) = self.keeper.receive(messages.into_iter().map(Ok), &self.outlet) {
            // The message is resent to the next leader.
            debug!(reason = status.message(), "the lease keeper rejected a broker's message");
        }
    }

    /// Follows the leadership until `stop`.
    pub(crate) async fn run(
        self: Arc<Self>,
        leadership: watch::Receiver<Leadership>,
        peers: Arc<PeerClients>,
        stop: CancellationToken,
    ) {
        tokio::select! {
            () = self.follow_all(leadership, &peers) => {}
            () = stop.cancelled() => {}
        }
        // Open fences continue at another replica.
        self.keeper.deposed();
    }

    async fn follow_all(&self, mut leadership: watch::Receiver<Leadership>, peers: &PeerClients) {
        let mut backoff = BACKOFF;
        loop {
            let now = leadership.borrow_and_update().clone();
            let pause = backoff.fail(rand::random());
            let work = async {
                let status = self.follow(&now, peers).await;
                debug!(reason = status.message(), "the stream to the leader ended");
                sleep(pause).await;
            };
            tokio::select! {
                // Restart on any change. Dropping `work` closes the stream to the old leader, or ends the pause.
                changed = changed(&mut leadership, &now) => {
                    if changed.is_err() {
                        return;
                    }
                    backoff.reset();
                    *self.elected.lock() = Some(Instant::now());
                    self.watchers.all().iter().for_each(|watcher| watcher.wake.notify_one());
                }
                () = work => {}
            }
        }
    }

    /// Relays for one leadership, and returns why the stream to the leader ended. Never returns if there is
    /// no such stream.
    async fn follow(&self, leadership: &Leadership, peers: &PeerClients) -> Status {
        if leadership.is_leader {
            self.lead(leadership.term);
            return std::future::pending().await;
        }
        let outbox = Arc::default();
        *self.mode.write() = RelayMode::Remote(Arc::clone(&outbox));
        self.keeper.deposed();
        let Some(address) = &leadership.leader_address else {
            return std::future::pending().await;
        };
        self.relay_to_leader(address, peers, outbox)
            .await
            .err()
            .unwrap_or_else(|| Status::cancelled("the leader closed the stream"))
    }

    fn lead(&self, term: u64) {
        info!(term, "this replica is now the leader");
        self.keeper.elected(term);
        *self.mode.write() = RelayMode::Local;
        // Messages from before the mode change are recorded in the watchers, and are resent here. Later
        // messages go directly to the lease keeper.
        self.send_to_keeper(self.state_to_resend());
    }

    async fn relay_to_leader(
        &self,
        address: &str,
        peers: &PeerClients,
        outbox: Arc<LeaderOutbox>,
    ) -> Result<(), Status> {
        let mut client = peers.client(address)?;
        for message in self.state_to_resend() {
            outbox.push(message);
        }
        let messages = unfold(outbox, |outbox| async move { outbox.next().await.map(|next| (next, outbox)) });
        let grants = timeout(CONNECT_TIMEOUT, client.liaise(messages)).await;
        let mut grants =
            grants.map_err(|_| Status::deadline_exceeded("the leader did not respond"))??.into_inner();
        while let Some(LeaderMessage { grant }) = grants.next().await.transpose()? {
            if let Some(grant) = grant {
                self.watchers.grant(grant);
            }
        }
        Ok(())
    }

    /// Returns the state that a new leader must be sent, with each broker's acknowledgement first.
    fn state_to_resend(&self) -> Vec<PeerMessage> {
        let message = |message| PeerMessage { message: Some(message) };
        let mut messages = Vec::new();
        for watcher in self.watchers.all() {
            let standing = watcher.handover_state();
            messages.push(message(Message::Acknowledgement(standing.acknowledgement)));
            messages.extend(standing.renewals.into_iter().map(|renewal| message(Message::Renewal(renewal))));
        }
        messages
    }
}

/// Waits until the leader or the term differs from `now`.
async fn changed(
    leadership: &mut watch::Receiver<Leadership>,
    now: &Leadership,
) -> Result<(), watch::error::RecvError> {
    let differs = |next: &Leadership| {
        let who = |of: &Leadership| (of.is_leader, of.term, of.leader, of.leader_address.clone());
        who(next) != who(now)
    };
    leadership.wait_for(differs).await.map(|_| ())
}
